"""The gangs of clustered functions. The engine knows rank 0 as their container, and no other.

``Ranks`` stands between the engine and the launcher. It hands each input to all ranks and rank 0's
answer back, is ready when all are, and has ended when all have: the end of one kills the others.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace

from hostd.agent.functions.events import ContainerEvents, is_lost
from hostd.agent.functions.survivors import is_exclusive
from hostd.clock import Clock, scaled
from hostd.errors import ConnectionError, ContainerExitedError, Error
from hostd.functions.ports import (
    ContainerHandle,
    ContainerLauncher,
    ContainerUsage,
    LogWriter,
    Survivor,
)
from hostd.ids import ContainerId
from hostd.model import ContainerInfo, FunctionDefinition, InputTimings, OutputStatus, RunnerInput
from hostd.runtime.pressure import Pressure
from hostd.scheduler.loop import Allocator
from hostd.scheduler.plan import Placement
from hostd.scheduler.request import AllocationRequest
from hostd.scheduler.timers import Timer, Timers

OTHERS_WAIT_S = 2.0
"""Rank 0's answer waits so long for the others: its caller may end the app, and them with it."""
RAISED_WAIT_S = scaled(10.0)
"""For rank 0 to answer after another rank has raised; it may wait for that one for ever."""


@dataclass(frozen=True, slots=True)
class GangParts:
    """What the gangs of a fleet share."""

    launcher: ContainerLauncher
    allocator: Allocator
    events: ContainerEvents
    clock: Clock
    timers: Timers
    logs: LogWriter | None
    members: dict[ContainerId, Ranks] = field(default_factory=dict)
    """Each rank, until its whole gang has ended."""


@dataclass(slots=True)
class _Input:
    """One whose answer the engine has not got."""

    running: set[ContainerId]
    answer: tuple[OutputStatus, Sequence[bytes], InputTimings] | None = None
    timer: Timer | None = None
    is_cancelled: bool = False

    def stop_timer(self) -> None:
        if self.timer is not None:
            self.timer.cancel()


def whole(survivors: Sequence[Survivor]) -> list[Survivor]:
    """Those that the engine can go on with: of a gang rank 0, if all its ranks are there."""
    there = {each.id for each in survivors}
    return [
        each
        for each in survivors
        if (gang := each.function.gang) is None
        or (gang.rank_of(each.id) == 0 and all(m.container_id in there for m in gang.members))
    ]


class Ranks:
    """One gang: the engine's ``ContainerHandle``, and the ``ContainerEvents`` of its ranks."""

    def __init__(self, parts: GangParts, function: FunctionDefinition) -> None:
        assert function.gang is not None, function.id
        self.gang = function.gang
        self.ids = [each.container_id for each in self.gang.members]
        self.handles: dict[ContainerId, ContainerHandle] = {}
        """Of those that have not ended."""
        self._parts = parts
        self._function = function
        self._unready = set(self.ids)
        self._inputs: dict[int, _Input] = {}
        self._is_retiring = False
        """Some rank begins no further inputs, so the whole gang must be replaced."""
        self._is_ending = False
        self._has_unsent = False
        """The engine has given it an input since it began to end."""
        self._error: Error | None = None
        self._summary = ""
        parts.members.update(dict.fromkeys(self.ids, self))
        if parts.logs is not None:
            for each in self.ids[1:]:
                parts.logs.begin(each, function.app_id, function.base_id)

    # --- for the fleet, which enters and releases rank 0 itself -----------------------------------

    def launch(self, request: AllocationRequest, placements: Sequence[Placement]) -> Ranks:
        """Start all ranks."""
        for each, placement in zip(self.ids, placements, strict=True):
            if each != self.ids[0]:
                self._parts.allocator.take(each, request, placement)
            self.handles[each] = self._parts.launcher.launch(each, self._function, self, placement)
        return self

    def resume(self, request: AllocationRequest) -> Ranks:
        """Go on with a gang that ``whole`` has found."""
        launcher = self._parts.launcher
        survivors = {each.id: each for each in launcher.survivors_of(self._function.id)}
        self._inputs = {held.token: _Input(set()) for held in survivors[self.ids[0]].inputs}
        for each in self.ids:
            for held in survivors[each].inputs:
                self._inputs.get(held.token, _Input(set())).running.add(each)
            self.handles[each] = launcher.resume(each, self)
            if each != self.ids[0]:
                gpus = tuple(survivors[each].gpus)
                placement = Placement(launcher.host_of(each), gpus, gang=self.gang.id)
                self._parts.allocator.adopt(each, request, placement, age_us=0)
        return self

    def leave(self) -> None:
        """Let the next scheduler have them."""
        handles, self.handles = self.handles, {}
        for each in handles:
            self._parts.launcher.leave(each, self)
            self._release(each)
        self._forget()

    def infos(self, first: ContainerInfo) -> list[ContainerInfo]:
        """Its ranks as ``hostctl ps`` shows them, from rank 0's."""
        found = []
        for rank, member in enumerate(self.gang.members):
            handle = self.handles.get(member.container_id)
            usage = handle.usage() if handle is not None else None
            own = {
                "id": member.container_id,
                "host_id": member.host_id,
                "pid": handle and handle.pid,
            }
            used = {"memory_bytes": usage and usage.memory_bytes, "cpu_s": usage and usage.cpu_s}
            found.append(replace(first, gang_id=self.gang.id, rank=rank, **own, **used))
        return found

    def _release(self, container_id: ContainerId) -> None:
        parts = self._parts
        if container_id != self.ids[0]:
            parts.launcher.gone(container_id)
            parts.allocator.release(container_id)
            if parts.logs is not None:
                parts.logs.end(container_id)

    def _forget(self) -> None:
        for each in self._inputs.values():
            each.stop_timer()
        self._inputs.clear()
        for container_id in self.ids:
            del self._parts.members[container_id]

    # --- ContainerHandle -----------------------------------------------------------------------

    @property
    def pid(self) -> int | None:
        """Return the pid of rank 0."""
        return first.pid if (first := self.handles.get(self.ids[0])) is not None else None

    def usage(self) -> ContainerUsage | None:
        """Return the usage of rank 0."""
        return first.usage() if (first := self.handles.get(self.ids[0])) is not None else None

    def pressure(self) -> Pressure | None:
        """Return the pressure of rank 0."""
        return first.pressure() if (first := self.handles.get(self.ids[0])) is not None else None

    def send_input(self, entry: RunnerInput) -> None:
        """Hand it to all ranks; a web request to rank 0 alone."""
        if self._is_ending:
            self._has_unsent = True
            return
        spec = self._function.spec
        is_web = spec.web or any(each.web for each in spec.methods if each.name == entry.method)
        self.handles[self.ids[0]].send_input(entry)
        self._inputs[entry.token] = _Input(set(self.ids[:1] if is_web else self.ids))
        try:
            for each in () if is_web else self.ids[1:]:
                self.handles[each].send_input(entry)
        except Error as error:
            self._fail(ContainerExitedError(f"a rank is too far behind rank 0: {error.text}"))

    def cancel_input(self, token: int) -> None:
        """Interrupt it everywhere. The answer comes when all have let go, or the engine kills."""
        if (found := self._inputs.get(token)) is not None:
            found.is_cancelled = True
            found.stop_timer()
            for each in found.running & self.handles.keys():
                self.handles[each].cancel_input(token)

    def withdraw_input(self, _token: int) -> bool:
        """Return False, because a gang begins each input at once."""
        return False

    def print_stacks(self) -> None:
        """Ask rank 0, whose answer counts."""
        if (first := self.handles.get(self.ids[0])) is not None:
            first.print_stacks()

    def pause_input(self, token: int, *, is_paused: bool) -> None:
        """Pause or resume the generator of rank 0, whose values are the answer."""
        if (first := self.handles.get(self.ids[0])) is not None:
            first.pause_input(token, is_paused=is_paused)

    def stop(self, *, grace_s: float | None = None) -> None:
        """End all: SIGTERM, then SIGKILL."""
        self._is_ending = True
        for handle in self.handles.values():
            handle.stop(grace_s=grace_s)

    def kill(self) -> None:
        """End all at once."""
        self._is_ending = True
        for handle in self.handles.values():
            handle.kill()

    def _fail(self, error: Error) -> None:
        if not self._is_ending:
            self._error, self._summary = error, error.text
            self.stop()

    # --- ContainerEvents -----------------------------------------------------------------------

    def container_state(self, container_id: ContainerId, state: str) -> None:
        """That of rank 0 counts."""
        if container_id == self.ids[0]:
            self._parts.events.container_state(container_id, state)

    def container_ready(self, container_id: ContainerId, phases_us: Mapping[str, int]) -> None:
        """The gang is, with the last rank."""
        self._unready.discard(container_id)
        if not self._unready and not self._is_ending:
            self._parts.events.container_ready(self.ids[0], phases_us)

    def container_line(
        self, container_id: ContainerId, stream: str, text: bytes, at_us: int
    ) -> None:
        """Each rank has a log of its own."""
        self._parts.events.container_line(container_id, stream, text, at_us)

    def input_output(
        self,
        container_id: ContainerId,
        token: int,
        status: OutputStatus,
        fields: Sequence[bytes],
        timings: InputTimings,
    ) -> None:
        """Rank 0's is the answer. What another rank raises goes to its log."""
        found, is_first = self._inputs.get(token), container_id == self.ids[0]
        self._is_retiring = self._is_retiring or timings.is_retiring
        if status == "raised" and not is_first:
            self._raised(container_id, found, fields)
        if found is None or (status == "yield" and not is_first):
            return
        if status == "yield":
            self._parts.events.input_output(container_id, token, status, fields, timings)
            return
        if is_lost(status, fields) and len(found.running) > 1:
            self._fail(ConnectionError(f"an input was lost on its way to {container_id}"))
            return
        found.running.discard(container_id)
        if is_first:
            found.answer = status, fields, timings
            found.stop_timer()
        if not found.running:
            self._answer(token)
        elif is_first and not found.is_cancelled:
            found.timer = self._parts.timers.call_later(OTHERS_WAIT_S, partial(self._answer, token))

    def input_ended(self, container_id: ContainerId, token: int, timings: InputTimings) -> None:
        """Ignore it: a gang takes its next input when all ranks have committed."""

    def _raised(
        self, container_id: ContainerId, found: _Input | None, fields: Sequence[bytes]
    ) -> None:
        lines, now_us = bytes(fields[2]).splitlines(), self._parts.clock.wall_us()
        for number, line in enumerate(lines):
            self.container_line(container_id, "stderr", line, now_us + number)
        if found is not None and not (found.answer or found.timer or found.is_cancelled):
            kind, text = (bytes(each[:1_000]).decode(errors="replace") for each in fields[:2])
            kind = kind.partition("\0")[0]
            error = ContainerExitedError(
                f"rank {self.ids.index(container_id)} of {self._function.spec.name} raised {kind}:"
                f" {text}; rank 0 did not end within {RAISED_WAIT_S:g} s, so all were killed"
            )
            found.timer = self._parts.timers.call_later(RAISED_WAIT_S, partial(self._fail, error))

    def _answer(self, token: int) -> None:
        found = self._inputs.pop(token)
        found.stop_timer()
        assert found.answer is not None, token
        if found.running and found.answer[0] != "ok" and not self._is_ending:
            self._summary = "rank 0 has failed, and the others may wait for it"
            self.stop()
        status, fields, timings = found.answer
        timings = dataclasses.replace(timings, is_retiring=self._is_retiring)
        self._parts.events.input_output(self.ids[0], token, status, fields, timings)

    def container_exited(
        self, container_id: ContainerId, error: Error | None, summary: str
    ) -> None:
        """The gang has, with the last rank."""
        if self.handles.pop(container_id, None) is None:
            return
        self._release(container_id)
        # One that only missed its peer may be heard of before that one.
        if not self._summary or (isinstance(self._error, ConnectionError) and error is not None):
            self._error, self._summary = error, f"rank {self.ids.index(container_id)}: {summary}"
        if not self._is_ending:
            self.stop()
        if self.handles:
            return
        for token in [key for key, each in self._inputs.items() if each.answer is not None]:
            self._answer(token)
        error = None if self._has_unsent and not self._inputs else self._error
        if (
            error is not None
            and "host_id" in error.fields
            and not is_exclusive(self._function.spec)
        ):
            error = ConnectionError(error.text)  # Its host is not waited for: the others are dead.
        self._forget()
        self._parts.events.container_exited(self.ids[0], error, self._summary)
