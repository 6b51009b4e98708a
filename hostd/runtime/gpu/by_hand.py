"""Follows what people do with this host's GPUs outside hostd. It only ever reads their processes.

A *use* is all that one Unix account runs on one GPU. It lasts through the pauses between two
programs, so that no job starts while the next run of a shell loop imports its libraries.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

import psutil

from hostd.clock import Clock
from hostd.errors import Error
from hostd.log import get_logger
from hostd.model import GPU
from hostd.model.hosts import GPUHandUse
from hostd.runtime.accounts import name_of_uid

if TYPE_CHECKING:
    from hostd.runtime.gpu.nvml import Reading

log = get_logger(__name__)

MIB: Final = 2**20
HEADROOM: Final = 1.25
STEP_MIB: Final = 256
"""A small use keeps room to grow, in steps, so that the scheduler need not follow every change."""
SMALL_SHARE: Final = 0.25
"""A use that needs more than this part of a GPU's memory keeps the whole GPU."""
NAME_EVERY_S: Final = 1.0


class Process(NamedTuple):
    """A process outside hostd that computes on a GPU."""

    pid: int
    uid: int
    program: str


def find_process(pid: int) -> Process | None:
    """Return None for a process that has ended, or that is in another namespace of processes."""
    try:
        process = psutil.Process(pid)
        program = process.name().encode(errors="replace").decode()
        return Process(pid, process.uids().real, program[:64])
    except psutil.Error, OSError:
        return None


@dataclass(slots=True)
class _Use:
    """Times are on the monotonic clock, except ``since_us``."""

    main: Process
    since_us: int
    seen_us: int = 0
    sightings: int = 0
    is_paused: bool = False
    used_bytes: int = 0
    busy_pct: float = 0
    kept_mib: int = 0
    needed_us: int = 0
    """When it last needed all of ``kept_mib``."""

    @property
    def is_confirmed(self) -> bool:
        """A process that was seen only once may have been a container's last, as it exited."""
        return self.sightings > 1


class HandUses:
    """The uses of all GPUs of this host. It runs on the daemon's loop."""

    def __init__(
        self, clock: Clock, pause_s: float, owner_of: Callable[[str], Awaitable[str]]
    ) -> None:
        """``owner_of`` returns the name under which a Unix account's use is counted."""
        self._clock = clock
        self._pause_us = pause_s * 1e6
        self._owner_of = owner_of
        self._uses: dict[str, dict[int, _Use]] = {}
        """By GPU and uid."""
        self._accounts: dict[int, str] = {}
        self._owners: dict[int, str] = {}

    def follow(self, gpu_id: str, reading: Reading, processes: Sequence[Process]) -> None:
        """Take in a new reading of a GPU, with the processes on it that are outside hostd."""
        now_us = self._clock.monotonic_us()
        uses = self._uses.setdefault(gpu_id, {})
        for each in processes:
            uses.setdefault(each.uid, _Use(each, self._clock.wall_us()))
        for uid, use in list(uses.items()):
            own = [each for each in processes if each.uid == uid]
            use.is_paused = not own
            use.used_bytes = sum(reading.memory.get(each.pid, 0) for each in own)
            use.busy_pct = _busy_pct(reading, own)
            if own:
                use.main = max(own, key=lambda each: reading.memory.get(each.pid, 0))
                self._note_running(use, now_us)
            elif not use.is_confirmed or now_us - use.seen_us > self._pause_us:
                del uses[uid]

    def _note_running(self, use: _Use, now_us: int) -> None:
        use.seen_us = now_us
        use.sightings += 1
        needed_mib = STEP_MIB * max(math.ceil(use.used_bytes * HEADROOM / MIB / STEP_MIB), 1)
        # The next run begins small, and must find the memory that the last one had.
        if needed_mib >= use.kept_mib or now_us - use.needed_us > self._pause_us:
            use.kept_mib = needed_mib
            use.needed_us = now_us

    def keep_only(self, gpu_ids: Collection[str]) -> None:
        """Forget the uses of the GPUs about which the driver says nothing any more."""
        self._uses = {key: uses for key, uses in self._uses.items() if key in gpu_ids}

    def on(self, gpu: GPU, held: float) -> list[GPUHandUse]:
        """Return the uses of a GPU of which containers have been given the fraction ``held``."""
        uses = self._uses.get(gpu.id, {})
        fractions = {uid: gpu.fraction(_part_mib(gpu, use)) for uid, use in uses.items()}
        running = held + sum(fractions[uid] for uid, use in uses.items() if not use.is_paused)
        counted = _counted(uses, fractions, running)
        return [
            GPUHandUse(
                gpu_id=gpu.id,
                account=self._accounts.get(uid, f"uid {uid}"),
                owner=self._owners.get(uid, f"uid {uid}"),
                program=use.main.program,
                pid=use.main.pid,
                since_us=use.since_us,
                memory_mib=_part_mib(gpu, use),
                memory_used_bytes=use.used_bytes,
                busy_pct=use.busy_pct,
                gpus=counted[uid],
                is_paused=use.is_paused,
                is_crowding=held > 0 and running > 1 and use.is_confirmed and not use.is_paused,
            )
            for uid, use in uses.items()
        ]

    async def run(self) -> None:
        """Keep the names up to date, apart from the guard, because a directory service may hang."""
        while True:
            await asyncio.sleep(NAME_EVERY_S)
            await self.name_owners()

    async def name_owners(self) -> None:
        """Look up the account and the member behind each present use."""
        for uid in {uid for uses in self._uses.values() for uid in uses}:
            try:
                if uid not in self._accounts:
                    name = await asyncio.to_thread(name_of_uid, uid)
                    self._accounts[uid] = name or f"uid {uid}"
                self._owners[uid] = await self._owner_of(self._accounts[uid])
            except (Error, OSError) as error:
                log.debug("the owner of a process is looked up again", uid=uid, why=str(error))


def _part_mib(gpu: GPU, use: _Use) -> int:
    return use.kept_mib if use.kept_mib <= SMALL_SHARE * gpu.memory_mib else 0


def _counted(
    uses: Mapping[int, _Use], fractions: Mapping[int, float], running: float
) -> dict[int, float]:
    """Return what each use counts as, so that a GPU counts once however many are on it.

    All that runs divides the GPU in proportion, and the paused uses divide what is left.
    """
    paused = sum(fractions[uid] for uid, use in uses.items() if use.is_paused)
    counted = {}
    for uid, use in uses.items():
        if not use.is_confirmed:
            counted[uid] = 0.0
        elif use.is_paused:
            counted[uid] = fractions[uid] * min(max(1 - running, 0) / paused, 1)
        else:
            counted[uid] = fractions[uid] / max(running, 1)
    return counted


def _busy_pct(reading: Reading, processes: Sequence[Process]) -> float:
    """Take the load of the whole GPU where the driver does not say whose it is."""
    if processes and reading.use is not None and not reading.busy:
        return reading.use.busy_pct
    return min(sum(reading.busy.get(each.pid, 0) for each in processes), 100)
