"""Last commits of volumes that found no leader wait in the data directory, also over a reboot.

A job that is stopped writes its checkpoint, and the last hosts of a lab that is switched off have
no majority. Such a commit may be made days later, so it replaces nothing that is newer than itself.
"""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from hostd import errors
from hostd.fs import Node, Tree
from hostd.fs.durable import sync_directory
from hostd.fs.garbage import Needed
from hostd.fs.pieces import pieces_of
from hostd.fs.volumes import flattened, unflattened
from hostd.log import get_logger
from hostd.peer.trust import write_secret
from hostd.runtime.volumes.volumes import VolumeWriter

log = get_logger(__name__)

NO_LEADER: Final = (errors.TimeoutError, errors.ConnectionError)
RETRY_S: Final = 0.5
REFUSED_RETRY_S: Final = 60.0
"""After any other error, such as a quota. Nobody waits for such a commit."""
WAIT_S: Final = 60.0


class _Commit(msgspec.Struct, frozen=True, kw_only=True):
    volume_id: str
    writer: str
    at_ns: int
    changes: list[tuple[int, bytes, Node]]
    """A layer, flattened."""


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

    async def add(self, volume_id: str, writer: str, changes: Node, *, at_ns: int) -> None:
        """Keep a layer whose blobs are on disk; it is on disk too when this returns. OSError."""
        commit = _Commit(
            volume_id=volume_id, writer=writer, at_ns=at_ns, changes=flattened(changes)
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
        changes = unflattened([(row, name, node.replace()) for row, name, node in commit.changes])
        edit = partial(_sparing_newer, changes, commit.at_ns)
        try:
            await self._writer.change(commit.volume_id, edit, writer=commit.writer)
        except errors.NotFoundError:
            if await self._writer.exists(commit.volume_id):
                raise

    def _remove(self, path: Path) -> None:
        path.unlink(missing_ok=True)
        sync_directory(str(self._directory))


def _sparing_newer(changes: Node, at_ns: int, newest: Tree) -> Node:
    return sparing_newer(changes, newest.root, at_ns) or changes


def sparing_newer(change: Node, there: Node | None, at_ns: int) -> Node | None:
    """A layer without what would replace or remove a file that was written after this time."""
    if there is None:
        return change
    if not (change.is_dir and there.is_dir):
        return None if _has_newer(there, at_ns) else change
    children = {
        name: kept
        for name, node in change.children.items()
        if (kept := sparing_newer(node, there.children.get(name), at_ns)) is not None
    }
    return change.replace(children=children, opaque=change.opaque and not _has_newer(there, at_ns))


def _has_newer(node: Node, at_ns: int) -> bool:
    return any(not each.is_dir and each.mtime_ns > at_ns for _, each in Tree(node).walk())
