"""The allocator: keeps the queue and the ledger, runs ``plan`` after events, and acts on it.

It is used on the leader, from the event loop. A pass follows a change of the queue,
of the ledger or of what can be reclaimed, and ``tick``.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import (
    AsyncIterator,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from itertools import islice
from typing import Protocol

import msgspec

from hostd.clock import Clock, scaled
from hostd.errors import (
    ConnectionError,
    Error,
    NoCapacityError,
    ResourceExhaustedError,
)
from hostd.ids import HostId, is_guest
from hostd.model.allocations import HeldAllocation, StartRange, WaitingRequest
from hostd.model.staging import Presence
from hostd.scheduler import (
    architecture_fit,
    feasible,
    gpu_names,
    live_volumes,
    locality,
    private_fit,
    reasons,
)
from hostd.scheduler.burst import CloudDemand, CloudPlan
from hostd.scheduler.cloud_demand import DemandWatch
from hostd.scheduler.cuda_fit import CUDAFit
from hostd.scheduler.fair_share import Standings, Usage
from hostd.scheduler.forecast import Snapshot
from hostd.scheduler.forecaster import Forecaster
from hostd.scheduler.ledger import Allocation, Host, Ledger
from hostd.scheduler.missing_commits import MissingCommits
from hostd.scheduler.model_callers import ModelWait
from hostd.scheduler.notes import notes_for, preemption_notes
from hostd.scheduler.plan import History, Placement, Plan, Reclaim, Start, plan
from hostd.scheduler.pools import Cloud
from hostd.scheduler.private_data import PrivateData, Withheld
from hostd.scheduler.queue import Queue
from hostd.scheduler.reasons import Cause
from hostd.scheduler.reclaim import Reclaimable, running_inputs
from hostd.scheduler.request import ALL_POOLS, AllocationRequest, LiveTie, Software, Tier, VolumeUse
from hostd.scheduler.rules import Rules, check_caps
from hostd.scheduler.timers import GuardedTimers, LoopTimers, Timer, Timers
from hostd.shared.cuda import Build

GATHER_S = 0.005
"""Events within this time share a pass."""
SHORT_QUEUE_MAX = 100
"""Up to this length ``flush`` runs the pass at once, so that a cold start waits for nothing."""
FEW_LINES_MAX = 32
"""With more lines, a new request gets a pass only if a trial shows that it changes something."""
REST_PER_LINE_US = 100
"""After a pass, the next one waits so long for each line, which leaves the event loop to others."""
RECLAIM_GATHER_S = 0.25
"""The same for containers that become idle, which warm calls make thousands of times a second."""
TELL_EVERY_S = scaled(1.0)
"""How often a waiter with ``on_wait`` is told, if its reason or place has changed."""
RELEASED_KEPT_US = 30_000_000
"""Longer than a report can be under way."""
ENDED_KEPT = 10_000


class Reclaimer(Protocol):
    """Has containers that may make way."""

    def reclaimable(self) -> Sequence[Reclaimable]:
        """Those that end already, or may be told to."""

    def reclaim(self, order: Reclaim) -> None:
        """End one of them."""


@dataclass(slots=True)
class _Waiter:
    """Who asked through ``allocate``."""

    request: AllocationRequest
    """This is the original request. The queue's copy also excludes hosts temporarily."""
    done: asyncio.Event
    allocation: Allocation | None = None
    error: Error | None = None


class Allocator:
    """Gives out parts of hosts to all kinds of work."""

    _why_away: Callable[[AllocationRequest], str] | None = None
    volume_wait_of: Callable[[str], str] = staticmethod(lambda _id: "")
    """Returns a sentence if a container waits for another writer's commit."""

    def __init__(  # noqa: PLR0915 - a line for each attribute
        self,
        clock: Clock,
        timers: Timers | None = None,
        *,
        preempt_after_s: float = 600,
        spare_after_s: float = 7_200,
        data_wait_s: float = 600,
    ) -> None:
        self.rules = Rules(
            preempt_after_s=preempt_after_s, spare_after_s=spare_after_s, data_wait_s=data_wait_s
        )
        """Changed through ``set_rules``."""
        self.reading_rules = asyncio.Lock()
        """Held by whoever reads the rules in order to set them."""
        self.on_preempt: Callable[[str, AllocationRequest], None] = lambda _id, _taker: None
        """This ends a job's container for the given request. The reclaimer ends a function's."""
        self.on_unused: Callable[[str, AllocationRequest], None] = lambda _id, _taker: None
        """The same for a container of ``set_unused``."""
        self.on_volumes: Callable[[Sequence[VolumeUse]], None] = lambda _volumes: None
        """This is told the volumes of a request before the next pass."""
        self.gpu_memory_gib: dict[str, float] = {}
        """By model, as drivers have said: it is still known while their hosts are away."""
        self.cloud = Cloud()
        """Changed through ``set_cloud``."""
        self.live_volumes: Mapping[str, LiveTie] = {}
        """Changed through ``set_live_volumes``."""
        self.cuda_fit, self.architecture_fit = CUDAFit(), architecture_fit.ArchitectureFit()
        self.private_fit = private_fit.PrivateFit()
        self.queue = Queue()
        self.ledger = Ledger()
        self.history = History()
        self.reclaimer: Reclaimer | None = None
        self.passes = 0
        self._missing_commits = MissingCommits()
        self._clock = clock
        self._timers = GuardedTimers(timers or LoopTimers())
        self._plan = Plan()
        self._places: dict[str, int] | None = None
        """Of the requests, in their order; None: to be worked out when somebody asks."""
        self._newcomers: set[str] = set()
        """The requests that have joined a long queue since the last pass."""
        self._on_start: dict[str, Callable[[Start], None]] = {}
        self._waiters: dict[str, _Waiter] = {}
        self._reported: dict[str, int] = {}
        """Allocations that last while their host reports them, and since when (monotonic)."""
        self._released: OrderedDict[str, int] = OrderedDict()
        """When each was released lately: a report from before still lists it."""
        self._ended: OrderedDict[str, tuple[tuple[str, ...], int]] = OrderedDict()
        """Likeness and duration of what was released lately: ``finished`` may come after that."""
        self._forecaster = Forecaster(self.snapshot, clock)
        self._demand = DemandWatch(clock)
        self._guests: dict[HostId, Host] = {}
        """As they were set: what their launches say comes on top."""
        self._is_due = False
        self._is_passing = False
        self._timer: Timer | None = None
        self._timer_due_us = 0
        self._rested_at_us = 0

    async def run(self) -> None:
        """Run until cancelled; raises what a pass raised: a bug of ours."""
        await self._timers.wait_failed()

    def reset(self) -> None:
        """Forget requests and allocations: another host leads. Waiters get ConnectionError."""
        self.queue, self._plan = Queue(), Plan()
        self.history.usage, self._places = Usage(), None
        self._forecaster = Forecaster(self.snapshot, self._clock)
        self._demand = DemandWatch(self._clock)
        self.private_fit.answers = {}
        self._on_start.clear()
        self._newcomers.clear()
        self._reported.clear()
        self._released.clear()
        for allocation_id in tuple(self.ledger.allocations):
            self.ledger.release(allocation_id)
        for waiter in self._waiters.values():
            waiter.allocation = None
            waiter.done.set()

    def set_rules(self, rules: Rules) -> None:
        """From now on these groups, weights and caps hold."""
        if rules != self.rules:
            self.rules = rules
            self._place_anew()

    def set_live_volumes(self, ties: Mapping[str, LiveTie]) -> None:
        """Take the present places of all live volumes, by their ids."""
        if ties != self.live_volumes:
            self.live_volumes = ties
            self._place_anew()

    def set_data_away(self, why: Callable[[AllocationRequest], str] | None) -> None:
        """Hold back each request for which ``why`` returns a sentence, or none at all."""
        self._why_away = why
        self._place_anew()

    def set_missing_commits(self, missing: MissingCommits) -> None:
        """Hold back the requests whose volumes lack these commits."""
        if missing != self._missing_commits:
            self._missing_commits = missing
            self._place_anew()

    def set_cuda_build(self, software: Software, build: Build | None) -> None:
        """Take the CUDA that an image needs."""
        known = self.cuda_fit.builds
        if software not in known or known[software] != build:
            self.cuda_fit.remember(software, build)
            for request in [each for each in self.queue if each.image == software.layers[-1]]:
                if request.software == software:
                    self.queue.put(self._placed(request))
                    self._changed()

    def set_architecture(self, image: str, architecture: str | None) -> None:
        """Take the architecture of an image. None has it read again if work still waits for it."""
        if architecture is None or self.architecture_fit.remember(image, architecture):
            for request in [each for each in self.queue if each.image == image]:
                self.queue.put(self._placed(request))
                self._changed()

    def architectures_for(self, request: AllocationRequest, *, with_all: bool = False) -> list[str]:
        """Return for which architectures a request's image may be built, the preferred first."""
        if len(native := self.architecture_fit.native) < 2:
            return list(native)
        request = self._fitted(replace(request, image=""))
        try:
            return architecture_fit.able(request, self.possible_hosts(request), with_all=with_all)
        except NoCapacityError:
            return []

    def cuda_notes(self, request: AllocationRequest) -> list[str]:
        """Return what the owner of a new request should know about the CUDA of its image."""
        request = gpu_names.renamed(request, self.rules.gpu_names)
        return self.cuda_fit.notes(live_volumes.tied(request, self.live_volumes), self._machines())

    def _machines(self) -> Iterator[Host]:
        """Yield the hosts, and then those that pools could launch."""
        yield from (each.host for each in self.ledger.accounts.values())
        yield from (one.host for each in self.cloud.pools.values() for one in each.machines)

    def _note_hosts(self) -> None:
        was_mixed = self.cuda_fit.is_mixed
        self.cuda_fit.note_hosts(machines := list(self._machines()))
        if self.architecture_fit.note_hosts(machines) or was_mixed or self.cuda_fit.is_mixed:
            self._place_anew()

    # --- the cloud -------------------------------------------------------------------------------

    def set_cloud(self, cloud: Cloud) -> None:
        """From now on there are these pools, and only their ready instances take work."""
        guests = self._guests.values()
        rented = {each.id: each.rented_for for each in guests if each.rented_for is not None}
        before = self.cloud
        self.cloud = cloud = replace(cloud, rented=rented)
        self._forecaster.is_stale |= len(before.instances) != len(cloud.instances)
        if is_changed := before.terms != cloud.terms:
            self.architecture_fit.note_hosts(list(self._machines()))
        if self._demand.fit.note(cloud, self._clock.wall_us()) or is_changed:
            self._place_anew()
        for host in tuple(self._guests.values()):
            self.set_host(host)

    def set_volume_bytes(self, sizes: Mapping[VolumeUse, int]) -> None:
        """Take the sizes of the volumes of the jobs that may go to a pool."""
        if sizes != self._demand.fit.volume_bytes:
            self._demand.fit.volume_bytes = sizes
            self.set_cloud(self.cloud)

    def private_data_to_read(self) -> set[PrivateData]:
        """Return the private data of waiting work that only the state can allow or withhold."""
        return private_fit.to_read(self.queue) if self.cloud.rented else set()

    def set_withheld(self, answers: Mapping[PrivateData, Withheld | None]) -> None:
        """Take the answers for ``private_data_to_read``. None lets work go to rented machines."""
        if answers != self.private_fit.answers:
            self.private_fit.answers = answers
            self._place_anew()
            if any(each is not None and not each.is_senders for each in answers.values()):
                self._refuse_stranded_waiters()

    def _if_allowed(self, request: AllocationRequest) -> tuple[AllocationRequest, list[Host]]:
        """Return a request as it would be placed without private data, and the rented machines."""
        accounts = self.ledger.accounts
        rented = [accounts[each].host for each in self.cloud.rented if each in accounts]
        return self.cloud.placed(replace(request, withheld=None), self.rules), rented

    def _placed(self, request: AllocationRequest) -> AllocationRequest:
        why = self._why_away(request) if self._why_away is not None else ""
        why = why or self._missing_commits.why_waiting(request, self.ledger.allocations)
        why = why or self.architecture_fit.why_unread(request)
        return self._fitted(request.with_data_away("")).with_data_away(why)

    def _fitted(self, request: AllocationRequest) -> AllocationRequest:
        request = self.architecture_fit.fitted(request)
        request = self.private_fit.fitted(request, has_rented=bool(self.cloud.rented))
        if request.volume_ids:
            request = live_volumes.tied(request, self.live_volumes)
        request = self.cloud.placed(gpu_names.renamed(request, self.rules.gpu_names), self.rules)
        return self.cuda_fit.fitted(self._demand.fit.fitted(request), self._machines())

    def _place_anew(self) -> None:
        for request in list(self.queue):
            if (placed := self._placed(request)) is not request:
                self.queue.put(placed)
        self._changed()

    async def plan_cloud(self, present: Callable[[], Cloud]) -> CloudPlan:
        """Run a pass that also decides on instances; those that it drains take no more work.

        Args:
            present: tells the pools and instances, before the forecast and after it.
        """
        self.set_cloud(present())
        watch = self._demand
        left = await watch.left(self.cloud, self.queue, self.snapshot)
        if left:
            self.set_cloud(present())
        cloud = self.cloud
        for line in self.queue.lines.values():
            self._note_demand(line[0].request)
        recent = [cloud.placed(each, self.rules) for each in watch.recent()]
        late = watch.late(cloud, self.queue, left)
        watch.note_late(self.queue, late)
        if watch.fit.note(cloud, self._clock.wall_us()):
            self._place_anew()
            late = watch.late(cloud, self.queue, left)
        demand = CloudDemand(cloud=cloud, late=late, recent=recent)
        if self._is_due:
            self.run_pass(demand)
            decided = self._plan.cloud
        else:  # Nothing can start, so the pass need not look at the queue.
            decided = self._planned(Queue(), demand).cloud
        if drained := {each.instance.id: each.reason for each in decided.drains}:
            self.set_cloud(cloud.draining(drained))
        return decided

    def _note_demand(self, request: AllocationRequest) -> None:
        if self.cloud.pools and ALL_POOLS not in request.constraints.avoided:
            self._demand.note(request)

    def possible_hosts(self, request: AllocationRequest) -> list[Host]:
        """The hosts at the sites that a request may use, with those that pools could launch."""
        hosts = [each.host for each in self.ledger.accounts.values()]
        return self.cloud.possible_hosts(request, hosts, self.rules)

    # --- requests --------------------------------------------------------------------------------

    def check_possible(self, request: AllocationRequest) -> None:
        """Refuse what no host or cap ever allows: NoCapacityError, ResourceExhaustedError."""
        request = gpu_names.renamed(request, self.rules.gpu_names)
        withheld = self.private_fit.known(request.private) if self.cloud.rented else None
        self._check_possible(request)
        if withheld is not None:
            try:
                self._check_possible(replace(request, withheld=withheld))
            except NoCapacityError as error:
                raise private_fit.refusal(withheld, *self._if_allowed(request)) or error from None

    def _check_possible(self, request: AllocationRequest) -> None:
        live_volumes.refuse_cloud(request, self.live_volumes)
        feasible.check_possible(request, hosts := self.possible_hosts(request))
        architecture_fit.check_possible(request := self.architecture_fit.fitted(request), hosts)
        check_caps(request, self.rules, self.ledger.size)
        request = live_volumes.tied(request, self.live_volumes)
        if (ties := request.constraints.live) and not any(each.is_away for each in ties):
            try:
                feasible.check_possible(request, self.possible_hosts(request))
            except NoCapacityError as error:
                why = live_volumes.in_words(ties) or "cloud instances cannot mount them"
                raise NoCapacityError(
                    f"{request.title} fits on no host that can mount its live volumes: {why}",
                    hint="ask for less or for another host, or move it: hostctl volume move",
                ) from error

    def submission_notes(
        self, request: AllocationRequest, *, has_colleagues: bool = True
    ) -> list[str]:
        """What the owner of a new request should know."""
        meanings = gpu_names.notes(request.demand.gpu, self.rules.gpu_names)
        request = gpu_names.renamed(request, self.rules.gpu_names)
        meanings += self._demand.fit.notes(request)
        return meanings + notes_for(
            request, self.queue, self.ledger, self.rules, has_colleagues=has_colleagues
        )

    def early_end_notes(self, deadlines_us: Mapping[HostId, int]) -> list[str]:
        """Return a warning if running work with these deadlines would outlast its instance."""
        return self._demand.fit.early_end_notes(deadlines_us, self._clock.wall_us())

    def preemption_notes(self, job_id: str) -> list[str]:
        """Return whether a job is spared from preemption, or waits for jobs that are."""
        now_us, inputs = self._clock.wall_us(), running_inputs(self._reclaimable())
        return preemption_notes(
            job_id, self.queue, self.ledger, self.rules, now_us=now_us, inputs=inputs
        )

    def model_waits(self) -> dict[str, ModelWait]:
        """Return the containers that wait for a served model which has no room for an engine."""
        waits: dict[str, ModelWait] = {}
        for request in filter(None, map(self.queue.get, self._plan.models)):
            why = str(self._sentence(request, now_us=self._clock.wall_us()))
            is_stuck = bool(self._plan.models[request.id])
            text = why if is_stuck else f"it waits for {request.title}: {why}"
            waits |= dict.fromkeys(request.callers, ModelWait(text, is_stuck))
        return waits

    async def forecast(self, request_ids: Collection[str]) -> dict[str, StartRange]:
        """When those of the requests that wait are expected to start."""
        found = await self._forecaster.ranges([key for key in request_ids if self.queue.get(key)])
        for key in found.keys() & self.awaiting_data.keys():
            until_us = self._plan.reasons[key].until_us
            if (request := self.queue.get(key)) is not None and request.demand.gpu:
                now_us = self._clock.wall_us()
                found[key] = StartRange(
                    earliest_us=now_us,
                    latest_us=max(until_us, now_us),
                    cause="when its volumes have arrived",
                )
        return found

    async def expected_hosts(self, request_ids: Collection[str]) -> dict[str, Collection[HostId]]:
        """Return where waiting requests are expected to start, the earliest first.

        Where the forecast cannot tell, a request's reservation does.
        """
        found = await self._forecaster.hosts(request_ids)
        reserved = {
            each.request.id: each.shares.keys() for each in self._plan.reservations.values()
        }
        return {key: hosts or reserved.get(key, ()) for key, hosts in found.items()}

    @property
    def awaiting_data(self) -> Mapping[str, Sequence[HostId]]:
        """The requests that wait only for their volumes, with the hosts on which they have room."""
        held = self._plan.awaiting_data
        return {key: hosts for key, hosts in held.items() if self.queue.get(key) is not None}

    def note_presence(self, volume: VolumeUse, hosts: Mapping[HostId, Presence]) -> None:
        """Take what hosts have said about a volume; nothing if it is not followed any more."""
        if (known := self.ledger.volumes.get(volume)) is None:
            return
        if any(
            key not in known.hosts or known.hosts[key].state != hosts[key].state for key in hosts
        ):
            self._changed()
        known.hosts = known.hosts | dict(hosts)  # A forecast's thread may be reading the old one.

    def data_of_running(self, allocation_id: str) -> str:
        """Say what happens to the volumes of a container; empty if its host has them."""
        allocation = self.ledger.allocations.get(allocation_id)
        if allocation is None or allocation.request is None:
            return ""
        live = self._live_in_words(allocation.request)
        data = self._data_in_words(allocation.request, [allocation.host_id])
        return "; ".join(filter(None, (self.volume_wait_of(allocation_id), live, data)))

    def _live_in_words(self, request: AllocationRequest) -> str:
        ties = live_volumes.tied(request, self.live_volumes).constraints.live
        return live_volumes.in_words(ties) if len(self.ledger.accounts) > 1 else ""

    def _data_in_words(self, request: AllocationRequest, host_ids: Iterable[HostId]) -> str:
        """Say what happens to a request's volumes, on the first of these hosts that has news."""
        accounts, known = self.ledger.accounts, self.ledger.volumes
        texts = (
            locality.in_words(
                accounts[key].host.name, locality.presences(request.volumes, key, known)
            )
            for key in host_ids
            if key in accounts
        )
        return next(filter(None, texts), "") if request.volumes else ""

    def snapshot(self) -> Snapshot:
        """The present state, which later events do not change."""
        usage = self.history.usage
        return Snapshot(
            hosts=[each.host for each in self.ledger.accounts.values()],
            allocations=list(self.ledger.allocations.values()),
            queue=self.queue.copy(),
            history=History(
                Usage(usage.by_owner, at_us=usage.at_us), self.history.durations.copy()
            ),
            reclaimable=self._reclaimable(),
            rules=self.rules,
            now_us=self._clock.wall_us(),
            booting=self.cloud.booting(),
            volumes=dict(self.ledger.volumes),
        )

    def submit(self, request: AllocationRequest, on_start: Callable[[Start], None]) -> None:
        """Queue a request, or replace the one with its id.

        Args:
            on_start: called for each copy that may start, when that has left the queue. It calls
                ``take`` for each container, unless it wants none any more.
        """
        request, earlier = self._placed(request), self.queue.get(request.id)
        if earlier is not None and request.tier in (Tier.FIRST, Tier.FURTHER):
            request = request.as_heir(min(earlier.heirs, request.copies))
        if earlier != request:
            self.queue.put(request)
            self.on_volumes(request.volumes)
            self._places, self._forecaster.is_stale = None, True
            if earlier is None and len(self.queue) > SHORT_QUEUE_MAX:
                self._newcomers.add(request.id)
            if earlier is not None or not (
                self._waits_behind_its_like(request) or self._waits_in_trial(request)
            ):
                self._changed()
        self._on_start[request.id] = on_start

    def _waits_behind_its_like(self, request: AllocationRequest) -> bool:
        """Whether a pass is needless: an older request of its line has found no room."""
        first = self.queue.lines[request.owner, request.shape][0].request
        reason = self._plan.reason(first)
        is_full = reason is not None and reason.cause in (Cause.ROOM, Cause.HOST)
        return first.id != request.id and is_full

    def _waits_in_trial(self, request: AllocationRequest) -> bool:
        """Return whether a pass is needless, as one over a few requests shows, and note the reason.

        A request that waits affects others only by its reservation. So a new one is tried together
        with the holders of reservations and the first of its line, whatever else waits.
        """
        # The starts of the last pass may have changed who is next in line.
        is_current = not (self._is_due or self._is_passing or self._plan.starts)
        if not is_current or len(self.queue.lines) <= FEW_LINES_MAX:
            return False
        line = request.owner, request.shape
        holders = _holders(self._plan)
        few = *holders.values(), self.queue.lines[line][0].request.id, request.id
        trial = self._planned(self.queue.excerpt(few), None)
        gets_room = any(e.cause in (Cause.RECLAIM, Cause.STARTS) for e in trial.reasons.values())
        if gets_room or trial.starts or trial.reclaims or trial.awaiting_data or trial.models:
            return False
        if _holders(trial) != holders:
            return False
        for key in (line, request.shape):
            if key in trial.reasons:
                self._plan.reasons.setdefault(key, trial.reasons[key])
        return True

    def withdraw(self, request_id: str) -> None:
        """Take a request out of the queue; nothing if it does not wait."""
        if self._on_start.pop(request_id, None) is not None:
            self.queue.remove(request_id)
            self._changed()

    def take(
        self, allocation_id: str, request: AllocationRequest, placement: Placement
    ) -> Allocation:
        """Enter a container of a ``Start`` into the ledger; it holds its part until ``release``."""
        allocation = Allocation.of(allocation_id, request, placement, self._clock.wall_us())
        allocation = replace(allocation, is_starting=request.is_paced)
        self.ledger.put(allocation)
        if request.image:
            self.ledger.note_images(placement.host_id, [request.image])
        return allocation

    @asynccontextmanager
    async def allocate(
        self,
        request: AllocationRequest,
        *,
        timeout_s: float,
        on_wait: Callable[[str], None] | None = None,
        waited_s: float = 0.0,
    ) -> AsyncIterator[Allocation]:
        """Wait for the allocation of one container, which ends with the block (or ``hand_over``).

        Args:
            on_wait: gets a sentence with place and reason, whenever these have changed.
            waited_s: this part of the timeout has passed under earlier leaders.

        Raises:
            NoCapacityError: no host could ever run it, or the last one that could has left.
            ResourceExhaustedError: its turn did not come within the timeout.
            ConnectionError: this host leads no more.
        """
        assert request.count == request.copies == 1, request
        self.check_possible(request)
        waiter = self._waiters[request.id] = _Waiter(request, asyncio.Event())

        def start(granted: Start) -> None:
            waiter.allocation = self.take(request.id, request, granted.placements[0])
            waiter.done.set()

        try:
            self.submit(request, start)
            self.flush()
            await self._wait(request, waiter.done, timeout_s, on_wait, waited_s)
            if waiter.error is not None:
                raise waiter.error
            if waiter.allocation is None:
                raise ConnectionError(f"the leader changed while {request.title} waited")
            yield waiter.allocation
        finally:
            del self._waiters[request.id]
            self.withdraw(request.id)
            if request.id not in self._reported:
                self.release(request.id)

    def awaited_requests(self) -> list[AllocationRequest]:
        """Return the requests for which somebody waits in ``allocate``."""
        return [request for key in self._waiters if (request := self.queue.get(key))]

    def cancel(self, request_id: str, error: Error) -> None:
        """Let a waiting ``allocate`` raise an error. Nothing happens if it does not wait."""
        if (waiter := self._waiters.get(request_id)) is not None and not waiter.done.is_set():
            self.withdraw(request_id)
            waiter.error = error
            waiter.done.set()

    async def _wait(
        self,
        request: AllocationRequest,
        done: asyncio.Event,
        timeout_s: float,
        on_wait: Callable[[str], None] | None,
        waited_s: float,
    ) -> None:
        loop, told = asyncio.get_running_loop(), None
        deadline = loop.time() + timeout_s - waited_s
        while not done.is_set():
            try:
                async with asyncio.timeout_at(
                    deadline if on_wait is None else min(deadline, loop.time() + TELL_EVERY_S)
                ):
                    await done.wait()
            except TimeoutError:
                if (waiting := self.waiting(request.id)) is None:
                    continue  # Its turn came in the same moment.
                text = f"{reasons.ordinal(waiting.place)} in the queue: {waiting.reason}"
                if loop.time() >= deadline - 0.001:
                    raise ResourceExhaustedError(
                        f"{request.title} did not start within {timeout_s:g} s; it was {text}",
                        hint="try again later; hostctl ps and hostctl gpu show who holds what",
                    ) from None
                # Without the time until a limit, which changes by itself.
                news = waiting.place, self._sentence(request, now_us=0)
                if on_wait is not None and news != told:
                    told = news
                    on_wait(text)

    def waiting(self, request_id: str) -> WaitingRequest | None:
        """A request with its place and reason; None: it does not wait."""
        request = self.queue.get(request_id)
        if request is None:
            return None
        reason = self._plan.reason(request)
        sentence = self._sentence(request, now_us=self._clock.wall_us())
        return WaitingRequest(
            id=request.id,
            kind=request.kind,
            owner=request.owner,
            name=request.name,
            submitted_at_us=request.submitted_at_us,
            place=self._place_of(request_id),
            reason=str(sentence),
            cause=reason.cause.value if reason else "",
            obstacle=sentence.obstacle,
            is_further=request.tier is Tier.FURTHER,
            app_id=request.app_id,
        )

    def _place_of(self, request_id: str) -> int:
        if self._places is None and request_id in self._newcomers:
            return self.queue.rough_place(request_id)  # The exact one costs the whole queue.
        return self.places()[request_id]

    def first_waiting(self, limit: int, *, app_id: str = "") -> list[WaitingRequest]:
        """The head of the queue, or of one app's part of it."""
        requests = (self.queue.get(key) for key in self.places())
        wanted = (each for each in requests if each is not None and app_id in ("", each.app_id))
        return [found for each in islice(wanted, limit) if (found := self.waiting(each.id))]

    def places(self) -> Mapping[str, int]:
        """The place of each request, from 1, in their order."""
        if self._places is None:
            ledger, usage = self.ledger, self.history.usage
            standings = Standings(usage, ledger.held, ledger.scavengers, self.rules, ledger.lab)
            order = self.queue.in_order(
                standings, ledger.cost, self.history.durations, now_us=self._clock.wall_us()
            )
            self._places = {each.id: place for place, each in enumerate(order, 1)}
        return self._places

    def _sentence(self, request: AllocationRequest, *, now_us: int) -> reasons.Sentence:
        request = self.queue.get(request.id) or request
        if request.constraints.data_away:
            return reasons.Sentence(request.constraints.data_away)
        if request.callers and (stuck := self._plan.models.get(request.id)):
            return reasons.Sentence(stuck)
        fit = self._demand.fit
        cloud = self.cloud.sentence(request, self.rules, fit.threshold_in_words, now_us=now_us)
        cloud = "; ".join(filter(None, (fit.in_words(request), cloud)))
        reason, hosts = self._plan.reason(request), self._plan.awaiting_data.get(request.id)
        data = ""
        if request.volumes:
            accounts = self.ledger.accounts.items()
            allowed = (key for key, e in accounts if feasible.matches(request.constraints, e.host))
            data = self._data_in_words(request, hosts or allowed)
        if away := [each for each in request.constraints.live if each.is_away]:
            return reasons.Sentence(live_volumes.in_words(away))
        cuda = self.cuda_fit.in_words(request, self._machines())
        processor = architecture_fit.in_words(request, self._machines())
        kept = request.withheld and private_fit.in_words(
            request.withheld, *self._if_allowed(request)
        )
        data = "; ".join(filter(None, (self._live_in_words(request), data, cuda, processor, kept)))
        return reasons.sentence(request, reason, now_us=now_us, cloud=cloud, data=data)

    # --- allocations -----------------------------------------------------------------------------

    def adopt(
        self, allocation_id: str, request: AllocationRequest, placement: Placement, *, age_us: int
    ) -> None:
        """Take over a container of an earlier leader; it holds its part until ``release``."""
        self._reported.pop(allocation_id, None)
        self._count_usage()
        started_at_us = self._clock.wall_us() - age_us
        self.ledger.put(Allocation.of(allocation_id, request, placement, started_at_us))

    def finished(self, allocation_id: str) -> None:
        """The work of an allocation has come to its own end: learn how long such work takes."""
        self._note_end(allocation_id)
        if (ended := self._ended.pop(allocation_id, None)) is not None:
            self.history.durations.learn(*ended)

    def _note_end(self, allocation_id: str) -> None:
        allocation = self.ledger.allocations.get(allocation_id)
        if allocation is not None and allocation.likeness:
            took_us = self._clock.wall_us() - allocation.started_at_us
            self._ended[allocation_id] = allocation.likeness, max(took_us, 0)
            if len(self._ended) > ENDED_KEPT:
                self._ended.popitem(last=False)

    def mark_stopping(self, allocation_id: str) -> None:
        """A job or a preempted container is ending, so that nobody else need end for its room."""
        allocation = self.ledger.allocations.get(allocation_id)
        if allocation is not None and not allocation.is_stopping:
            self.ledger.put(replace(allocation, is_stopping=True))
            self._changed()

    def set_unused(self, allocation_ids: Collection[str]) -> None:
        """From now on these, and no others, end for whoever needs their GPUs."""
        for key in self.ledger.unused.symmetric_difference(allocation_ids):
            if (allocation := self.ledger.allocations.get(key)) is not None:
                self.ledger.put(replace(allocation, is_unused=key in allocation_ids))
                self._changed()

    def note_saved(self, allocation_id: str, at_us: int) -> None:
        """A job has saved its files: a preemption would lose only what it has done since."""
        allocation = self.ledger.allocations.get(allocation_id)
        if allocation is not None and allocation.saved_at_us != at_us:
            self.ledger.amend(replace(allocation, saved_at_us=at_us))

    def set_time_limit(self, allocation_id: str, limit_s: float) -> None:
        """A job's container has another time limit, counted from its start."""
        if (allocation := self.ledger.allocations.get(allocation_id)) is not None:
            ends_by_us = allocation.started_at_us + round(limit_s * 1e6)
            held = msgspec.structs.replace(allocation.held, ends_by_us=ends_by_us)
            self.ledger.amend(replace(allocation, held=held))
            self._changed()

    def started(self, allocation_id: str) -> None:
        """A paced container is ready, or will never be: its host may start another."""
        self.set_lending(allocation_id, lends=False)

    def set_lending(self, allocation_id: str, *, lends: bool) -> None:
        """A container begins to wait for calls that it made, which may use its part, or goes on."""
        self.ledger.mark(allocation_id, is_lending=lends)
        self._changed()

    def hand_over(self, allocation_id: str) -> None:
        """Let an allocation last for as long as its host reports it. The host must have it."""
        if allocation_id in self.ledger.allocations:
            self._reported[allocation_id] = self._clock.monotonic_us()

    def release(self, allocation_id: str) -> None:
        """Free what an allocation holds; nothing if it is gone."""
        self._reported.pop(allocation_id, None)
        self._count_usage()
        self._note_end(allocation_id)
        if not self.ledger.release(allocation_id):
            return
        now_us = self._clock.monotonic_us()
        self._released.pop(allocation_id, None)
        self._released[allocation_id] = now_us
        while next(iter(self._released.values())) < now_us - RELEASED_KEPT_US:
            self._released.popitem(last=False)
        if self._missing_commits.has_writer(allocation_id):
            self._place_anew()  # Whoever has waited for its grace period must not miss its room.
        self._changed()

    # --- hosts -----------------------------------------------------------------------------------

    def set_host(self, host: Host) -> None:
        """Add a host, or replace what is known of it."""
        if is_guest(host.id):
            self._guests[host.id] = host
            if host.rented_for != self.cloud.rented.get(host.id):
                self.set_cloud(self.cloud)
            host = self.cloud.host_of(host)
        known = self.ledger.accounts.get(host.id)
        before = known.host if known is not None else None
        self.ledger.set_host(host)
        if before is None or _equipment(before) != _equipment(host):
            self._note_hosts()
        if before is None or self._matters(before, host):
            self._changed()

    def _matters(self, before: Host, host: Host) -> bool:
        """Whether the difference can change who waits: load and free disk differ all the time."""
        loaded = replace(before, cpu_used=host.cpu_used, memory_free_mib=host.memory_free_mib)
        if replace(loaded, disk_free_mib=host.disk_free_mib) != host:
            return True
        least, most = sorted((before.disk_free_mib, host.disk_free_mib))
        return any(least < shape.constraints.disk_mib <= most for _, shape in self.queue.lines)

    def remove_host(self, host_id: HostId) -> None:
        """Forget a host that has left the cluster."""
        for allocation_id in self.ledger.accounts[host_id].allocations:
            self._reported.pop(allocation_id, None)
        self._guests.pop(host_id, None)
        self.ledger.remove_host(host_id)
        self._note_hosts()
        self._changed()
        is_rented = host_id in self.cloud.rented
        if is_rented:
            self.set_cloud(self.cloud)
        if is_rented or not is_guest(host_id):  # Pools replace their instances.
            self._refuse_stranded_waiters()

    def _refuse_stranded_waiters(self) -> None:
        """End the waits in ``allocate`` for what no remaining host could ever run."""
        for request_id, waiter in tuple(self._waiters.items()):
            try:
                self.check_possible(waiter.request)
            except Error as error:
                self.cancel(request_id, error)

    def reconcile(self, host_id: HostId, held: Sequence[HeldAllocation], *, asked_us: int) -> None:
        """Make the ledger agree with what a host says that it runs.

        What is unknown here is entered, and lasts while the host reports it. What somebody here
        will release is left alone: its container may not have reached the host yet.

        Args:
            asked_us: when the report was asked for (monotonic); later events are not in it.
        """
        there = {each.id: each for each in held}
        for key in [key for key in self.ledger.accounts[host_id].allocations if key not in there]:
            if self._reported.get(key, asked_us + 1) <= asked_us:
                self.release(key)
        for key in there.keys() - self.ledger.allocations.keys():
            if self._released.get(key, -1) < asked_us:
                self.ledger.put(Allocation(held=there[key], host_id=host_id))
                self._reported[key] = asked_us
                self._changed()

    # --- passes ----------------------------------------------------------------------------------

    def tick(self) -> None:
        """Time has passed, and with it usage, estimates and waits. To be called now and then."""
        self._count_usage()
        self._changed()

    def _count_usage(self) -> None:
        self.history.usage.advance(self._clock.wall_us(), self.ledger.held)

    def reclaimable_changed(self) -> None:
        """A container may make way that could not before."""
        if self.queue:
            self._pass_later(RECLAIM_GATHER_S)

    def flush(self) -> None:
        """Run the pass that is due at once, unless the queue is long. It calls requesters back."""
        if self._is_due and not self._is_passing and len(self.queue) <= SHORT_QUEUE_MAX:
            self.run_pass()

    def _changed(self) -> None:
        self._places, self._forecaster.is_stale = None, True
        if self.queue:
            self._is_due = True
            self._pass_later(GATHER_S)

    def _pass_later(self, delay_s: float) -> None:
        now_us = self._clock.monotonic_us()
        delay_s = max(delay_s, (self._rested_at_us - now_us) / 1e6)
        due_us = now_us + round(delay_s * 1e6)
        if self._timer is not None:
            if self._timer_due_us <= due_us:
                return
            self._timer.cancel()
        self._timer, self._timer_due_us = self._timers.call_later(delay_s, self.run_pass), due_us

    def run_pass(self, cloud: CloudDemand | None = None) -> None:
        """Plan, and act on the plan. It calls requesters back."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._is_due, self._is_passing = None, False, True
        self.passes += 1
        self._newcomers.clear()
        self._count_usage()
        try:
            self._plan = self._planned(self.queue, cloud)
            rest_us = len(self.queue.lines) * REST_PER_LINE_US
            self._rested_at_us = self._clock.monotonic_us() + rest_us
            for start in self._plan.starts:
                self._start(start)
            for request_id, copies in self._plan.heirs().items():
                if (heir := self.queue.get(request_id)) is not None:
                    self.queue.put(heir.as_heir(copies))
            for each in self._plan.reclaims:
                victim = self.ledger.allocations.get(each.allocation_id)
                if each.is_preemption and (victim is None or victim.held.kind != "function"):
                    self.mark_stopping(each.allocation_id)
                    is_unused = each.allocation_id in self.ledger.unused
                    (self.on_unused if is_unused else self.on_preempt)(
                        each.allocation_id, each.request
                    )
                elif self.reclaimer is not None:
                    self.reclaimer.reclaim(each)
            if self._plan.starts and self._plan.has_kept_out:
                self._changed()  # The reservations knew nothing of these starts, which move them.
        finally:
            self._is_passing, self._places = False, None

    def _planned(self, queue: Queue, cloud: CloudDemand | None) -> Plan:
        known = self.ledger, self.history, self._reclaimable
        return plan(queue, *known, now_us=self._clock.wall_us(), rules=self.rules, cloud=cloud)

    def _reclaimable(self) -> Sequence[Reclaimable]:
        return self.reclaimer.reclaimable() if self.reclaimer else ()

    def _start(self, start: Start) -> None:
        request, before = self.queue.get(start.request.id), len(self.ledger.allocations)
        if request is not None:  # An earlier start may have led to its withdrawal.
            self._note_demand(request)
            on_start = self._on_start[request.id]
            if not self.queue.serve(request.id, now_us=self._clock.wall_us()):
                del self._on_start[request.id]
            self._places = None
            on_start(start)
        if len(self.ledger.allocations) <= before:
            self._changed()  # Its room is free for others.

    def check(self) -> None:
        """Assert the invariants of the whole state; for tests."""
        self._timers.check()
        self.queue.check()
        self.ledger.check()
        assert self._on_start.keys() == {each.id for each in self.queue}
        assert self._reported.keys() <= self.ledger.allocations.keys()


def _holders(decided: Plan) -> dict[frozenset[str], str]:
    """Return the id of the request that holds each reservation."""
    return {kinds: each.request.id for kinds, each in decided.reservations.items()}


def _equipment(host: Host) -> tuple[object, ...]:
    return host.capacity, host.labels, host.architecture, host.emulates
