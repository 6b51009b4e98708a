"""One running sandbox: what it has besides its commands, and when it is idle."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, NamedTuple

from hostd.agent.attempt import HostParts
from hostd.agent.entry.files import Files
from hostd.agent.entry.interactive import TIMED_OUT, InteractiveAttempt
from hostd.agent.entry.overflow import OverflowSpace
from hostd.agent.entry.process import LastingCommand
from hostd.agent.saved_state import SavedContainer
from hostd.errors import ConflictError, ResourceExhaustedError
from hostd.ids import ImageId, new_id
from hostd.model import ImageConfig, ProcessRequest, SandboxRequest, Tunnel, VolumeMount
from hostd.model.allocations import HeldAllocation
from hostd.runtime import Container, ContainerSpec
from hostd.runtime.logs.lines import Recorder
from hostd.runtime.spec import Isolation
from hostd.runtime.streams import Pipes
from hostd.sandbox.mounts import Mounts
from hostd.sandbox.policy import NetworkPolicy

GATES_MAX = 16
"""Ports of one sandbox with connect tokens: as many as it may have tunnels of a kind."""


class Keeper(NamedTuple):
    """The steps of a sandbox that need the daemon's other parts; ``service.py`` supplies them."""

    open: Callable[[Sandbox], Awaitable[Container]]
    """Starts the container, or adopts it if an earlier daemon has started it."""
    save: Callable[[Sandbox], None]
    overflow_space: OverflowSpace


class Sandbox(InteractiveAttempt):
    """A running sandbox."""

    def __init__(
        self,
        parts: HostParts,
        keeper: Keeper,
        held: HeldAllocation,
        request: SandboxRequest,
        image: ImageId,
        *,
        saved: SavedContainer | None = None,
    ) -> None:
        super().__init__(parts, held, saved, overflow_space=keeper.overflow_space)
        self.request = request
        self.image = image
        self.config = ImageConfig()
        self.isolation: Isolation = "oci"
        self.tunnels: list[Tunnel] = []
        self.policy: NetworkPolicy | None = None
        """None: it has no network."""
        self.key = secrets.token_bytes(32)
        """Signs its connect tokens."""
        self.gates: dict[int, Tunnel] = {}
        self.files: Files | None = None
        self.mounts: Mounts | None = None
        self.spec: ContainerSpec | None = None
        """With all its volumes, also those that ``mounts`` has."""
        self.own_streams: frozenset[str] = frozenset()
        """What its container had open before any ``exec``; see ``snapshots``."""
        self.notes: list[str] = []
        """What its creator should know about its start."""
        self._keeper = keeper
        self._idle: asyncio.TimerHandle | None = None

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

    def notify(self, text: str) -> None:
        """Keep a notice for the reply to the sandbox's creator, and log it."""
        self.notes.append(text)
        self.say(text)

    def touch(self) -> None:
        """Somebody uses it: its idle time begins anew."""
        if self._idle is not None:
            self._idle.cancel()
        limit_s = self.request.idle_timeout_s
        if limit_s is not None and self.ending is None:
            loop = asyncio.get_running_loop()
            self._idle = loop.call_later(limit_s, self._on_idle, limit_s)

    def _on_idle(self, limit_s: float) -> None:
        if not self.started.is_set() or self.commands.running_count:
            self.touch()
        else:
            self.end(TIMED_OUT, f"idle for {limit_s:g} s", "timed_out")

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

    async def with_mounts[T](self, work: Callable[[Mounts], Awaitable[T]]) -> T:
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

    async def exec(self, request: ProcessRequest) -> LastingCommand:
        """Start a command, which counts as use."""
        self.touch()
        return await super().exec(request)

    def process(self, process_id: str) -> LastingCommand:
        """Return one of its commands, which counts as use."""
        self.touch()
        return super().process(process_id)

    def has_unread_results(self) -> bool:
        """Return whether a client may still come for a result, although the sandbox has ended."""
        return self.commands.has_unread()

    def take_first_process(self, container: Container, pipes: Pipes) -> None:
        """Make PID 1 its own command, if ``is_command_first``."""
        request = ProcessRequest(args=self.request.args)
        self.main = self.commands.take_first_process(container, new_id("pr"), request, pipes)

    async def _open_container(self) -> Container:
        return await self._keeper.open(self)

    def _save(self) -> None:
        self._keeper.save(self)

    def _main_request(self) -> ProcessRequest | None:
        request = self.request
        return ProcessRequest(args=request.args, tty=request.tty) if request.args else None

    def _time_limit(self) -> tuple[float, str]:
        return self.request.timeout_s, f"its time of {self.request.timeout_s:g} s is over"

    def _on_main(self, main: LastingCommand) -> None:
        """Copy the output of the sandbox's own command to its log."""
        assert self.container is not None, self.id
        bytes_max = self._parts.config.runtime.log_bytes_max
        mask = self.container.mask
        recorder = Recorder(self.log, clock=self._parts.clock, bytes_max=bytes_max, mask=mask)
        recorder.keep_in(
            self.container.bundle, "main-", logged_until_us=self.log.inherited_until_us
        )
        main.record_in(recorder)

    def _helpers(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self._count_idle_time(), *([self.policy.serve_dns()] if self.policy else [])]

    async def _count_idle_time(self) -> None:
        await self.started.wait()
        self.touch()
        try:
            await asyncio.Event().wait()
        finally:
            self.touch()  # It has ended, so this only drops the timer.
