"""Last commits of volumes that found no leader wait in the data directory, also over a reboot.

A job that is stopped writes its checkpoint, and the last hosts of a lab that is switched off have
no majority. Such a commit may be made days later, so it replaces nothing that is newer than itself.
The files that it leaves out for that reason are kept as conflicts.
"""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path
from typing import Final

import msgspec

from hostd import errors
from hostd.fs import Node
from hostd.fs.durable import sync_directory
from hostd.fs.garbage import Needed
from hostd.fs.pieces import pieces_of
from hostd.fs.saving.merging import Merge, own_changes, touched_part
from hostd.fs.volumes import flattened, unflattened
from hostd.log import get_logger
from hostd.model.conflicts import VolumeAuthor
from hostd.peer.trust import write_secret
from hostd.runtime.volumes.volumes import VolumeWriter

log = get_logger(__name__)

NO_LEADER: Final = (errors.TimeoutError, errors.ConnectionError)
RETRY_S: Final = 0.5
REFUSED_RETRY_S: Final = 60.0
"""After any other error, such as a full disk. Nobody waits for such a commit."""
WAIT_S: Final = 60.0


class _Commit(msgspec.Struct, frozen=True, kw_only=True):
    volume_id: str
    writer: str
    at_ns: int
    changes: list[tuple[int, bytes, Node]]
    """A layer, flattened."""
    seen: list[tuple[int, bytes, Node]] | None = None
    """What the writer had at the paths of its changes. Release 0.3.0 has not noted it."""
    author: VolumeAuthor | None = None


class DeferredCommits:
    """Of one host; on the daemon's loop."""

    def __init__(self, directory: Path, writer: VolumeWriter) -> None:
        """Reads what earlier daemons have left; blocking."""
        self._directory = directory
        self._writer = writer
        self._commits: dict[Path, _Commit] = {}
        self._refused: set[Path] = set()
        self._due = asyncio.Event()
        self._changed = asyncio.Event()
        self._is_stopping = False
        directory.mkdir(mode=0o700, exist_ok=True)
        for path in sorted(directory.glob("*.commit")):
            try:
                data = bytes.fromhex(path.read_text())
                self._commits[path] = msgspec.msgpack.decode(data, type=_Commit)
            except (OSError, ValueError, msgspec.DecodeError) as error:
                log.warning("a deferred commit is damaged", path=str(path), why=str(error))

    async def add(self, volume_id: str, author: VolumeAuthor, merge: Merge) -> None:
        """Keep changes whose blobs are on disk; they are on disk too when this returns. OSError."""
        writer, at_ns = author.container_id, merge.written_at_ns
        assert at_ns is not None, writer
        commit = _Commit(
            volume_id=volume_id,
            writer=writer,
            at_ns=at_ns,
            changes=flattened(merge.own),
            seen=flattened(await asyncio.to_thread(touched_part, merge.seen, merge.own)),
            author=author,
        )
        path = self._directory / f"{at_ns}-{writer}-{volume_id}.commit"
        await asyncio.to_thread(write_secret, path, msgspec.msgpack.encode(commit).hex())
        self._commits[path] = commit
        self._due.set()
        log.warning("a volume is committed when there is a leader", volume=volume_id, of=writer)

    def awaits_leader(self, writer: str) -> bool:
        """Whether this container has a commit that only lacks a leader."""
        return any(
            commit.writer == writer and path not in self._refused
            for path, commit in self._commits.items()
        )

    async def wait(self, writer: str) -> None:
        """Until a container's commits are made, the daemon stops, or ``WAIT_S`` is over."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                while self.awaits_leader(writer) and not self._is_stopping:
                    self._changed.clear()
                    await self._changed.wait()

    def stop_waiting(self) -> None:
        """The daemon stops, and leaves what remains to the next one."""
        self._is_stopping = True
        self._changed.set()

    async def needed(self) -> Needed:
        """Content that no version names yet (``fs.garbage.GarbageRoots``)."""
        nodes = (node for commit in self._commits.values() for _, _, node in commit.changes)
        pieces = (piece for node in nodes for piece in pieces_of(node))
        return Needed(blobs=frozenset(piece.digest for piece in pieces if piece.digest))

    async def run(self) -> None:
        """Make them in their order, for ever."""
        while True:
            self._due.clear()
            if not await self._make_all():
                await asyncio.sleep(RETRY_S)
                continue
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(REFUSED_RETRY_S if self._commits else None):
                    await self._due.wait()

    async def _make_all(self) -> bool:
        """False: there is no leader."""
        for path, commit in list(self._commits.items()):
            try:
                await self._make(commit)
                await asyncio.to_thread(self._remove, path)
            except NO_LEADER:
                return False
            except (errors.Error, OSError) as error:
                if path not in self._refused:
                    log.warning("a deferred commit is refused", path=str(path), why=str(error))
                self._refused.add(path)
            else:
                del self._commits[path]
                self._refused.discard(path)
            self._changed.set()
        return True

    async def _make(self, commit: _Commit) -> None:
        author = commit.author or VolumeAuthor(container_id=commit.writer)
        own = _layer_of(commit.changes)
        try:
            if commit.seen is not None:
                seen = _layer_of(commit.seen)
            else:
                newest = await self._writer.tree((await self._writer.newest(commit.volume_id))[1])
                seen = await asyncio.to_thread(_older_part, newest.root, commit.at_ns)
                changes = await asyncio.to_thread(own_changes, seen, own)
                own = changes or seen.replace(children={})
            merge = Merge(own, seen, commit.at_ns)
            await self._writer.change(commit.volume_id, merge, author=author, may_repeat=True)
        except errors.QuotaExceededError:
            await self._writer.keep_refused(commit.volume_id, own, author)
        except errors.NotFoundError:
            if await self._writer.exists(commit.volume_id):
                raise

    def _remove(self, path: Path) -> None:
        path.unlink(missing_ok=True)
        sync_directory(str(self._directory))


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
