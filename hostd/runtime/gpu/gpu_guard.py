"""Watches the GPUs of this host: which may be given out, and what their holders do with them.

It ends a container that takes more of a shared GPU than it asked for, and a function's container on
a GPU that has failed. What happens to jobs and to unused GPUs, the leader decides
(``control/gpus/gpu_watch.py``).
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

import msgspec
from msgspec.structs import replace

from hostd.errors import (
    ConflictError,
    ContainerExitedError,
    Error,
    NotFoundError,
    OutOfMemoryError,
    ResourceExhaustedError,
)
from hostd.log import get_logger
from hostd.model.hosts import GPUHandUse, GPUHold, GPUOutage, GPUSuspect
from hostd.runtime.gpu import by_hand, gpu_xids
from hostd.runtime.gpu.by_hand import HandUses
from hostd.runtime.gpu.gpu_health import RESUME, GPUHealth
from hostd.runtime.gpu.nvidia_driver import REBOOT
from hostd.runtime.gpu.nvml import INVESTIGATE, SILENT

if TYPE_CHECKING:
    from hostd.ids import HostId
    from hostd.model import GPU
    from hostd.peer import Peers
    from hostd.runtime.allocation import Allocation, Allocations
    from hostd.runtime.gpu.nvml import GPUMeter, Reading

log = get_logger(__name__)

SERVICE: Final = "gpu.order"
MIB: Final = 2**20
LOOK_S: Final = 1.0
SILENT_S: Final = 60.0
"""A driver that has not answered for so long hangs."""
GONE: Final = "it is gone from the bus: the driver lists it no more"
UNNAMED: Final = "Unknown"
"""The kernel module's name for a GPU that is missing from its table, as a GB10 often is."""
DESKTOP_MIB_MAX: Final = 2_048
"""Compositors, browsers and remote desktops hold a compute context beside their graphics context
("C+G" in nvidia-smi). A simulator that renders while it trains does too, but takes more memory."""
TO_TERMINALS: Final = r'for t in /dev/pts/[0-9]*; do printf "\r\nhostd: %s\r\n" "$0" > "$t"; done'
TELL_TIMEOUT_S: Final = 5.0


class Order(msgspec.Struct, frozen=True):
    """From the leader: resume a GPU; tell a container's owner something; end a container.

    ``doubt`` asks to resume a GPU unless its driver confirms the failure. Only a host that has
    reported suspects gets that order.
    """

    action: Literal["resume", "tell", "end", "doubt"]
    id: str
    text: str = ""


class GPUGuard:
    """On the daemon's loop. It keeps ``HostGPUs.offered``, ``own_outages`` and ``by_hand``."""

    def __init__(
        self,
        allocations: Allocations,
        meter: GPUMeter,
        hand_uses: HandUses,
        file: Path,
        ignored: Collection[str] = (),
    ) -> None:
        """``file`` keeps the failures; ``ignored`` names programs that may use a GPU beside us."""
        self._allocations = allocations
        self._gpus = allocations.gpus
        self._meter = meter
        self._hand_uses = hand_uses
        self._health = GPUHealth(file, self._suspects)
        self._ignored = ignored
        self._known = {key: each.gpu for key, each in self._health.failures.items()}
        self._readings: Mapping[str, Reading] = {}
        self._owners: dict[int, str] = {}
        """The container of each process on a GPU: one that exits leaves its cgroup first."""
        self._pids: set[int] = set()
        """The processes in the previous readings."""
        self._strangers: dict[str, str] = {}
        """By GPU: a process that computes there and has no known owner, in words."""
        self._hand_pids: set[int] = set()
        self._crowded: set[tuple[str, str, int]] = set()
        """The containers that were told of a use by hand, each with its GPU and its beginning."""
        self._used_s: dict[tuple[str, str], float] = {}
        """When each container last used each of its GPUs."""
        self._ends: dict[Allocation, Error] = {}
        self._notices: list[tuple[Allocation, str]] = []
        self._noted: set[tuple[str, str, int]] = set()
        """The harmless Xids that are in a container's log, each with that container and its GPU."""

    def holds(self) -> list[GPUHold]:
        """Of all containers, as far as the driver tells."""
        return [each for one in self._allocations.live.values() for each in one.gpu_holds]

    async def run(self) -> None:
        """Look for ever."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._hand_uses.run())
            while True:
                self.look()
                while self._ends:
                    tasks.create_task(_end(*self._ends.popitem()))
                while self._notices:
                    tasks.create_task(_tell_if_running(*self._notices.pop()))
                await asyncio.sleep(LOOK_S)

    def look(self) -> None:
        """Act on the driver's last answer."""
        listed = {gpu.id: gpu for gpu in self._gpus.devices}
        self._known = listed | self._known
        readings, now_s = self._meter.readings, time.monotonic()
        if readings is not self._readings:  # They are newer than the Xids of all earlier looks.
            for gpu_id, reading in readings.items():
                self._health.recheck(gpu_id, reading)
        self._judge_xids(readings)
        for gpu_id in readings.keys() & listed.keys():
            if readings[gpu_id].shareable_mib is not None:
                measured = _measured(listed[gpu_id], readings[gpu_id], listed)
                self._known[gpu_id] = self._within_common_limit(measured)
            self._health.judge(self._known[gpu_id], readings[gpu_id])
        is_silent = now_s - (self._meter.asking_since_s or now_s) > SILENT_S
        if is_silent or readings is not self._readings:
            self._readings = readings
            self._follow_holders({} if is_silent else readings, now_s)
            self._gpus.has_new_reading.set()
        self._count_hand_uses()
        known = (
            replace(
                e, driver_version=self._gpus.driver_version, is_simulated=self._gpus.is_simulated
            )
            for e in self._known.values()
        )
        self._gpus.offered[:] = sorted(known, key=lambda gpu: gpu.minor)
        outages = {key: self._outage(key, key in listed, is_silent) for key in self._known}
        self._gpus.own_outages = {key: each for key, each in outages.items() if each is not None}
        self._end_functions_on_failed()
        # Containers that began before an upgrade of the driver go on, and are watched to their end.
        is_held = any(each.gpus for each in self._allocations.held())
        outage = self._gpus.driver_outage
        self._meter.is_paused = outage is not None and outage.fix == REBOOT and not is_held

    def _within_common_limit(self, gpu: GPU) -> GPU:
        """Offer no more of the host's memory through a GPU than all containers may take."""
        if not gpu.is_unified:
            return gpu
        limit_mib = self._allocations.runtime.limit_bytes() // MIB
        return replace(gpu, memory_mib=min(gpu.memory_mib, limit_mib))

    def _judge_xids(self, readings: Mapping[str, Reading]) -> None:
        live = self._allocations.live
        self._noted = {each for each in self._noted if each[0] in live}
        harmless = set()
        while self._meter.xids:
            gpu_id, xid = self._meter.xids.popleft()
            gpu = self._known.get(gpu_id)
            if gpu is not None and not self._health.judge_xid(gpu, xid, readings.get(gpu_id)):
                harmless.add((gpu_id, xid))
        for gpu_id, xid in sorted(harmless):
            log.info("a GPU reported an Xid that is no failure", gpu=gpu_id, xid=xid)
            if xid in gpu_xids.RESTART_APPLICATION:
                self._note_xid(gpu_id, xid)

    def _note_xid(self, gpu_id: str, xid: int) -> None:
        """Explain once, in the log of each holder, why its CUDA calls may fail from here on."""
        for each in self._allocations.live.values():
            key = each.id, gpu_id, xid
            if gpu_id in each.held.gpus and _runs(each) and key not in self._noted:
                assert each.container is not None, each.id
                self._noted.add(key)
                each.container.note(
                    f"the driver reported Xid {xid} on GPU {gpu_id}: the program that met this"
                    " error must be restarted, and the GPU stays in use"
                )

    def _suspects(self, gpu_id: str) -> tuple[GPUSuspect, ...]:
        return tuple(
            GPUSuspect(container_id=each.id, kind=each.kind, owner=each.owner, name=each.name)
            for each in (*self._allocations.held(), *self._gpus.recently_released())
            if gpu_id in each.gpus
        )

    def _outage(self, gpu_id: str, is_listed: bool, is_silent: bool) -> GPUOutage | None:
        if (failure := self._health.failures.get(gpu_id)) is not None:
            return GPUOutage(
                reason=failure.reason,
                has_failed=True,
                fix=f"{RESUME} {gpu_id}",
                suspects=failure.suspects,
                is_doubted=failure.is_doubted and gpu_id in self._readings and not is_silent,
            )
        if not is_listed:
            return GPUOutage(reason=GONE, fix=INVESTIGATE)
        if is_silent:
            return GPUOutage(reason=SILENT, fix=INVESTIGATE)
        if (reading := self._readings.get(gpu_id)) is None:
            return GPUOutage(reason="the driver has not answered yet")
        reason = reading.trouble or self._strangers.get(gpu_id)
        if reason:
            return GPUOutage(reason=reason, fix=reading.fix)
        # A small use is an outage too, so that no leader or client takes the GPU for a free one.
        if owners := [each.owner for each in self._gpus.by_hand if each.gpu_id == gpu_id]:
            return GPUOutage(
                reason=f"it is used by hand by {' and '.join(owners)}", is_by_hand=True
            )
        return None

    def _end_functions_on_failed(self) -> None:
        """They would go on taking inputs."""
        for gpu_id, failure in self._health.failures.items():
            for each in self._allocations.live.values():
                if each.held.kind == "function" and gpu_id in each.held.gpus and _runs(each):
                    self._ends[each] = ContainerExitedError(
                        f"its GPU has failed ({failure.reason})", hint="the next one gets another"
                    )

    def _follow_holders(self, readings: Mapping[str, Reading], now_s: float) -> None:
        holders = [each for each in self._allocations.live.values() if each.held.gpus]
        owners = self._owners | {pid: each.id for each in holders for pid in _members(each)}
        pids = {pid for each in readings.values() for pid in (*each.memory, *each.busy)}
        self._owners = {pid: key for pid, key in owners.items() if pid in pids}
        # A short program may have ended since the reading, before its container was known.
        ended = {pid for pid in pids - self._pids if not Path(f"/proc/{pid}").exists()}
        self._pids = pids
        # The processes of a container that is being adopted are not known yet.
        unsure = {gpu for each in holders if each.container is None for gpu in each.held.gpus}
        self._hand_uses.keep_only(readings)
        known_pids = self._hand_pids & pids
        self._hand_pids = set(known_pids)
        for gpu_id in readings.keys() - unsure:
            self._follow_outsiders(gpu_id, readings[gpu_id], ended | known_pids)
        before, self._used_s = self._used_s, {}
        for each in holders:
            known = [key for key in each.held.gpus if key in readings and readings[key].use]
            each.gpu_holds = [
                self._hold(each, key, readings[key], before.get((each.id, key), now_s), now_s)
                for key in (known if _runs(each) else ())
            ]
            self._limit(each)
            self._limit_unified(each, readings)
        self._limit_unified_together()

    def _follow_outsiders(self, gpu_id: str, reading: Reading, may_be_gone: set[int]) -> None:
        processes = []
        self._strangers[gpu_id] = ""
        for pid in self._foreign(reading):
            process = by_hand.find_process(pid)
            if process is None:
                if pid not in may_be_gone:
                    self._strangers[gpu_id] = f"a process outside hostd uses it: pid {pid}"
            # The kernel keeps only 15 characters of a name.
            elif all(process.program[:15] != each[:15] for each in self._ignored):
                processes.append(process)
                self._hand_pids.add(pid)
        self._hand_uses.follow(gpu_id, reading, processes)

    def _count_hand_uses(self) -> None:
        """Divide each GPU between its containers and those who use it by hand."""
        live = self._allocations.live
        holders = [each for each in live.values() if each.held.gpus]
        self._crowded = {each for each in self._crowded if each[0] in live}
        for each in holders:
            each.gpus_lost = 0.0
        found = []
        for gpu in self._known.values():
            own = {e: gpu.fraction(gpu.part_mib(e.held)) for e in holders if gpu.id in e.held.gpus}
            held = sum(own.values())
            uses = self._hand_uses.on(gpu, held)
            found += uses
            if crowding := [each for each in uses if each.is_crowding]:
                lost = max(held + sum(each.gpus for each in uses) - 1, 0)
                for allocation, fraction in own.items():
                    allocation.gpus_lost += lost * fraction / held
                    self._note_crowding(allocation, crowding)
        self._gpus.by_hand = found

    def _note_crowding(self, allocation: Allocation, uses: Collection[GPUHandUse]) -> None:
        """Tell a container once who else computes on its GPU."""
        for use in uses:
            key = allocation.id, use.gpu_id, use.since_us
            if key not in self._crowded and _runs(allocation):
                self._crowded.add(key)
                text = f"{use.title} runs on its GPU outside hostd, and takes memory and time there"
                self._notices.append((allocation, text))

    def _foreign(self, reading: Reading) -> list[int]:
        """Return the processes outside hostd that compute on a GPU, without those of a desktop."""
        most = DESKTOP_MIB_MAX * MIB
        desktop = {pid for pid in reading.drawing if reading.memory.get(pid, 0) <= most}
        return sorted(reading.computing - self._owners.keys() - desktop)

    def _hold(
        self, allocation: Allocation, gpu_id: str, reading: Reading, used_s: float, now_s: float
    ) -> GPUHold:
        """Where it is not known whose load a GPU has, it may be this container's."""
        assert reading.use is not None, gpu_id
        own = {pid for pid, key in self._owners.items() if key == allocation.id}
        busy_pct: float = min(sum(reading.busy.get(pid, 0) for pid in own), 100)
        is_unknown = own & reading.memory.keys() and not reading.busy
        may_be_own = not allocation.gpu_part_mib or is_unknown or self._foreign(reading)
        if may_be_own and self._hand_pids.isdisjoint(reading.busy):
            busy_pct = max(busy_pct, reading.use.busy_pct)
        used_s = self._used_s[allocation.id, gpu_id] = now_s if busy_pct else used_s
        return GPUHold(
            container_id=allocation.id,
            gpu_id=gpu_id,
            memory_used_bytes=sum(reading.memory.get(pid, 0) for pid in own),
            busy_pct=busy_pct,
            unused_s=now_s - used_s,
        )

    def _limit(self, allocation: Allocation) -> None:
        asked_mib = allocation.held.gpu_memory_mib
        used = max((each.memory_used_bytes for each in allocation.gpu_holds), default=0)
        if 0 < asked_mib * MIB < used:
            is_flag = allocation.held.kind in ("job", "shell", "workspace")
            option = "--gpu-memory" if is_flag else "gpu_memory="
            self._ends[allocation] = OutOfMemoryError(
                f"it took {-(-used // MIB)} MiB of a shared GPU's memory, and had asked for"
                f" {asked_mib} MiB",
                hint=f"raise {option}; CUDA itself takes some hundred MiB for each process",
                limit_bytes=asked_mib * MIB,
                peak_bytes=used,
            )

    def _limit_unified(self, allocation: Allocation, readings: Mapping[str, Reading]) -> None:
        """Count what a container takes on a GPU without memory of its own, such as GB10.

        That is the host's memory, but the kernel charges none of it to the container's cgroup.
        """
        unified = {key for key, each in readings.items() if each.is_unified}
        allocation.unified_bytes = on_gpu = sum(
            each.memory_used_bytes for each in allocation.gpu_holds if each.gpu_id in unified
        )
        container = allocation.container
        if not on_gpu or container is None:
            return
        used = on_gpu + container.cgroup.held_bytes()
        allocation.unified_peak_bytes = max(allocation.unified_peak_bytes, used)
        # With --gpu-memory, each of the two amounts has a limit of its own.
        limit = 0 if allocation.held.gpu_memory_mib else container.spec.memory_limit_bytes
        if limit and used > limit:
            self._ends[allocation] = OutOfMemoryError(
                f"it took {-(-used // MIB)} MiB of memory, {on_gpu // MIB} MiB of them through a"
                f" GPU that uses the host's memory, and its limit is {limit // MIB} MiB",
                hint="raise --memory or memory=, which must cover the GPU's part on this host",
                limit_bytes=limit,
                peak_bytes=used,
            )

    def _limit_unified_together(self) -> None:
        """End the container that is furthest over its request, if all together hold too much.

        The kernel does that for the memory which it sees. Without this, the host would freeze.
        """
        running = [each for each in self._allocations.live.values() if _runs(each)]
        on_gpus = sum(each.unified_bytes for each in running)
        if not on_gpus or self._ends or on_gpus <= self._allocations.runtime.spare_bytes():
            return
        used = {
            each: each.unified_bytes + each.container.cgroup.held_bytes()
            for each in running
            if each.container is not None
        }
        worst = max(used, key=lambda each: used[each] - each.requested_mib * MIB)
        self._ends[worst] = OutOfMemoryError(
            f"its host ran out of memory, which the GPU uses too; it held {used[worst] // MIB} MiB,"
            f" {worst.unified_bytes // MIB} MiB of them through the GPU",
            hint="ask for what it needs with --memory or memory=, and hostd keeps that free for it",
            peak_bytes=used[worst],
        )

    # --- orders ----------------------------------------------------------------------------------

    def offer(self, peers: Peers) -> None:
        """Take the leader's orders."""

        async def answer(_host: HostId, order: Order) -> Order:
            await self.obey(order)
            return order

        peers.answer(SERVICE, Order, answer)

    async def obey(self, order: Order) -> None:
        """Nothing happens to a container that has ended.

        Raises:
            NotFoundError: the GPU is not known.
            ConflictError: it cannot be used yet.
        """
        if order.action == "resume":
            self._resume(order.id)
        elif order.action == "doubt":
            self._health.doubt(order.id)
            self.look()
        elif (allocation := self._allocations.live.get(order.id)) and _runs(allocation):
            if order.action == "end":
                hint = "start it anew when you need the GPU"
                self._ends[allocation] = ResourceExhaustedError(order.text, hint=hint)
            else:
                await _tell(allocation, order.text)

    def _resume(self, gpu_id: str) -> None:
        """A GPU that the driver lists no more is forgotten."""
        if self._known.pop(gpu_id, None) is None:
            raise NotFoundError(f"this host has no GPU {gpu_id:.80}")
        self._health.resume(gpu_id, self._meter.readings.get(gpu_id))
        self.look()
        if (outage := self._gpus.outages.get(gpu_id)) is not None:
            hint = outage.fix or "it returns when that ends"
            raise ConflictError(
                f"GPU {gpu_id} stays out of use: {outage.reason}",
                hint="reboot its host first" if outage.has_failed else hint,
            )


def _measured(gpu: GPU, reading: Reading, listed: Mapping[str, GPU]) -> GPU:
    """Return a GPU with the memory that can be shared, and with its distances to the others."""
    by_minor = {listed[key].minor: each for key, each in reading.distances.items() if key in listed}
    distances = tuple(by_minor.get(minor, 0) for minor in range(max(by_minor, default=-1) + 1))
    return replace(
        gpu,
        model=reading.name if gpu.model == UNNAMED and reading.name else gpu.model,
        memory_mib=reading.shareable_mib or 0,
        is_unified=reading.is_unified,
        distances=distances,
        cuda_version=reading.cuda_version,
        compute_capability=reading.compute_capability,
    )


def _runs(allocation: Allocation) -> bool:
    container = allocation.container
    return container is not None and container.is_running and allocation.shortage is None


def _members(allocation: Allocation) -> list[int]:
    with contextlib.suppress(OSError):  # It has just been removed.
        return allocation.container.cgroup.members() if allocation.container else []
    return []


async def _end(allocation: Allocation, error: Error) -> None:
    try:
        async with allocation.evicting(error):
            log.info("container ended for its GPU", container=allocation.id, why=error.text)
    except TimeoutError:
        log.warning("a container hangs in the GPU's driver", container=allocation.id)


async def _tell_if_running(allocation: Allocation, text: str) -> None:
    with contextlib.suppress(Error, OSError):  # It has just ended, or its image has no shell.
        await _tell(allocation, text)


async def _tell(allocation: Allocation, text: str) -> None:
    """In its log; a shell has none."""
    container = allocation.container
    assert container is not None, allocation.id
    if allocation.held.kind not in ("shell", "workspace"):
        container.note(text)
        return
    with contextlib.suppress(TimeoutError):  # Nobody reads the terminal.
        async with asyncio.timeout(TELL_TIMEOUT_S):
            process = await container.exec(["/bin/sh", "-c", TO_TERMINALS, text])
            async with contextlib.AsyncExitStack() as stack:
                stack.push_async_callback(process.close)
                await process.wait()
