"""Notices when one rank renames or deletes a directory in which another rank has files.

On a shared disk those files would have gone along. Here each rank has a layer of its own, so they
stay behind, and a checkpoint that rank 0 has renamed lacks the other ranks' shards.

A rank tells the others which directories it has removed. Each of them looks at its own layer a
little later, because all ranks may be removing their own copies.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import stat
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final

from hostd.errors import Error, NotFoundError
from hostd.fs.mounts.removed_directories import RemovedDirectories
from hostd.fs.saving.merging import files_in
from hostd.fs.versions.patching import view_of
from hostd.ids import ContainerId
from hostd.jobs.gangs.requests import RankRequests, Request
from hostd.jobs.saving import SavingParts
from hostd.model.conflicts import path_text
from hostd.model.gangs import Gang, Member
from hostd.runtime import syscalls
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.oci import rootfs
from hostd.store.work.job_records import JobAttemptRow

SENT_MAX: Final = 200
"""Of more directories at once, the other ranks hear only the highest."""
REMEMBERED_MAX: Final = 10_000
TELL_S: Final = 5.0
ADVICE: Final = (
    "each rank has a working directory of its own, so a checkpoint may lack those files;"
    " submit the job with --shared-dir"
)


class LeftBehind:
    """One rank's side. Used on the event loop."""

    def __init__(
        self,
        parts: SavingParts,
        requests: RankRequests,
        row: JobAttemptRow,
        gang: Gang,
        upper: Path,
        directory: str,
        warn: Callable[[ContainerId, str], Awaitable[None]],
    ) -> None:
        """``warn`` gets the container whose files have stayed behind, and a line for the log."""
        self._parts = parts
        self._requests = requests
        self._row = row
        self._gang = gang
        self._upper = upper
        self._prefix = os.fsencode(directory).rstrip(b"/") + b"/"
        self._warn = warn
        self._events: RemovedDirectories | None = None
        self._own: dict[bytes, None] = {}
        """The directories that this rank has removed, the oldest first."""
        self._unsent: set[bytes] = set()
        self._heard: dict[bytes, int] = {}
        """The directories that other ranks have removed since the last check, each with a rank."""
        self._due: dict[bytes, int] = {}
        self._has_ended = False

    def watch(self) -> None:
        """Begin to notice this rank's removals. Raises OSError."""
        self._events = RemovedDirectories(self._upper)

    def close(self) -> None:
        """End the watch. This blocks."""
        if self._events is not None:
            self._events.close()

    async def hear(self, request: Request) -> None:
        """Take the directories that another rank has removed."""
        heard = dict.fromkeys(request.directories, request.sender)
        if self._has_ended:
            await self._look_in(heard)
        else:
            self._heard |= heard

    async def check(self, *, is_last: bool) -> None:
        """Tell the others of this rank's removals, and look at theirs. Raises Error or OSError."""
        if self._events is not None:
            removed = filter(self._is_watched, await finish_in_thread(self._events.take))
            for path in removed:
                self._own[path] = None
                self._unsent.add(path)
            while len(self._own) > REMEMBERED_MAX:
                del self._own[next(iter(self._own))]
        due, self._due, self._heard = self._due, self._heard, {}
        if is_last:
            self._has_ended = True
            due |= self._due
        await self._look_in(due)
        unsent, self._unsent = sorted(self._unsent, key=len)[:SENT_MAX], set()
        if gone := await asyncio.to_thread(_absent, self._upper, unsent):
            others = (e for e in self._gang.members if e.container_id != self._row.container_id)
            await asyncio.gather(*(self._tell(each, gone) for each in others))

    def _is_watched(self, path: bytes) -> bool:
        return path.startswith(self._prefix) and not path.endswith(b"/__pycache__")

    async def _look_in(self, heard: dict[bytes, int]) -> None:
        for path in (each for each in heard if each not in self._own):
            if await asyncio.to_thread(_has_files, self._upper, path):
                await self._found(path, heard[path], self._row.container_id)
                return

    async def _tell(self, member: Member, directories: Sequence[bytes]) -> None:
        request = Request("removed", sender=self._row.rank, directories=tuple(directories))
        with contextlib.suppress(Error, OSError):  # Its host is away, which ends the gang.
            try:
                await self._requests.ask(member, request, TELL_S)
            except NotFoundError:
                await self._look_in_saved(member, directories)

    async def _look_in_saved(self, member: Member, directories: Sequence[bytes]) -> None:
        """Look at the last files of a rank that has ended."""
        parts, row = self._parts, self._row
        await parts.store.barrier(timeout_s=TELL_S)
        key = row.number, self._gang.rank_of(member.container_id)
        for left in await parts.store.attempt_files.of(row.job_id, row.position):
            if (left.number, left.rank) == key and left.layer:
                await parts.fs.have_index(left.layer)
                view = await asyncio.to_thread(view_of, parts.images, left.layer)
                for path in directories:
                    node = view.tree.lookup(path)
                    if node and any(stat.S_ISREG(each.mode) for _, each in files_in(node)):
                        await self._found(path, row.rank, member.container_id)
                        return

    async def _found(self, path: bytes, remover: int, owner: ContainerId) -> None:
        await self._warn(
            owner,
            f"warning: rank {remover} has renamed or deleted the directory"
            f" {path_text(path.removeprefix(self._prefix))}, in which rank"
            f" {self._gang.rank_of(owner)} has files; {ADVICE}",
        )


def _absent(upper: Path, directories: Sequence[bytes]) -> list[bytes]:
    """Return those that were not made anew, as a program does to begin with an empty one."""
    absent = []
    with rootfs.opened(upper) as top:
        for path in directories:
            try:
                os.close(syscalls.open_in_root(top, os.fsdecode(path), os.O_PATH | os.O_DIRECTORY))
            except OSError:
                absent.append(path)
    return absent


def _has_files(upper: Path, directory: bytes) -> bool:
    with contextlib.suppress(OSError), rootfs.opened(upper) as top:
        fd = syscalls.open_in_root(top, os.fsdecode(directory), os.O_RDONLY | os.O_DIRECTORY)
        try:
            for _, _, names, parent in os.fwalk(dir_fd=fd):
                if any(stat.S_ISREG(os.lstat(each, dir_fd=parent).st_mode) for each in names):
                    return True
        finally:
            os.close(fd)
    return False
