"""One container of a function, from the decision to start it until nothing of it is left.

    start (``allocation``) -> HELLO -> LOAD -> READY -> … -> end -> clean up

The life is one task. It waits for a *verdict*, the decision that the container must end, from
whoever is first: the container's own exit, a failed step of the start, the start's deadline, a
broken protocol, ``stop`` or ``kill``. Then the processes are ended, the owner is told once, and
what is left is removed in the background. A container of an earlier daemon (``survivors``) begins
ready, with the inputs that it has.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import shutil
import signal
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from hostd.agent.functions import web_hub
from hostd.agent.functions.blueprint import FunctionBlueprint
from hostd.agent.functions.ending import (
    Stage,
    Tail,
    Verdict,
    as_server_death,
    exit_error,
    with_tail,
)
from hostd.agent.functions.events import DECLINED, LOST, ContainerEvents
from hostd.agent.functions.function_spec import entrypoint_of, held_by, memory_limit_bytes, setup_of
from hostd.agent.functions.phases import PhaseTimer
from hostd.agent.functions.runner_link import Hello, Ready, RunnerLink, RunnerSocket
from hostd.agent.functions.survivors import (
    Notes,
    Survivor,
    generator_methods,
    server_methods,
    streaming_methods,
    web_methods,
)
from hostd.agent.functions.volume_gate import Answer, gate_for
from hostd.agent.functions.workshop import Workshop
from hostd.errors import (
    BlobMissingError,
    ConnectionError,
    ContainerExitedError,
    ContainerStartError,
    Error,
    ResourceExhaustedError,
    StorageFullError,
    TimeoutError,
    is_disk_full,
    unforeseen,
)
from hostd.ids import ContainerId
from hostd.log import get_logger
from hostd.model import (
    FunctionDefinition,
    HeldInput,
    InputTimings,
    OutputStatus,
    RunnerInput,
)
from hostd.runner import wire
from hostd.runner.wire import WITHDRAWN
from hostd.runtime import disk_use
from hostd.runtime.allocation import Workload
from hostd.runtime.attachments import Attached
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.logs.pacing import fullness_of
from hostd.runtime.network.gang_variables import gang_defaults, gang_variables
from hostd.runtime.network.refusals import GENERAL_HINT
from hostd.runtime.oci import oom_order
from hostd.runtime.patience import boot_id
from hostd.runtime.pressure import Pressure
from hostd.runtime.spec import ContainerExit, ContainerSpec, Usage

if TYPE_CHECKING:
    from hostd.agent.functions.template import Template
    from hostd.agent.functions.templates import Templates
    from hostd.fs import RootFS
    from hostd.runtime.container import Container

log = get_logger(__name__)

CLOSED_GRACE_S = 2.0
"""Between the end of the connection and the end of the process; after it the process is killed."""
FAILED_GRACE_S = 1.0
"""For a runner that could not load its function to end by itself."""


class FunctionContainer(Workload):
    """A container as its owner holds it. Methods run on the event loop and return at once."""

    def __init__(
        self,
        container_id: ContainerId,
        function: FunctionDefinition,
        events: ContainerEvents,
        workshop: Workshop,
        templates: Templates,
        gpus: Sequence[str] = (),
        survivor: Survivor | None = None,
    ) -> None:
        self.id = container_id
        self._function = function
        self._events = events
        self._shop = workshop
        self._templates = templates
        self._template: Template | None = None
        """Of which it is a copy."""
        self._is_creating = False
        self._allocation = workshop.allocations.hold(held_by(container_id, function, gpus))
        self.output = self
        self.is_full = fullness_of(events)
        self._answered: dict[int, HeldInput] = {}
        """The inputs whose last answer waits behind a flood of lines, or for a commit."""
        self._loop = asyncio.get_running_loop()
        self._survivor = survivor
        held = survivor.inputs if survivor is not None else None
        self._link = RunnerLink(self, workshop.clock, held, memory=workshop.memory)
        attachments = workshop.allocations.attachments
        self._gate = gate_for(self, self._link, attachments, function.spec.mounts)
        self._notes = Notes(workshop.run_dir / "ct" / container_id)
        self._streaming = streaming_methods(function.spec)
        self._web_methods = web_methods(function.spec)
        self.is_server = bool(self._web_methods)
        self._generator_methods = generator_methods(function.spec)
        self.generators: dict[int, HeldInput] = {}
        """The generators that run, with the ids that a next leader gets, but no next daemon."""
        self._wait_s = workshop.config.runtime.outlive_s
        self._paused_us: dict[int, int] = {}
        """This maps the token of each paused generator to the time at which its pause began."""
        self._is_congested = False
        self._socket: RunnerSocket | None = None
        self._web: socket.socket | None = None
        self._container: Container | None = None
        self._verdict: asyncio.Future[Verdict] = self._loop.create_future()
        self._tasks: asyncio.TaskGroup | None = None
        self._steps: list[asyncio.Task[None]] = []
        """Parts of the start that may still run; the verdict ends them."""
        self._timers: list[asyncio.TimerHandle] = []
        self._memory_limit_bytes = memory_limit_bytes(
            function, workshop.config.runtime.memory_default_mib
        )
        self._cancelled_early: list[int] = []
        self._tail = Tail()
        self._entrypoint: tuple[str, ...] = ()
        self._stage = Stage.PREPARING if survivor is None else Stage.READY
        self._is_reported = False
        self._phases = PhaseTimer(workshop.clock)

    # --- for the owner -------------------------------------------------------------------------

    @property
    def pid(self) -> int | None:
        """Of PID 1, on the host; None before there is one."""
        return self._container.pid if self._container is not None else None

    @property
    def container(self) -> Container | None:
        """The container below, for ``exec``; None before there is one."""
        return self._container

    @property
    def who(self) -> str:
        """For texts."""
        return f"container {self.id} of function {self._function.spec.name}"

    @property
    def held(self) -> Mapping[int, HeldInput]:
        """Its inputs without a last answer, by token."""
        return {**self._answered, **self._link.inputs} if self._answered else self._link.inputs

    def send_input(self, entry: RunnerInput) -> None:
        """Hand over an input; they are begun in this order. Also before it is ready.

        Raises:
            ResourceExhaustedError, PayloadTooLargeError: see RunnerLink.
        """
        if not self._is_reported:
            streams = entry.method in self._streaming
            is_request = entry.method in self._web_methods
            if self._gate is not None:
                self._gate.before_input(entry)
            try:
                self._link.send_input(entry, streams=streams, is_request=is_request)
            finally:
                if self._gate is not None:
                    self._gate.after_input()
            if entry.method in self._generator_methods:
                sent_us = self._link.inputs[entry.token].sent_us
                self.generators[entry.token] = HeldInput(entry.token, entry.input_id, sent_us)
            if self._wait_s and self._stage is Stage.READY and not streams:
                inputs = self._link.inputs
                self._notes.note(inputs, inputs[entry.token].sent_us)

    def cancel_input(self, token: int) -> None:
        """Interrupt it, or keep it from starting; an output follows in both cases."""
        if self._is_reported or not self._link.has_input(token):
            return
        # Should its caller ask again, with another daemon: not for this attempt.
        self._link.inputs[token] = msgspec.structs.replace(
            self._link.inputs[token], input_id="", is_request=False
        )
        if token in self.generators:
            self.generators[token] = self._link.inputs[token]
        self.note_inputs()
        if self._socket is None:
            self._cancelled_early.append(token)
        else:
            self._socket.mark_cancelled(token)
        # Earlier the signal would kill: the runner has no handler yet. It reads the cell first.
        if self._stage is Stage.READY and self._container is not None:
            self._container.signal(signal.SIGUSR1)

    def withdraw_input(self, token: int) -> bool:
        """Keep an input that was sent ahead from beginning; return whether that is certain."""
        if self._is_reported or self._socket is None or not self._link.has_input(token):
            return False
        # The order matters. A runner that answers the input before this one after the look at the
        # socket finds the mark in the cell, so it cannot begin this one.
        self._link.withdrawn.add(token)
        self._socket.mark_cancelled(token | WITHDRAWN)
        if not self._link.waits_behind_another(token):
            return False
        self.cancel_input(token)
        return True

    def print_stacks(self) -> None:
        """Ask the runner for its stacks."""
        if self._stage is Stage.READY and self._container is not None:
            self._container.signal(signal.SIGURG)

    def pause_input(self, token: int, *, is_paused: bool) -> None:
        """Make a generator wait at its next ``yield``, or let it go on."""
        self.discount_pauses()
        if is_paused and token in self.generators:
            self._paused_us[token] = self._shop.clock.monotonic_us()
        elif self._paused_us.pop(token, None) is None:
            return
        self._mark_paused()

    def set_congested(self, *, is_congested: bool) -> None:
        """Make all generators wait while the network to the leader is slower than they are."""
        self._is_congested = is_congested
        self._mark_paused()

    def _mark_paused(self) -> None:
        if self._socket is not None:
            pauses_all = self._is_congested or (self._gate is not None and self._gate.is_full)
            self._socket.mark_paused(self.generators if pauses_all else self._paused_us)

    def discount_pauses(self) -> None:
        """Move the start of paused generators on, from which a next leader counts their timeout."""
        now_us = self._shop.clock.monotonic_us()
        for token, since_us in self._paused_us.items():
            held = self.generators[token]
            sent_us = held.sent_us + now_us - since_us
            self.generators[token] = msgspec.structs.replace(held, sent_us=sent_us)
            self._paused_us[token] = now_us

    def stop(self, *, grace_s: float | None = None) -> None:
        """End it: SIGTERM, then SIGKILL. ``container_exited`` follows."""
        usual_s = self._shop.config.runtime.stop_grace_s
        self._decide(Verdict(grace_s=usual_s if grace_s is None else grace_s))

    def kill(self) -> None:
        """End it at once, also in the grace of a stop. ``container_exited`` follows."""
        self._decide(Verdict())
        if self._container is not None:
            self._container.kill()

    def usage(self) -> Usage | None:
        """What it uses now, or used last; None before there is a container."""
        return self._container.usage() if self._container is not None else None

    def pressure(self) -> Pressure | None:
        """What it asks of its host now; None while there is no container."""
        return self._container.pressure() if self._container is not None else None

    # --- its life ------------------------------------------------------------------------------

    async def live(self) -> None:
        """Run it from beginning to end; never raises, whatever happens to the container."""
        exited: ContainerExit | None = None
        if self._survivor is None:
            self._shop.under_way.begin(self.id)
        try:
            if self._survivor is not None:
                await self._guarded(self._take_over)
            async with asyncio.TaskGroup() as self._tasks:
                self._task(self._start if self._survivor is None else self._go_on)
                verdict = await self._verdict
                for step in self._steps:
                    step.cancel()
            exited = await self._allocation.stop(verdict.grace_s, ask_main=self._ask_to_end)
            if self._gate is not None:
                self._drain()
                await self._gate.finish()
            self._report(*self._explain(verdict, exited))
        except Exception as error:  # the root of a container's task: its owner must hear of the end
            log.exception("a container's task failed", container=self.id)
            self._report(
                unforeseen(error, f"{self.who} was lost: {error}"), "lost by a bug of hostd"
            )
        finally:
            for timer in self._timers:
                timer.cancel()
            self._shop.under_way.end(self.id)
            async with self._shop.clean_ups:
                await self._shop.under_way.wait_none()
                await self._clean_up()

    async def _guarded(self, step: Callable[[], Awaitable[None]]) -> None:
        """Do a part of the start; what it raises is the verdict."""
        try:
            await step()
        except Error as error:
            self._decide(Verdict(error=error, by_itself=True))
        except OSError as error:
            self._decide(Verdict(error=self._from_os(error), by_itself=True))

    def _from_os(self, error: OSError) -> Error:
        if is_disk_full(error):
            return StorageFullError(f"no space to start {self.who}")
        return ContainerStartError(f"{self.who} cannot be started: {error}")

    async def _start(self) -> None:
        """Bring it up, then wait for its end."""
        function, attachments = self._function, self._shop.allocations.attachments
        deadline = self._set_deadline()
        await self._shop.staged.wait()
        if attachments is not None:
            await attachments.check_environment(function)
        if function.spec.has_memory_snapshot:
            self._tell_creating()

            def set_waiting(is_waiting: bool) -> None:
                """A template has a deadline of its own, so that an ordinary start can follow."""
                nonlocal deadline
                deadline.cancel()
                self._phases.end("template")
                if not is_waiting:
                    deadline = self._set_deadline()

            self._template = await self._templates.start_copy(
                self._allocation, FunctionBlueprint(function, self._shop), self, set_waiting
            )
        if self._template is None:
            await self._allocation.start(setup_of(function), self)
        await self._wait_end()

    async def _wait_end(self) -> None:
        assert self._container is not None, self.id
        if self._function.spec.disk_mib:
            self._allocation.disk_mib = self._function.spec.disk_mib
            self._task(self._limit_disk)
        await self._container.wait()
        self._decide(Verdict(by_itself=True))

    async def _limit_disk(self) -> None:
        assert self._allocation.root is not None, self.id
        limit_mib = self._function.spec.disk_mib or 0
        used = await disk_use.wait_exceeded(self._allocation.root.upper, limit_mib * 2**20)
        raise ResourceExhaustedError(
            f"{self.who} was killed: it wrote {used / 2**20:.0f} MiB, ephemeral_disk={limit_mib}",
            hint="raise ephemeral_disk, delete temporary files, or write to a volume",
        )

    async def _take_over(self) -> None:
        """Get what an earlier daemon made; also when it shall end at once."""
        assert self._survivor is not None, self.id
        has_mounts = bool(self._function.spec.mounts)
        await self._allocation.adopt(self._survivor.container, self, has_mounts=has_mounts)

    async def _go_on(self) -> None:
        """Wait for its runner, then for its end."""
        assert self._container is not None, self.id
        io = self._shop.run_dir / "ct" / self.id / "io"
        self._shop.memory.show_in(io)  # Its runner looks there as soon as it is connected.
        self._listen(io)
        if self._cancelled_early:
            self._container.signal(signal.SIGUSR1)
        self._accept_all()
        await self._wait_end()

    # --- Workload ------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def start_turn(self) -> AsyncIterator[None]:
        """Only so many functions' containers start at a time."""
        async with self._shop.starts:
            self._phases.end("place")
            if not self._is_creating:
                self._events.container_state(self.id, "pulling")
            yield

    def on_mounted(self, root: RootFS) -> None:
        """Note the phases of the mount."""
        self._phases.end_parts(root.phases_us)

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        """The container that runs the runner."""
        self._tell_creating()
        spec = await finish_in_thread(lambda: self._prepare(root.path, attached))
        if (gang := self._function.gang) is None:
            return spec
        defaults = gang_defaults(gang, self.id, gpus=len(self._allocation.held.gpus))
        return replace(spec, env={**defaults, **spec.env, **gang_variables(gang, self.id)})

    def _tell_creating(self) -> None:
        if not self._is_creating:
            self._is_creating = True
            self._events.container_state(self.id, "creating")

    def on_created(self, container: Container) -> None:
        """Signals can reach the container."""
        self._container = container
        self._link.mask = container.mask

    async def run(self, container: Container) -> None:
        """Listen for the runner, and let it boot."""
        self._phases.end("runc_create")
        self._stage = Stage.BOOTING
        self._events.container_state(self.id, "starting")
        self._accept_all()
        await container.start()

    def _prepare(self, root: Path, attached: Attached) -> ContainerSpec:
        """In a thread: what reads or writes files."""
        shop, function = self._shop, self._function
        directory = shop.run_dir / "ct" / self.id / "io"
        if self._socket is None:  # Not again after a copy that has failed.
            self._listen(directory)
            shop.memory.show_in(directory)
        self._entrypoint = entrypoint_of(function, shop.images.manifest(function.layers[-1]).config)
        return shop.runner_spec(self.id, function, root, attached, directory)

    # --- its runner ----------------------------------------------------------------------------

    def _listen(self, directory: Path) -> None:
        """Make the sockets that its runner connects to: a few system calls on a tmpfs."""
        self._socket = RunnerSocket(directory, is_adopted=self._survivor is not None)
        spec = self._function.spec
        if spec.web is not None or any(each.web is not None for each in spec.methods):
            self._web = web_hub.listen(directory)
        for token in self._cancelled_early:
            self._socket.mark_cancelled(token)

    def _accept_all(self) -> None:
        self._task(self._accept)
        if self._web is not None:
            self._task(self._accept_web)

    async def _accept_web(self) -> None:
        assert self._web is not None, self.id
        wait = None if self._gate is None else self._gate.wait_committed
        await self._shop.web.serve(self._web, wait)

    async def _accept(self) -> None:
        assert self._socket is not None, self.id
        await self._socket.accept(self._link)

    async def _send_load(self) -> None:
        is_copy = self._template is not None
        self._link.send_load(await self._shop.load_of(self._function, is_copy=is_copy))

    # --- its end -------------------------------------------------------------------------------

    def _ask_to_end(self) -> None:
        self._link.end()
        if self._container is not None and self._container.has_several_programs():
            self._shop.saved.remove(self.id)  # It outlives its runner, so nobody may adopt it.

    def _decide(self, verdict: Verdict) -> None:
        if not self._verdict.done():
            self._verdict.set_result(verdict)
            if (attachments := self._shop.allocations.attachments) is not None:
                attachments.note_exiting(self.id)

    def _explain(self, verdict: Verdict, exited: ContainerExit | None) -> tuple[Error | None, str]:
        """The error for callers, and a few words for lists."""
        error = verdict.error
        if error is None and not verdict.by_itself:
            return None, "stopped on request"
        if exited is not None and (error is None or exited.oom or exited.shortage):
            error = exit_error(
                exited,
                who=self.who,
                stage=self._stage,
                tail=self._tail,
                limit_bytes=self._memory_limit_bytes,
            )
            if self._stage is Stage.READY and server_methods(self._function.spec):
                error = as_server_death(error, exited, who=self.who)
        assert error is not None, self.id
        if self._entrypoint and self._stage is Stage.BOOTING:
            error.hint = (
                f"the image's ENTRYPOINT {list(self._entrypoint)} must exec its arguments;"
                " image.entrypoint([]) clears it"
            )
        is_bus_error = exited is not None and exited.signal == signal.SIGBUS
        error = self._absence(os.strerror(errno.EIO) if is_bus_error else error.text) or error
        return error, error.text.splitlines()[0] if error.text else error.code

    def _absence(self, text: str) -> Error | None:
        """If the text tells of an I/O error: that content of the image was not to be had.

        The kernel gives programs EIO, or SIGBUS in mapped files, for what no host has.
        """
        root = self._allocation.root
        if root is None or os.strerror(errno.EIO) not in text:
            return None
        failure = self._shop.allocations.fs.fetch_failure(since=root)
        if failure is None:
            return None
        return BlobMissingError(
            f"{self.who} read a file of its image that cannot be had: {failure.text}",
            hint=failure.hint,
            **failure.fields,
        )

    def _report(self, error: Error | None, summary: str) -> None:
        if self._answered:
            self._drain()
        if not self._is_reported:
            self._is_reported = True
            self._allocation.release()
            self._events.container_exited(self.id, error, summary)

    async def _clean_up(self) -> None:
        """Remove everything; what cannot be removed is logged, and swept at the next start."""
        if self._socket is not None:
            self._socket.close()
        if self._web is not None:
            self._web.close()
        await self._allocation.close()
        self._shop.saved.remove(self.id)
        directory = self._shop.run_dir / "ct" / self.id
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)

    # --- phases and timers ---------------------------------------------------------------------

    def _call_later(self, delay_s: float, callback: Callable[[], None]) -> asyncio.TimerHandle:
        timer = self._loop.call_later(delay_s, callback)
        self._timers.append(timer)
        return timer

    def _task(self, step: Callable[[], Awaitable[None]]) -> None:
        if self._tasks is not None and not self._verdict.done():
            self._steps.append(self._tasks.create_task(self._guarded(step)))

    def _set_deadline(self) -> asyncio.TimerHandle:
        limit_s = self._function.spec.startup_timeout_s or self._function.spec.timeout_s
        return self._call_later(limit_s, lambda: self._on_deadline(limit_s))

    def _on_deadline(self, limit_s: float) -> None:
        if self._stage is Stage.READY:
            return
        error = TimeoutError(
            f"{self.who} was not ready within {limit_s:g} s, it was {self._stage.value}",
            hint="raise startup_timeout, or import less at the top of the module",
        )
        self._decide(Verdict(error=with_tail(error, self._tail), by_itself=True))

    # --- OutputSink ----------------------------------------------------------------------------

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        """A line of its output."""
        self._tail.add(text)
        if not self._is_reported:
            self._events.container_line(self.id, stream, text, at_us)

    # --- LinkEvents ----------------------------------------------------------------------------

    def link_hello(self, hello: Hello) -> None:
        """Its interpreter runs."""
        self._phases.end("boot", hello.connecting_us)
        self._phases.end("connect")
        if hello.protocol != str(wire.PROTOCOL_VERSION):
            text = f"{self.who} speaks runner protocol {hello.protocol!r}"
            self._decide(Verdict(error=ContainerStartError(text), by_itself=True))
            return
        self._stage = Stage.LOADING
        if self._function.spec.memory_mib and self._container is not None:
            oom_order.rank([(self._container.cgroup, self._function.spec.memory_mib)])
        self._events.container_state(self.id, "warming")
        self._task(self._send_load)

    def link_ready(self, ready: Ready) -> None:
        """Its function is loaded."""
        self._phases.end("fetch_code", ready.load_begun_us)
        if self._template is None:  # By this ``explain`` knows an ordinary start.
            self._phases.end("import", ready.load_done_us)
        self._phases.end("enter", ready.entered_us)
        self._stage = Stage.READY
        self._shop.under_way.end(self.id)
        self._when_drained(self._announce_ready)

    def _announce_ready(self) -> None:
        if not self._verdict.done():
            self._keep_for_others()
            self._events.container_ready(self.id, self._phases.phases_us)

    def _keep_for_others(self) -> None:
        """Let the next daemon find it."""
        if self._wait_s and self._container is not None:
            survivor = Survivor(
                boot_id=boot_id(),
                held=self._allocation.held,
                container=self._shop.allocations.runtime.keepsake(self._container),
                function=self._function,
                gpus=list(self._allocation.held.gpus),
                lib=os.path.realpath(self._shop.lib),
                template=self._template.keepsake() if self._template is not None else None,
            )
            self._shop.saved.write(survivor)
            self.note_inputs()

    def note_inputs(self) -> None:
        """Write down which inputs it has, if it may outlive us; called several times a second."""
        if self._wait_s and self._stage is Stage.READY and not self._verdict.done():
            self._notes.note_late(self._link.inputs)

    def link_back(self, protocol: str, lost: Sequence[int]) -> None:
        """Its runner has found this daemon."""
        if protocol != str(wire.PROTOCOL_VERSION):
            text = f"{self.who} speaks runner protocol {protocol!r}: hostd was upgraded"
            self._decide(Verdict(error=ConnectionError(text), by_itself=True))
            return
        for token in lost:
            self.link_output(token, "failed", [LOST], InputTimings())

    def link_load_failed(self, error: Error) -> None:
        """Its function cannot be loaded."""
        self._drain()
        error = self._absence(error.text) or error
        self._decide(Verdict(error=error, by_itself=True, grace_s=FAILED_GRACE_S))

    def link_output(
        self, token: int, status: OutputStatus, fields: Sequence[bytes], timings: InputTimings
    ) -> None:
        """It answers; first what it wrote until then."""
        if status != "yield" and (held := self._link.last_answered) and held.token == token:
            self._answered[token] = held
        pass_on = self.release_answer if self._gate is None else self._gate.pass_on
        self._when_drained(partial(pass_on, Answer(token, status, fields, timings)))

    def link_closed(self, violation: str | None) -> None:
        """Its runner is gone: usually its process too, in a moment."""
        if violation is not None:
            text = f"{self.who} was killed: its runner broke the protocol ({violation})"
            self._decide(Verdict(error=ContainerExitedError(text), by_itself=True))
        elif not self._verdict.done():
            text = f"{self.who} was killed: its runner closed the connection and did not end"
            verdict = Verdict(error=ContainerExitedError(text), by_itself=True)
            self._call_later(CLOSED_GRACE_S, lambda: self._decide(verdict))

    # --- GateOwner -----------------------------------------------------------------------------

    def announce_answer(self, answer: Answer) -> None:
        """Tell the leader that it can take another input."""
        if not self._is_reported:
            self._events.input_ended(self.id, answer.token, answer.timings)

    def decline_input(self, token: int, timings: InputTimings) -> None:
        """Let the leader run an input elsewhere."""
        self.release_answer(Answer(token, "failed", [DECLINED], timings))

    def note_fullness(self) -> None:
        """Pause its generators, or let them go on."""
        self._mark_paused()

    def release_answer(self, answer: Answer) -> None:
        """Pass an answer on to the leader."""
        token, status, fields, timings = answer
        if status != "yield":
            self._answered.pop(token, None)
        if status == "raised" and b"No route to host" in b"".join(fields[1:2]):
            self.notify(GENERAL_HINT)  # The caller may be gone before the refusal is read.
        if status == "raised" and (absence := self._absence(*map(bytes.decode, fields[1:2]))):
            self._decide(Verdict(error=absence, by_itself=True))
        elif not self._is_reported:
            self._events.input_output(self.id, token, status, fields, timings)
        if status != "yield":
            if token in self._paused_us:
                self.pause_input(token, is_paused=False)
            self.generators.pop(token, None)

    def _when_drained(self, callback: Callable[[], None]) -> None:
        if self._container is None:
            callback()
        else:
            self._container.when_output_drained(callback)

    def _drain(self) -> None:
        if self._container is not None:
            self._container.drain_output()
