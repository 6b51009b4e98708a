"""Containers on other hosts, as the leader's scheduler holds them.

When the connection to its host is lost, a container goes on alone (``custody``), and the
leader tries to take it up again: for as long as its oldest input had run, at most ``RECONNECT_S``.
Then the scheduler hears that it is lost; inputs that are on record wait for their host beyond that
(``functions/attempts.py``). Streams and web requests are not waited for and never go on: parts of
their answers may be missing.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from hostd.agent.functions.events import LOST, ContainerEvents
from hostd.agent.functions.remote_wire import (
    RUN,
    Acknowledge,
    CancelInput,
    Ended,
    Exited,
    Kill,
    Launch,
    Line,
    Output,
    PauseInput,
    PrintStacks,
    Ready,
    Report,
    Resume,
    Resumed,
    RunStep,
    State,
    Stop,
    Used,
    WithdrawInput,
)
from hostd.agent.functions.survivors import streaming_methods
from hostd.errors import (
    ConnectionError,
    DaemonStoppedError,
    Error,
    InternalError,
    NotFoundError,
    TimeoutError,
    from_problem,
)
from hostd.ids import ContainerId, HostId, ImageId, is_guest
from hostd.model import FunctionDefinition, HeldInput, InputTimings, RunnerInput
from hostd.peer import Channel, Peers
from hostd.runtime.logs.backlog import SEGMENT_BYTES, SEGMENT_LINES
from hostd.runtime.logs.logstore import LogStore
from hostd.runtime.logs.pacing import Pace
from hostd.runtime.pressure import Pressure
from hostd.runtime.spec import OutputSink

RECONNECT_S = 10.0
ACKNOWLEDGE_AFTER_S = 0.25
"""One acknowledgement covers the lines of this long."""

_encode = msgspec.msgpack.Encoder().encode
# Any: a union is no type that mypy accepts as an argument.
_News = Resumed | State | Ready | Output | Ended | Line | Used
_reports: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(Report)

Spawn = Callable[[Coroutine[Any, Any, None]], object]
_Control = CancelInput | PrintStacks | PauseInput | WithdrawInput | Stop | Kill


@dataclass(frozen=True, slots=True)
class RemoteUsage:
    """What a container used when its host told it last."""

    memory_bytes: int
    cpu_s: float
    pressure: Pressure
    told_at_s: float


async def run_step(peers: Peers, host_id: HostId, order: bytes, output: OutputSink) -> ImageId:
    """Run a build step on another host, and return the image of its files.

    Raises:
        ConnectionError: the host was lost or stops; other errors are the step's own.
    """
    channel = peers.open(host_id, RUN)
    try:
        channel.send_nowait(_encode(RunStep(order)))
        async for message in channel:
            match _reports.decode(message):
                case Line(stream, text, at_us):
                    output.line(stream, text, at_us)
                case Output(fields=[image]):
                    return ImageId(image.decode())
                case Exited(problem) if problem is not None:
                    raise from_problem(problem)
    except DaemonStoppedError as error:
        raise ConnectionError(f"host {host_id} stops") from error
    finally:
        channel.reset()
    raise ConnectionError(f"host {host_id} gave no result")


class RemoteContainer:
    """A container on another host; ``ContainerHandle`` of the scheduler."""

    def __init__(
        self,
        container_id: ContainerId,
        host_id: HostId,
        peers: Peers,
        function: FunctionDefinition,
        logs: LogStore | None = None,
    ) -> None:
        """``logs`` is the leader's log store; without one, no line is acknowledged."""
        self._logs = logs
        self._pace = Pace()
        self._new_lines = self._new_bytes = 0
        """So much has arrived since the last acknowledgement."""
        self.id = container_id
        self.host_id = host_id
        self.pid: int | None = None
        """On its own host."""
        self.was_refused = False
        """By its host, which stops."""
        self._peers = peers
        self._function = function
        self._usage: RemoteUsage | None = None
        self._channel: Channel | None = None
        self._is_left = False
        self._inputs: dict[int, tuple[float, RunnerInput]] = {}
        """Those without a last answer, and when they were sent."""
        self._inherited: dict[int, HeldInput] = {}
        """The same of an earlier leader."""
        self._broken: set[int] = set()
        """Streams that ran when a connection was lost."""
        self._listens = True
        """Not from the loss of the connection until its host has said which inputs it has."""
        self._unsent: list[_Control] = []
        """Other orders of that time."""
        self._logged_until_us = 0
        """The time of its last line that has arrived."""
        self._will_acknowledge = False

    def send_input(self, entry: RunnerInput) -> None:
        """Hand over an input."""
        self._inputs[entry.token] = asyncio.get_running_loop().time(), entry
        self._send(entry)

    def cancel_input(self, token: int) -> None:
        """Interrupt it, or keep it from starting."""
        self._send(CancelInput(token))

    def withdraw_input(self, token: int) -> bool:
        """Ask its host to decline an input. It is never certain that this comes in time."""
        if WithdrawInput(token) not in self._unsent:
            self._send(WithdrawInput(token))
        return False

    def print_stacks(self) -> None:
        """Ask its runner for its stacks."""
        self._send(PrintStacks())

    def pause_input(self, token: int, *, is_paused: bool) -> None:
        """Make a generator wait at its next ``yield``, or let it go on."""
        self._send(PauseInput(token, is_paused))

    def leave(self) -> None:
        """Let the next leader have it; nothing is told of it any more."""
        self._is_left = True
        if self._channel is not None:
            self._channel.reset()

    def stop(self, *, grace_s: float | None = None) -> None:
        """End it: SIGTERM, then SIGKILL."""
        self._send(Stop(grace_s))

    def kill(self) -> None:
        """End it at once."""
        self._send(Kill())

    def usage(self) -> RemoteUsage | None:
        """Return the container's usage, or None until its host has reported it."""
        return self._usage

    def pressure(self) -> Pressure | None:
        """Return the container's pressure, or None until its host has reported it."""
        if (usage := self._usage) is None:
            return None
        return usage.pressure._replace(age_s=time.monotonic() - usage.told_at_s)

    def _send(self, order: RunnerInput | _Control) -> None:
        if self._listens and self._channel is not None and not self._channel.is_broken:
            self._channel.send_nowait(_encode(order))
        elif not isinstance(order, RunnerInput):
            self._unsent.append(order)

    def launch(self, gpus: list[str]) -> None:
        """Send the order to start it, with these GPUs of its host.

        Raises:
            ConnectionError: the host cannot be reached.
        """
        self._open(Launch(self.id, self._function, gpus))

    def inherit(self, inputs: Sequence[HeldInput], logged_until_us: int = 0) -> None:
        """It has these inputs from an earlier leader; their times are on this host's clock.

        ``logged_until_us`` is the time of its last line in this host's log store.
        """
        self._logged_until_us = logged_until_us
        self._inherited = {each.token: each for each in inputs}

    def resume(self) -> None:
        """Go on with it, where nobody follows it.

        Raises:
            ConnectionError: the host cannot be reached.
        """
        self._listens = False
        self._open(Resume(self.id, self._logged_until_us))

    def _open(self, order: Launch | Resume) -> None:
        self._channel = self._peers.open(self.host_id, RUN)
        self._channel.send_nowait(_encode(order))

    async def follow(self, events: ContainerEvents) -> bool:
        """Pass on what its host tells, until it is gone; whether it was lost with its host."""
        lost = ConnectionError(
            f"host {self.host_id} was lost with container {self.id}", host_id=self.host_id
        )
        while self._channel is not None:
            try:
                async for message in self._channel:
                    report = _reports.decode(message)
                    if isinstance(report, Exited):
                        error = from_problem(report.problem) if report.problem is not None else None
                        events.container_exited(self.id, error, report.summary)
                        return False
                    if rest_s := self._take(report, events):
                        await asyncio.sleep(rest_s)
            except NotFoundError:  # The host began anew, or gave it up.
                break
            except DaemonStoppedError:
                self.was_refused = True
                break
            except ConnectionError:
                pass
            except Error as error:
                events.container_exited(self.id, error, str(error))
                return False
            except Exception as error:  # What a guest says must not end the leader.
                if not is_guest(self.host_id):
                    raise
                text = f"guest {self.host_id} sent a report that makes no sense: {error!r:.200}"
                events.container_exited(self.id, InternalError(text), text)
                return False
            finally:
                self._channel.reset()
            if self._is_left:
                return False
            self._channel = None
            await self._reach_again()
        events.container_exited(self.id, lost, "its host was lost")
        return True

    async def _reach_again(self) -> None:
        """Open another channel to it, if that is worth the wait."""
        streaming = streaming_methods(self._function.spec)
        self._broken = {t for t, (_, entry) in self._inputs.items() if entry.method in streaming}
        begun = [each.sent_us / 1e6 for each in self._inherited.values() if each.input_id]
        begun += [sent for token, (sent, _) in self._inputs.items() if token not in self._broken]
        if not begun:
            return
        patience_s = min(asyncio.get_running_loop().time() - min(begun), RECONNECT_S)
        try:
            await self._peers.wait_connected(self.host_id, timeout_s=patience_s)
            if not self._is_left:
                self.resume()
        except ConnectionError, TimeoutError:
            return

    def _catch_up(self, tokens: list[int], events: ContainerEvents) -> None:
        """Send what did not arrive, and give up what cannot be sent again."""
        self._listens = True
        for _, entry in self._inputs.values():
            if entry.token not in tokens and entry.token not in self._broken:
                self._send(entry)
        orders, self._unsent = self._unsent, []
        for order in orders:
            self._send(order)
        for token in self._broken.intersection(tokens):
            self.cancel_input(token)
        for token in self._broken.union(self._inherited).difference(tokens):
            self._pass_on(Output(token, "failed", [LOST], InputTimings()), events)

    def _take(self, report: _News, events: ContainerEvents) -> float:
        """Pass a report on, and return how long a flood of lines must rest after it."""
        if not isinstance(report, Line):
            self._pass_on(report, events)
            return 0.0
        began_s = time.thread_time()
        self._pass_on(report, events)
        self._new_lines += 1
        self._new_bytes += len(report.text)
        is_much = self._new_lines >= SEGMENT_LINES or self._new_bytes >= SEGMENT_BYTES
        if is_much and self._logs is not None:
            self._acknowledge_when_written(self._logs)
        return self._pace.rest_after(time.thread_time() - began_s)

    def _acknowledge_on_time(self, logs: LogStore) -> None:
        self._will_acknowledge = False
        self._acknowledge_when_written(logs)

    def _acknowledge_when_written(self, logs: LogStore) -> None:
        # The store says what it has: a line that the scheduler has dropped stays on its host.
        self._new_lines = self._new_bytes = 0
        logs.when_written(partial(self._acknowledge, logs.last_at_us(self.id)))

    def _acknowledge(self, until_us: int) -> None:
        if self._listens and self._channel is not None:  # Else ``Resume`` says it.
            self._channel.send_nowait(_encode(Acknowledge(until_us)))

    def _pass_on_line(self, line: Line, events: ContainerEvents) -> None:
        if self._is_left:  # It is the next leader's to store.
            return
        events.container_line(self.id, line.stream, line.text, line.at_us)
        self._logged_until_us = line.at_us
        if self._logs is not None and not self._will_acknowledge:
            self._will_acknowledge = True
            asyncio.get_running_loop().call_later(
                ACKNOWLEDGE_AFTER_S, self._acknowledge_on_time, self._logs
            )

    def _pass_on(self, report: _News, events: ContainerEvents) -> None:
        match report:
            case Output(token, status, _, timings) if token in self._broken:
                if status != "yield":
                    self._broken.remove(token)
                    self._pass_on(Output(token, "failed", [LOST], timings), events)
            case Output(token, status, fields, timings):
                if status != "yield":
                    self._inputs.pop(token, None)
                    self._inherited.pop(token, None)
                events.input_output(self.id, token, status, fields, timings)
            case Ended(token, timings):
                events.input_ended(self.id, token, timings)
            case Resumed(tokens):
                self._catch_up(tokens, events)
            case Line():
                self._pass_on_line(report, events)
            case State(state):
                events.container_state(self.id, state)
            case Ready(phases_us):
                events.container_ready(self.id, phases_us)
            case Used(pid, memory_bytes, cpu_s, runnable, held_bytes):
                self.pid = pid
                pressure = Pressure(cpu_s, runnable, held_bytes)
                self._usage = RemoteUsage(memory_bytes, cpu_s, pressure, time.monotonic())
