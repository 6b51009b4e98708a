"""Drops a host's spare copies, after enough other holders have confirmed theirs (``rules.py``).

Caches go before owned copies, unused ones before those of mounted images, and old ones first. A
file that a process has open stays, and so do the indexes that this host works with. A container
whose file was dropped notices nothing but a fetch when it reads the file again.

A copy that has acknowledged a write in place of an owner's goes last, after the owner has got it.
"""

from __future__ import annotations

import asyncio
import enum
import fcntl
import heapq
import math
import os
import signal
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from hostd.errors import BlobMissingError, Error
from hostd.fs.reclaim.lab import Duty, Lab
from hostd.fs.reclaim.local_store import BLOCK_BYTES, LocalStore
from hostd.fs.reclaim.partitions import PARTITIONS, paced, partition_of
from hostd.ids import Digest

ASKED_MAX: Final = 2_000
"""Blobs in one question to other hosts."""
CANDIDATES_MAX: Final = 100_000
"""One scan of the store keeps so many in memory."""
PASSED_BYTES_MAX: Final = 256 << 20
"""So much is passed on to its owners at a time, so that room comes step by step."""
JUST_USED_S: Final = 2.0
"""Whoever has fetched a blob opens it within this time."""
SETTLED_S: Final = 600.0
"""Without pressure, younger blobs stay: somebody is probably about to use them."""
INDEX_KEPT_S: Final = 24 * 3600.0
"""A writer makes its next image from the index of its last one."""


class Pressure(enum.IntEnum):
    """How much may go. Each level includes those before it."""

    LOW = 0
    """Caches that nothing on this host has used lately."""
    ASKED = 1
    """Caches that nothing on this host uses."""
    HIGH = 2
    """All caches."""
    FULL = 3
    """Owned copies too, if other hosts have enough."""
    BLOCKED = 4
    """Borrowed copies too, if one other holder has the blob: otherwise work could not go on."""


@dataclass(slots=True, kw_only=True)
class Evicted:
    """What was deleted to make room."""

    blobs: int = 0
    bytes: int = 0
    met_fresh_blobs: bool = False
    """More may go in ``JUST_USED_S``."""


class _Candidate(NamedTuple):
    """A copy. Candidates sort in the order in which they go."""

    is_owned: bool
    is_in_use: bool
    stored_at_ns: int
    name: Digest
    size: int


@dataclass(frozen=True, slots=True)
class _Attempt:
    duty: Duty
    pressure: Pressure
    done: Evicted
    is_dry: bool = False
    of_any_host: bool = False
    """Copies on hosts that come after this one in a blob's order count too."""
    relied_on: list[_Candidate] = field(default_factory=list)
    """Copies that stay because they count, although this host does not own them."""


class Evictor:
    """Drops spare copies. Use it from the event loop."""

    def __init__(self, local: LocalStore, lab: Lab, deleted: Callable[[], Awaitable[None]]) -> None:
        """``deleted`` is awaited after deletions, so that mounts let go of the files."""
        self._local, self._lab, self._deleted = local, lab, deleted
        self._cas, self._images = local.cas, local.images
        self._lock = asyncio.Lock()
        self.place_on_owners: Callable[[Mapping[Digest, int]], Awaitable[None]] | None = None

    async def evict(
        self,
        lacking: Callable[[], int],
        pressure: Pressure,
        *,
        is_for_budget: bool = False,
        dry_run: bool = False,
    ) -> Evicted:
        """Drop copies until no bytes are ``lacking``, or until nothing else may go."""
        local, duty = self._local, await self._lab.duty()
        attempt = _Attempt(duty, pressure, Evicted(), dry_run)
        if not duty.has_other_holders or not (duty.is_counted or is_for_budget):
            return attempt.done
        await local.read_roots()
        if not dry_run:
            await local.in_thread(self._drop_partials, attempt, lacking)
        last = None
        while lacking() > 0 and (found := await local.in_thread(self._scan, attempt, last)):
            last = found[-1]
            for start in range(0, len(found), ASKED_MAX):
                if (wanted := lacking()) > 0:
                    await self._drop(attempt, found[start : start + ASKED_MAX], wanted)
            if len(found) < CANDIDATES_MAX:
                break
        if not dry_run:
            await self._pass_on(attempt, lacking)
        return attempt.done

    async def _pass_on(self, attempt: _Attempt, lacking: Callable[[], int]) -> None:
        """Have the owners take the copies that count, and drop them by the usual rule."""
        replaced = set(self._local.rules.replaced())
        rest = deque(each for each in attempt.relied_on if each.name not in replaced)
        while rest and self.place_on_owners is not None and (wanted := lacking()) > 0:
            some, size = list[_Candidate](), 0
            while rest and size < min(wanted, PASSED_BYTES_MAX) and len(some) < ASKED_MAX:
                some.append(rest.popleft())
                size += some[-1].size
            before = attempt.done.blobs
            await self.place_on_owners(await self._local.in_thread(self._sizes_of, some))
            await self._drop(attempt, some, wanted)
            if attempt.done.blobs == before:  # The owners are full or away.
                return

    def _sizes_of(self, copies: Iterable[_Candidate]) -> dict[Digest, int]:
        sizes = {}
        for each in copies:
            with suppress(BlobMissingError):
                sizes[each.name] = self._cas.size(each.name)
        return sizes

    async def drop_spare(
        self,
        names: Collection[Digest],
        pressure: Pressure = Pressure.HIGH,
        *,
        of_any_host: bool = False,
    ) -> Evicted:
        """Drop those of these copies that their owners, or any hosts, have, even new ones."""
        duty = await self._lab.duty()
        attempt = _Attempt(duty, pressure, Evicted(), of_any_host=of_any_host)
        owned = duty.owned if pressure < Pressure.FULL else ()
        spare = [name for name in names if partition_of(name) not in owned]
        if duty.has_other_holders and duty.is_counted and spare:
            found = await self._local.in_thread(lambda: list(self._as_candidates(spare)))
            for start in range(0, len(found), ASKED_MAX):
                await self._drop(attempt, found[start : start + ASKED_MAX], 1 << 63)
        return attempt.done

    def _as_candidates(self, names: Iterable[Digest]) -> Iterator[_Candidate]:
        for name in names:
            with suppress(FileNotFoundError):
                status = self._cas.path(name).stat()
                if status.st_nlink == 1 and name not in self._local.single_blobs:
                    size = status.st_blocks * BLOCK_BYTES
                    yield _Candidate(False, False, status.st_ctime_ns, name, size)

    def _scan(self, attempt: _Attempt, after: _Candidate | None) -> list[_Candidate]:
        found = (each for each in self._candidates(attempt) if after is None or each > after)
        return heapq.nsmallest(CANDIDATES_MAX, found)

    def _candidates(self, attempt: _Attempt) -> Iterator[_Candidate]:
        local, duty, pressure = self._local, attempt.duty, attempt.pressure
        pinned = self._recent_indexes() | local.in_use.indexes | local.single_blobs
        for number in range(PARTITIONS):
            if (is_owned := number in duty.owned) and pressure < Pressure.FULL:
                continue
            in_use = local.in_use.partition(number)
            for name, status in self._cas.files(number):
                if name in pinned or name in duty.indexes:
                    continue
                if name in in_use and pressure < Pressure.HIGH:
                    continue
                if not self._is_fresh(attempt, status):
                    size = status.st_blocks * BLOCK_BYTES
                    yield _Candidate(is_owned, name in in_use, status.st_ctime_ns, name, size)

    def _is_fresh(self, attempt: _Attempt, status: os.stat_result) -> bool:
        age_s = abs(time.time_ns() - status.st_ctime_ns) / 1e9
        attempt.done.met_fresh_blobs |= age_s < JUST_USED_S
        return age_s < (SETTLED_S if attempt.pressure == Pressure.LOW else JUST_USED_S)

    def _recent_indexes(self) -> set[Digest]:
        found, since_ns = set[Digest](), time.time_ns() - int(INDEX_KEPT_S * 1e9)
        for image in self._images.list():
            if self._images.saved_at_ns(image) > since_ns:
                with suppress(Error):
                    found.update(self._images.manifest(image).own_blobs())
        return found

    def _drop_partials(self, attempt: _Attempt, lacking: Callable[[], int]) -> None:
        """Delete the incomplete files that no reader or fetch is at. They are no copies."""
        for name in list(self._images.chunks.partials()):
            path = self._images.chunks.partial_path(name)
            with suppress(FileNotFoundError):
                status = path.stat()
                is_resting = time.time_ns() - status.st_ctime_ns > SETTLED_S * 1e9
                is_due = attempt.pressure == Pressure.BLOCKED and not self._is_fresh(
                    attempt, status
                )
                if (is_resting or is_due) and lacking() > 0 and not is_open(path):
                    path.unlink()
                    self._count(attempt, status.st_blocks * BLOCK_BYTES)

    async def _drop(self, attempt: _Attempt, copies: Sequence[_Candidate], wanted: int) -> None:
        names, rules, before = [e.name for e in copies], self._local.rules, attempt.done.blobs
        async with self._lock:
            rules.begin_dropping(names)
            confirmed: dict[str, int] = {}
            try:
                of_any_host = attempt.of_any_host or attempt.pressure >= Pressure.FULL
                confirmed |= await self._lab.confirmations(names, of_any_host=of_any_host)
                await self._local.in_thread(self._delete, attempt, copies, confirmed, wanted)
            finally:
                confirmed.clear()  # The thread of a cancelled attempt must delete no more.
                rules.begin_dropping(())
        if attempt.done.blobs > before and not attempt.is_dry:
            await self._deleted()

    def _delete(
        self,
        attempt: _Attempt,
        copies: Sequence[_Candidate],
        confirmed: Mapping[str, int],
        wanted: int,
    ) -> None:
        rules, enough = self._local.rules, attempt.done.bytes + wanted
        for each in paced(copies):
            if attempt.done.bytes >= enough:
                break
            path = self._cas.path(each.name)
            with rules.lock, suppress(FileNotFoundError):
                may_drop = rules.may_drop(
                    each.name,
                    confirmed=confirmed.get(each.name, 0),
                    copies=attempt.duty.copies,
                    is_last_resort=attempt.pressure == Pressure.BLOCKED,
                )
                if may_drop and path.stat().st_ctime_ns == each.stored_at_ns and not is_open(path):
                    self._count(attempt, each.size)
                    if not attempt.is_dry:
                        self._cas.delete(each.name)
                        rules.forget(each.name)
            if self._is_relied_on(attempt, each, confirmed.get(each.name, 0)):
                attempt.relied_on.append(each)

    def _is_relied_on(self, attempt: _Attempt, copy: _Candidate, confirmed: int) -> bool:
        """Tell a copy that counts from a build step's file, of which no other host needs one."""
        if copy.is_owned or confirmed >= attempt.duty.copies:
            return False
        has_counted = confirmed > 0 or self._local.secured_at_s(copy.name) > -math.inf
        return has_counted and len(attempt.relied_on) < CANDIDATES_MAX

    def _count(self, attempt: _Attempt, size: int) -> None:
        attempt.done.blobs += 1
        attempt.done.bytes += size
        self._local.note_dropped(0 if attempt.is_dry else size)


def is_open(path: Path) -> bool:
    """Whether any process has the file open or mapped, also through an overlay.

    A write lease is granted only for a file that nobody else has open (fcntl(2), F_SETLEASE).
    """
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
    except FileNotFoundError:
        return False
    try:
        # Whoever opens the file meanwhile sends us a signal. The default, SIGIO, ends a process.
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError:
        return True
    finally:
        os.close(fd)
    return False
