"""The locks of one container on one volume: when a call may go on, and when a lock passes on."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from hostd.errors import ConflictError, Error
from hostd.fs.following.delivery import Outcome
from hostd.fs.following.rewriting import LockedFiles
from hostd.fs.saving.small_files import JOURNALS
from hostd.model.conflicts import path_text
from hostd.runtime.saving.pending import problem_of
from hostd.runtime.volumes.locks import probing
from hostd.runtime.volumes.locks.lab_locks import DEFER_S, LockAnswer, LockQuestion, LockRequest
from hostd.runtime.volumes.locks.lock_trap import LockTrap
from hostd.runtime.volumes.locks.probing import FileUse
from hostd.runtime.volumes.locks.trap_program import Call, Mode, Verdict

if TYPE_CHECKING:
    from hostd.runtime.volumes.attached_volume import AttachedVolume
    from hostd.runtime.volumes.volume_overlay import VolumeOverlay

RELEASE_WAIT_S: Final = 0.25
"""A question waits so long for an unlock. A call that may not block then gets EAGAIN."""
ENTERING_WAIT_S: Final = 0.05
FIRST_USE_S: Final = 0.02
"""A new holder has so long to turn a shared lock into an exclusive one, as SQLite does."""
READERS_WAIT_S: Final = 3.0
"""Deliveries and new readers wait so long for the readers of a file that must be renewed."""
READS_BEFORE_ROW: Final = 20
"""After so many shared locks on a file, a container takes its row, and need not ask any more."""
TOLD_AFTER_S: Final = 10.0
PAUSE_S_MIN, PAUSE_S_MAX = 0.001, 0.5
REWRITTEN_BYTES_MAX: Final = 16 << 20
"""A larger file is replaced if nobody has it open, since that fetches nothing."""
_COMPANIONS: Final = (*JOURNALS, b"-shm")
"""Files with these endings change only together with their SQLite database."""

Obtain = Callable[[LockRequest], Awaitable[LockAnswer]]


@dataclass(slots=True)
class _File:
    guard: asyncio.Lock = field(default_factory=asyncio.Lock)
    """This is held while a call is let in, and while the lock passes on."""
    taking: asyncio.Lock = field(default_factory=asyncio.Lock)
    has_row: bool = False
    turn: int = 0
    given_turn: int = 0
    """No turn up to this one may be used any more."""
    given_to: str = ""
    given_at_s: float = 0.0
    is_unused: bool = False
    """No call has gone on in this turn."""
    spared_until_s: float = 0.0
    is_dirty: bool = False
    """An exclusive lock may have been taken since the last commit for another container."""
    is_writer: bool = False
    """An exclusive lock was asked for in the present turn, or in the one before."""
    reads_before_row: int = READS_BEFORE_ROW
    reads: int = 0
    version: int = 0
    """The container has all that was written under the lock up to this version."""
    committed_version: int = 0
    """This version has all that the container has written under the lock."""
    has_caught_up: bool = False
    """This daemon has let a writer in. An earlier one may only have taken the row."""
    needed_version: int = 0
    renewed_at_s: float = 0.0
    """A delivery has last changed its content in place at this time."""
    has_wal: bool | None = None
    refusal: tuple[float, LockAnswer] | None = None
    """The last answer that gave no row, with its time."""


class MountLocks:
    """Used on the event loop."""

    def __init__(self, name: str, volume: AttachedVolume, trap: LockTrap, obtain: Obtain) -> None:
        self.name, self.volume = name, volume
        self.devices: dict[VolumeOverlay, int] = {}
        """The overlays whose locks are trapped."""
        self._trap, self._obtain = trap, obtain
        self._version = 0
        """The container has begun with this version, or a lock has made it catch up to it."""
        self._delivering = asyncio.Lock()
        """No call goes on while this is held."""
        self._kept = trap.files.pop(name, set())
        """These files keep their inodes, because programs may lock them or append under a lock."""
        # Of what the container has done under an earlier daemon, the most is assumed.
        self._files = {path: _File(is_dirty=True) for path in self._kept}
        self.may_have_rows = self.has_written = bool(self._kept)
        self._locking: list[bytes] = []
        """A call waits for an exclusive lock on each of these."""
        self._left: set[bytes] = set()
        """The last delivery has left these paths as they were."""
        self._behind: dict[bytes, float] = {}
        """For each file that a lock keeps outdated, the time at which the wait for readers ends."""
        self._problem = ""
        """Why the last delivery has failed for some file."""

    def add_overlay(self, overlay: VolumeOverlay) -> None:
        """Trap the locks on an overlay. Raises OSError."""
        if not self.devices:
            self._version = max(overlay.committed.seen, 0)
        self.devices[overlay] = device = os.stat(overlay.root.path).st_dev
        self._trap.add_mount(device, self.name)
        self._behind.clear()  # A new overlay has the newest version.

    def remove_overlay(self, overlay: VolumeOverlay) -> None:
        """Undo ``add_overlay``."""
        if (device := self.devices.pop(overlay, None)) is not None:
            self._trap.remove_mount(device)

    def doubt_rows(self) -> None:
        """Take each row again before it is used. The caller closes the gates."""
        for file in self._files.values():
            file.has_row = False

    # --- the container's calls ------------------------------------------------------------------

    async def decide(self, call: Call) -> None:
        """Answer a call after one try. The trap asks again for as long as the call waits."""
        path = os.fsencode(call.path)
        file = self._files.setdefault(path, _File())
        self._kept.update((path, *map(os.fsencode, call.appended)))
        self._locking += (locking := [path] if call.mode == "exclusive" else [])
        try:
            answer = await self._try(call, path, file)
        except (Error, OSError) as error:
            answer = LockAnswer(state="later", why=problem_of(error))
        finally:
            for each in locking:
                self._locking.remove(each)
        if answer is None:
            return
        waited_s = time.monotonic() - call.began_s
        name = path_text(path[1:]) or "the top directory"
        if answer.has_wal:
            self.volume.tell(
                f"{name} is an SQLite database in WAL mode, which only one container can have open"
                f" at a time: {answer.why}; set journal_mode=DELETE to share it"
            )
        elif answer.why and waited_s > TOLD_AFTER_S:
            self.volume.tell(f"a program waits for the lock on {name}: {answer.why}")
        if answer.state == "held" and not call.may_block:
            self._trap.answer(call, errno.EAGAIN)
            return
        await asyncio.sleep(min(waited_s / 20, PAUSE_S_MAX) if answer.why else PAUSE_S_MIN)
        self._trap.answer(call, "held" if answer.state == "held" else "again")

    async def _try(self, call: Call, path: bytes, file: _File) -> LockAnswer | None:
        """Return what a call must wait for, or None if it has got its answer."""
        is_exclusive = call.mode == "exclusive"
        needs_row = is_exclusive or await self._needs_row_to_read(path, file)
        file.reads += not is_exclusive
        if not file.has_row:
            if needs_row or file.is_writer or file.reads > file.reads_before_row:
                answer = await self._take_row(path, file, is_optional=not needs_row)
            else:
                answer = await self._request(path, file, takes_row=False)
            if answer.state != "free":
                return answer
        file.is_writer |= is_exclusive
        async with file.guard:
            await self._catch_up(call, path, file)
            needs_row = is_exclusive or await self._needs_row_to_read(path, file)
            if needs_row and not file.has_row:
                return LockAnswer(state="later")
            async with self._delivering:
                if is_exclusive and path in self._behind:
                    self._trap.answer(call, _on_outdated(call))
                elif time.monotonic() < self._behind.get(path, 0.0):
                    return LockAnswer(state="later")
                elif not call.may_block and file.renewed_at_s >= call.began_s:
                    self._refuse_early_reader(call, path)
                else:
                    self._let_in(call, path, file)
        return None

    def _refuse_early_reader(self, call: Call, path: bytes) -> None:
        """Fail a call whose file has changed during it, as if the last writer still had its lock.

        A program that does not wait for a lock takes success to mean that nobody has written since
        it opened the file. DuckDB and HDF5 read its header first, and would write over the new
        content. SQLite reads it again under the lock.
        """
        self.volume.tell(
            f"a program was refused the lock on {path_text(path[1:])}, because another container"
            " had changed that file; it has the new content now, so open it again"
        )
        self._trap.answer(call, errno.EAGAIN)

    async def _needs_row_to_read(self, path: bytes, file: _File) -> bool:
        """The programs that use a write-ahead log must share memory, also those that only read."""
        if self.volume.mount.read_only:
            return False
        if file.has_wal is None:
            tops = [each.root.path for each in self.devices]
            file.has_wal = await asyncio.to_thread(
                lambda: any(probing.has_wal(top, path) for top in tops)
            )
        return file.has_wal

    async def _take_row(self, path: bytes, file: _File, *, is_optional: bool) -> LockAnswer:
        asked_at_s = time.monotonic()
        async with file.taking:
            if file.has_row:
                return LockAnswer(state="free")
            if file.refusal is not None and file.refusal[0] > asked_at_s:
                return file.refusal[1]
            if file.reads > file.reads_before_row:  # Readers must not take it in turns for ever.
                file.reads_before_row *= 2
            self.may_have_rows, file.reads = True, 0
            try:
                answer = await self._request(path, file, takes_row=True)
            except Error:
                if not is_optional:
                    raise
                file.is_writer, answer = False, LockAnswer(state="later")
            if answer.state == "free" and answer.turn <= file.given_turn:
                answer = LockAnswer(state="later")
            if answer.state == "free":
                file.has_row, file.turn, file.is_unused = True, answer.turn, True
                file.is_writer, file.spared_until_s = False, time.monotonic() + FIRST_USE_S
            else:
                file.refusal = time.monotonic(), answer
            return answer

    async def _request(self, path: bytes, file: _File, *, takes_row: bool) -> LockAnswer:
        author = self.volume.author
        is_deferred = takes_row and time.monotonic() < file.given_at_s + DEFER_S
        answer = await self._obtain(
            LockRequest(
                volume_id=self.volume.mount.volume_id,
                path=path,
                container_id=author.container_id,
                title=author.title or author.container_id,
                takes_row=takes_row,
                version=self._version_of(file),
                deferred_turn=file.given_turn if is_deferred else 0,
            )
        )
        if answer.state == "free":
            file.needed_version = max(file.needed_version, answer.version)
        return answer

    def _version_of(self, file: _File) -> int:
        return max(self._version, file.version)

    async def _catch_up(self, call: Call, path: bytes, file: _File) -> None:
        version, paths = file.needed_version, (path, *map(os.fsencode, call.appended))
        if version <= self._version_of(file) and self._left.isdisjoint(paths):
            return
        self._problem = ""
        await self.volume.catch_up_for_lock(version)
        if self._problem:
            raise ConflictError(f"the files of its last holder cannot be had: {self._problem}")
        self._version = max(self._version, version)

    def _let_in(self, call: Call, path: bytes, file: _File) -> None:
        is_writing = call.mode == "exclusive" or bool(file.has_wal and file.has_row)
        gate: Mode = ""
        if file.has_row and path not in self._behind:
            gate = "exclusive" if is_writing else "shared"
        if is_writing:
            file.is_dirty = file.has_caught_up = self.has_written = True
            file.spared_until_s = 0.0
        elif file.is_unused:
            file.spared_until_s = time.monotonic() + FIRST_USE_S
        file.is_unused = False
        self._trap.answer(call, "go", gate)

    # --- other containers' questions ------------------------------------------------------------

    async def give_way(self, question: LockQuestion) -> LockAnswer:
        """Wait briefly until a lock is free, and commit what was written under it."""
        file = self._files.setdefault(question.path, _File(is_dirty=True))
        until_s = time.monotonic() + RELEASE_WAIT_S
        while time.monotonic() < until_s and (  # noqa: ASYNC110 - it ends by time too
            (question.turn > file.turn and file.taking.locked())
            or time.monotonic() < file.spared_until_s
            or (file.is_unused and file.guard.locked())
        ):
            await asyncio.sleep(PAUSE_S_MIN)
        async with file.guard:
            is_promised = (
                question.takes_row
                and question.turn == file.given_turn
                and question.asker != file.given_to
                and time.monotonic() < file.given_at_s + DEFER_S
            )
            if question.turn < file.turn or is_promised:
                return LockAnswer(state="later", why="is passing it on" * is_promised)
            try:
                return await self._give_way(question, file, until_s)
            except (Error, OSError) as error:
                return LockAnswer(state="later", why=f"cannot commit: {problem_of(error)}")

    async def _give_way(self, question: LockQuestion, file: _File, until_s: float) -> LockAnswer:
        if not (file.is_dirty or question.takes_row):
            return LockAnswer(state="free", version=file.committed_version)
        pause_s = PAUSE_S_MIN
        while True:
            use = await self._use_of(question.path)
            if use.lock != "exclusive" and not (use.lock and use.has_wal):
                break
            if time.monotonic() >= until_s:
                why = "has it open" if use.has_wal else "holds it"
                return LockAnswer(state="held", why=why, has_wal=use.has_wal)
            await asyncio.sleep(pause_s)
            pause_s *= 1.3
        if not self.devices:
            return LockAnswer(state="later", why="is making its last commit")
        file.has_wal = use.has_wal
        if file.is_dirty:
            file.committed_version = await self.volume.commit_for_lock()
            if file.has_caught_up:
                file.version = max(file.version, file.committed_version)
            file.is_dirty = False
        if question.takes_row:
            file.given_turn = max(file.given_turn, question.turn)
            file.has_row &= file.turn > file.given_turn
            file.given_to, file.given_at_s = question.asker, time.monotonic()
        return LockAnswer(state="free", version=file.committed_version)

    async def _use_of(self, path: bytes) -> FileUse:
        """Close the gate of a file, and return how the container uses it."""
        until_s = time.monotonic() + ENTERING_WAIT_S
        while (entering := await self._trap.close_gate(self.name, path)) and (  # noqa: ASYNC110
            time.monotonic() < until_s
        ):
            await asyncio.sleep(PAUSE_S_MIN)
        tops = [each.root.path for each in self.devices]
        uses = await asyncio.to_thread(lambda: [probing.use_of(e, path, entering) for e in tops])
        order = ("", "shared", "exclusive")
        return max(uses, key=lambda e: (order.index(e.lock), e.is_open), default=FileUse())

    # --- deliveries -----------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def at_rest(self, paths: Collection[bytes]) -> AsyncIterator[LockedFiles]:
        """Let no lock on these files be taken inside the block, and say how each may change."""
        async with self._delivering:
            found, until_s = LockedFiles(), time.monotonic() + READERS_WAIT_S
            for path in self._kept.intersection([*paths, *map(_database_of, paths)]):
                use, pause_s = await self._use_of(path), PAUSE_S_MIN
                while use.lock == "shared" and time.monotonic() < self._behind.get(path, until_s):
                    if path in self._locking:
                        break  # Its reader may be waiting for this delivery.
                    await asyncio.sleep(pause_s := pause_s * 1.3)
                    use = await self._use_of(path)
                if use.lock:
                    found.held.update((path, *(path + ending for ending in _COMPANIONS)))
                elif use.is_open or use.size_bytes <= REWRITTEN_BYTES_MAX:
                    found.in_place.add(path)
                elif path not in self._locking:
                    self._kept.discard(path)  # Probing its successor would fetch that.
                if use.is_open:
                    found.open.add(path)
                if path in self._files:
                    self._files[path].has_wal = None
            found.locking.update(self._locking)
            try:
                yield found
            finally:
                for path in found.renewed & self._files.keys():
                    self._files[path].renewed_at_s = time.monotonic()
                self._left.update(_with_databases(found.spared))
                self._behind = dict.fromkeys(_with_databases(found.spared), until_s) | self._behind

    def note_delivered(self, outcome: Outcome) -> None:
        """Note what a delivery has left. A file that its reader keeps locked is an obstacle."""
        self._left = set(_with_databases(each.path for each in outcome.left))
        spared, self._problem = set(_with_databases(outcome.spared)), outcome.problem
        self._behind = {path: until_s for path, until_s in self._behind.items() if path in spared}
        for path, until_s in self._behind.items():
            if time.monotonic() >= until_s and _database_of(path) not in self._locking:
                outcome.obstacles[path] = "a program here has a lock on it"


def _on_outdated(call: Call) -> Verdict:
    """Decide an exclusive lock on a file that cannot be renewed, because it is locked here."""
    if call.is_upgrade and call.is_flock:
        return "unlock"
    if not call.may_block:
        return errno.EAGAIN  # SQLite drops its shared lock, and tries again.
    return errno.EDEADLK if call.is_upgrade else "held"


def _database_of(path: bytes) -> bytes:
    return path.rpartition(b"-")[0] if path.endswith(_COMPANIONS) else path


def _with_databases(paths: Iterable[bytes]) -> list[bytes]:
    return [each for path in paths for each in (path, _database_of(path))]
