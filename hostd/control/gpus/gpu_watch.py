"""What the leader does about unused and failed GPUs.

It notifies owners and administrators, and it ends work. A job leaves a GPU that has failed and
runs again once; ``gpu_suspects`` keeps any one piece of work from taking further GPUs out of use.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

from hostd.clock import Clock
from hostd.config import Config
from hostd.control.gpus import gpu_alerts
from hostd.control.gpus.gpu_suspects import Fault, Repeat, find_repeats
from hostd.control.gpus.gpus import holds_by_container
from hostd.control.notify.notify_targets import targets_for
from hostd.errors import ConnectionError, Error, NotFoundError
from hostd.ids import ContainerId, HostId, is_guest, new_id
from hostd.jobs.controller import JobController
from hostd.log import get_logger
from hostd.model import EventInfo
from hostd.model.hosts import GPUHold
from hostd.peer import Cluster
from hostd.peer.reports import EVERY_S
from hostd.runtime.gpu.gpu_guard import SERVICE, GPUGuard, Order
from hostd.scheduler.ledger import Allocation
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.scheduler.request import AllocationRequest, title
from hostd.shared.units import spell_duration
from hostd.store import History, Store
from hostd.store.alerts import RaiseAlert
from hostd.store.notifications import Event
from hostd.store.work.job_records import JobAttemptRow

log = get_logger(__name__)

ORDER_TIMEOUT_S = 10.0
QUIET_US = 86_400 * 1_000_000
"""An owner gets one notification in so long about work of one name."""
SUSPECTS_MAX = 256
"""Of one failure; a guest may report any number."""


async def resume(
    store: Store,
    host_id: HostId,
    cluster: Cluster,
    gpu_guard: GPUGuard,
    monitor: HostMonitor,
    host: str,
    gpu_id: str,
) -> None:
    """Take a GPU that has failed back into use; the errors of ``GPUGuard.obey``."""
    row = await store.hosts.find(host)
    if (report := monitor.reports.get(row.id)) is None:
        raise ConnectionError(f"host {row.name} is not connected")
    if all(gpu.id != gpu_id for gpu in report.gpus):
        raise NotFoundError(f"host {row.name} has no GPU {gpu_id:.80}")
    await _order(host_id, cluster, gpu_guard, row.id, Order("resume", gpu_id))
    await monitor.refresh(row.id)


async def _order(
    own_id: HostId, cluster: Cluster, gpu_guard: GPUGuard, host_id: HostId, order: Order
) -> None:
    if host_id == own_id:
        await gpu_guard.obey(order)
    elif (peers := cluster.peers) is not None:
        await peers.request(host_id, SERVICE, order, Order, timeout_s=ORDER_TIMEOUT_S)


class GPUWatch:
    """Reads the hosts' reports. What fails is tried again at the next look."""

    def __init__(  # noqa: PLR0913 - one for each part that it uses
        self,
        config: Config,
        store: Store,
        clock: Clock,
        host_id: HostId,
        cluster: Cluster,
        history: History,
        gpu_guard: GPUGuard,
        allocator: Allocator,
        monitor: HostMonitor,
        job_controller: JobController,
    ) -> None:
        self._store = store
        self._clock = clock
        self._host_id = host_id
        self._cluster = cluster
        self._history = history
        self._gpu_guard = gpu_guard
        self._allocator = allocator
        self._monitor = monitor
        self._job_controller = job_controller
        self._allocations = allocator.ledger.allocations
        self._config = config
        self._outages: dict[tuple[HostId, str], str] = {}
        self._told: set[tuple[str, str]] = set()
        """Containers, each with what its owner has been told of."""
        self._takers: dict[str, str] = {}
        """For whom unused containers end."""
        self._faults: list[Fault] = []
        """The failures that have suspects, in the order in which this leader learned of them."""
        self._alerted: set[gpu_alerts.Problem] = set()

    async def run(self) -> None:
        """Until cancelled."""
        self._allocator.on_unused = self._reclaimed
        while True:
            await asyncio.sleep(EVERY_S)
            await self.look()

    async def note_in_log(self, host_id: HostId, container_id: str, text: str) -> None:
        """Write a line of hostd into the log of a running container."""
        order = Order("tell", container_id, text)
        await _order(self._host_id, self._cluster, self._gpu_guard, host_id, order)

    def _reclaimed(self, allocation_id: str, taker: AllocationRequest) -> None:
        self._takers[allocation_id] = taker.title

    async def look(self) -> None:
        """Tell what is new, and end what must end."""
        await _try(self._blame_work())
        await _try(self._alert_admins())
        await _try(self._make_way())
        holds = holds_by_container(self._allocator, self._monitor)
        idle = {
            key for key, each in holds.items() if _longest(each) >= self._config.limits.gpu_idle_s
        }
        failed = self._note_outages()
        self._told &= {*((key, "idle") for key in idle), *((key, "failed") for key in failed)}
        self._takers = {key: who for key, who in self._takers.items() if key in self._allocations}
        self._allocator.set_unused(self._reclaimable(holds))
        news = {
            **{(k, "idle"): self._idle_text(self._allocations[k], holds[k]) for k in idle},
            **{(key, "failed"): text for key, text in failed.items()},
        }
        await asyncio.gather(
            *(_try(self._tell(*key, text)) for key, text in news.items() if key not in self._told),
            *(_try(self._reclaim(key, taker)) for key, taker in self._takers.items()),
        )

    async def _make_way(self) -> None:
        """Preempt the scavengers on each GPU that somebody has begun to use by hand."""
        crowding = {
            (host_id, use.gpu_id): use
            for host_id, report in self._monitor.reports.items()
            for use in report.gpu_hand_uses
            if use.is_crowding
        }
        if not (crowding and self._allocator.rules.preempts):
            return
        jobs = await self._job_controller.ready()
        for each in list(self._allocations.values()):
            for gpu_id in each.held.gpus:
                use = crowding.get((each.host_id, gpu_id))
                if use is not None and each.is_scavenger and each.may_be_preempted:
                    reason = f"was preempted for {use.title}, which runs on its GPU outside hostd"
                    jobs.stop(ContainerId(each.id), "preempted", reason)

    async def _alert_admins(self) -> None:
        current = gpu_alerts.problems(self._allocator, self._monitor)
        self._alerted.intersection_update(current)
        for problem in current:
            if problem not in self._alerted:
                await gpu_alerts.notify_admins(self._store, self._clock, problem)
                self._alerted.add(problem)

    async def _blame_work(self) -> None:
        """Deal with each failure that is not the first under its work."""
        reported = [
            Fault(host_id, gpu.id, outage.reason[:300], outage.suspects[:SUSPECTS_MAX])
            for host_id, report in self._monitor.reports.items()
            for gpu in report.gpus
            if (outage := report.gpu_outages.get(gpu.id)) is not None and outage.suspects
        ]
        # Container ids sort by their age, which orders failures that become known together.
        news = sorted(
            (each for each in reported if each not in self._faults),
            key=lambda each: min(one.container_id for one in each.suspects),
        )
        self._faults = [*(each for each in self._faults if each in reported), *news]
        if len(self._faults) < 2:
            return
        ids = {one.container_id for each in self._faults for one in each.suspects}
        rows = await self._store.jobs.attempts_among(ids)
        attempts: dict[str, JobAttemptRow] = {e.container_id: e for e in rows if e.kind == "job"}
        for repeat in find_repeats((_checked(each, attempts) for each in self._faults), attempts):
            await _try(self._blame(repeat))

    async def _blame(self, repeat: Repeat) -> None:
        """End the job first: once the host has the order, it reports the suspects no more."""
        fault = repeat.fault
        for attempt in repeat.attempts:
            await self._fail_task(attempt, f"its GPU has failed ({fault.reason})")
        await _order(
            self._host_id,
            self._cluster,
            self._gpu_guard,
            fault.host_id,
            Order("doubt", fault.gpu_id),
        )
        await self._monitor.refresh(fault.host_id)
        whose = " or ".join(dict.fromkeys(title(e.owner, e.kind, e.name) for e in fault.suspects))
        text = (
            f"blames {whose:.300} for the failure of GPU {fault.gpu_id} ({fault.reason}), since"
            " another GPU has failed under it; the GPU returns unless its driver confirms a defect"
        )
        self._record("Blame work for a GPU's failure", fault.gpu_id, text)

    async def _fail_task(self, attempt: JobAttemptRow, text: str) -> None:
        jobs = await self._job_controller.ready()
        jobs.fail_task(
            attempt.job_id,
            attempt.position,
            f"was ended: {text}, and it is not the first GPU to fail under this job, which may be"
            " the cause; hostctl job rerun runs it again",
        )

    async def _move(self, container_id: str, text: str) -> None:
        """Take an attempt off a failed GPU. Its task runs again unless it has moved so before."""
        attempt = await self._store.jobs.attempt(container_id)
        if attempt is not None and await self._has_moved_before(attempt):
            await self._fail_task(attempt, text)
        jobs = await self._job_controller.ready()
        jobs.leave_failed_gpu(ContainerId(container_id), f"was interrupted: {text}")

    async def _has_moved_before(self, attempt: JobAttemptRow) -> bool:
        """Return whether an earlier attempt of the same task has left a failed GPU."""
        moved = [
            each.attempt
            for each in await self._store.job_actions.of([attempt.job_id])
            if (each.code, each.position) == ("left_failed_gpu", attempt.position)
        ]
        return any(number < attempt.number for number in moved)

    def _note_outages(self) -> dict[str, str]:
        """Record the changes; the containers on GPUs that have failed, each with the reason."""
        failed = {}
        for host_id, report in self._monitor.reports.items():
            if (account := self._allocator.ledger.accounts.get(host_id)) is None:
                continue
            for gpu in report.gpus:
                outage, key = report.gpu_outages.get(gpu.id), (host_id, gpu.id)
                reason = outage.reason[:300] if outage else ""
                if reason != self._outages.get(key, ""):
                    self._outages[key] = reason
                    which = f"GPU {gpu.minor} of {account.host.name}"
                    text = f"took {which} out of use: {reason}" if reason else f"uses {which} again"
                    if outage is not None and outage.is_by_hand:
                        text = f"leaves {which} alone: {reason}"
                    self._record("Withhold a GPU", gpu.id, text)
                for each in account.allocations.values() if outage and outage.has_failed else ():
                    if gpu.id in each.held.gpus and each.held.kind != "function":
                        failed[each.id] = f"its GPU has failed ({reason})"
        return failed

    def _may_end(self, allocation: Allocation) -> bool:
        """Functions make way by themselves."""
        is_person = allocation.held.kind in ("sandbox", "shell", "workspace")
        return bool(self._config.limits.gpu_reclaim_s) and (_is_job(allocation) or is_person)

    @property
    def _reclaim_s(self) -> int:
        return max(self._config.limits.gpu_reclaim_s, self._config.limits.gpu_idle_s)

    def _reclaimable(self, holds: dict[str, list[GPUHold]]) -> set[str]:
        """Those whose owners have been told, and of whose gangs no rank uses any GPU."""
        gangs: dict[str, list[str]] = {}
        for key, own in holds.items():
            each = self._allocations[key]
            unused = {one.gpu_id for one in own if one.unused_s >= self._reclaim_s}
            if unused >= {*each.held.gpus} and (key, "idle") in self._told and self._may_end(each):
                gangs.setdefault(each.gang, []).append(key)
        whole = (keys for keys in gangs.values() if len(keys) == self._allocations[keys[0]].members)
        return {key for keys in whole for key in keys}

    def _idle_text(self, allocation: Allocation, holds: list[GPUHold]) -> str:
        count, total = sum(e.unused_s >= self._config.limits.gpu_idle_s for e in holds), len(holds)
        which = "its GPU" if total == 1 else f"{count} of its {total} GPUs"
        text = f"it has not used {which} for {spell_duration(_longest(holds))}"
        if self._may_end(allocation) and count == total:
            text += f"; after {spell_duration(self._reclaim_s)} it is ended when somebody waits"
        return text

    async def _tell(self, key: str, what: str, text: str) -> None:
        if (allocation := self._allocations.get(key)) is None:
            return
        if what == "failed" and _is_job(allocation):
            await self._move(key, text)
        else:
            await self.note_in_log(allocation.host_id, key, text)
        self._told.add((key, what))
        if what == "idle":
            await self._notify(allocation, text)

    async def _notify(self, allocation: Allocation, text: str) -> None:
        store, held, now_us = self._store, allocation.held, self._clock.wall_us()
        attempt = await store.jobs.attempt(held.id) if held.kind == "job" else None
        job = await store.jobs.get(attempt.job_id) if attempt else None
        own = job.program.notify if job else ()
        usual = await store.notifications.default_of(held.owner)
        about, name = job.id if job else held.id, held.name or held.kind
        alert = RaiseAlert(
            at_us=now_us,
            key=f"idle {held.owner} {name}",
            event=Event(
                "idle", about, name, held.owner, text, None, now_us, "job" if job else "container"
            ),
            targets=tuple(each.text for each in targets_for("idle", own, usual)),
            quiet_us=QUIET_US,
        )
        if await store.propose(alert):
            whose = title(held.owner, held.kind, held.name)
            self._record("Tell of an unused GPU", about, f"told of {whose}: {text}")

    async def _reclaim(self, key: str, taker: str) -> None:
        if (allocation := self._allocations.get(key)) is None:
            return
        why = f"it had not used its GPU for {spell_duration(self._reclaim_s)} or more"
        if _is_job(allocation):
            jobs = await self._job_controller.ready()
            jobs.stop(ContainerId(key), "preempted", f"was preempted for {taker}: {why}")
        else:
            order = Order("end", key, f"{why}, and {taker} waited")
            await _order(self._host_id, self._cluster, self._gpu_guard, allocation.host_id, order)

    def _record(self, action: str, target: str, text: str) -> None:
        self._history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=self._clock.wall_us(),
                actor="hostd",
                action=action,
                text=text,
                target=target,
                outcome="done",
                request="",
            )
        )


def _checked(fault: Fault, attempts: dict[str, JobAttemptRow]) -> Fault:
    """Return a fault with only those suspects that its host may name.

    A job's attempt must have had this GPU. Of other work, only a member's word is taken.
    """

    def is_credible(container_id: str) -> bool:
        if (row := attempts.get(container_id)) is None:
            return not is_guest(fault.host_id)
        return row.host_id == fault.host_id and fault.gpu_id in row.gpus

    return fault._replace(suspects=tuple(e for e in fault.suspects if is_credible(e.container_id)))


def _is_job(allocation: Allocation) -> bool:
    """Whether the job controller has it, and would run it again."""
    request = allocation.request
    return request is not None and request.is_preemptible and request.kind != "function"


def _longest(holds: list[GPUHold]) -> float:
    return max(each.unused_s for each in holds)


async def _try(step: Awaitable[None]) -> None:
    try:
        await step
    except Error as error:
        log.info("a step about a GPU failed", why=str(error))
