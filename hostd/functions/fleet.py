"""The containers of functions: when they are asked for, and when one is ended.

Performs the effects of ``allocation.step`` and the decisions of ``autoscaler``. Knows inputs only
as numbers. All of it runs on the event loop, between two awaits.

A pool that lacks containers has one request in the allocator's queue, and gets them from there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import assert_never

from msgspec import UNSET

from hostd.agent.functions.events import ContainerEvents
from hostd.clock import Clock
from hostd.errors import (
    BlobError,
    ConnectionError,
    ContainerExitedError,
    ContainerStartError,
    Error,
    InternalError,
    ResourceExhaustedError,
    TimeoutError,
)
from hostd.functions import allocation, autoscaler, footprint, requests
from hostd.functions.allocation import (
    Announce,
    EndStartTimer,
    Event,
    Exited,
    KillContainer,
    KillRequested,
    StopContainer,
    StopRequested,
)
from hostd.functions.autoscaler import START_FAILURES_MAX, backoff_us
from hostd.functions.calls import Input
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool, Trial
from hostd.functions.gangs import GangParts, Ranks
from hostd.functions.ports import ContainerLauncher, LogWriter, Survivor
from hostd.ids import ContainerId, made_at_us, new_id
from hostd.log import get_logger
from hostd.model import FunctionDefinition
from hostd.model.gangs import GangNetwork
from hostd.peer.reports import EVERY_S as REPORT_EVERY_S
from hostd.scheduler.loop import Allocator
from hostd.scheduler.plan import Placement, Reclaim, Start
from hostd.scheduler.ranks import form_gang
from hostd.scheduler.reclaim import ModelUse, Reclaimable
from hostd.scheduler.timers import Timers

log = get_logger(__name__)

GATHER_S = 0.005
"""Inputs that arrive together are counted together, once a pool has its first container."""
RESCALE_S = 0.25
"""How often a pool is looked at again whose inputs wait while others run: those may prove slow."""
KEPT_LOOK_US = 5_000_000
"""How often an idle model is looked at that stays only because running jobs use it."""
START_SLACK_S = 5.0
"""The launcher ends a start that takes too long and can say where it hung; this is the net."""

_MAY_PASS = (
    ContainerStartError,
    ContainerExitedError,
    BlobError,
    ConnectionError,
    ResourceExhaustedError,
    InternalError,
)
"""Failed starts that are tried again; every other one has its cause in the function itself."""


class Fleet:
    """Every container that has not ended."""

    def __init__(
        self,
        *,
        launcher: ContainerLauncher,
        events: ContainerEvents,
        clock: Clock,
        timers: Timers,
        announce: Callable[[Container, str], None],
        logs: LogWriter | None,
        allocator: Allocator,
    ) -> None:
        self._launcher = launcher
        self._events = events
        self._clock = clock
        self._timers = timers
        self._announce = announce
        self._logs = logs
        self.allocator = allocator
        allocator.reclaimer = self
        self.waiting = 0
        """Containers that only wait for calls they made; see ``nesting``."""
        self.waiting_peak = 0
        self.containers: dict[ContainerId, Container] = {}
        """Of a gang its rank 0."""
        self.gangs = GangParts(launcher, allocator, events, clock, timers, logs)
        self.secret_revisions: dict[str, str] = {}
        """The current revision of each stored secret, by its id; see ``secret_changes``."""
        self.starting = 0
        self.started = 0
        self.on_followed: Callable[[Container], None] = lambda _: None
        """The fleet calls this with each container that it has launched or adopted."""
        """The fleet calls this with each container that it is about to stop or kill."""
        self._empty = asyncio.Event()

    @property
    def containers_max(self) -> int:
        """On all hosts together."""
        return self.allocator.ledger.capacity.containers

    def find(self, container_id: ContainerId) -> Container | None:
        """A container that has not ended; for a rank of a gang its rank 0."""
        ranks = self.gangs.members.get(container_id)
        return self.containers.get(container_id if ranks is None else ranks.ids[0])

    def check_possible(self, function: FunctionDefinition) -> None:
        """Refuse what no host could ever run: NoCapacityError."""
        self.allocator.check_possible(requests.request_of(function, name=function.spec.name))

    # --- how many ------------------------------------------------------------------------------

    def scale_soon(self, pool: Pool) -> None:
        """Look at the pool's size: at once for its first container, else in a moment."""
        if pool.containers or self.allocator.queue.get(pool.request_id) is not None:
            self._scale_later(pool, GATHER_S)
        else:
            self.scale(pool)

    def _scale_later(self, pool: Pool, delay_s: float) -> None:
        """Look at the pool's size after the delay, or earlier when that was planned already."""

        def scale() -> None:
            pool.scale_timer = None
            self.scale(pool)

        due_us = self._clock.monotonic_us() + round(delay_s * 1e6)
        if pool.scale_timer is not None:
            if pool.scale_due_us <= due_us:
                return
            pool.scale_timer.cancel()
        pool.scale_due_us = due_us
        pool.scale_timer = self._timers.call_later(delay_s, scale)

    def scale(self, pool: Pool) -> None:
        """Ask for what the pool lacks, and start what is free."""
        if not pool.is_closed:
            self._ask(pool)
        self.allocator.flush()

    def _ask(self, pool: Pool) -> None:
        """Make the pool's request in the queue say what it lacks."""
        missing = self._missing(pool)
        if missing:
            earlier = self.allocator.queue.get(pool.request_id)
            at_us = self._clock.wall_us() if earlier is None else earlier.submitted_at_us
            request = requests.next_request(pool, missing, at_us=at_us)
            request = requests.for_callers(request, pool, self.allocator.ledger)
            self.allocator.submit(request, partial(self._granted, pool))
        else:
            self.allocator.withdraw(pool.request_id)
        if pool.queued and pool.containers and not pool.limits.single_use:
            self._scale_later(pool, RESCALE_S)
            self.allocator.reclaimable_changed()

    def _missing(self, pool: Pool) -> int:
        """How many containers it should get; none while ``Pool.is_held_by`` says why."""
        now_us = self._clock.monotonic_us()
        missing = pool.missing(now_us)
        pool.is_held_by = ""
        if missing and now_us < pool.retry_start_us:
            pool.is_held_by = "backoff"
            self._scale_later(pool, (pool.retry_start_us - now_us) / 1e6)
        pool.exhausted = {}
        if missing and not pool.is_held_by and footprint.may_be_held(pool):
            request, ledger = requests.next_request(pool, 1, at_us=0), self.allocator.ledger
            pool.exhausted, is_held = footprint.exhausted_hosts(pool, request, ledger, now_us)
            pool.is_held_by = "exhausted" if is_held else ""
            if pool.exhausted:
                self._scale_later(pool, footprint.LOOK_EVERY_S)
        return 0 if pool.is_held_by else missing

    def _granted(self, pool: Pool, start: Start) -> None:
        if not self._missing(pool):  # Its own containers were faster.
            self.allocator.withdraw(pool.request_id)
        elif any(each.host_id in pool.exhausted for each in start.placements):
            self._ask(pool)  # The earlier starts of this pass have filled that host.
        else:
            self._launch(pool, start)

    def reclaimable(self) -> Sequence[Reclaimable]:
        """The containers that may make way for other work."""
        wall_offset_us = self._clock.wall_us() - self._clock.monotonic_us()
        return requests.reclaimable(self.containers.values(), wall_offset_us, self._use_of)

    def _use_of(self, pool: Pool) -> ModelUse | None:
        return pool.users.use(self.allocator.ledger, self._clock.wall_us())

    def reclaim(self, order: Reclaim) -> None:
        """End one of them: at once if it is idle or preempted, else after its inputs."""
        container = self.find(ContainerId(order.allocation_id))
        reason = f"{order.request.title} needs its place"
        if container is not None and order.is_preemption:
            self._preempt(container, order)
        elif container is not None and container.in_flight:
            self.drain(container, reason)
        elif container is not None:
            self.stop(container, f"idle, and {reason}")

    def _preempt(self, container: Container, order: Reclaim) -> None:
        container.is_preempted = True
        reason = f"preempted for {order.request.title}"
        if requests.has_stream(container):
            self.drain(container, reason)
        else:
            self.allocator.mark_stopping(order.allocation_id)
            # This reason replaces that of an earlier drain: it is why the input runs again.
            container.allocation = replace(container.allocation, reason="")
            self.stop(container, reason)

    def set_waiting(self, container: Container, *, waits: bool) -> None:
        """A container begins to wait for calls that it made, or goes on."""
        if container.is_waiting == waits:
            return
        container.pool.set_waiting(container, waits=waits)
        self.allocator.set_lending(container.id, lends=waits)
        self.waiting += 1 if waits else -1
        self.waiting_peak = max(self.waiting_peak, self.waiting)

    # --- a container's life --------------------------------------------------------------------

    def _launch(self, pool: Pool, start: Start) -> None:
        container_id, now_us = ContainerId(new_id("ct")), self._clock.monotonic_us()
        gang, placements, spec = None, list(start.placements), pool.function.spec
        if spec.nodes is not UNSET:
            network: GangNetwork = "host" if spec.needs else "own"
            gang, placements = form_gang(placements, network, self._launcher.address_of)
            container_id = gang.members[0].container_id
        placement = placements[0]
        self.allocator.take(container_id, start.request, placement)
        wall_us = made_at_us(container_id, self._clock.wall_us())
        container = Container(container_id, pool, now_us=now_us, wall_us=wall_us)
        self.containers[container_id] = container
        container.host_id = placement.host_id
        self.starting += 1
        self.started += 1
        pool.launched(container)
        # An ordinary start may follow that of a template.
        limit_s = pool.startup_timeout_s * (2 if pool.function.spec.has_memory_snapshot else 1)
        container.start_timer = self._timers.call_later(
            limit_s + START_SLACK_S, lambda: self._start_timed_out(container)
        )
        if self._logs is not None:
            self._logs.begin(container_id, pool.function.app_id, pool.function.base_id)
        self._announce(container, container.state)
        known = self.secret_revisions
        function = replace(
            pool.function,
            owner=start.request.owner,
            author=pool.owner,
            gang=gang,
            secret_revisions=tuple((key, known[key]) for key in pool.secret_ids if key in known),
        )
        if gang is not None:
            container.handle = Ranks(self.gangs, function).launch(start.request, placements)
        else:
            container.handle = self._launcher.launch(
                container_id, function, self._events, placement
            )
        self.on_followed(container)

    def adopt(self, pool: Pool, survivor: Survivor) -> Container:
        """Take a container that began under an earlier scheduler; it is ready."""
        container_id, now_us = survivor.id, self._clock.monotonic_us()
        wall_us = made_at_us(container_id, self._clock.wall_us())
        container = Container(container_id, pool, now_us=now_us, wall_us=wall_us)
        container.allocation = allocation.Allocation(
            id=container_id, begun_us=now_us, phase=allocation.Phase.READY
        )
        self.containers[container_id] = container
        pool.adopted(container, now_us)
        if self._logs is not None:
            self._logs.begin(container_id, pool.function.app_id, pool.function.base_id)
        request = requests.next_request(pool, 1, at_us=0)
        if survivor.function.gang is not None:
            container.handle = Ranks(self.gangs, survivor.function).resume(request)
        else:
            container.handle = self._launcher.resume(container_id, self._events)
        container.host_id = host_id = self._launcher.host_of(container_id)
        age_us = now_us - survivor.inputs[0].sent_us if survivor.inputs else 0
        gang = survivor.function.gang
        placement = Placement(host_id, tuple(survivor.gpus), gang=gang.id if gang else "")
        self.allocator.adopt(container_id, request, placement, age_us=age_us)
        self.on_followed(container)
        self._announce(container, container.state)
        return container

    def _start_timed_out(self, container: Container) -> None:
        limit_s = container.pool.startup_timeout_s
        reached = container.allocation.phase
        container.start_timer = None
        container.start_failure = TimeoutError(
            f"container of {container.pool.name} was not ready within startup_timeout={limit_s:g} s"
            f" (it was {reached})",
            hint="raise startup_timeout, or import less at the top of the module",
        )
        self.kill(container, f"not ready within {limit_s:g} s")

    def step(self, container: Container, event: Event) -> None:
        """Let an event happen to a container and perform what follows from it."""
        before = container.allocation
        container.allocation, effects = allocation.step(before, event)
        if before.is_launching and not container.allocation.is_launching:
            self.starting -= 1
            self.allocator.started(container.id)
        for effect in effects:
            match effect:
                case Announce():
                    self._announce(container, effect.state)
                case EndStartTimer():
                    if container.start_timer is not None:
                        container.start_timer.cancel()
                        container.start_timer = None
                case StopContainer():
                    if container.handle is not None:
                        container.handle.stop(grace_s=effect.grace_s)
                case KillContainer():
                    if container.handle is not None:
                        container.handle.kill()
                case _:
                    assert_never(effect)

    def _close(self, container: Container) -> None:
        if not container.is_closed:
            container.pool.closes(container, was_launching=container.allocation.is_launching)

    def drain(self, container: Container, reason: str) -> None:
        """Give it no more inputs; ``stop`` follows when it has answered what it has."""
        if container.allocation.phase is allocation.Phase.READY:
            self._close(container)
            at_us = self._clock.monotonic_us()
            self.step(container, allocation.DrainRequested(at_us=at_us, reason=reason))

    def stop(self, container: Container, reason: str, *, grace_s: float | None = None) -> None:
        """Tell it to end; nothing when it was told already."""
        self._close(container)
        at_us = self._clock.monotonic_us()
        self.step(container, StopRequested(at_us=at_us, reason=reason, grace_s=grace_s))

    def kill(self, container: Container, reason: str) -> None:
        """Make it end now."""
        self._close(container)
        at_us = self._clock.monotonic_us()
        self.step(container, KillRequested(at_us=at_us, reason=reason))

    def exited(self, container: Container, summary: str) -> list[tuple[Input, bool]]:
        """It has ended; the inputs that waited for it, and whether each was the running one."""
        before = container.allocation.phase
        self.set_waiting(container, waits=False)
        container.children.clear()
        entries = container.pool.gone(container, before=before)
        self.step(container, Exited(at_us=self._clock.monotonic_us(), summary=summary))
        for timer in container.timers():
            timer.cancel()
        del self.containers[container.id]
        self._launcher.gone(container.id)
        if container.has_succeeded:
            self.allocator.finished(container.id)
        self.allocator.release(container.id)
        if not self.containers:
            self._empty.set()
        return entries

    def abandon(self) -> tuple[ContainerId, ...]:
        """Leave all to the next scheduler and hear nothing of them any more; their ids."""
        containers, self.containers = self.containers, {}
        for container in containers.values():
            if isinstance(container.handle, Ranks):
                container.handle.leave()
            elif container.handle is not None:
                self._launcher.leave(container.id, self._events)
            self._launcher.gone(container.id)
            self.allocator.release(container.id)
        return tuple(containers)

    async def wait_empty(self) -> None:
        """Wait until no container is left. Callers bound it."""
        while self.containers:
            self._empty.clear()
            await self._empty.wait()

    # --- starts that fail ----------------------------------------------------------------------

    def start_failed(self, pool: Pool, error: Error) -> bool:
        """Note a container that ended without use; whether waiting inputs must be failed now."""
        if not pool.failures or pool.ready:
            pool.failing_since_us = self._clock.monotonic_us()
        pool.failures += 1
        pool.last_failure = error
        pool.retry_start_us = self._clock.monotonic_us() + backoff_us(pool.failures)
        count = pool.failures
        log.info("container did not start", function=pool.name, failures=count, why=str(error))
        is_decided = not pool.starting or count >= START_FAILURES_MAX
        if pool.trial is Trial.WANTED and is_decided and _is_certain(pool, error):
            pool.trial = Trial.FAILED
        # Containers that run prove that it can work.
        return not pool.ready and _is_certain(pool, error)

    def start_lost(self, pool: Pool) -> None:
        """A container went with its host before it was of use: nothing against the function."""
        pool.retry_start_us = max(pool.retry_start_us, self._clock.monotonic_us() + backoff_us(1))

    def start_refused(self, pool: Pool) -> None:
        """A container's GPU or data had just gone away: wait for its host's next report."""
        due_us = self._clock.monotonic_us() + round(REPORT_EVERY_S * 1e6)
        pool.retry_start_us = max(pool.retry_start_us, due_us)

    def refusal(self, pool: Pool) -> Error | None:
        """Why a new input need not wait: its function's containers fail to start these days."""
        error = pool.last_failure
        if error is None or pool.ready or pool.starting:
            return None
        is_recent = self._clock.monotonic_us() < pool.retry_start_us
        return error if is_recent and _is_certain(pool, error) else None

    # --- idle containers -----------------------------------------------------------------------

    def watch_idle(self, pool: Pool) -> None:
        """A container became idle: see to its end when it stays so."""
        self.allocator.reclaimable_changed()
        if pool.idle_timer is None and not pool.is_closed:
            self._watch_idle_for(pool, pool.limits.scaledown_window_us)

    def watch_idle_anew(self, pool: Pool) -> None:
        """Its limits have changed."""
        self.allocator.reclaimable_changed()
        if pool.idle_timer is not None:
            pool.idle_timer.cancel()
            pool.idle_timer = None
        if pool.idle and not pool.is_closed:
            self._end_idle(pool)

    def _watch_idle_for(self, pool: Pool, delay_us: int) -> None:
        pool.idle_timer = self._timers.call_later(delay_us / 1e6, lambda: self._end_idle(pool))

    def _end_idle(self, pool: Pool) -> None:
        pool.idle_timer = None
        now_us = self._clock.monotonic_us()
        idle = list(pool.idle.values())
        desired = autoscaler.desired_containers(pool.load(now_us), pool.limits)
        use = self._use_of(pool)
        is_kept_for_jobs = not desired and use is not None and bool(use.users)
        count = autoscaler.containers_to_stop(
            [each.idle_us for each in idle],
            ready=pool.ready,
            desired=1 if is_kept_for_jobs else desired,
            limits=pool.limits,
            now_us=now_us,
        )
        for container in idle[:count]:
            self.stop(container, f"idle for {(now_us - container.idle_us) / 1e6:.0f} s")
        if pool.idle and pool.ready > desired:
            oldest_us = next(iter(pool.idle.values())).idle_us
            due_us = oldest_us + pool.limits.scaledown_window_us
            least_us = KEPT_LOOK_US if is_kept_for_jobs else 10_000
            self._watch_idle_for(pool, max(due_us - now_us, least_us))

    def close_pool(self, pool: Pool, reason: str, *, spare: Collection[Container] = ()) -> None:
        """Start no more containers of this function and end those it has, except these."""
        pool.is_closed = True
        self.allocator.withdraw(pool.request_id)
        for timer in (pool.scale_timer, pool.idle_timer, pool.stuck_timer, pool.batch_timer):
            if timer is not None:
                timer.cancel()
        for container in list(pool.containers.values()):
            if container not in spare:
                self.stop(container, reason)

    def check(self) -> None:
        """Assert what must and must not hold at any time."""
        launching = [each for each in self.containers.values() if each.allocation.is_launching]
        assert self.starting == len(launching), (self.starting, len(launching))
        assert self.waiting == sum(each.is_waiting for each in self.containers.values())
        for container in self.containers.values():
            allocation.check(container.allocation)
            held = self.allocator.ledger.allocations[container.id]
            assert held.members > 1 or held.is_starting == container.allocation.is_launching
            assert held.is_lending == container.is_waiting, container.id
            assert container.pool.containers.get(container.id) is container, container.id
            assert (container.start_timer is not None) == container.allocation.is_launching


def _is_certain(pool: Pool, error: Error) -> bool:
    """Whether one more start would most likely fail the same way."""
    return pool.failures >= START_FAILURES_MAX or not isinstance(error, _MAY_PASS)
