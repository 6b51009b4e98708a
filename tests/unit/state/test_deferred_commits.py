"""Last commits of volumes that an earlier release has deferred are made after the upgrade."""

import pickle
import subprocess
import sys
from types import SimpleNamespace

import pytest

import hostd
from hostd.fs import whiteout
from hostd.fs.saving.merging import own_changes
from hostd.fs.tree import Piece, blob_file
from hostd.migrations.online.deferred_commits import deferred_commits
from hostd.model.conflicts import VolumeAuthor
from tests.releases import unpack_release
from tests.support.layers import file, folder, names

BLOB, PIECE = "blake3:" + "a" * 64, "blake3:" + "b" * 64
AUTHOR = VolumeAuthor(container_id="ct-1")
MINE, OLD, NEW = file("mine", 5), file("old", 1), file("new", 20)
CHANGES = folder(
    **dict.fromkeys(("removed", "written_again"), whiteout()),
    **{name: MINE.replace() for name in ("added", "older", "newer")},
    emptied=folder(opaque=True),
    filled_again=folder(opaque=True, a=MINE),
)
DEFER_WITH_RELEASE = """
import asyncio, pathlib, pickle, sys
from hostd.runtime.volumes.deferred_commits import DeferredCommits
commits = DeferredCommits(pathlib.Path(sys.argv[1]), None)
arguments, keywords = pickle.load(sys.stdin.buffer)
asyncio.run(commits.add(*arguments, **keywords))
"""


def deferred_by(release, directory, *arguments, **keywords):
    code = unpack_release(release, directory / "release", "hostd")
    command = [sys.executable, "-c", DEFER_WITH_RELEASE, directory / "deferred"]
    data = pickle.dumps((arguments, keywords))
    subprocess.run(command, cwd=code, input=data, check=True, timeout=60)
    return directory / "deferred"


def merge_of_release(own, seen):
    """Return what release 0.4.0 reads of its class ``Merge``."""
    return SimpleNamespace(own=own, seen=seen, written_at_ns=10)


def make_all(host, place):
    for commit in deferred_commits(place, host.parts.volumes):
        host.do(commit.save())
        host.do(commit.release())


def tree_with(newer):
    return folder(
        older=OLD,
        newer=newer,
        removed=folder(a=OLD),
        written_again=folder(a=newer),
        emptied=folder(a=OLD),
        filled_again=folder(b=newer),
    )


def lost(host, volume):
    found = host.do(host.parts.store.conflicts.of_volume(volume, before=99, limit=9))
    return [(each.kind, each.path, each.written_by.container_id) for each in found]


@pytest.mark.parametrize("release", ["0.3.0", "0.4.0"])
def test_the_next_daemon_commits_all_but_what_is_newer_and_keeps_that(own, tmp_path, release):
    writer = own.parts.volumes
    volume = hostd.Volume.from_name("v", create_if_missing=True).object_id
    if release == "0.3.0":
        place = deferred_by(release, tmp_path, volume, "ct-1", CHANGES, at_ns=10)
    else:
        merge = merge_of_release(own_changes(seen := tree_with(OLD), CHANGES), seen)
        place = deferred_by(release, tmp_path, volume, AUTHOR, merge)
    own.do(writer.change(volume, lambda _: tree_with(NEW)))
    make_all(own, place)
    assert names(own.do(writer.tree(own.do(writer.newest(volume))[1]))) == {
        "/added": b"mine",
        "/older": b"mine",
        "/newer": b"new",
        "/written_again/a": b"new",
        "/filled_again/a": b"mine",
        "/filled_again/b": b"new",
    }
    assert [each for each in lost(own, volume) if each[0] != "not_deleted"] == [
        ("collided", "newer", "ct-1")
    ]
    assert not list(place.iterdir())


def test_one_that_is_over_the_quota_becomes_a_conflict(own, tmp_path):
    volume = hostd.Volume.from_name("v", create_if_missing=True).object_id
    own.do(own.control.volumes.set_quota(volume, 1))
    make_all(
        own,
        deferred_by("0.4.0", tmp_path, volume, AUTHOR, merge_of_release(folder(a=MINE), folder())),
    )
    assert lost(own, volume) == [("over_quota", "a", "ct-1")]


def test_one_keeps_its_blobs_and_goes_with_its_volume(own, tmp_path):
    grown = blob_file("blake3:" + "c" * 64, 9_000).replace(pieces=(Piece(9_000, PIECE),))
    merge = merge_of_release(folder(a=blob_file(BLOB, 2_000), b=grown), folder())
    place = deferred_by("0.4.0", tmp_path, "vo-1", AUTHOR, merge)
    [commit] = deferred_commits(place, own.parts.volumes)
    assert commit.needed().blobs == {BLOB, PIECE}
    make_all(own, place)
    assert not list(place.iterdir())
