"""The host's containers: when one is started, why one is not, and when one is ended.

Performs the effects of ``allocation.step`` and the decisions of ``autoscaler``. Knows inputs only
as numbers. All of it runs on the event loop, between two awaits.

A pool that should have more containers than it may have now is *held*; ``Pool.is_held_by`` says by
what. Held pools are looked at again when a place becomes free, those without any container first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import reduce
from typing import assert_never

from hostd.clock import Clock
from hostd.config import LimitsConfig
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
from hostd.functions import allocation, autoscaler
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
from hostd.functions.dispatch import Pool
from hostd.functions.ports import ContainerLauncher, LogWriter, Places
from hostd.ids import ContainerId, FunctionId, new_id
from hostd.log import get_logger
from hostd.model import GPU, FunctionSpec
from hostd.runtime.events import ContainerEvents
from hostd.scheduler.capacity import NOTHING, Resources, demand_of
from hostd.scheduler.constraints import is_constrained
from hostd.scheduler.timers import Timers

log = get_logger(__name__)

GATHER_S = 0.005
"""Inputs that arrive together are counted together, once a pool has its first container."""
RESCALE_S = 0.25
"""How often a pool with waiting inputs is looked at again."""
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

    def __init__(  # noqa: PLR0913 - what it works with, handed in by the engine
        self,
        *,
        launcher: ContainerLauncher,
        events: ContainerEvents,
        clock: Clock,
        timers: Timers,
        limits: LimitsConfig,
        starts_max: int,
        announce: Callable[[Container, str], None],
        logs: LogWriter | None,
        places: Places,
    ) -> None:
        self._launcher = launcher
        self._events = events
        self._clock = clock
        self._timers = timers
        self._announce = announce
        self._logs = logs
        self._places = places
        self._containers_max = limits.containers_max
        self._capacity = NOTHING
        self.promised = NOTHING
        """To all containers together."""
        self.waiting = 0
        """Containers that only wait for calls they made; see ``nesting``."""
        self.promised_waiting = NOTHING
        """To those."""
        self.waiting_peak = 0
        self._starts_max = starts_max
        self.containers: dict[ContainerId, Container] = {}
        self.starting = 0
        self.started = 0
        self._held: dict[FunctionId, Pool] = {}
        self._summed: Sequence[Resources] = ()
        """Whose sum ``_capacity`` is."""
        self._empty = asyncio.Event()

    @property
    def containers_max(self) -> int:
        """On all hosts together."""
        return self._containers_max * self._places.hosts

    @property
    def starts_max(self) -> int:
        """Containers that start at the same time: more would only slow each other down."""
        return self._starts_max * self._places.hosts

    @property
    def capacity(self) -> Resources:
        """What all hosts have."""
        hosts = self._places.capacities
        if hosts is not self._summed:  # The same tuple for as long as nothing changed.
            self._summed, self._capacity = hosts, reduce(Resources.plus, hosts, NOTHING)
        return self._capacity

    def check_possible(self, spec: FunctionSpec) -> None:
        """Refuse what no host could ever run: NoCapacityError."""
        self._places.check_possible(spec)

    @property
    def free_gpus(self) -> Sequence[GPU]:
        """That belong to no container."""
        return self._places.free_gpus

    # --- how many ------------------------------------------------------------------------------

    def scale_soon(self, pool: Pool) -> None:
        """Look at the pool's size: at once for its first container, else in a moment."""
        if pool.containers or pool.function.id in self._held:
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
        """Start what the pool lacks, as far as limits allow; look again while inputs wait."""
        if pool.is_closed:
            return
        now_us = self._clock.monotonic_us()
        missing = pool.missing(now_us)
        pool.is_held_by = ""
        if missing and now_us < pool.retry_start_us:
            pool.is_held_by = "backoff"
            self._scale_later(pool, (pool.retry_start_us - now_us) / 1e6)
            return
        while missing and not (held_by := self._obstacle(pool)):
            self._launch(pool, now_us)
            missing -= 1
        if missing:
            pool.is_held_by = held_by
            self._held[pool.function.id] = pool
            if held_by in ("host", "capacity", "gpus"):
                self._make_room(pool, missing)
        else:
            self._held.pop(pool.function.id, None)
        if pool.queued:
            self._scale_later(pool, RESCALE_S)

    def _obstacle(self, pool: Pool) -> str:
        """Why no container of this function may be started now; empty: one may."""
        places, spec = self._places, pool.function.spec
        if is_constrained(spec) and not places.hosts_for(spec):
            return "constraints"
        is_nested = pool.line.nested > 0
        spared = self.waiting if is_nested else 0
        if len(self.containers) - spared >= self.containers_max:
            return "host"
        if not places.has_gpus(pool.function):
            return "gpus"
        room = self.room.plus(self.promised_waiting) if is_nested else self.room
        if not demand_of(spec).fits(room):
            return "capacity"
        if not places.has_room(pool.function, is_nested=is_nested):
            return "capacity"
        return "starts" if self.starting >= self.starts_max else ""

    def serve_held(self) -> None:
        """A place became free: let those have it who have nothing, then those who wait longest."""
        if self.starting >= self.starts_max:
            return
        for pool in sorted(self._held.values(), key=_urgency):
            if not self._obstacle(pool):
                self.scale(pool)

    @property
    def room(self) -> Resources:
        """What the host has and promised to nobody."""
        return self.capacity.minus(self.promised)

    def _make_room(self, pool: Pool, missing: int) -> None:
        """End idle containers of other functions, the longest idle first; or a busy one, gently."""
        helpful = self._whose_end_helps(pool)
        ending = sum(each.stopping for each in {c.pool for c in helpful})
        idle = [
            each
            for each in helpful
            if each.pool is not pool and each.is_ready and not each.in_flight
        ]
        for container in sorted(idle, key=lambda each: each.idle_us):
            if ending >= missing:
                return
            other = container.pool
            if other.ready > other.limits.min_containers:
                self.stop(container, f"idle, and {pool.name} needs its place")
                ending += 1
        if not ending and not pool.containers:
            self._share(pool)

    def _whose_end_helps(self, pool: Pool) -> list[Container]:
        """Containers that hold what the pool lacks."""
        needs_gpus = pool.is_held_by == "gpus"
        found = [c for c in self.containers.values() if c.pool.function.spec.gpu or not needs_gpus]
        if not is_constrained(pool.function.spec):
            return found
        hosts = self._places.hosts_for(pool.function.spec)
        return [each for each in found if each.host_id in hosts]

    def _share(self, pool: Pool) -> None:
        """Let the function with the most containers give one up, after the input it runs."""
        helpful = self._whose_end_helps(pool)
        others = {each.pool for each in helpful} - {pool}
        greedy = max(others, key=lambda each: each.ready - each.limits.min_containers, default=None)
        if greedy is not None and greedy.ready > max(greedy.limits.min_containers, 1):
            busy = (each for each in reversed(helpful) if each.pool is greedy and each.in_flight)
            newest = next((each for each in busy if each.is_ready), None)
            if newest is not None:
                self.drain(newest, f"{pool.name} has no container yet")

    def set_waiting(self, container: Container, *, waits: bool) -> None:
        """A container begins to wait for calls that it made, or goes on."""
        if container.is_waiting == waits:
            return
        container.pool.set_waiting(container, waits=waits)
        self._places.set_waiting(container.id, waits=waits)
        demand = demand_of(container.pool.function.spec)
        if waits:
            self.waiting += 1
            self.waiting_peak = max(self.waiting_peak, self.waiting)
            self.promised_waiting = self.promised_waiting.plus(demand)
        else:
            self.waiting -= 1
            self.promised_waiting = self.promised_waiting.minus(demand)

    # --- a container's life --------------------------------------------------------------------

    def _launch(self, pool: Pool, now_us: int) -> None:
        container_id = ContainerId(new_id("ct"))
        container = Container(container_id, pool, now_us=now_us, wall_us=self._clock.wall_us())
        self.containers[container_id] = container
        self.promised = self.promised.plus(demand_of(pool.function.spec))
        self.starting += 1
        self.started += 1
        pool.launched(container)
        container.start_timer = self._timers.call_later(
            pool.startup_timeout_s + START_SLACK_S, lambda: self._start_timed_out(container)
        )
        if self._logs is not None:
            self._logs.begin(container_id, pool.function.app_id, pool.function.base_id)
        self._announce(container, container.state)
        container.handle = self._launcher.launch(container_id, pool.function, self._events)
        container.host_id = self._places.host_of(container_id)

    def adopt(self, pool: Pool, container_id: ContainerId) -> Container:
        """Take a container that began under an earlier scheduler; it is ready."""
        now_us = self._clock.monotonic_us()
        container = Container(container_id, pool, now_us=now_us, wall_us=self._clock.wall_us())
        container.allocation = allocation.Allocation(
            id=container_id, begun_us=now_us, phase=allocation.Phase.READY
        )
        self.containers[container_id] = container
        self.promised = self.promised.plus(demand_of(pool.function.spec))
        pool.adopted(container, now_us)
        if self._logs is not None:
            self._logs.begin(container_id, pool.function.app_id, pool.function.base_id)
        container.handle = self._launcher.resume(container_id, self._events)
        container.host_id = self._places.host_of(container_id)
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
        self.promised = self.promised.minus(demand_of(container.pool.function.spec))
        self._places.gone(container.id)
        if not self.containers:
            self._empty.set()
        return entries

    def abandon(self) -> tuple[ContainerId, ...]:
        """Leave all to the next scheduler and hear nothing of them any more; their ids."""
        containers, self.containers = self.containers, {}
        for container in containers.values():
            if container.handle is not None:
                self._launcher.leave(container.id, self._events)
            self._places.gone(container.id)
        return tuple(containers)

    async def wait_empty(self) -> None:
        """Wait until no container is left. Callers bound it."""
        while self.containers:
            self._empty.clear()
            await self._empty.wait()

    # --- starts that fail ----------------------------------------------------------------------

    def start_failed(self, pool: Pool, error: Error) -> bool:
        """Note a container that ended without use; whether waiting inputs must be failed now."""
        pool.failures += 1
        pool.last_failure = error
        pool.retry_start_us = self._clock.monotonic_us() + backoff_us(pool.failures)
        count = pool.failures
        log.info("container did not start", function=pool.name, failures=count, why=str(error))
        # Containers that run prove that it can work.
        return not pool.ready and _is_certain(pool, error)

    def start_lost(self, pool: Pool) -> None:
        """A container went with its host before it was of use: nothing against the function."""
        pool.retry_start_us = max(pool.retry_start_us, self._clock.monotonic_us() + backoff_us(1))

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
        if pool.idle_timer is None and not pool.is_closed:
            self._watch_idle_for(pool, pool.limits.scaledown_window_us)

    def watch_idle_anew(self, pool: Pool) -> None:
        """Its limits have changed."""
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
        count = autoscaler.containers_to_stop(
            [each.idle_us for each in idle],
            ready=pool.ready,
            desired=desired,
            limits=pool.limits,
            now_us=now_us,
        )
        for container in idle[:count]:
            self.stop(container, f"idle for {(now_us - container.idle_us) / 1e6:.0f} s")
        if pool.idle and pool.ready > desired:
            oldest_us = next(iter(pool.idle.values())).idle_us
            due_us = oldest_us + pool.limits.scaledown_window_us
            self._watch_idle_for(pool, max(due_us - now_us, 10_000))

    def close_pool(self, pool: Pool, reason: str, *, spare: Collection[Container] = ()) -> None:
        """Start no more containers of this function and end those it has, except these."""
        pool.is_closed = True
        self._held.pop(pool.function.id, None)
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
        assert len(self.containers) <= self.containers_max + self.waiting_peak
        assert self.waiting == sum(each.is_waiting for each in self.containers.values())
        assert self.starting <= self.starts_max
        for container in self.containers.values():
            allocation.check(container.allocation)
            assert container.pool.containers.get(container.id) is container, container.id
            assert (container.start_timer is not None) == container.allocation.is_launching


def _is_certain(pool: Pool, error: Error) -> bool:
    """Whether one more start would most likely fail the same way."""
    return pool.failures >= START_FAILURES_MAX or not isinstance(error, _MAY_PASS)


def _urgency(pool: Pool) -> tuple[bool, bool, int]:
    """Who gets a free place first: those for whom a container waits, then those without any."""
    first = next(iter(pool.line), None)
    queued_us = first.queued_us if first is not None else 0
    return (not pool.line.nested, pool.ready + pool.starting > 0, queued_us)
