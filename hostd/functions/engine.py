"""Inputs meet containers: what happens when one arrives, is answered, takes too long, or is lost.

The engine is what the launcher reports to (``ContainerEvents``). Everything runs on the
daemon's event loop, between two awaits, and nothing here awaits: an input's way from the socket of
a client into its container and back is one synchronous chain in each direction.

Order in every handler: change the state, give the container its next input, then call sinks. A sink
may call back into the scheduler and finds a consistent state.
"""

from __future__ import annotations

import itertools
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import zip_longest
from typing import Literal

import msgspec

from hostd.agent.functions.events import DECLINED, GPU_BROKEN, LOST, is_lost
from hostd.clock import Clock, scaled
from hostd.errors import (
    ConnectionError,
    ContainerExitedError,
    DaemonStoppedError,
    Error,
    ResourceExhaustedError,
)
from hostd.functions import call_phases, failed_starts, failures, generators
from hostd.functions.adoption import Adoption, Unclaimed
from hostd.functions.allocation import LAUNCHING, Advanced, BecameReady, Phase
from hostd.functions.answers import Answers
from hostd.functions.apps import Apps
from hostd.functions.attempts import Attempts, outcome_of, rank_ids
from hostd.functions.calls import Call, Cause, Input, InputPhase
from hostd.functions.container import Container
from hostd.functions.deadlines import KEPT_ANSWER_US, Deadlines, timeout_error
from hostd.functions.dispatch import Pool
from hostd.functions.failure_log import FailureLog
from hostd.functions.fleet import Fleet
from hostd.functions.models.probes import Probes
from hostd.functions.nesting import Nesting
from hostd.functions.open_pages import OpenPages, note_browser
from hostd.functions.ports import ContainerHandle, ContainerLauncher, LogWriter
from hostd.functions.retrying import RetryPlacement, fill_batch
from hostd.functions.rollouts import Rollouts
from hostd.functions.views import container_info
from hostd.functions.volume_writers import ListedWriters
from hostd.functions.writers import Writers
from hostd.ids import ContainerId
from hostd.log import get_logger
from hostd.model import (
    AttemptOutcome,
    ContainerInfo,
    FunctionDefinition,
    InputTimings,
    LogLine,
    OutputStatus,
    RunnerInput,
)
from hostd.scheduler.loop import Allocator
from hostd.scheduler.timers import Timers
from hostd.shared.units import spell_microseconds as span
from hostd.store import History

log = get_logger(__name__)

CANCEL_GRACE_S = scaled(5.0)
"""What cancelled code may take to end before its container is killed."""
STUCK_CHECK_S = 0.05
"""How often inputs that were sent ahead are looked at."""
CONTAINERS_ENDED_MAX = 1_000
"""Kept in memory for those who ask at once; the history has more."""

_ADVANCES = {phase.value: phase for phase in LAUNCHING}
_STREAMS: dict[str, Literal["stdout", "stderr", "system"]] = {
    "stdout": "stdout",
    "stderr": "stderr",
}


class Engine:
    """Runs inputs in containers."""

    def __init__(
        self,
        *,
        launcher: ContainerLauncher,
        clock: Clock,
        timers: Timers,
        history: History | None,
        logs: LogWriter | None,
        allocator: Allocator,
        newest_version: Callable[[str], int],
    ) -> None:
        self._newest_version = newest_version
        self.clock = self._clock = clock
        self.launcher = self._launcher = launcher
        self._timers = timers
        self._history = history
        self._logs = logs
        # Containers of an earlier scheduler have inputs under its tokens.
        self._tokens = itertools.count(clock.wall_us())
        self.apps = Apps(logs)
        self._failures = FailureLog(self.apps, logs, clock)
        self.answers = Answers(
            clock=clock,
            timers=timers,
            history=history,
            logs=logs,
            pump=self.pump,
            ended=lambda call: self.nesting.ended(call),
        )
        self.fleet = Fleet(
            launcher=launcher,
            events=self,
            clock=clock,
            timers=timers,
            announce=self.apps.announce,
            logs=logs,
            allocator=allocator,
        )
        self.pages = OpenPages(self.fleet, clock, timers, self.end_call)
        self.rollouts = Rollouts(self.fleet, clock, timers, self.pages, pump=self.pump)
        self._retries = RetryPlacement(clock, timers, pump=self.pump)
        self._probes = Probes(clock, timers, self.answers, send=self._send, pump=self.pump)
        self.nesting = Nesting(self.fleet, take_back_waiting=self.take_back_waiting, pump=self.pump)
        self.attempts = Attempts(
            clock, find=self.answers.find_input, tell=self._tell, run_again=self._run_again
        )
        self.writers = Writers(self.attempts)
        self.listed_writers = ListedWriters()
        self.fleet.on_followed = self._note_followed
        self._deadlines = Deadlines(clock, timers, self.attempts, self._time_out)
        self.adoption = Adoption(
            launcher=launcher,
            apps=self.apps,
            fleet=self.fleet,
            attempts=self.attempts,
            clock=clock,
            timers=timers,
            cancel=self._cancel,
            find=self.answers.find_input,
            claimed=self._watch_claimed,
            retired_pool=self._retired_pool,
            rollouts=self.rollouts,
        )
        self.ended: OrderedDict[ContainerId, ContainerInfo] = OrderedDict()

    # --- inputs go to containers ---------------------------------------------------------------

    def add(self, call: Call, payloads: Sequence[bytes], numbers: Sequence[int] = ()) -> None:
        """Take inputs of an open call and run what can be run."""
        now_us = self._clock.monotonic_us()
        if call.is_durable and not call.total:
            now_us = call.begun_us  # They have waited in the store.
        pool = call.pool
        floors = (call.floors or self.floors_of(pool)) if pool.volume_ids else None
        entries = [
            call.add(payload, now_us, number, floors)
            for payload, number in zip_longest(payloads, numbers)
        ]
        self.answers.hold(call, sum(map(len, payloads)))
        if has_past := self.attempts.has_past:
            for entry in entries:
                self.attempts.restore(entry)
        if self.adoption.unclaimed:
            entries = [entry for entry in entries if not self._claim(entry)]
        if call.yielded_before:  # It must never start again.
            for entry in entries:
                self._await_generator(entry)
            return
        if has_past:
            entries = [entry for entry in entries if not self.attempts.holds(entry)]
        if self.writers.inherited:
            self.writers.note_asked(entries)
        for entry in entries:
            if call.is_paused:
                entry.phase = InputPhase.PAUSED
            else:
                pool.line.append(entry)
        refusal = self.fleet.refusal(pool)
        if refusal is not None:
            self.refuse_waiting(pool, refusal, entries)
        self.pump(pool)

    def floors_of(self, pool: Pool) -> dict[str, int]:
        """Return the versions of a function's volumes that an input must see if it arrives now."""
        return {each: self._newest_version(each) for each in pool.volume_ids}

    def _await_generator(self, entry: Input) -> None:
        """Fail a resumed generator that runs nowhere, once all connected hosts could say so."""

        def give_up() -> None:
            if entry.phase is InputPhase.ABSENT:
                self.end_call(entry.call, generators.broken_off(entry))

        entry.wait_for_host("")
        entry.absence = "its generator may still run on a host that has not reported yet"
        wait_s = generators.HOST_WAIT_S if self._launcher.has_unheard_hosts() else 0
        self._timers.call_later(wait_s, give_up)

    def _claim(self, entry: Input) -> bool:
        """Bind an input to the container that runs it since before this scheduler, if one does."""
        found = self.adoption.claim(entry)
        if found is None:
            return False
        status, fields = found.status, found.fields
        if status is not None:

            def answer() -> None:
                entry.timer = None
                if found.values.deliver(entry) and entry.yielded >= found.value_count:
                    self._answer(entry, status, fields)
                else:
                    self._answer(entry, "failed", [LOST])

            # As after a retry's delay: whoever adds inputs is not called back before that is done.
            entry.phase = InputPhase.DELAYED
            entry.retry_at_us = self._clock.monotonic_us()
            entry.timer = self._timers.call_later(0, answer)
        else:
            self._watch_claimed(found.container)
            if not found.values.deliver(entry):
                self.end_call(entry.call, generators.broken_off(entry))
        return True

    def _watch_claimed(self, container: Container) -> None:
        if container.deadline_timer is None:
            self._deadlines.watch(container, KEPT_ANSWER_US)

    def _retired_pool(self, pool: Pool, function: FunctionDefinition) -> Pool:
        retired = Pool(function, pool.app_name, self._clock, pool.owner)
        retired.is_closed, retired.successor = True, pool
        self.apps.find(pool.function.app_id).retired.append(retired)
        return retired

    def _tell(self, entry: Input, container_id: ContainerId, text: str) -> None:
        """Write a line of hostd's own to the log of an input."""
        call = entry.call
        line = LogLine(
            at_us=self._clock.wall_us(),
            container_id=container_id,
            stream="system",
            text=text,
            call_id=call.id,
            input=entry.index,
            function=call.function_name,
        )
        self.apps.tell(call.app_id, line, has_ended=container_id not in self.fleet.containers)

    def _run_again(self, entry: Input, reason: str) -> None:
        """An input has waited for a host in vain; without a reason it may never have run."""
        pool = entry.call.pool
        if reason:
            error = ConnectionError(f"input {entry.index} of {pool.name} was lost: {reason}")
            self.answers.did_not_succeed(entry, Cause.LOST, error)
        else:
            pool.line.append(entry)
        self.pump(pool)
        self.fleet.scale_soon(pool)

    def pump(self, pool: Pool) -> None:
        """Give waiting inputs to containers that can take them; see to more containers."""
        while pool.is_closed:
            # What its containers give back may belong to a run that stays on their version.
            if (kept := self.apps.kept_for(pool)) is not None:
                self.pump(kept)
            if pool.successor is None:
                break
            pool = pool.successor
        now_us = self._clock.monotonic_us()
        line = pool.line
        if pool.web_methods and self.pages.kept_of(pool):
            self.pages.place(pool, partial(self._send, now_us=now_us))
        if (old := pool.stand_in) is not None:
            take = partial(line.take_of, old.still_serves)
            while (container := old.free_container()) and (entry := take()):
                self._place(entry, container, now_us, take)
        while line.count:
            container = pool.free_container()
            if container is None:
                self.fleet.scale_soon(pool)
                break
            if not pool.is_shared or not pool.manner.batch_max:
                self._place(line.take(), container, now_us)
            elif pool.queued >= pool.manner.batch_max or now_us >= pool.batch_due_us():
                self._place(
                    line.take(), container, now_us, lambda: line.take() if line.count else None
                )
            else:
                self._linger(pool, pool.batch_due_us() - now_us)
                return
        if pool.balancer is not None:
            self._exceed_windows(pool, now_us)

    def _exceed_windows(self, pool: Pool, now_us: int) -> None:
        """Send a model's full engines the first request of each person, and their probes."""
        for serving in (pool.stand_in, pool):
            if serving is None or (balancer := serving.balancer) is None:
                continue
            while (
                pool.queued
                and (engine := balancer.least_crowded())
                and (entry := pool.line.take_of(balancer.is_first_of_person))
            ):
                self._place(entry, engine, now_us)
            self._probes.send_due(balancer.with_room(), pool)
            if serving is pool and balancer.note_backlog(now_us):
                self.fleet.scale_soon(pool)

    def _place(
        self,
        entry: Input,
        free: Container,
        now_us: int,
        take: Callable[[], Input | None] = lambda: None,
    ) -> None:
        """Send an input to a free container, or to a better one. ``take`` fills its batch."""
        if entry.call.session:
            free = free.pool.affinity.choose(entry.call.session, free)
            if entry.call.page:
                note_browser(free, entry.call)
        container = self._retries.choose(entry, free) if entry.failed_in else free
        if container is None:
            return
        if not container.pool.manner.batch_max:
            self._send(container, entry, now_us)
            return
        batch = fill_batch(entry, container.pool, take)
        for each in batch:
            self._send(container, each, now_us, goes_on=each is not batch[-1])

    def _linger(self, pool: Pool, wait_us: int) -> None:
        """Wait for more inputs of a batch."""

        def pump() -> None:
            pool.batch_timer = None
            self.pump(pool)

        if pool.batch_timer is None:
            pool.batch_timer = self._timers.call_later(wait_us / 1e6, pump)

    def _send(
        self, container: Container, entry: Input, now_us: int, *, goes_on: bool = False
    ) -> None:
        pool = container.pool
        token = next(self._tokens)
        pool.send(container, entry, token, now_us)
        if container.is_waiting:
            self.fleet.set_waiting(container, waits=False)
        if container.deadline_timer is None:
            self._deadlines.watch(container, pool.timeout_us)
        if len(container.in_flight) > 1 and pool.stuck_timer is None and pool.may_send_ahead:
            pool.stuck_timer = self._timers.call_later(STUCK_CHECK_S, partial(self._unstick, pool))
        call = entry.call
        call.container_id = call.container_id or container.id
        if pool.volume_ids and (entry.failures or entry.losses or entry.attempts):
            entry.floors = self.floors_of(pool)  # A retry sees what the earlier attempt has left.
        sent = RunnerInput(
            token, entry.payload, call.id, entry.id, call.method, goes_on, entry.floors
        )
        if (entry.is_tracked and self.attempts.begin(container, entry)) or container.unsent:
            container.unsent.append(sent)
            self.attempts.when_written(partial(self._send_recorded, container))
        else:
            self._hand_over(container, sent, now_us)

    def _send_recorded(self, container: Container) -> None:
        """The first input that waited for the store may start."""
        sent = container.unsent.pop(0)
        entry = container.in_flight.get(sent.token)
        if entry is None or container.id not in self.fleet.containers:
            return
        self._hand_over(container, sent, self._clock.monotonic_us())
        if entry.token != sent.token and sent.token in container.in_flight:
            _handle(container).cancel_input(sent.token)  # It was cancelled meanwhile.

    def _hand_over(self, container: Container, sent: RunnerInput, now_us: int) -> None:
        try:
            _handle(container).send_input(sent)
        except Error as error:
            pool, token = container.pool, sent.token
            self._end_attempt(container, token, "interrupted", error.text)
            found = pool.take_back(container, token, now_us)
            if found is not None and type(error) is ResourceExhaustedError:
                self._replace_hanging(container, found)
            elif found is not None:
                self.answers.did_not_succeed(found, Cause.FAILED, error)

    def _end_attempt(
        self, container: Container, token: int, outcome: AttemptOutcome, reason: str
    ) -> None:
        """Note why an attempt ends that is still in its container."""
        entry = container.in_flight[token]
        begun_us = container.begun_us.get(token, container.head_us)
        wanted = entry if entry.token == token else None
        self.attempts.end(container, token, wanted, begun_us, (outcome, reason))

    def _replace_hanging(self, container: Container, entry: Input) -> None:
        """Its runner is full of inputs that were taken back while it hung: another shall run it."""
        entry.call.pool.line.append_first(entry)
        end = self.fleet.drain if container.in_flight else self.fleet.stop
        end(container, "it hung with too many inputs")
        self.fleet.scale_soon(container.pool)

    def refuse_waiting(self, pool: Pool, error: Error, entries: Iterable[Input]) -> None:
        """Answer these queued inputs with the error of a start, unless they may wait."""
        now_us = self._clock.monotonic_us()
        for entry in [each for each in entries if not failed_starts.is_spared(each.call, now_us)]:
            if entry.phase is InputPhase.QUEUED:  # A sink may have ended its call meanwhile.
                entry.call.pool.line.remove(entry)
                self.answers.refuse(entry, error)
        self.fleet.scale_soon(pool)

    # --- containers answer (ContainerEvents) ---------------------------------------------------

    def input_output(
        self,
        container_id: ContainerId,
        token: int,
        status: OutputStatus,
        fields: Sequence[bytes],
        timings: InputTimings,
    ) -> None:
        """An input was answered, wholly or (``yield``) in part."""
        container = self.fleet.containers.get(container_id)
        if container is not None and token in container.committing:
            self._answer_committed(container, token, status, fields)
        if container is None or not container.accepts(token, status):
            return
        if timings.is_retiring and not container.is_closed:
            self.fleet.drain(container, "it has stopped taking inputs")
            self.fleet.scale_soon(container.pool)
        if status == "yield":
            self._pass_on(container.in_flight[token], token, timings.values_before, fields)
        else:
            self._finish(container, token, status, fields, timings)

    def _finish(
        self,
        container: Container,
        token: int,
        status: OutputStatus,
        fields: Sequence[bytes],
        timings: InputTimings,
    ) -> None:
        """Handle the last output of an input that is in its container."""
        value_count = timings.values_before or 0
        wanted = container.in_flight[token]
        is_wanted = wanted.token == token
        if is_wanted and wanted.yielded < value_count:
            status, fields = "failed", [LOST]  # The last values of a generator are missing.
        if self.adoption.unclaimed:
            unclaimed = Unclaimed(container, token, status, fields, value_count)
            self.adoption.answered(container.in_flight[token], unclaimed)
        now_us = self._clock.monotonic_us()
        pool = container.pool
        is_recorded = token in self.attempts.open
        has_run = status != "failed" or fields[0] != DECLINED
        if is_wanted and has_run:
            call_phases.note_attempt(wanted, container, now_us, timings)
            self._failures.answered(container, wanted, status, fields)
            wanted.failed_in = container.id if status == "raised" else ""
        if is_recorded or (status != "ok" and has_run):
            self._end_attempt(container, token, *outcome_of(status, fields))
        if container.children:
            self.nesting.answered(container, token)
        entry = pool.take_back(container, token, now_us)
        if container.children:
            self.nesting.look_at(container)
        if has_run and not wanted.call.is_probe:
            _note_answer(container, timings, now_us)
        container.has_succeeded = pool.limits.single_use and status == "ok"
        is_done = pool.limits.single_use or (container.is_closed and not container.in_flight)
        if is_recorded and is_done and entry is not None and entry.call.is_durable:
            self._stop_when_stored(container)
        else:
            self._next(container, now_us)
        if entry is not None:
            self._answer(entry, status, fields)

    def input_ended(self, container_id: ContainerId, token: int, timings: InputTimings) -> None:
        """Let a container begin its next input while the answer to this one waits for a commit.

        That only pays for short inputs. So any input that needs more bookkeeping keeps its place.
        """
        container = self.fleet.containers.get(container_id)
        if container is None or (entry := container.in_flight.get(token)) is None:
            return
        pool, now_us = container.pool, self._clock.monotonic_us()
        if entry.token != token or token in self.attempts.open or entry.call.kind == "unary":
            return
        if pool.limits.single_use or container.children or not container.is_ready:
            return
        call_phases.note_attempt(entry, container, now_us, timings)
        container.committing[token] = entry, container.begun_us.get(token, container.head_us)
        pool.take_back(container, token, now_us)
        entry.phase = InputPhase.COMMITTING
        if container.commit_timer is None:
            self._watch_commit(container, 0)
        _note_answer(container, timings, now_us)
        self._next(container, now_us)

    def _watch_commit(self, container: Container, awaited: int) -> None:
        """End a container if the answer with this token has waited for a whole timeout."""
        container.commit_timer, timeout_us = None, container.pool.timeout_us
        if awaited in container.committing:
            self.fleet.stop(container, f"its files were not committed within {span(timeout_us)}")
        elif container.committing:
            look = partial(self._watch_commit, container, next(iter(container.committing)))
            container.commit_timer = self._timers.call_later(timeout_us / 1e6, look)

    def _answer_committed(
        self, container: Container, token: int, status: OutputStatus, fields: Sequence[bytes]
    ) -> None:
        entry, begun_us = container.committing.pop(token)
        if entry.phase is InputPhase.COMMITTING:
            if status != "ok":
                self._failures.answered(container, entry, status, fields)
                self.attempts.end(container, token, entry, begun_us, outcome_of(status, fields))
            self._answer(entry, status, fields)

    def _stop_when_stored(self, container: Container) -> None:
        """Until the store has its last result, a container keeps it for the next leader."""
        is_single_use = container.pool.limits.single_use
        reason = "single use: it has run its input" if is_single_use else "drained"

        def stop() -> None:
            if container.id in self.fleet.containers:
                self.fleet.stop(container, reason)

        self.fleet.drain(container, reason)
        self.attempts.when_written(stop)
        if container.pool.queued:
            self.fleet.scale_soon(container.pool)

    def _answer(self, entry: Input, status: OutputStatus, fields: Sequence[bytes]) -> None:
        if status == "raised":
            pool = entry.call.pool
            self.answers.raised(entry, fields)
            self.pump(pool)
        elif status != "failed":
            self.answers.deliver(entry, status, fields, is_failure=False)
        elif fields[0] == DECLINED and not entry.yielded:
            entry.call.pool.line.append_first(entry)
            self.pump(entry.call.pool)
        elif is_lost(status, fields):
            pool = entry.call.pool
            why = "its host was restarted or cut off"
            if fields[0] == GPU_BROKEN:
                why = "a CUDA error broke the GPU of its container"
            error = ConnectionError(
                f"input {entry.index} of {pool.name} broke off: {why}", hint="call it again"
            )
            self.answers.did_not_succeed(entry, Cause.LOST, error)
            self.pump(pool)
        else:
            self.answers.failed(entry, fields)

    def _pass_on(
        self, entry: Input, token: int, number: int | None, fields: Sequence[bytes]
    ) -> None:
        """Hand on one value of a generator, if anybody still waits for it."""
        if entry.token != token:
            if number is not None:
                self.adoption.keep_value(entry, token, number, fields)
        elif not generators.pass_on(entry, number, fields):
            self.end_call(entry.call, generators.broken_off(entry))

    def _next(self, container: Container, now_us: int) -> None:
        """A container has answered: the next input, or rest, or the end."""
        pool = container.pool
        if self._retries.waiting:
            self._retries.offer(container)
        if container.is_closed:
            if not container.in_flight and container.allocation.phase is Phase.DRAINING:
                self.fleet.stop(container, "drained")
        elif pool.limits.single_use:
            self.fleet.stop(container, "single use: it has run its input")
            if pool.queued:
                self.fleet.scale_soon(pool)
        elif pool.is_shared or pool.successor is not None:
            self.pump(pool)
        elif pool.line.count:
            depth, line = pool.depth, pool.line
            while line.count and len(container.in_flight) < depth and not container.is_closed:
                if pool.excess and not container.in_flight and not pool.may_begin:
                    break
                self._place(line.take(), container, now_us)
        if not container.in_flight and not container.is_closed:
            self.fleet.watch_idle(pool)

    def container_state(self, container_id: ContainerId, state: str) -> None:
        """It reached a ``ContainerInfo.state``; those after its start are known here anyway."""
        container = self.fleet.containers.get(container_id)
        phase = _ADVANCES.get(state)
        if container is None or phase is None:
            return
        if container.allocation.phase in (Phase.READY, Phase.DRAINING):
            return  # A late report; what matters came before it.
        now_us = self._clock.monotonic_us()
        container.states_us.setdefault(state, now_us)
        self.fleet.step(container, Advanced(at_us=now_us, to=phase))

    def container_ready(self, container_id: ContainerId, phases_us: Mapping[str, int]) -> None:
        """It takes inputs."""
        container = self.fleet.containers.get(container_id)
        if container is None:
            return
        if self.writers.delays(container, partial(self.container_ready, container_id, phases_us)):
            return
        now_us = self._clock.monotonic_us()
        container.launch_phases_us = dict(phases_us)
        was_launching = container.allocation.is_launching
        self.fleet.step(container, BecameReady(at_us=now_us))
        if not was_launching:
            return  # It was told to end meanwhile.
        pool = container.pool
        pool.became_ready(container, now_us)
        self.fleet.watch_idle(pool)
        self._retries.offer(container)
        self.rollouts.advance(pool)
        self.pump(pool)
        self.fleet.scale(pool)

    def container_line(
        self, container_id: ContainerId, stream: str, text: bytes, at_us: int
    ) -> None:
        """It wrote a line: to those who watch, and to the log store."""
        container, ranks = self.fleet.find(container_id), self.fleet.gangs.members.get(container_id)
        if container is None:
            return
        dump = container.stack_dump if container_id == container.id else None
        if dump is not None and stream == "stderr" and dump.take(text):
            return
        head = container.speaker
        call = head.call if head is not None else container.only_call
        line = LogLine(
            at_us=at_us,
            container_id=container_id,
            stream=_STREAMS.get(stream, "system"),
            text=text.decode(errors="replace"),
            call_id=call.id if call is not None else None,
            input=head.index if head is not None else None,
            rank=msgspec.UNSET if ranks is None else ranks.ids.index(container_id),
            function=call.function_name if call is not None else container.pool.function.spec.name,
        )
        self.apps.log(container, line)

    def container_exited(
        self, container_id: ContainerId, error: Error | None, summary: str
    ) -> None:
        """It is gone with all it held."""
        container = self.fleet.containers.get(container_id)
        if container is None:
            return
        pool = container.pool
        before = container.allocation.phase
        was_useless = before in LAUNCHING or (
            before is Phase.READY and not container.inputs_done and not container.in_flight
        )
        self.adoption.gone(container)
        self.writers.gone(container, may_live=isinstance(error, ConnectionError))
        self.listed_writers.gone(container, may_live=isinstance(error, ConnectionError))
        if crash := container.start_failure or (
            error if before in (*LAUNCHING, Phase.READY) else None
        ):
            self._failures.crashed(container, crash)
        elif container.inputs_done and pool.is_server:
            failures.note_sign_of_life(container, self._clock.monotonic_us())
        absent = self._end_attempts(container, error, summary)
        entries = self.fleet.exited(container, summary)
        entries = [(entry, ran) for entry, ran in entries if entry not in absent]
        unanswered = (entry for entry, _ in container.committing.values())
        entries[:0] = ((e, False) for e in unanswered if e.phase is InputPhase.COMMITTING)
        for entry, token in absent.items():
            self.attempts.hold(token, entry)
        self._remember(container)
        self.apps.container_gone(container)
        died = error or ContainerExitedError(f"container {container_id} ended: {summary}")
        # Backwards: those that go back to the front of the line keep their order.
        for entry, was_running in reversed(entries):
            # A lost host is nobody's fault: the input runs elsewhere, and that is no retry.
            # Without an error, and without our asking, its host has stopped it on the way out.
            is_host_lost = error is None or isinstance(error, ConnectionError)
            by_itself = was_running and before is Phase.READY and not is_host_lost
            lost = Cause.PREEMPTED if container.is_preempted else Cause.LOST
            self.answers.did_not_succeed(entry, Cause.DIED if by_itself else lost, died)
        failure = container.start_failure or (died if was_useless else None)
        if failure is died and (error is None or "host_id" in error.fields):
            self.fleet.start_lost(pool)
        elif failure is not None and failure.fields.keys() & {"gpu_id", "away"}:
            self.fleet.start_refused(pool)
        elif failure is not None and self.fleet.start_failed(pool, failure):
            if not container.ready_us:
                call_phases.note_failed_start(container, failure, self._clock.monotonic_us())
            self.refuse_waiting(pool, failure, pool.line)
        self.pump(pool)
        self.fleet.scale(pool)

    def _end_attempts(
        self, container: Container, error: Error | None, summary: str
    ) -> dict[Input, int]:
        """A container is gone; the inputs that wait for its host instead, with their tokens."""
        is_silent = error is not None and "host_id" in error.fields
        is_ordered = container.allocation.phase is Phase.STOPPING
        may_wait = is_silent and (container.pool.is_exclusive or not is_ordered)
        outcome: tuple[AttemptOutcome, str] = ("failed", summary)
        if isinstance(error, ConnectionError):
            outcome = ("lost", summary)
        elif error is None or container.allocation.phase is not Phase.READY:
            outcome = (
                "interrupted",
                container.allocation.reason or "hostd was stopped on its host",
            )
        absent, running = {}, dict(container.running())
        for token in container.committing if isinstance(error, ConnectionError) else ():
            self.attempts.fence(rank_ids(container), token)
        for token, entry in container.in_flight.items():
            if may_wait and not entry.yielded and self.attempts.lose(token):
                if entry.token == token:
                    absent[entry] = token
                continue
            # Even an input that had not begun may run on a host that is only cut off.
            if isinstance(error, ConnectionError) and container.pool.function.spec.mounts:
                self.attempts.fence(rank_ids(container), token)
            if token in running or token in self.attempts.open:
                self._end_attempt(container, token, *outcome)
        return absent

    def _note_followed(self, container: Container) -> None:
        self.listed_writers.follow(container)
        self.writers.follow(container)

    def _remember(self, container: Container) -> None:
        info = container_info(container)
        self.ended[container.id] = info
        if len(self.ended) > CONTAINERS_ENDED_MAX:
            self.ended.popitem(last=False)
        if self._history is not None:
            self._history.record_container(info)

    # --- inputs that take too long -------------------------------------------------------------

    def _time_out(self, container: Container, entry: Input) -> None:
        pool = container.pool
        error = timeout_error(pool, entry)
        late = [entry]
        if pool.manner.batch_max:
            late = [each for _, each in container.wanted()]
        if pool.manner.inputs_max > 1:
            # The others go on; a container that does not let go of this one is ended later.
            self._deadlines.watch(container, 0)
        else:
            self.fleet.drain(container, f"an input ran longer than {span(pool.timeout_us)}")
        for each in late:
            each.failed_in = container.id
            call_phases.note_attempt(each, container, self._clock.monotonic_us())
            self._failures.timed_out(container, each, error)
            self._end_attempt(container, each.token, "timed_out", error.text)
            self._interrupt(container, each)
        self.take_back_waiting(container)
        for each in late:
            self.answers.did_not_succeed(each, Cause.TIMED_OUT, error)
        self.pump(pool)

    # --- inputs nobody waits for any more ------------------------------------------------------

    def end_call(self, call: Call, error: Error) -> None:
        """End an open call before its inputs are answered."""
        is_final = not isinstance(error, DaemonStoppedError)
        self.drop_absent(call, error.text if is_final else None)
        for entry in call.inputs.values() if self.attempts.open else ():
            if entry.container is not None and entry.token in self.attempts.open:
                outcome: AttemptOutcome = "cancelled" if is_final else "interrupted"
                self._end_attempt(entry.container, entry.token, outcome, error.text)
        for entry in self.answers.end(call, error):
            container = entry.container
            assert container is not None, call.id
            self._interrupt(container, entry)
        self.fleet.scale_soon(call.pool)

    def cancel_inputs(self, call: Call, entries: Sequence[Input], reason: str) -> None:
        """Cancel some inputs of an open call. They get no answer."""
        for entry in entries:
            if entry.phase is InputPhase.ABSENT:
                self.attempts.drop(entry, reason)
            elif entry.container is not None and entry.token in self.attempts.open:
                self._end_attempt(entry.container, entry.token, "cancelled", reason)
        for entry in self.answers.drop(call, entries):
            assert entry.container is not None, call.id
            self._interrupt(entry.container, entry)
        self.fleet.scale_soon(call.pool)

    def drop_absent(self, call: Call, reason: str | None) -> None:
        """A call ends whose inputs may wait for hosts; without a reason their attempts go on."""
        for entry in [each for each in call.pool.line.absent if each.call is call]:
            self.attempts.drop(entry, reason)

    def _interrupt(self, container: Container, entry: Input) -> None:
        """Cancel a running input; its container is killed if that does not end it."""
        token = entry.token
        container.pool.abandon(entry)
        self._cancel(container, token)

    def _cancel(self, container: Container, token: int) -> None:
        if token in self.attempts.open:
            self._end_attempt(container, token, "cancelled", "nobody waits for it any more")
        container.cancelled_us = self._clock.monotonic_us()
        _handle(container).cancel_input(token)
        if container.cancel_timer is None:
            self._watch_cancelled(container, CANCEL_GRACE_S)

    def _watch_cancelled(self, container: Container, delay_s: float) -> None:
        container.cancel_timer = self._timers.call_later(
            delay_s, partial(self._look_at_cancelled, container)
        )

    def _look_at_cancelled(self, container: Container) -> None:
        container.cancel_timer = None
        abandoned = [
            token
            for token, entry in container.in_flight.items()
            if entry.token != token
            and not self.adoption.awaits(entry, token)
            and token not in container.kept_requests
        ]
        if not abandoned:
            return
        # Its grace counts from when its turn began: before that it waited for its neighbour.
        begun_us = max(container.head_us, container.cancelled_us)
        left_us = begun_us + round(CANCEL_GRACE_S * 1e6) - self._clock.monotonic_us()
        if container.pool.is_shared:
            if left_us <= 0 and len(abandoned) < len(container.in_flight):
                # Its neighbours may finish; then it is alone and can be killed.
                if container.pool.manner.inputs_max > 1:
                    self.fleet.drain(container, "a cancelled input does not end")
                left_us = round(CANCEL_GRACE_S * 1e6)
        elif next(iter(container.in_flight)) != abandoned[0]:
            left_us = round(CANCEL_GRACE_S * 1e6)
        if left_us > 0:
            self._watch_cancelled(container, left_us / 1e6)
            return
        self.take_back_waiting(container)
        self.fleet.kill(container, f"a cancelled input went on for {CANCEL_GRACE_S:g} s")
        self.pump(container.pool)

    # --- inputs that were sent ahead and wait --------------------------------------------------

    def _unstick(self, pool: Pool) -> None:
        pool.stuck_timer = None
        stuck = pool.stuck(self._clock.monotonic_us())
        if stuck:
            pool.note_slow()
        # Backwards: they go to the front of the line and keep their order.
        for container, token in reversed(stuck):
            self._take_back(container, token)
        self.pump(pool)
        if pool.stuck_timer is None and pool.has_waiting_ahead():
            pool.stuck_timer = self._timers.call_later(STUCK_CHECK_S, partial(self._unstick, pool))

    def take_back_waiting(self, container: Container) -> None:
        """Put the inputs that wait behind the first one back into the line."""
        if container.pool.is_shared:
            return  # They run.
        for token in reversed(list(container.in_flight)[1:]):
            self._take_back(container, token)

    def _take_back(self, container: Container, token: int) -> None:
        # The answers to earlier inputs may be on their way, so only the container's host can tell
        # whether this one has begun. If it has, it must not run a second time.
        is_sent = all(each.token != token for each in container.unsent)
        if is_sent and not _handle(container).withdraw_input(token):
            return
        if token in self.attempts.open:
            self._end_attempt(container, token, "interrupted", "it waited behind another input")
        entry = container.pool.take_back(container, token, self._clock.monotonic_us())
        if entry is not None:
            entry.call.pool.line.append_first(entry)

    def abandon(self) -> None:
        """Leave all containers to the next scheduler, and hear nothing of them any more."""
        for pool in self.apps.all_pools():
            self.fleet.allocator.withdraw(pool.request_id)
        for ident in (*self.fleet.abandon(), *self.answers.calls, *self.apps.running):
            if self._logs is not None:
                self._logs.end(ident)

    def check(self) -> None:
        """Assert what must and must not hold at any time. O(everything): for tests."""
        self.fleet.allocator.check()
        self.fleet.check()
        self.adoption.check()
        for pool in self.apps.all_pools():
            pool.check()
        for call in self.answers.calls.values():
            call.check()
            assert call.app_id in self.apps.running, call.id
        running = sum(
            entry.phase is InputPhase.RUNNING
            for call in self.answers.calls.values()
            for entry in call.inputs.values()
        )
        waited_for = sum(
            entry.token == token
            for container in self.fleet.containers.values()
            for token, entry in container.in_flight.items()
        )
        assert running == waited_for, (running, waited_for)


def _note_answer(container: Container, timings: InputTimings, now_us: int) -> None:
    """Learn from an input that has run how long they take, and that the function works."""
    pool = container.pool
    pool.note_run(timings)
    container.inputs_done += 1
    if pool.failures or pool.crashes:
        pool.failures, pool.retry_start_us, pool.last_failure = 0, 0, None
        failures.note_sign_of_life(container, now_us)


def _handle(container: Container) -> ContainerHandle:
    assert container.handle is not None, f"{container.id} was not launched"
    return container.handle
