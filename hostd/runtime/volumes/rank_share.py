"""One rank's share of a commit that all ranks of a gang make together (``jobs/gangs/commits.py``).

    read_share ─▶ stage_share ─▶ the leading rank commits ─▶ confirm_share

No lock is held between these steps, since another host may never take the next one. Whatever else
reads or changes the layer meanwhile makes the share void, and the gang begins again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

import msgspec
from blake3 import blake3

from hostd.errors import ConflictError, Error, QuotaExceededError
from hostd.fs import Node
from hostd.fs.saving.merging import Merge, shrunk_files
from hostd.fs.volumes import flattened
from hostd.runtime.volumes.committing_volume import CommittingVolume
from hostd.runtime.volumes.volume_overlay import Reading, VolumeOverlay
from hostd.runtime.volumes.volumes import Staged
from hostd.store.files.conflicts import CommitRecord


@dataclass
class _Share:
    overlay: VolumeOverlay
    reading: Reading
    merge: Merge
    key: str
    kept: frozenset[bytes] | None
    turn: int
    """It is void once anything else has had a turn after this one."""


class Gang(Protocol):
    """What a rank's volume needs of the other ranks."""

    async def commit_together(self) -> None:
        """Commit the changes of all ranks as one version, if that is possible."""

    async def note_own_commit(self) -> None:
        """Record that this rank is about to commit without the others. Raises Error."""


class SharingVolume(CommittingVolume):
    """Adds the steps of a common commit; on the daemon's loop."""

    _share: _Share | None = None
    gang: Gang | None = None

    async def commit(self, *, is_automatic: bool = False) -> int:
        """Commit as any container does, but first together with the other ranks."""
        await self._commit_with_gang()
        return await super().commit(is_automatic=is_automatic)

    async def _commit_with_gang(self) -> None:
        """A checkpoint's marker must not reach the volume before the shards of the other ranks."""
        if self.is_of_gang and self.gang is not None and await self._alone(self._has_changes):
            await self.gang.commit_together()

    async def _has_changes(self) -> bool:
        readings = [await self._read(each, is_dry=True) for each in self._overlays]
        return any(each is not None and each.own is not None for each in readings)

    async def _before_merge(self) -> None:
        if self.is_of_gang and self.gang is not None:
            await self.gang.note_own_commit()

    async def set_of_gang(self, *, is_of_gang: bool) -> None:
        """Leave the background commits to the gang, or take them back. The next daemon does too."""
        self.is_of_gang = is_of_gang
        for overlay in self._overlays:
            await self._mark(overlay)

    async def read_share(self, *, takes_any: bool) -> tuple[str, bool]:
        """Store the uncommitted changes on this host.

        Args:
            takes_any: also take a file that has just shrunk, and may be half rewritten.

        Returns:
            A key that is equal for equal changes and empty for none, and whether each file is as
            the reading has found it.
        """
        try:
            return await self._alone(partial(self._read_share, takes_any=takes_any))
        except (Error, OSError) as error:
            await self.note_failure(error)
            raise

    async def _read_share(self, *, takes_any: bool) -> tuple[str, bool]:
        self._share = None
        if not self.is_of_gang or not self._overlays:
            return "", True
        *replaced, overlay = self._overlays
        for each in replaced:
            await self._commit_overlay(each, is_draft=True)
        reading = await self._read_for_commit(overlay, is_background=not takes_any)
        is_exact = not overlay.reader.changing
        if reading is None or reading.own is None:
            await self._confirm(overlay, reading, overlay.committed.seen, (), is_draft=True)
            return "", is_exact
        if not await self._parts.writer.is_versioned(self.mount.volume_id):
            await self.set_of_gang(is_of_gang=False)
            return "", True
        self._uncommitted = [reading.own]
        key = await asyncio.to_thread(_key_of, reading.own)
        merge = reading.merge(is_cache=self._is_cache)
        self._share = _Share(overlay, reading, merge, key, self._kept, self._turns_taken)
        return key, is_exact

    def _take_share(self, key: str) -> _Share:
        share = self._share
        if share is None or share.key != key or share.turn != self._turns_taken - 1:
            raise ConflictError("its volume has been committed or reloaded meanwhile")
        share.turn = self._turns_taken
        return share

    async def unstaged(self) -> Staged:
        """Return the newest version, as a future one to which no rank has added anything yet."""
        return Staged(self.mount.volume_id, *await self._parts.writer.newest(self.mount.volume_id))

    async def stage_share(self, key: str, below: Staged, *, has_ended: bool) -> Staged:
        """Put the changes with this key over those of the ranks before. Raises ConflictError."""

        async def stage() -> Staged:
            share = self._take_share(key)
            # The rank may have been killed while it rewrote a checkpoint.
            may_be_torn = has_ended and bool(
                await asyncio.to_thread(shrunk_files, share.reading.seen, share.merge.own)
            )
            record = CommitRecord(author=self.author, keeps_previous=may_be_torn)
            self._kept = None
            return await self._parts.writer.stage(below, share.merge, record, share.kept)

        return await self._alone(stage)

    async def commit_shares(self, build: Callable[[Staged], Awaitable[Sequence[Staged]]]) -> None:
        """Commit for all ranks, as ``VolumeWriter.commit_staged`` does."""
        try:
            await self._parts.writer.commit_staged(self.mount.volume_id, build)
        except QuotaExceededError as error:
            await self._look_up_volume()
            await self.note_failure(error)
            raise

    async def confirm_share(self, key: str) -> None:
        """Note that the changes are committed as they were last staged. Raises ConflictError."""

        async def confirm() -> None:
            share, self._share = self._take_share(key), None
            await self._note_merged(share.merge, decides=False)
            undecided = share.merge.collisions
            await self._confirm(share.overlay, share.reading, -1, undecided, is_draft=True)

        await self._alone(confirm)


def _key_of(own: Node) -> str:
    return blake3(msgspec.msgpack.encode(flattened(own))).hexdigest(16)
