"""A function's pool: its waiting inputs, its containers, and which input goes where.

Everything an input passes through here is O(1). Inputs wait in one line per function (``line``).
The container that became idle last is used first, so that the others stay idle and can be ended.

What a container may have at a time:
- usually it runs one input after the other. Of a function whose inputs take less than ``FAST_US``
  more are sent ahead and wait in the container, as many as it runs in that time, 2 to 8 in all: an
  input then costs no round trip, and answers come in batches. Functions that are slow, stream
  values or use a container once never have more than one. Inputs that wait behind a slow one are
  taken back (``stuck``);
- with ``inputs_max`` they run side by side. Containers are filled up to ``inputs_target`` first,
  then idle ones are used, then all are filled to the maximum. The engines of a served model are
  balanced instead (``models/balancer.py``);
- with ``batch_size_max`` an idle container gets a batch, which is answered as a whole.

Times are monotonic microseconds.
"""

from __future__ import annotations

import hashlib
import math
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import TYPE_CHECKING

from hostd.agent.functions.survivors import is_exclusive, server_methods, web_methods
from hostd.clock import Clock
from hostd.errors import Error
from hostd.functions.affinity import Affinity
from hostd.functions.allocation import Phase
from hostd.functions.autoscaler import Limits, Load, containers_to_start
from hostd.functions.calls import Call, CallState, Input, InputPhase
from hostd.functions.container import Container
from hostd.functions.footprint import Footprint, Shortage
from hostd.functions.line import Line
from hostd.functions.models.balancer import Balancer
from hostd.functions.models.users import Users
from hostd.ids import ContainerId, FunctionId, HostId, derived_id
from hostd.model import BucketMount, FunctionDefinition, FunctionSpec, InputTimings, VolumeMount
from hostd.model.served_models import NAME_VARIABLE

if TYPE_CHECKING:
    from hostd.scheduler.timers import Timer

FAST_US = 1_000.0
"""Below it, waiting for the next input costs a container as much as running it."""
FAST_SAMPLES_MIN = 4
IN_FLIGHT_MAX = 8
"""Of one container. A map of no-ops in one container, 2 busy cores, 2026-11: with 2 in flight 3,800
to 5,300 inputs/s and 66 to 89 us of the daemon's processor time each, with 8 7,400 to 11,400/s
and 41 to 49 us, with 16 7,300 to 9,700/s and 38 to 42 us."""
STUCK_US = 50_000
"""An input sent ahead is taken back after waiting so long: its function is not fast today."""
_WEIGHT = 0.2
"""Of the newest measurement in the running average: the last ten or so matter."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Manner:
    """How a container of a function takes inputs."""

    inputs_max: int
    """That run side by side."""
    inputs_target: int
    batch_max: int
    """0: no batches."""
    batch_wait_us: int
    is_shared: bool
    """All inputs in a container run, not only the first."""
    may_send_ahead: bool
    """Others may wait in the container while the first one runs."""

    @classmethod
    def of(cls, spec: FunctionSpec) -> Manner:
        """What the function's author asked for."""
        streams = spec.is_generator or any(each.is_generator for each in spec.methods)
        is_shared = spec.inputs_max > 1 or spec.batch_size_max > 0
        return cls(
            inputs_max=spec.inputs_max,
            inputs_target=min(spec.inputs_target or spec.inputs_max, spec.inputs_max),
            batch_max=spec.batch_size_max,
            batch_wait_us=spec.batch_wait_ms * 1_000,
            is_shared=is_shared,
            may_send_ahead=not (spec.single_use or streams or is_shared or spec.size > 1),
        )


class Trial(Enum):
    """Whether a version that has replaced running containers starts; see ``rollouts``."""

    NONE = auto()
    """It has started, or nobody asks."""
    WANTED = auto()
    FAILED = auto()


def _limits_of(spec: FunctionSpec) -> Limits:
    return Limits(
        min_containers=spec.min_containers // spec.size,  # The limits count gangs.
        max_containers=spec.max_containers and spec.max_containers // spec.size,
        buffer_containers=spec.buffer_containers // spec.size,
        scaledown_window_us=round(spec.scaledown_window_s * 1e6),
        single_use=spec.single_use,
    )


def _secret_ids(spec: FunctionSpec) -> tuple[str, ...]:
    of_buckets = (each.secret for each in spec.mounts if isinstance(each, BucketMount))
    return (*spec.secrets, *filter(None, of_buckets))


class Pool:
    """A function's inputs and containers."""

    def __init__(  # noqa: PLR0915 - one line for each field
        self, function: FunctionDefinition, app_name: str, clock: Clock, owner: str = ""
    ) -> None:
        spec = function.spec
        self.function = function
        self.app_name = app_name
        self.owner = owner
        """Of its app."""
        self._clock = clock
        self.limits = _limits_of(spec)
        self.request_id = function.id
        """The id of its request in the queue, which each version of a function has for itself."""
        self.secret_ids = _secret_ids(spec)
        self.has_old_secrets = False
        """One of its secrets has changed, so its containers are not kept for open pages."""
        self.timeout_us = round(spec.timeout_s * 1e6)
        self.is_exclusive = is_exclusive(spec)
        self.volume_ids = [each.volume_id for each in spec.mounts if isinstance(each, VolumeMount)]
        self.manner = Manner.of(spec)
        self.is_shared = self.manner.is_shared
        self.may_send_ahead = self.manner.may_send_ahead
        self.line = Line()
        self.affinity = Affinity()
        self.model = spec.env.get(NAME_VARIABLE, "")
        """The name of the model that it serves, if any."""
        self.is_server = bool(server_methods(spec))
        is_balanced = self.model and self.is_server and spec.inputs_max > 1
        self.balancer = Balancer(self) if is_balanced else None
        self.users = Users()
        self.containers: dict[ContainerId, Container] = {}
        self.idle: dict[ContainerId, Container] = {}
        """Ready ones without an input; the longest idle first."""
        self.open: dict[ContainerId, Container] = {}
        """Ready ones with some, but fewer than IN_FLIGHT_MAX, when more may be sent ahead; of those
        that run inputs side by side, the ones below their target."""
        self.crowded: dict[ContainerId, Container] = {}
        """Those at their target and below their maximum."""
        self.running = 0
        """Inputs in all containers."""
        self.starting = self.stopping = self.busy = 0
        self.waiting = 0
        """How many of the busy ones only wait for calls they made."""
        self.excess = 0
        """So many more than ``max_containers`` there may have been: while some waited, or when the
        maximum was lowered."""
        self._heads_us = 0
        """Sum of the ``head_us`` of the busy ones: their mean age without a walk."""
        self.run_us: float | None = None
        self.start_us: float | None = None
        self.samples = 0
        self.has_large_results = False
        """Sending one takes long. An input behind it would only wait."""
        self.failures = 0
        """Containers in a row that ended without having answered anything."""
        self.failing_since_us = 0
        """The first of those containers ended at this time."""
        self.retry_start_us = 0
        """No start before this time."""
        self.last_failure: Error | None = None
        self.crashes = 0
        """Containers that failed to start or died, since an input was last answered."""
        self.last_crash: tuple[ContainerId, int, Error] | None = None
        """Which one, when by the wall clock, and why."""
        self.is_closed = False
        self.successor: Pool | None = None
        """The pool of the app's newer version, which has this one's line."""
        self.stand_in: Pool | None = None
        """An earlier version, which answers until this one's containers are ready."""
        self.trial = Trial.NONE
        self.accepts_stand_in = True
        """This is false once the version has started, or if its deployment does not roll."""
        self.web_methods = web_methods(spec)
        self.is_held_by = ""
        """What keeps it from asking for the containers that it should have, in words."""
        self.footprint = Footprint()
        self.exhausted: dict[HostId, Shortage] = {}
        """The hosts that get no further container of it at present."""
        self.scale_timer: Timer | None = None
        self.scale_due_us = 0
        self.idle_timer: Timer | None = None
        self.stuck_timer: Timer | None = None
        self.batch_timer: Timer | None = None

    @property
    def name(self) -> str:
        """As people know the function."""
        return f"{self.app_name}.{self.function.spec.name}"

    @property
    def startup_timeout_s(self) -> float:
        """From the decision to start a container until it takes inputs."""
        return self.function.spec.startup_timeout_s or self.function.spec.timeout_s

    @property
    def queued(self) -> int:
        """How many inputs wait for a container."""
        return self.line.count

    def set_aside(self) -> None:
        """Make it the pool of a version that is not the newest, which keeps no spare containers."""
        identity = hashlib.sha256(f"{self.function.id}@{self.function.version}".encode()).digest()
        self.request_id = FunctionId(derived_id("fu", identity))
        self.limits = replace(self.limits, min_containers=0, buffer_containers=0)
        self.trial = Trial.NONE

    def make_newest(self) -> None:
        """Undo ``set_aside`` for a version that has been published."""
        self.request_id = self.function.id
        self.limits = _limits_of(self.function.spec)

    # --- who takes the next one ----------------------------------------------------------------

    @property
    def depth(self) -> int:
        """Inputs that one container may have now."""
        run_us = self.run_us
        if not self.may_send_ahead or run_us is None or run_us >= FAST_US:
            return 1
        if self.samples < FAST_SAMPLES_MIN or self.has_large_results:
            return 1
        return max(2, min(IN_FLIGHT_MAX, int(FAST_US / max(run_us, 1.0))))

    @property
    def may_begin(self) -> bool:
        """Whether one more container may be busy with the next input.

        There are more than ``max_containers`` only after nested calls: see ``giving_way``.
        """
        most = self.limits.max_containers
        return most is None or self.busy < most or self.busy - self.giving_way() < most

    def giving_way(self) -> int:
        """Count the waiting containers that the next input may ignore, as they may depend on it.

        A container that only waits for deeper calls than that input keeps its place within
        ``max_containers``. The module ``nesting`` explains why that causes no deadlock.
        """
        if not (self.line.nested and self.waiting):
            return 0
        if self.limits.max_containers is None:
            return self.waiting
        depth = next(iter(self.line)).call.depth
        containers = self.containers.values()
        return sum(each.is_waiting and each.awaited_depth <= depth for each in containers)

    def free_container(self) -> Container | None:
        """The container that should take the next input, if one can."""
        if self.is_shared:
            return self._free_shared() if self.balancer is None else self.balancer.free_engine()
        if self.idle and (not self.excess or self.may_begin):
            # The last key went in last: it was idle for the shortest time.
            return self.idle[next(reversed(self.idle))]
        if self.open and (depth := self.depth) > 1:
            container = self.open[next(reversed(self.open))]
            # Others may have room; they are filled up when they answer.
            return container if len(container.in_flight) < depth else None
        return None

    def _free_shared(self) -> Container | None:
        """The same for containers that run several inputs: filled up to the target first."""
        if self.open:
            return self.open[next(reversed(self.open))]
        if self.idle and self.may_begin:
            return self.idle[next(reversed(self.idle))]
        return self.crowded[next(iter(self.crowded))] if self.crowded else None

    def batch_due_us(self) -> int:
        """When the waiting inputs go out, be they a whole batch or not; there must be some."""
        return next(iter(self.line)).queued_us + self.manner.batch_wait_us

    def send(self, container: Container, entry: Input, token: int, now_us: int) -> None:
        """Give a queued input to a container that ``free_container`` named."""
        in_flight = container.in_flight
        if not in_flight:
            self.idle.pop(container.id, None)
            if self.may_send_ahead:
                self.open[container.id] = container
            container.head_us = now_us
            self.busy += 1
            self._heads_us += now_us
        in_flight[token] = entry
        self.running += 1
        if self.is_shared:
            container.begun_us[token] = now_us
            self._reopen(container)
        elif len(in_flight) == IN_FLIGHT_MAX:
            del self.open[container.id]
        container.inputs_sent += 1
        entry.phase = InputPhase.RUNNING
        entry.container = container
        entry.token = token
        call = entry.call
        if call.state is CallState.QUEUED:
            call.state = CallState.RUNNING
        if not call.version:
            call.begin_on(self.function.version)

    def claim(self, container: Container, entry: Input, token: int) -> None:
        """Somebody waits again for an attempt that was abandoned."""
        entry.queued_us = min(entry.queued_us, container.in_flight[token].queued_us)
        entry.call.begun_us = min(entry.call.begun_us, entry.queued_us)
        container.in_flight[token] = entry
        entry.phase = InputPhase.RUNNING
        entry.container = container
        entry.token = token
        entry.call.state = CallState.RUNNING
        if not entry.call.version:
            entry.call.begin_on(entry.call.pool.function.version)

    def take_back(self, container: Container, token: int, now_us: int) -> Input | None:
        """Remove an input from its container, answered or not; the one behind it begins.

        Returns:
            The input, or None when nobody waits for this attempt any more.
        """
        in_flight = container.in_flight
        was_head = next(iter(in_flight)) == token
        entry = in_flight.pop(token)
        self.running -= 1
        begins_us = now_us
        if self.is_shared:
            del container.begun_us[token]
            begins_us = next(iter(container.begun_us.values()), now_us)
        if was_head:
            self._heads_us -= container.head_us
            if in_flight:
                container.head_us = begins_us
                self._heads_us += begins_us
            else:
                self.busy -= 1
        is_current = entry.token == token
        if is_current:
            self.abandon(entry)
        if in_flight:
            self._reopen(container)
        else:
            self.open.pop(container.id, None)
            if self.is_shared:
                self.crowded.pop(container.id, None)
            if container.is_ready:
                container.idle_us = now_us
                self.idle[container.id] = container
        return entry if is_current else None

    def _reopen(self, container: Container) -> None:
        """Let a busy container have more inputs, when it may."""
        if self.may_send_ahead:
            if container.is_ready and not container.is_waiting:
                self.open[container.id] = container
        elif self.manner.inputs_max > 1:
            self.open.pop(container.id, None)
            self.crowded.pop(container.id, None)
            count = len(container.in_flight)
            if container.is_ready and 0 < count < self.manner.inputs_max:
                group = self.open if count < self.manner.inputs_target else self.crowded
                group[container.id] = container

    def set_waiting(self, container: Container, *, waits: bool) -> None:
        """A busy container begins to wait for calls that it made, or goes on."""
        container.is_waiting = waits
        if waits:
            if not self.is_shared:  # Others have room for more inputs, which need not wait.
                self.open.pop(container.id, None)
            self.waiting += 1
            self.excess = max(self.excess, self.waiting)
        else:
            self.waiting -= 1
            self._reopen(container)

    def abandon(self, entry: Input) -> None:
        """Nobody waits for this attempt any more; its container stays busy until it ends."""
        assert entry.token != 0, entry.index
        entry.token = 0
        entry.container = None

    def note_run(self, timings: InputTimings) -> None:
        """Learn how long inputs take."""
        took_us = timings.input_load_us + timings.run_us + timings.output_store_us
        known = self.run_us
        self.run_us = took_us if known is None else known + _WEIGHT * (took_us - known)
        self.samples += 1

    def note_slow(self) -> None:
        """Some input takes long after all: send none ahead until many fast ones were seen."""
        self.run_us = max(self.run_us or 0.0, float(STUCK_US))

    def stuck(self, now_us: int) -> list[tuple[Container, int]]:
        """Inputs sent ahead that wait behind a slow one: container and token."""
        return [
            (container, token)
            for container in self.containers.values()
            if len(container.in_flight) > 1 and now_us - container.head_us >= STUCK_US
            for token in list(container.in_flight)[1:]
        ]

    def has_waiting_ahead(self) -> bool:
        """Whether some input waits inside a container."""
        return any(len(container.in_flight) > 1 for container in self.containers.values())

    # --- containers ----------------------------------------------------------------------------

    @property
    def ready(self) -> int:
        """Containers that take inputs."""
        return len(self.containers) - self.starting - self.stopping

    def stand_in_serves(self, call: Call) -> bool:
        """Return whether containers of an earlier version are there for the inputs of a call."""
        old = self.stand_in
        return old is not None and old.ready > 0 and old.still_serves(call)

    def still_serves(self, call: Call) -> bool:
        """Return whether this replaced version may run a call, which must be a web request."""
        return call.method in call.pool.web_methods and call.method in self.web_methods

    def launched(self, container: Container) -> None:
        """A container is being started."""
        self.containers[container.id] = container
        self.starting += 1

    def became_ready(self, container: Container, now_us: int) -> None:
        """A starting container takes inputs now."""
        self.starting -= 1
        self.trial = Trial.NONE
        self.accepts_stand_in = False
        container.ready_us = container.idle_us = now_us
        took_us = now_us - container.allocation.begun_us
        known = self.start_us
        self.start_us = took_us if known is None else known + _WEIGHT * (took_us - known)
        self.idle[container.id] = container

    def adopted(self, container: Container, now_us: int) -> None:
        """A container that is ready already belongs to this function now."""
        self.containers[container.id] = self.idle[container.id] = container
        self.accepts_stand_in = False
        container.ready_us = container.idle_us = now_us
        if self.limits.max_containers is not None:
            self.excess = max(self.excess, len(self.containers) - self.limits.max_containers)

    def closes(self, container: Container, *, was_launching: bool) -> None:
        """A container takes no more inputs: it was told to end."""
        container.is_closed = True
        self._forget_room(container)
        self.stopping += 1
        if was_launching:
            self.starting -= 1

    def gone(self, container: Container, *, before: Phase) -> list[tuple[Input, bool]]:
        """A container has ended; the inputs that still waited for it, and whether each ran."""
        del self.containers[container.id]
        self._forget_room(container)
        if before in (Phase.DRAINING, Phase.STOPPING):
            self.stopping -= 1
        elif before is not Phase.READY:
            self.starting -= 1
        if container.in_flight:
            self.busy -= 1
            self._heads_us -= container.head_us
        container.is_closed = True
        entries = []
        for place, (token, entry) in enumerate(container.in_flight.items()):
            if entry.token == token:
                self.abandon(entry)
                entries.append((entry, place == 0 or self.is_shared))
        self.running -= len(container.in_flight)
        container.in_flight = {}
        return entries

    def _forget_room(self, container: Container) -> None:
        self.idle.pop(container.id, None)
        self.open.pop(container.id, None)
        self.crowded.pop(container.id, None)

    def missing(self, now_us: int) -> int:
        """How many containers should be started now."""
        load, limits = self.load(now_us), self.limits
        if self.stand_in is not None or self.trial is Trial.WANTED:
            # One container at a time is enough to find out whether a failing version has recovered.
            least = self.stand_in.ready if self.stand_in and not self.last_failure else 1
            limits = replace(limits, min_containers=max(limits.min_containers, least))
        count = containers_to_start(
            load, limits, starting=self.starting, ready=self.ready, stopping=self.stopping
        )
        if self.line.absent and (most := self.limits.max_containers) is not None:
            # Containers on silent hosts may come back.
            absent = len(set(self.line.absent.values()))
            count = max(min(count, most - len(self.containers) - absent), 0)
        if not (giving_way := self.giving_way()):
            return count
        load = replace(load, queued=self.line.nested, running=self.busy - giving_way)
        ready = self.ready - giving_way
        for_nested = containers_to_start(
            load, self.limits, starting=self.starting, ready=ready, stopping=self.stopping
        )
        return max(count, for_nested)

    def load(self, now_us: int) -> Load:
        """What the autoscaler looks at."""
        if self.balancer is not None:
            return self.balancer.load(now_us)
        age_us = now_us - self._heads_us / self.busy if self.busy else 0.0
        queued, running = self.queued, self.busy
        if self.is_shared:
            # Counted in containers: as many as the inputs would fill.
            each = self.manner.batch_max or self.manner.inputs_target
            running = math.ceil(self.running / each)
            queued = math.ceil((self.running + self.queued) / each) - running
        return Load(
            queued=queued,
            running=running,
            run_us=self.run_us,
            age_us=age_us,
            start_us=self.start_us,
            may_load_model=bool(self.function.spec.gpu) or self.function.spec.is_class,
            is_nested=self.line.nested > 0,
        )

    def check(self) -> None:
        """Assert what must and must not hold at any time."""
        self.line.check()
        states = [container.allocation.phase for container in self.containers.values()]
        assert Phase.EXITED not in states, self.name
        ending = states.count(Phase.STOPPING) + states.count(Phase.DRAINING)
        assert self.stopping == ending, self.name
        assert self.ready == states.count(Phase.READY), self.name
        busy = [each for each in self.containers.values() if each.in_flight]
        assert self.busy == len(busy), self.name
        assert self._heads_us == sum(each.head_us for each in busy), self.name
        assert self.running == sum(len(each.in_flight) for each in busy), self.name
        for container in self.containers.values():
            self._check_container(container)
        most = self.limits.max_containers
        assert most is None or len(self.containers) <= most + self.excess, self.name
        # Idle containers and waiting inputs do not stay side by side.
        lingers = self.batch_timer is not None
        assert not (self.idle and self.queued and self.may_begin and not lingers), self.name
        assert self.waiting == sum(each.is_waiting for each in busy), self.name

    def _check_container(self, container: Container) -> None:
        depth = len(container.in_flight)
        most = (
            IN_FLIGHT_MAX
            if self.may_send_ahead
            else self.manner.batch_max or self.manner.inputs_max
        )
        assert depth <= most, (container.id, depth)
        assert (container.id in self.idle) == (container.is_ready and depth == 0), container.id
        has_room = container.is_ready and 0 < depth < most and not self.manner.batch_max
        if self.may_send_ahead:
            has_room = has_room and not container.is_waiting
        is_open = container.id in self.open or container.id in self.crowded
        assert is_open == has_room, container.id
        assert container.is_waiting == container.is_all_waiting, container.id
        for token, entry in container.wanted():
            assert entry.container is container, container.id
            assert entry.phase is InputPhase.RUNNING, (container.id, entry.phase, token)
