"""Last commits of volumes that wait for a leader, against a writer that keeps one tree."""

import asyncio

import pytest

from hostd.errors import NotFoundError, QuotaExceededError, TimeoutError
from hostd.fs import Tree, directory, merge_layer, whiteout
from hostd.fs.tree import Piece, blob_file, small_file
from hostd.runtime.volumes.deferred_commits import DeferredCommits

pytestmark = pytest.mark.anyio

BLOB, PIECE = "blake3:" + "a" * 64, "blake3:" + "b" * 64


class Writer:
    def __init__(self, root=None, *, error=None, is_there=True):
        self.tree, self.error, self.is_there = Tree(root or directory()), error, is_there

    async def change(self, volume_id, edit, *, writer):
        if self.error is not None:
            raise self.error
        self.tree = merge_layer(self.tree, Tree(edit(self.tree)))

    async def exists(self, volume_id):
        return self.is_there


def folder(*, opaque=False, **children):
    return directory(
        children={name.encode(): node for name, node in children.items()}, opaque=opaque
    )


def file(text, at_ns):
    return small_file(text.encode(), mtime_ns=at_ns)


async def run_until_settled(commits):
    running = asyncio.ensure_future(commits.run())
    await commits.wait("ct-1")
    running.cancel()


async def test_the_next_daemon_commits_all_but_what_is_newer_in_the_volume(tmp_path):
    mine, old, new = file("mine", 5), file("old", 1), file("new", 20)
    changes = folder(
        **dict.fromkeys(("added", "older", "newer"), mine),
        **dict.fromkeys(("removed", "written_again"), whiteout()),
        emptied=folder(opaque=True),
        filled_again=folder(opaque=True, a=mine),
    )
    first = DeferredCommits(tmp_path, Writer(error=TimeoutError("no leader")))
    await first.add("vo-1", "ct-1", changes, at_ns=10)
    assert (first.awaits_leader("ct-1"), first.awaits_leader("ct-2")) == (True, False)
    asyncio.get_running_loop().call_soon(first.stop_waiting)
    await run_until_settled(first)

    there = folder(
        older=old,
        newer=new,
        removed=folder(a=old),
        written_again=folder(a=new),
        emptied=folder(a=old),
        filled_again=folder(b=new),
    )
    await run_until_settled(DeferredCommits(tmp_path, writer := Writer(there)))
    assert {path: node.inline for path, node in writer.tree.walk() if not node.is_dir} == {
        b"/added": b"mine",
        b"/older": b"mine",
        b"/newer": b"new",
        b"/written_again/a": b"new",
        b"/filled_again/a": b"mine",
        b"/filled_again/b": b"new",
    }
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("writer", "is_kept"),
    [
        (Writer(error=QuotaExceededError("too much")), True),
        (Writer(error=NotFoundError("no such image")), True),
        (Writer(error=NotFoundError("no such volume"), is_there=False), False),
    ],
)
async def test_a_refused_one_keeps_nobody_waiting_and_goes_only_with_its_volume(
    tmp_path, writer, is_kept
):
    grown = blob_file("blake3:" + "c" * 64, 9_000).replace(pieces=(Piece(9_000, PIECE),))
    commits = DeferredCommits(tmp_path, writer)
    await commits.add("vo-1", "ct-1", folder(a=blob_file(BLOB, 2_000), b=grown), at_ns=10)
    await run_until_settled(commits)
    assert not commits.awaits_leader("ct-1")
    needed = await DeferredCommits(tmp_path, writer).needed()
    assert needed.blobs == ({BLOB, PIECE} if is_kept else set())
