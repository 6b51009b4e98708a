"""Who follows this host's containers of functions, and what happens when nobody does.

The leader's scheduler follows each container, on this host or on another one. It may be lost:
another host leads, the network is cut, a daemon was killed. Containers that are ready
then go on and what they tell is kept. Whoever leads finds them among ``survivors``, with those that
an earlier daemon of this host left, and gets everything with ``resume``. Log lines stay in a
``backlog`` until a leader has stored them, and are sent again to the next follower. Lines that
no leader has stored when their container ends go to this host's own log store, where readers of the
container's or the app's log find them.

A survivor ends when a connected leader has known of it for ``RESUME_S`` and does not want it.
Without a leader it is kept for its patience (``patience.py``) and ``RESUME_S`` more. A container of
an exclusive function has a lease of its patience, which is renewed only while it is followed.

Everything runs on the event loop.
"""

from __future__ import annotations

import asyncio
import time
from collections import ChainMap, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from hostd.agent.functions.launcher import Indifference, Launcher
from hostd.agent.functions.recent_values import RecentValues
from hostd.agent.functions.remote_wire import Claimed, LeftContainer, Output
from hostd.agent.functions.survivors import (
    RESUME_S,
    Survivor,
    generator_methods,
    is_exclusive,
    read_lease,
    write_lease,
)
from hostd.config import RuntimeConfig
from hostd.errors import CancelledError, ConnectionError, Error
from hostd.ids import ContainerId, now_us
from hostd.log import get_logger
from hostd.model import FunctionDefinition, HeldInput, InputTimings, OutputStatus
from hostd.peer.connection import SILENCE_S
from hostd.runtime.logs.backlog import CREDIT_SEGMENTS, Backlog, Backlogs
from hostd.runtime.logs.lines import SYSTEM
from hostd.runtime.logs.logstore import LogStore, log_line
from hostd.runtime.patience import Patience, boot_id

if TYPE_CHECKING:
    from hostd.agent.functions.events import ContainerEvents
    from hostd.agent.functions.function_container import FunctionContainer

log = get_logger(__name__)

UNSURE_S = 10.0
"""An answer that was passed on so long ago has arrived, or its follower would have been lost."""
POLL_INTERVAL_S = 1.0
LEASE_MIN_S = 5.0
"""However short ``runtime.outlive_s`` is, a lease lasts some renewals."""
CREDIT_WAIT_S = 5.0
"""A flood waits so long for an acknowledgement. Then it goes on, since nobody may lead for long."""

ENDED_UNSEEN = b"the container ended while hostd was away, so its last lines may be missing"

Tell = Callable[["ContainerEvents"], None]


class Custody:
    """The launcher, for schedulers that come and go."""

    def __init__(
        self,
        launcher: Launcher,
        config: RuntimeConfig,
        run_dir: Path,
        logs: LogStore | None = None,
        ended: Sequence[Survivor] = (),
    ) -> None:
        """Take over the backlogs of an earlier daemon.

        Args:
            logs: this host's log store.
            ended: the containers of that daemon that have ended since.
        """
        self._logs = logs
        self._backlogs = Backlogs(
            run_dir / "backlog", {*launcher.survivors, *(e.id for e in ended)}
        )
        for each in ended:
            backlog = self._backlogs.open(each.id)
            backlog.add(SYSTEM, ENDED_UNSEEN, now_us())
            _close_backlog(backlog, logs, each.id, each.function.app_id, passed_us=0)
        self._launcher = launcher
        self._patience = Patience.of(config)
        self._outlive_s = max(config.outlive_s, LEASE_MIN_S)
        self.resumes_generators: Callable[[], bool] = lambda: False
        """Whether another leader may come, which would go on with a generator."""
        self._directory = run_dir / "ct"
        self._claimed_s: float | None = None
        """When the leader was told of the survivors; None: no leader that was told is connected."""
        self._left_s = dict.fromkeys(launcher.survivors, time.monotonic())
        """Since when nobody follows each of ``survivors``."""
        self._wards: dict[ContainerId, _Ward] = {}
        self._left: dict[ContainerId, Survivor | LeftContainer] = {}
        found: dict[ContainerId, Survivor | LeftContainer] = launcher.survivors  # type: ignore[assignment]  # only read here
        self.survivors: Mapping[ContainerId, Survivor | LeftContainer] = ChainMap(self._left, found)
        """Containers that nobody follows and that may be resumed."""

    async def run(self) -> None:
        """Renew leases and end the survivors that nobody wants, until cancelled."""
        while True:
            before_s = time.monotonic()
            await asyncio.sleep(POLL_INTERVAL_S)
            if time.monotonic() - before_s > SILENCE_S:
                # This daemon was stopped: followers that gave it up meanwhile must show first.
                await asyncio.sleep(SILENCE_S + 2 * POLL_INTERVAL_S)
            self.reconcile(time.monotonic())

    def reconcile(self, now_s: float) -> None:
        """One round of ``run``; the time is the monotonic clock's."""
        for ward in self._wards.values():
            ward.note_running(now_s)
            ward.acknowledge_stored_lines()
            if ward.follower is not None and ward.has_lease:
                self._renew(ward, now_s)
        for survivor in tuple(self.survivors.values()):
            if now_s > self._kept_until_s(survivor, now_s):
                log.info("nobody goes on with a container", container=survivor.id)
                self.resume(survivor.id, Indifference()).kill()

    def _kept_until_s(self, survivor: Survivor | LeftContainer, now_s: float) -> float:
        left_s = self._left_s.setdefault(survivor.id, now_s)
        if self._claimed_s is not None:
            return max(left_s, self._claimed_s) + RESUME_S
        wanted = [each for each in survivor.inputs if each.input_id]
        return left_s + RESUME_S + (self._patience.wait_s(_age_s(wanted, left_s)) if wanted else 0)

    def _renew(self, ward: _Ward, now_s: float) -> None:
        held = ward.handle.held.values() if ward.handle is not None else ()
        lease_s = min(self._patience.wait_s(_age_s(held, now_s)), self._outlive_s)
        try:
            write_lease(ward.directory, now_s + lease_s)
        except OSError as error:
            log.warning("a lease was not renewed", container=ward.directory.name, why=str(error))

    def claim(self) -> Claimed:
        """Tell a leader what runs here; it has ``RESUME_S`` to resume what it wants."""
        self._claimed_s = now_s = time.monotonic()
        left = [
            each
            if isinstance(each, LeftContainer)
            else LeftContainer(each.id, each.function, each.gpus, each.inputs)
            for each in self.survivors.values()
        ]
        others = [each for each in self._wards if each not in self._left]
        return Claimed(round(now_s * 1e6), left, others, boot_id(), self._patience)

    def lose_leader(self) -> None:
        """The leader that claimed last leads no more, or cannot be reached."""
        self._claimed_s = None

    def launch(
        self,
        container_id: ContainerId,
        function: FunctionDefinition,
        events: ContainerEvents,
        *,
        gpus: Sequence[str] = (),
    ) -> FunctionContainer:
        """As ``Launcher.launch``."""
        ward = self._ward(container_id, function, gpus, events)
        if is_exclusive(function.spec):
            ward.begin_lease = lambda: self._begin_lease(ward)
        ward.handle = self._launcher.launch(container_id, function, ward, gpus=gpus)
        self._wards[container_id] = ward
        return ward.handle

    def _ward(
        self,
        container_id: ContainerId,
        function: FunctionDefinition,
        gpus: Sequence[str],
        events: ContainerEvents,
    ) -> _Ward:
        directory, backlog = self._directory / container_id, self._backlogs.open(container_id)
        ward = _Ward(directory, function, gpus, events, self._wards, backlog, self._logs)
        if generator_methods(function.spec) and self.resumes_generators():
            ward.values = RecentValues()
        return ward

    def expect_acknowledgements(self, container_id: ContainerId) -> None:
        """Its present follower says which lines it has stored; others count as storing all."""
        self._wards[container_id].is_acknowledged = True

    def acknowledge(self, container_id: ContainerId, until_us: int) -> None:
        """A leader has stored a container's lines until this time."""
        if (ward := self._wards.get(container_id)) is not None:
            ward.backlog.acknowledge(until_us)

    def _begin_lease(self, ward: _Ward) -> None:
        ward.has_lease = True
        self._renew(ward, time.monotonic())

    def resume(self, container_id: ContainerId, events: ContainerEvents) -> FunctionContainer:
        """Follow one of ``survivors`` from this host."""
        logged_until_us = self._logs.last_at_us(container_id) if self._logs is not None else 0
        return self.resume_after(container_id, events, logged_until_us)

    def resume_after(
        self, container_id: ContainerId, events: ContainerEvents, logged_until_us: int
    ) -> FunctionContainer:
        """Follow one of ``survivors``; it tells what was kept in the next turn of the loop.

        Args:
            logged_until_us: the follower has the lines until then.
        """
        self._left_s.pop(container_id, None)
        if self._left.pop(container_id, None) is not None:
            ward = self._wards[container_id]
        else:
            survivor = self._launcher.survivors[container_id]
            directory = self._directory / container_id
            ward = self._ward(container_id, survivor.function, survivor.gpus, events)
            ward.is_ready = True
            ward.has_lease = read_lease(directory) is not None
            ward.handle = self._launcher.resume(container_id, ward)
            ward.handle.logged_until_us = ward.backlog.last_us
            self._wards[container_id] = ward
        ward.backlog.acknowledge(logged_until_us)
        ward.follow(events)
        assert ward.handle is not None, container_id
        return ward.handle

    def leave(
        self,
        container_id: ContainerId,
        follower: ContainerEvents,
        answers: Sequence[tuple[HeldInput, Output]] = (),
    ) -> None:
        """A follower has gone; nothing when another one has its place, or the container ended.

        Args:
            container_id: what it followed.
            follower: as given to ``launch`` or ``resume``.
            answers: those that it may not have got.
        """
        ward = self._wards.get(container_id)
        if ward is None or ward.follower is not follower:
            return
        assert ward.handle is not None, container_id
        if not ward.is_ready:
            ward.follow(Indifference())
            ward.handle.kill()
            return
        unsure = {held.token: (held, output) for held, output in (*ward.unsure(), *answers)}
        if ward.values is not None:
            unsure |= {held.token: (held, output) for held, output in ward.values.ended()}
        by_token = {token: _as_offered(held, output) for token, (held, output) in unsure.items()}
        by_token |= ward.handle.held
        if ward.values is not None:
            ward.handle.discount_pauses()
            by_token |= ward.handle.generators
        inputs = list(by_token.values())
        ward.leave([output for _, output in unsure.values()])
        self._left[container_id] = LeftContainer(
            container_id, ward.function, ward.gpus, inputs, list(unsure)
        )
        self._left_s[container_id] = time.monotonic()
        log.info("container goes on alone", container=container_id, inputs=len(inputs))


def _as_offered(held: HeldInput, output: Output) -> HeldInput:
    """Take the id from a cancelled execution, so that no caller gets its answer.

    A leader also cancels an input that waits behind a slow one, and then runs it elsewhere.
    """
    if output.status != "failed":
        return held
    is_cancelled = msgspec.json.decode(output.fields[0]).get("code") == CancelledError.code
    return msgspec.structs.replace(held, input_id="") if is_cancelled else held


def _age_s(inputs: Iterable[HeldInput], now_s: float) -> float:
    """How long the oldest of these inputs has run."""
    return max((now_s - each.sent_us / 1e6 for each in inputs), default=0.0)


def _close_backlog(
    backlog: Backlog, logs: LogStore | None, container_id: str, app_id: str, *, passed_us: int
) -> None:
    """Store on this host what no leader has acknowledged, then delete the backlog.

    Args:
        passed_us: hostd's own lines until this time were handed to a follower.
    """
    if logs is None or not backlog.last_us:
        backlog.close()
        return
    stored_us = logs.last_at_us(container_id)
    for stream, text, at_us in backlog.lines():
        if at_us > (max(stored_us, passed_us) if stream == SYSTEM else stored_us):
            logs.append(log_line(container_id, stream, text, at_us), app_id)
    if logs.size_of(container_id) and not logs.has_writer(container_id):
        logs.end(container_id)
    logs.when_written(backlog.close)


class _Ward:
    """One container, as the launcher reports to it: passes on what it hears, or keeps it."""

    def __init__(
        self,
        directory: Path,
        function: FunctionDefinition,
        gpus: Sequence[str],
        follower: ContainerEvents,
        wards: dict[ContainerId, _Ward],
        backlog: Backlog,
        logs: LogStore | None,
    ) -> None:
        self._logs = logs
        self.function = function
        self.gpus = list(gpus)
        self.follower: ContainerEvents | None = follower
        self.handle: FunctionContainer | None = None
        self.values: RecentValues | None = None
        self.is_ready = False
        self.directory = directory
        self.has_lease = False
        self.begin_lease: Callable[[], None] | None = None
        """Of an exclusive function: called before the runner starts."""
        self._id = ContainerId(directory.name)
        self._running: Mapping[int, HeldInput] = {}
        """The inputs that it had at the last poll: those that take long are among them."""
        self._answered: list[tuple[float, HeldInput, Output]] = []
        """The latest answers to such inputs, and when they were passed on."""
        self._wards = wards
        self._listener: ContainerEvents | None = follower
        """The follower, once it has heard what was kept."""
        self._kept: deque[tuple[int, Tell]] = deque()
        """What nobody has heard, each with the time of the last line before it."""
        self.backlog = backlog
        self.is_acknowledged = False
        """Its follower says which lines it has stored."""
        self.passed_us = 0
        """Of the last line that a follower was told."""
        self._passed_earlier_us = 0
        """The same at the last poll."""
        self._full_since_s: float | None = None

    def is_full(self) -> bool:
        """Return whether the container's output has to wait until a leader has stored more."""
        if self.backlog.holds(1) and self._logs is not None and self._logs.has_writer(self._id):
            self.acknowledge_stored_lines()
        if not self.backlog.holds(CREDIT_SEGMENTS):
            self._full_since_s = None
            return False
        if self._full_since_s is None:
            self._full_since_s = time.monotonic()
        return time.monotonic() < self._full_since_s + CREDIT_WAIT_S

    def acknowledge_stored_lines(self) -> None:
        """Acknowledge for this host's own scheduler, which does not do that itself."""
        if self._listener is None or self.is_acknowledged:
            return
        if self._logs is None or not self._logs.has_writer(self._id):
            self.backlog.acknowledge(self._passed_earlier_us)  # It has had them for a whole poll.
        elif self.passed_us > self._passed_earlier_us:
            self._logs.when_written(partial(self.backlog.acknowledge, self.passed_us))
        self._passed_earlier_us = self.passed_us

    def note_running(self, now_s: float) -> None:
        """Remember which inputs run, and forget answers that have arrived."""
        if self.values is not None and self._listener is not None:
            self.values.forget_arrived(now_s)
        if self.handle is not None and (self._running or self.handle.held):
            self._running = dict(self.handle.held)
        if self._answered:
            self._answered = [each for each in self._answered if each[0] > now_s - UNSURE_S]

    def unsure(self) -> list[tuple[HeldInput, Output]]:
        """Answers to long inputs that a leader without a majority may not have stored."""
        return [(held, output) for _, held, output in self._answered]

    def leave(self, answers: Sequence[Output]) -> None:
        """Keep what comes, after these answers."""
        self._answered = []
        self.follower = self._listener = None
        self.is_acknowledged, self._passed_earlier_us = False, 0
        for each in answers:
            self.input_output(self._id, each.token, each.status, each.fields, each.timings)

    def follow(self, follower: ContainerEvents) -> None:
        """Tell this one from now on. Not at once: it is only about to know the container."""
        self.follower, self._listener = follower, None
        asyncio.get_running_loop().call_soon(self._catch_up, follower)

    def _catch_up(self, follower: ContainerEvents) -> None:
        # Values come first, because the end of their generator may be among what was kept.
        for each in self.values.outputs() if self.values is not None else ():
            if self.follower is follower:
                follower.input_output(self._id, each.token, each.status, each.fields, each.timings)
        for line in self.backlog.lines():
            self._tell_kept(follower, before_us=line.at_us)
            if self.follower is not follower:
                return
            self.passed_us = line.at_us
            follower.container_line(self._id, *line)
        self._tell_kept(follower, before_us=self.backlog.last_us + 1)
        if self.follower is follower:
            self._listener = follower

    def _tell_kept(self, follower: ContainerEvents, *, before_us: int) -> None:
        while self._kept and self._kept[0][0] < before_us and self.follower is follower:
            self._kept.popleft()[1](follower)

    def _keep(self, tell: Tell) -> None:
        self._kept.append((self.backlog.last_us, tell))

    # --- ContainerEvents ------------------------------------------------------------------------

    def container_state(self, container_id: ContainerId, state: str) -> None:
        """Only while it starts, when it is never left."""
        if state == "starting" and self.begin_lease is not None:
            self.begin_lease()
        if self._listener is not None:
            self._listener.container_state(container_id, state)

    def container_ready(self, container_id: ContainerId, phases_us: Mapping[str, int]) -> None:
        """From now on it may be left."""
        self.is_ready = True
        if self._listener is not None:
            self._listener.container_ready(container_id, phases_us)

    def input_output(
        self,
        container_id: ContainerId,
        token: int,
        status: OutputStatus,
        fields: Sequence[bytes],
        timings: InputTimings,
    ) -> None:
        """Pass it on, or keep it."""
        if self.values is not None and self.handle is not None and token in self.handle.generators:
            timings = self.values.add(self.handle.generators[token], status, fields, timings)
        if self._listener is not None:
            if token in self._running and status != "yield":
                output = Output(token, status, list(fields), timings)
                self._answered.append((time.monotonic(), self._running[token], output))
            self._listener.input_output(container_id, token, status, fields, timings)
        elif status != "yield":  # Only ``values`` keeps the parts of an answer.
            self._keep(
                lambda events: events.input_output(container_id, token, status, fields, timings)
            )

    def input_ended(self, container_id: ContainerId, token: int, timings: InputTimings) -> None:
        """Pass it on if somebody listens."""
        if self._listener is not None:
            self._listener.input_ended(container_id, token, timings)

    def container_line(
        self, container_id: ContainerId, stream: str, text: bytes, at_us: int
    ) -> None:
        """Keep it until it is acknowledged, and pass it on if somebody listens."""
        at_us = self.backlog.add(stream, text, at_us)
        if self._listener is not None:
            self.passed_us = at_us
            self._listener.container_line(container_id, stream, text, at_us)

    def container_exited(
        self, container_id: ContainerId, error: Error | None, summary: str
    ) -> None:
        """Pass it on, or keep it: answers from before may wait."""
        end_s = read_lease(self.directory) if self.has_lease and error is not None else None
        if end_s is not None and end_s <= time.monotonic():
            summary = "its lease ended while no leader followed it"
            error = ConnectionError(f"container {container_id} was killed: {summary}")
        if self._listener is not None:
            self._exited(self._listener, error, summary)
        else:
            self._keep(lambda events: self._exited(events, error, summary))

    def _exited(self, events: ContainerEvents, error: Error | None, summary: str) -> None:
        self._wards.pop(self._id, None)
        _close_backlog(
            self.backlog, self._logs, self._id, self.function.app_id, passed_us=self.passed_us
        )
        events.container_exited(self._id, error, summary)
