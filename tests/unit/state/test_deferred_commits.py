"""Last commits of volumes that wait for a leader, and are made by the next daemon."""

import asyncio
import pickle
import subprocess
import sys

import pytest

import hostd
from hostd.errors import NotFoundError, TimeoutError
from hostd.fs import whiteout
from hostd.fs.saving.merging import Merge, own_changes
from hostd.fs.tree import Piece, blob_file
from hostd.model.conflicts import VolumeAuthor
from hostd.runtime.volumes.deferred_commits import DeferredCommits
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
asyncio.run(commits.add(sys.argv[2], "ct-1", pickle.load(sys.stdin.buffer), at_ns=10))
"""


class RefusingWriter:
    def __init__(self, error, *, is_there=True):
        self.error, self.is_there = error, is_there

    async def change(self, *_, **__):
        raise self.error

    async def exists(self, volume_id):
        return self.is_there


async def run_until_settled(commits):
    running = asyncio.ensure_future(commits.run())
    await commits.wait("ct-1")
    running.cancel()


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


@pytest.mark.parametrize("release", ["", "0.3.0"])
def test_the_next_daemon_commits_all_but_what_is_newer_and_keeps_that(own, tmp_path, release):
    writer, place = own.parts.volumes, tmp_path / "deferred"
    volume = hostd.Volume.from_name("v", create_if_missing=True).object_id
    if release:
        code = unpack_release(release, tmp_path / "release", "hostd")
        command = [sys.executable, "-c", DEFER_WITH_RELEASE, place, volume]
        subprocess.run(command, cwd=code, input=pickle.dumps(CHANGES), check=True, timeout=60)
    else:
        merge = Merge(own_changes(seen := tree_with(OLD), CHANGES), seen, 10)
        own.do(DeferredCommits(place, writer).add(volume, AUTHOR, merge))
    own.do(writer.change(volume, lambda _: tree_with(NEW)))
    own.do(run_until_settled(DeferredCommits(place, writer)))
    assert names(own.do(writer.tree(own.do(writer.newest(volume))[1]))) == {
        "/added": b"mine",
        "/older": b"mine",
        "/newer": b"new",
        "/written_again/a": b"new",
        "/filled_again/a": b"mine",
        "/filled_again/b": b"new",
    }
    assert lost(own, volume) == [("late", "newer", "ct-1")]
    assert not list(place.iterdir())


def test_one_that_is_over_the_quota_becomes_a_conflict(own, tmp_path):
    volume = hostd.Volume.from_name("v", create_if_missing=True).object_id
    own.do(own.control.volumes.set_quota(volume, 1))
    commits = DeferredCommits(tmp_path, own.parts.volumes)
    own.do(commits.add(volume, AUTHOR, Merge(folder(a=MINE), folder(), 10)))
    own.do(run_until_settled(commits))
    assert lost(own, volume) == [("over_quota", "a", "ct-1")]


async def test_one_without_a_leader_waits_until_the_daemon_stops(tmp_path):
    commits = DeferredCommits(tmp_path, RefusingWriter(TimeoutError("no leader")))
    await commits.add("vo-1", AUTHOR, Merge(folder(a=MINE), folder(), 10))
    asyncio.get_running_loop().call_soon(commits.stop_waiting)
    await run_until_settled(commits)
    assert commits.awaits_leader("ct-1")
    assert not commits.awaits_leader("ct-2")


@pytest.mark.parametrize(
    ("writer", "is_kept"),
    [
        (RefusingWriter(NotFoundError("no such image")), True),
        (RefusingWriter(NotFoundError("no such volume"), is_there=False), False),
    ],
)
async def test_a_refused_one_keeps_nobody_waiting_and_goes_only_with_its_volume(
    tmp_path, writer, is_kept
):
    grown = blob_file("blake3:" + "c" * 64, 9_000).replace(pieces=(Piece(9_000, PIECE),))
    commits = DeferredCommits(tmp_path, writer)
    await commits.add(
        "vo-1", AUTHOR, Merge(folder(a=blob_file(BLOB, 2_000), b=grown), folder(), 10)
    )
    await run_until_settled(commits)
    assert not commits.awaits_leader("ct-1")
    needed = await DeferredCommits(tmp_path, writer).needed()
    assert needed.blobs == ({BLOB, PIECE} if is_kept else set())
