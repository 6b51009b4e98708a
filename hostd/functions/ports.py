"""What the scheduler needs from others, and what it offers to the API, as protocols.

Everything here is called on the daemon's event loop and must not block. The launcher and the log
store live in ``hostd.runtime``; the sinks are the API's client streams.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from hostd.agent.functions.events import ContainerEvents
from hostd.ids import CallId, ContainerId, FunctionId, HostId
from hostd.model import (
    ContainerEvent,
    FunctionDefinition,
    HeldInput,
    LogLine,
    OutputStatus,
    RunnerInput,
)
from hostd.runtime.pressure import Pressure
from hostd.scheduler.plan import Placement


class CallSink(Protocol):
    """Where the results of a call go."""

    def outputs(
        self, call_id: CallId, index: int, status: OutputStatus, fields: Sequence[bytes]
    ) -> None:
        """One result, or one value of a generator. Never after ``done``."""

    def done(
        self,
        call_id: CallId,
        problem: dict[str, object] | None,
        phases_us: dict[str, int],
        start: str | None,
    ) -> None:
        """The call has ended; exactly once. ``problem``: it did not run to its end, and why."""


class AppSink(Protocol):
    """Where the logs and the progress of an app go."""

    def log(self, line: LogLine, app: str) -> None:
        """A line that one of the app's containers wrote."""

    def container(self, event: ContainerEvent) -> None:
        """A container of the app changed its state."""


class LogWriter(Protocol):
    """Where log lines are kept."""

    def begin(self, ident: str, app_id: str, function_id: str = "") -> None:
        """An app, container or call exists now: its log may be read and followed."""

    def note_nested(self, call_id: str, origin: str, parent_id: str) -> None:
        """Add a call that begins to the runs that are being read, if its parent belongs to them."""

    def append(self, line: LogLine, app_id: str) -> None:
        """Keep a line. Must not raise: a full disk loses lines, not containers."""

    def end(self, ident: str) -> None:
        """No more lines of this app, container or call will come."""


class ContainerUsage(Protocol):
    """What a container uses now."""

    @property
    def memory_bytes(self) -> int:
        """Resident memory and page cache charged to it."""

    @property
    def cpu_s(self) -> float:
        """Processor time since it was started."""


class ContainerHandle(Protocol):
    """A container as the launcher hands it out. Calls on one that has ended do nothing."""

    @property
    def pid(self) -> int | None:
        """Of its first process, on the host; None before there is one."""

    def send_input(self, entry: RunnerInput) -> None:
        """Hand over an input; inputs are begun in this order."""

    def cancel_input(self, token: int) -> None:
        """Interrupt it, or keep it from starting; an output follows in both cases."""

    def withdraw_input(self, token: int) -> bool:
        """Keep an input that was sent ahead from beginning; return whether that is certain.

        Otherwise its output follows: ``DECLINED``, or its result if it has begun.
        """

    def print_stacks(self) -> None:
        """Let its runner print the stacks of its threads to standard error, and go on."""

    def pause_input(self, token: int, *, is_paused: bool) -> None:
        """Make a generator wait at its next ``yield``, or let it go on."""

    def stop(self, *, grace_s: float | None = None) -> None:
        """End it: SIGTERM, then SIGKILL. ``container_exited`` follows."""

    def kill(self) -> None:
        """End it at once. ``container_exited`` follows."""

    def pressure(self) -> Pressure | None:
        """What it asks of its host's cores and memory; None if that is not known."""

    def usage(self) -> ContainerUsage | None:
        """None when it has none yet, or no more."""


class Survivor(Protocol):
    """A ready container that nobody follows: its scheduler, or its daemon, is gone."""

    @property
    def id(self) -> ContainerId:
        """Of the container."""

    @property
    def function(self) -> FunctionDefinition:
        """What it runs."""

    @property
    def gpus(self) -> Sequence[str]:
        """Ids of those that it has."""

    @property
    def inputs(self) -> Sequence[HeldInput]:
        """Those that it runs, and those whose answers wait."""


class ContainerLauncher(Protocol):
    """Starts containers."""

    def launch(
        self,
        container_id: ContainerId,
        function: FunctionDefinition,
        events: ContainerEvents,
        placement: Placement,
    ) -> ContainerHandle:
        """Begin to start one; returns at once. What fails is told by ``container_exited``."""

    def host_of(self, container_id: ContainerId) -> HostId:
        """Where a container runs that has not ended."""

    def address_of(self, host_id: HostId) -> str:
        """Where the ranks of a gang reach a host."""

    def gone(self, container_id: ContainerId) -> None:
        """A container has ended, or was left; once."""

    def surviving_functions(self) -> Sequence[FunctionDefinition]:
        """Return what each container runs that goes on without a scheduler."""

    def survivors_of(self, function_id: FunctionId) -> Sequence[Survivor]:
        """Those of this function."""

    def has_unheard_hosts(self) -> bool:
        """Return whether a connected host has not said yet which containers it has."""

    def leave(self, container_id: ContainerId, follower: ContainerEvents) -> None:
        """Let it go on for the next scheduler, or end it; nothing is told of it any more."""

    def resume(self, container_id: ContainerId, events: ContainerEvents) -> ContainerHandle:
        """Go on with one of ``survivors_of``: it keeps its inputs, and answers them under the same
        tokens. What fails is told by ``container_exited``."""


class HostLauncher(Protocol):
    """Starts containers on one host."""

    @property
    def survivors(self) -> Mapping[ContainerId, Survivor]:
        """Those that are on this host."""

    def leave(self, container_id: ContainerId, follower: ContainerEvents) -> None:
        """Let it go on for the next scheduler, or end it; nothing is told of it any more."""

    def resume(self, container_id: ContainerId, events: ContainerEvents) -> ContainerHandle:
        """As ``ContainerLauncher.resume``."""

    def launch(
        self,
        container_id: ContainerId,
        function: FunctionDefinition,
        events: ContainerEvents,
        *,
        gpus: Sequence[str] = (),
    ) -> ContainerHandle:
        """As ``ContainerLauncher.launch``, with these GPUs of the host."""
