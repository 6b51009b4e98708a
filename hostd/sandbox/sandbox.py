"""One running sandbox: its commands, its time limits, and what ends it."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import TypeVar

from hostd.agent.entry.files import Files
from hostd.agent.entry.journal import Command, Journal
from hostd.agent.entry.process import SandboxProcess, time_left_s
from hostd.errors import (
    ConflictError,
    NotFoundError,
    ResourceExhaustedError,
)
from hostd.ids import ImageId, new_id
from hostd.model import (
    ImageConfig,
    ProcessRequest,
    SandboxRequest,
    Tunnel,
    VolumeMount,
)
from hostd.runtime import Container, ContainerSpec, ExecProcess
from hostd.runtime.allocation import Allocation
from hostd.runtime.shim import Shim
from hostd.runtime.spec import Isolation
from hostd.runtime.streams import Pipes
from hostd.sandbox.mounts import Mounts
from hostd.sandbox.policy import NetworkPolicy

T = TypeVar("T")

TIMED_OUT, TERMINATED = 124, 137
"""Return codes of a sandbox that did not end by itself."""
PROCESSES_MAX = 256
"""Running at a time in one sandbox."""
ENDED_PROCESSES_MAX = 32
"""Whose output is kept; a client reads it soon after the end."""
GATES_MAX = 16
"""Ports of one sandbox with connect tokens: as many as it may have tunnels of a kind."""


@dataclass(frozen=True, slots=True)
class Ending:
    """Why a sandbox ended."""

    returncode: int
    reason: str


class Sandbox:
    """A running sandbox."""

    def __init__(
        self,
        allocation: Allocation,
        request: SandboxRequest,
        image: ImageId,
        config: ImageConfig,
        isolation: Isolation,
        shim: Shim,
    ) -> None:
        self._shim = shim
        self.id = allocation.id
        self.allocation = allocation
        self.request = request
        self.image = image
        self.config = config
        self.isolation: Isolation = isolation
        self.container: Container | None = None
        self.main: SandboxProcess | None = None
        """Its own command, when it has one."""
        self.processes: OrderedDict[str, SandboxProcess] = OrderedDict()
        self.ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.gone = asyncio.Event()
        self.tunnels: list[Tunnel] = []
        self.policy: NetworkPolicy | None = None
        """None: it has no network."""
        self.key = secrets.token_bytes(32)
        """Signs its connect tokens."""
        self.changing = asyncio.Lock()
        """Held by who adds to what its end must remove; the end waits for it."""
        self.gates: dict[int, Tunnel] = {}
        self.files: Files | None = None
        self.mounts: Mounts | None = None
        self.spec: ContainerSpec | None = None
        """With all its volumes, also those that ``mounts`` has."""
        self.own_streams: frozenset[str] = frozenset()
        """What its container had open before any ``exec``; see ``snapshots``."""
        self.deadline_s = 0.0
        """On the monotonic clock, once it lives."""
        self.keep: Callable[[Sandbox], None] = lambda _: None
        """Tells the next daemon of it."""
        self.notes: list[str] = []
        """What its creator should know about its start."""
        self._ending: asyncio.Future[Ending] = asyncio.get_running_loop().create_future()
        self._idle: asyncio.TimerHandle | None = None
        self._tasks: asyncio.TaskGroup | None = None

    @property
    def may_shift(self) -> bool:
        """Whether it gets a user namespace where this host can give one.

        gVisor is stronger. Directories of the host and buckets keep the owners that they have, and
        its root would be a stranger to them.
        """
        foreign = any(not isinstance(each, VolumeMount) for each in self.request.mounts)
        return self.isolation == "oci" and not foreign

    @property
    def is_command_first(self) -> bool:
        """Whether its container starts with its command, and not with an init that only waits."""
        return self.request.memory_snapshots and bool(self.request.args)

    def end(self, returncode: int, reason: str) -> None:
        """Let it end; the first reason counts."""
        if not self._ending.done():
            self._ending.set_result(Ending(returncode, reason))

    def changed(self) -> None:
        """Something is different that the next daemon must know."""
        if self.ready.done() and not self._ending.done():
            self.keep(self)

    def touch(self) -> None:
        """Somebody uses it: its idle time begins anew."""
        if self._idle is not None:
            self._idle.cancel()
        limit_s = self.request.idle_timeout_s
        if limit_s is not None:
            loop = asyncio.get_running_loop()
            self._idle = loop.call_later(limit_s, self._on_idle, limit_s)

    def _on_idle(self, limit_s: float) -> None:
        if any(each.returncode is None for each in self.processes.values()):
            self.touch()
        else:
            self.end(TIMED_OUT, f"idle for {limit_s:g} s")

    def running(self) -> Container:
        """Its container.

        Raises:
            ConflictError: it has ended.
        """
        if self.container is None or self._ending.done():
            raise ConflictError(f"sandbox {self.id} has ended")
        return self.container

    def networked(self) -> NetworkPolicy:
        """Its network policy.

        Raises:
            ConflictError: it has ended, or has no network.
        """
        self.running()
        if self.policy is None:
            raise ConflictError(
                f"sandbox {self.id} has no network",
                hint="instead of block_network, begin with outbound_cidr_allowlist=[]",
            )
        return self.policy

    async def gate(self, port: int, new: AbstractAsyncContextManager[Tunnel]) -> Tunnel:
        """Where connect tokens for a port are taken; ``new`` is entered if there is no such place.

        Raises:
            ConflictError: it has ended.
            ResourceExhaustedError: it has GATES_MAX.
        """
        async with self.changing:
            self.running()
            if port not in self.gates:
                if len(self.gates) >= GATES_MAX:
                    raise ResourceExhaustedError(
                        f"sandbox {self.id} has connect tokens for {GATES_MAX} ports already"
                    )
                self.gates[port] = await self.allocation.stack.enter_async_context(new)
                self.changed()
            return self.gates[port]

    async def with_mounts(self, work: Callable[[Mounts], Awaitable[T]]) -> T:
        """Do something with its mounts, alone and to its end, also if the client goes.

        Raises:
            ConflictError: it has ended.
        """

        async def alone() -> T:
            async with self.changing:
                self.running()
                self.touch()
                assert self.mounts is not None, self.id
                try:
                    return await work(self.mounts)
                finally:
                    self.changed()

        return await asyncio.shield(alone())

    async def exec(self, request: ProcessRequest) -> SandboxProcess:
        """Start a command.

        Raises:
            ConflictError: the sandbox has ended.
            ResourceExhaustedError: PROCESSES_MAX run.
            ContainerStartError: there is no such program.
        """
        container = self.running()
        self.touch()
        if sum(each.returncode is None for each in self.processes.values()) >= PROCESSES_MAX:
            raise ResourceExhaustedError(f"sandbox {self.id} runs {PROCESSES_MAX} commands already")
        size = (request.rows, request.columns) if request.tty else None
        process_id = new_id("pr")
        name = f"{self.id}/{process_id}/process"
        made = await container.exec(
            request.args, env=request.env, cwd=request.workdir, tty=size, lasts_as=name
        )
        if self._tasks is None or self._ending.done():
            await made.close()
            raise ConflictError(f"sandbox {self.id} has ended")
        process = self._add(process_id, request, made)
        self._tasks.create_task(process.live(), name=f"process {process.id}")
        return process

    def take_first_process(self, container: Container, pipes: Pipes) -> None:
        """Before ``live``, if ``is_command_first``."""
        process_id = new_id("pr")
        made = container.first_process(pipes, f"{self.id}/{process_id}/process")
        self.main = self._add(process_id, ProcessRequest(args=self.request.args), made)

    def _add(self, process_id: str, request: ProcessRequest, made: ExecProcess) -> SandboxProcess:
        deadline_s = None if request.timeout_s is None else time.monotonic() + request.timeout_s
        is_piped = request.stdout == "pipe", request.stderr == "pipe"
        journal = Journal.new(
            Command(id=process_id, args=request.args, deadline_s=deadline_s, is_piped=is_piped)
        )
        self._shim.hold(f"{self.id}/{process_id}", [journal.fd])
        process = SandboxProcess(journal, made)
        self._keep(process)
        return process

    def _keep(self, process: SandboxProcess) -> None:
        self.processes[process.id] = process
        ended = [key for key, each in self.processes.items() if each.returncode is not None]
        for key in ended[:-ENDED_PROCESSES_MAX]:
            del self.processes[key]
            self._shim.drop(f"{self.id}/{key}")

    def process(self, process_id: str) -> SandboxProcess:
        """One of its commands; ``main`` is its own.

        Raises:
            NotFoundError: there is none of this id (any more).
        """
        if not self._ending.done():
            self.touch()
        found = self.main if process_id == "main" else self.processes.get(process_id)
        if found is None:
            raise NotFoundError(f"sandbox {self.id} has no command {process_id} (any more)")
        return found

    async def live(self, container: Container) -> Ending:
        """Run its command, and the others, until something ends it."""
        self.container = container
        timeout_s = self.request.timeout_s
        loop = asyncio.get_running_loop()
        reason = f"its time of {timeout_s:g} s is over"
        self.deadline_s = self.deadline_s or time.monotonic() + timeout_s
        timer = loop.call_later(time_left_s(self.deadline_s), self.end, TIMED_OUT, reason)
        try:
            async with asyncio.TaskGroup() as self._tasks:
                self._tasks.create_task(self._watch(container))
                dns = self._tasks.create_task(self.policy.serve_dns()) if self.policy else None
                for process in self.processes.values():  # The first, or of an earlier daemon.
                    self._tasks.create_task(process.live(), name=f"process {process.id}")
                if self.request.args and self.main is None and not self._ending.done():
                    command = ProcessRequest(args=self.request.args, tty=self.request.tty)
                    self.main = await self.exec(command)
                if self.main is not None:
                    self._tasks.create_task(self._follow(self.main))
                self.touch()
                self.ready.set_result(None)
                self.changed()
                ending = await asyncio.shield(self._ending)
                container.kill()
                if dns is not None:
                    dns.cancel()
        finally:
            timer.cancel()
            if self._idle is not None:
                self._idle.cancel()
        async with self.changing:
            return ending

    async def _watch(self, container: Container) -> None:
        """When an init ends that only waits, something killed the whole container."""
        ended = await container.wait()
        if ended.shortage is not None or ended.is_host_oom:
            self.end(TERMINATED, f"it {ended.describe()}")
        elif ended.oom or not self.is_command_first:
            self.end(TERMINATED, "out of memory" if ended.oom else "its container was killed")

    async def _follow(self, main: SandboxProcess) -> None:
        status = await main.wait()
        if self.container is None or self.container.shortage is None:  # Else ``_watch`` says why.
            self.end(status, "its command ended")
