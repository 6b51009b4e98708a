"""The leader's index of the files that jobs have written."""

import asyncio
from contextlib import closing

import pytest

from hostd.errors import StorageFullError
from hostd.store.work.origins import OriginIndex, Source

FIRST = Source("fc-1", 0, 0, "", 0, "im-a", "ada", 1)


def paths(index, digest, owner=None):
    return [each.path for each in asyncio.run(index.find(digest, owner=owner, limit=9))]


def test_a_new_layer_of_a_task_replaces_its_files_and_a_dropped_job_has_none(tmp_path):
    later, other = FIRST._replace(image="im-b"), FIRST._replace(job_id="fc-2", owner="bo", number=2)
    with closing(OriginIndex(tmp_path / "index")) as index:
        asyncio.run(index.put([(other, [("/his", b"new", 1)]), (FIRST, [("/hers", b"old", 1)])]))
        assert asyncio.run(index.unknown([FIRST, later, other])) == [later]
        asyncio.run(index.put([(later, [("/hers", b"new", 1)])]))
        assert (paths(index, b"old"), paths(index, b"new")) == ([], ["/hers", "/his"])
        assert paths(index, b"new", "bo") == ["/his"]
        asyncio.run(index.drop(["fc-1"]))
        assert (paths(index, b"new"), asyncio.run(index.job_ids("", 9))) == (["/his"], ["fc-2"])


def test_a_damaged_file_is_reported_once_and_made_anew(tmp_path):
    (tmp_path / "index").write_bytes(b"no database" * 1_000)
    with closing(OriginIndex(tmp_path / "index")) as index:
        with pytest.raises(StorageFullError, match="not a database"):
            paths(index, b"any")
        assert (index.generation, asyncio.run(index.unknown([FIRST]))) == (1, [FIRST])
