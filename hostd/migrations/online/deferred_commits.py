"""The last commits of volumes that releases 0.3.0 and 0.4.0 have deferred for lack of a leader.

Each is a file in ``<data>/deferred-commits``, and its blobs are in this host's store.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec

from hostd.fs import Node
from hostd.fs.durable import sync_directory
from hostd.fs.garbage import Needed
from hostd.fs.saving.merging import Merge, own_changes
from hostd.fs.versions.pieces import pieces_of
from hostd.fs.volumes import unflattened
from hostd.log import get_logger
from hostd.model.conflicts import VolumeAuthor
from hostd.model.saves import SaveSubject
from hostd.runtime.saving.source import Source
from hostd.runtime.saving.sources.volume_layer import commit_late
from hostd.runtime.volumes.volumes import VolumeWriter

log = get_logger(__name__)


class _Commit(msgspec.Struct, frozen=True, kw_only=True):
    volume_id: str
    writer: str
    at_ns: int
    changes: list[tuple[int, bytes, Node]]
    """A layer, flattened."""
    seen: list[tuple[int, bytes, Node]] | None = None
    """What the writer had at the paths of its changes. Release 0.3.0 has not noted it."""
    author: VolumeAuthor | None = None


class DeferredCommit(Source):
    """Makes one such commit. It replaces nothing that is newer than itself."""

    def __init__(self, path: Path, writer: VolumeWriter) -> None:
        """Read the file. Raises OSError, ValueError or msgspec.DecodeError."""
        commit = msgspec.msgpack.decode(bytes.fromhex(path.read_text()), type=_Commit)
        self._commit = commit
        self._path = path
        self._writer = writer
        self._author = commit.author or VolumeAuthor(container_id=commit.writer)
        self.subject = SaveSubject(
            key=path.name,
            kind="volume",
            id=commit.volume_id,
            container_id=commit.writer,
            owner=self._author.owner,
            title=self._author.title or commit.writer,
        )

    def needed(self) -> Needed:
        """Return the content that no version names yet."""
        pieces = (piece for _, _, node in self._commit.changes for piece in pieces_of(node))
        return Needed(blobs=frozenset(piece.digest for piece in pieces if piece.digest))

    async def save(self) -> None:
        """Make the commit, unless its volume is gone."""
        commit, writer = self._commit, self._writer
        if not await writer.exists(commit.volume_id):
            return
        own = _layer_of(commit.changes)
        if commit.seen is not None:
            seen = _layer_of(commit.seen)
        else:
            newest = await writer.tree((await writer.newest(commit.volume_id))[1])
            seen = await asyncio.to_thread(_older_part, newest.root, commit.at_ns)
            changes = await asyncio.to_thread(own_changes, seen, own)
            own = changes or seen.replace(children={})
        await commit_late(writer, commit.volume_id, Merge(own, seen), self._author)

    async def release(self) -> None:
        """Delete the file."""
        self._path.unlink(missing_ok=True)
        await asyncio.to_thread(sync_directory, str(self._path.parent))


def deferred_commits(directory: Path, writer: VolumeWriter) -> list[DeferredCommit]:
    """Return the commits that earlier daemons have left, in their order. Blocks."""
    found = []
    for path in sorted(directory.glob("*.commit")):
        try:
            found.append(DeferredCommit(path, writer))
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warning("a deferred commit is damaged", path=str(path), why=str(error))
    return found


def _layer_of(rows: list[tuple[int, bytes, Node]]) -> Node:
    return unflattened([(row, name, node.replace(children={})) for row, name, node in rows])


def _older_part(directory: Node, at_ns: int) -> Node:
    """Return a tree without the files that were written after a time."""
    children = {
        name: _older_part(node, at_ns) if node.is_dir else node
        for name, node in directory.children.items()
        if node.is_dir or node.mtime_ns <= at_ns
    }
    return directory.replace(children=children)
