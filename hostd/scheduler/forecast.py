"""When waiting requests will start: the same passes on a copy, without new arrivals. Pure.

Work runs as long as it is expected to. Such a forecast is within a factor of two only about every
other time, so it is told as a range.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from hostd.ids import HostId
from hostd.model.allocations import StartRange
from hostd.scheduler.fair_share import Standings
from hostd.scheduler.ledger import Allocation, Host, Ledger
from hostd.scheduler.locality import Locality
from hostd.scheduler.plan import History, Plan, Reclaim, plan
from hostd.scheduler.queue import Queue
from hostd.scheduler.reasons import Cause
from hostd.scheduler.reclaim import Reclaimable, Stage, running_inputs
from hostd.scheduler.request import AllocationRequest, Tier, title
from hostd.scheduler.rules import Rules

SPREAD = 2
"""The factor between the expected wait and either end of its range."""
SLACK_US = 60_000_000
"""Added to the end of a range: containers take a while to end."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """An allocator's state at one moment. A forecast uses it up."""

    hosts: Sequence[Host]
    allocations: Sequence[Allocation]
    queue: Queue
    history: History
    reclaimable: Sequence[Reclaimable]
    rules: Rules
    now_us: int
    booting: Sequence[tuple[int, Host]] = ()
    """Cloud instances, and when each is expected to be ready."""
    volumes: Locality = field(default_factory=dict)


class Forecast(NamedTuple):
    """Of one request."""

    expected_us: float
    """On the wall clock; infinite: nothing can be told."""
    range: StartRange
    hosts: tuple[HostId, ...] = ()
    """Where it starts; empty: that is not known."""


class Future:
    """The queue as it will be served."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.found: dict[str, Forecast] = {}
        self._queue, self._history = snapshot.queue, snapshot.history
        self._rules = replace(snapshot.rules, data_wait_s=0)  # Transfers are taken to be in time.
        self._begin_us = self._now_us = snapshot.now_us
        self._ledger = Ledger()
        self._ledger.volumes.update(snapshot.volumes)
        for host in snapshot.hosts:
            self._ledger.set_host(replace(host, capacity=host.capacity._replace(starts=1 << 30)))
        self._booting = list(snapshot.booting)
        self._ends: dict[str, float] = {}
        for each in snapshot.allocations:
            self._enter(each)
        self._learned = self._unlearned = 0
        """Ends so far whose time was learned, and those that are a time limit."""
        self._functions = {each.id: each for each in snapshot.reclaimable if each.id in self._ends}
        self._usual_ends: set[str] = set()
        """The draining containers whose end is expected from the usual time of their inputs."""
        for one in self._functions.values():
            is_kept = one.is_in_use or (one.holder and one.holder.kept)
            is_spare = one.stage is Stage.IDLE and not is_kept
            if one.stage is Stage.DRAINING:
                self._drain(one)
            elif one.stage is Stage.STOPPING or is_spare:
                self._ends[one.id] = self._now_us
        order = self._queue.in_order(
            self._standings(), self._ledger.cost, self._history.durations, now_us=self._now_us
        )
        self._waiting = {each.id: (ahead, each) for ahead, each in enumerate(order)}
        self._numbers = itertools.count()
        self._plan = Plan()
        self._after = ""
        """The work that ended last."""

    def run(self, may_go_on: Callable[[], bool]) -> dict[str, Forecast]:
        """The forecast of each request; a coarse one for those that are left when told to stop."""
        while self._waiting:
            if self._serve() and may_go_on():
                continue
            if not self._waiting or (next_us := self._next_event_us()) == math.inf:
                self._give_up()
            elif may_go_on():
                self._advance(int(next_us))
            else:
                self._guess()
        return self.found

    def left_after(
        self, waits_s: Sequence[float], may_go_on: Callable[[], bool]
    ) -> dict[float, dict[str, int]]:
        """For each of the ascending waits: the copies of each request that lack room by then.

        When told to stop, it goes by how long each has waited already.
        """
        self._booting = []  # Whoever decides on launches counts their room.
        order, found, is_done = list(self._waiting), {}, True
        for wait_s in waits_s:
            while self._queue and (is_done := is_done and may_go_on()):
                if self._serve():
                    continue
                if (next_us := self._next_event_us()) > self._begin_us + wait_s * 1e6:
                    break
                self._advance(int(next_us))
            found[wait_s] = {
                request.id: request.copies
                for request in filter(None, map(self._queue.get, order))
                if ((reason := self._plan.reason(request)) is None or reason.cause != Cause.RULE)
                and (is_done or request.submitted_at_us < self._begin_us - wait_s * 1e6)
            }
        return found

    def _standings(self) -> Standings:
        ledger = self._ledger
        return Standings(
            self._history.usage, ledger.held, ledger.scavengers, self._rules, ledger.lab
        )

    def _enter(self, allocation: Allocation) -> None:
        self._ledger.put(allocation)
        end_us = self._history.durations.expected_end_us(allocation, self._now_us)
        self._ends[allocation.id] = self._now_us if allocation.is_stopping else end_us

    def _serve(self) -> bool:
        """One pass; whether it has ended something, so that another must follow."""
        queue, ledger, now_us = self._queue, self._ledger, self._now_us
        self._plan = plan(
            queue, ledger, self._history, self._reclaimable, now_us=now_us, rules=self._rules
        )
        for start in self._plan.starts:
            request = start.request
            queue.serve(request.id, now_us=now_us)
            for placement in start.placements:
                self._enter(Allocation.of(f"#{next(self._numbers)}", request, placement, now_us))
            if request.id in self._waiting:
                self._note(request.id, now_us, self._after)
            if (found := self.found.get(request.id)) is not None:
                hosts = dict.fromkeys((*found.hosts, *(each.host_id for each in start.placements)))
                self.found[request.id] = found._replace(hosts=tuple(hosts))
        for request_id, copies in self._plan.heirs().items():
            if (heir := queue.get(request_id)) is not None:
                queue.put(heir.as_heir(copies))
        for each in self._plan.reclaims:
            self._make_way(each)
        return bool(self._plan.reclaims)

    def _reclaimable(self) -> list[Reclaimable]:
        return list(self._functions.values())

    def _make_way(self, order: Reclaim) -> None:
        """End a container at once, or let a function's finish its inputs."""
        if (container := self._functions.get(order.allocation_id)) is not None:
            self._close(container)
            inputs = container.inputs
            self._unlearned += inputs is not None  # They may end by themselves at any time.
            if inputs is not None and (inputs.has_stream or not order.is_preemption):
                if container.stage is not Stage.DRAINING and self._now_us > self._begin_us:
                    inputs = inputs._replace(last_began_us=self._now_us)  # It has taken others.
                inputs = inputs._replace(is_preempted=order.is_preemption)
                self._drain(container._replace(stage=Stage.DRAINING, inputs=inputs))
                return
        victim = self._end(order.allocation_id)
        self._after = f"when {_title(victim)} has made way"
        if order.is_preemption and victim.request is not None and victim.request.is_preemptible:
            again = replace(victim.request, id=victim.gang, copies=1, tier=Tier.FIRST, heirs=0)
            self._queue.put(again)

    def _close(self, container: Reclaimable) -> None:
        """Count one container less for its function, which keeps its minimum and its last one."""
        if (holder := container.holder) is not None and container.is_new:
            smaller = replace(holder, ready=holder.ready - 1)
            for key, each in self._functions.items():
                if each.holder is holder:
                    self._functions[key] = each._replace(holder=smaller)

    def _drain(self, container: Reclaimable) -> None:
        """Let a container end with its inputs: in their usual time, or else at their timeout."""
        self._functions[container.id] = container
        end_us: float = self._now_us
        if (inputs := container.inputs) is not None:
            end_us = inputs.last_began_us + inputs.timeout_us
            if (usual_end_us := inputs.usual_end_us(self._now_us)) is not None:
                end_us = usual_end_us
                self._usual_ends.add(container.id)
        self._ends[container.id] = max(end_us, self._now_us)

    def _end(self, allocation_id: str) -> Allocation:
        allocation = self._ledger.allocations[allocation_id]
        self._ledger.release(allocation_id)
        del self._ends[allocation_id]
        self._functions.pop(allocation_id, None)
        return allocation

    def _next_event_us(self) -> float:
        times = [*self._ends.values(), *(at_us for at_us, _ in self._booting)]
        owners = {*self._ledger.held, *(owner for owner, _ in self._queue.lines)}
        if self._rules.preempts and len(owners) > 1:
            after_us = round(self._rules.preempt_after_s * 1e6)
            jobs = (each for each in self._ledger.allocations.values() if each.may_be_preempted)
            due = [e.started_at_us + after_us for e in jobs if self._rules.covers(e.request)]
            if self._rules.preempts_functions:
                busy = running_inputs(self._functions.values()).values()
                due += [each.slow_from_us(self._rules) for each in busy]
            times += [at_us for at_us in due if at_us > self._now_us]
        return max(min(times, default=math.inf), self._now_us)

    def _advance(self, to_us: int) -> None:
        self._history.usage.advance(to_us, self._ledger.held)
        for key in [key for key, end_us in self._ends.items() if end_us < to_us + 1]:
            ended = self._end(key)
            self._after = f"after {_title(ended)}"
            if to_us > self._begin_us:
                is_usual = key in self._usual_ends
                is_learned = is_usual or self._history.durations.knows(ended.likeness)
                self._learned += is_learned
                self._unlearned += not is_learned
        for host in (host for at_us, host in self._booting if at_us <= to_us):
            self._ledger.set_host(replace(host, capacity=host.capacity._replace(starts=1 << 30)))
            self._after = "when an instance has booted"
        self._booting = [each for each in self._booting if each[0] > to_us]
        self._now_us = to_us

    def _note(self, request_id: str, at_us: float, cause: str, *, spread: float = SPREAD) -> None:
        """A time limit tells nothing of how early work ends, and nothing ends later."""
        ahead, _ = self._waiting.pop(request_id)
        begin_us, wait_us = self._begin_us, at_us - self._begin_us
        is_known = wait_us < math.inf
        least_us = wait_us / spread if is_known and not self._unlearned else 0
        most_us = wait_us * (spread if self._learned or spread > SPREAD else 1) + SLACK_US
        words = [cause, f"{ahead} ahead of you" if ahead else ""]
        self.found[request_id] = Forecast(
            at_us,
            StartRange(
                earliest_us=begin_us + round(least_us),
                latest_us=begin_us + round(most_us) if is_known else None,
                cause=", ".join(filter(None, words)) or "there is room for it",
            ),
        )

    def _obstacle(self, request: AllocationRequest) -> str:
        """What a request waits for that the end of other work may not remove; empty: nothing."""
        reason = self._plan.reason(request)
        if reason is not None and reason.cause is Cause.HOST:
            return "when a host that it fits takes work"
        return "when its cap or share allows" if reason and reason.cause is Cause.RULE else ""

    def _give_up(self) -> None:
        """Nothing more is expected to end."""
        for key, (_, request) in list(self._waiting.items()):
            self._note(key, math.inf, self._obstacle(request) or "after work without a time limit")

    def _guess(self) -> None:
        """Take the lab for one queue: each request follows all the work that is ahead of it."""
        durations, ledger = self._history.durations, self._ledger
        at_us = float(self._now_us)
        for key, end_us in self._ends.items():
            at_us += (end_us - self._now_us) * ledger.costs[key] if end_us < math.inf else 0
        for key, (_, request) in list(self._waiting.items()):
            if obstacle := self._obstacle(request):
                self._note(key, math.inf, obstacle)
                continue
            self._note(key, at_us, "a rough guess", spread=2 * SPREAD)
            self._unlearned += not durations.knows(request.likeness)
            if (stay_us := durations.estimate_us(request.likeness, request.stay_us)) < math.inf:
                at_us += stay_us * ledger.cost(request.shape) * request.count * request.copies


def _title(allocation: Allocation) -> str:
    held = allocation.held
    return title(held.owner, held.kind, held.name)
