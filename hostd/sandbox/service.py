"""The sandboxes of this host: start, find, end.

    create: record -> container (``start``; an init that only waits) -> its command, as a process
    end:    the first of command ended, time over, idle, terminated, hostd stops -> record

A sandbox is one task. What ends it decides its return code; later reasons do not count. One
of an earlier daemon (``survivors``) begins with its container and its commands.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from functools import partial

import msgspec

from hostd.clock import Clock
from hostd.errors import (
    AlreadyExistsError,
    ConfigError,
    ConflictError,
    Error,
    InvalidError,
    TimeoutError,
    unforeseen,
)
from hostd.fs import ImageStore
from hostd.ids import HostId, ImageId
from hostd.log import get_logger
from hostd.model import SandboxRequest, Tunnel
from hostd.model.allocations import HeldAllocation
from hostd.runtime import Container
from hostd.runtime.allocation import Allocations
from hostd.runtime.network.tunnels import Tunnels
from hostd.runtime.spec import Isolation
from hostd.sandbox.sandbox import TERMINATED, Ending, Sandbox
from hostd.sandbox.snapshots import Snapshots
from hostd.sandbox.start import SandboxParts, SandboxStart, held_by
from hostd.sandbox.survivors import KeptSandbox, keep
from hostd.store import EndSandbox, EndSandboxes, RecordSandbox, Store
from hostd.store.identity import Issuer
from hostd.store.memory_snapshots import MemorySnapshot

log = get_logger(__name__)

LOOK_S = 5.0
"""How often the state is asked whether a running sandbox should have ended."""
ENDED_MAX = 32
"""Ended sandboxes whose commands can still be asked for output."""


class Sandboxes:
    """All sandboxes of this daemon."""

    def __init__(  # noqa: PLR0913 - parts of the daemon
        self,
        *,
        allocations: Allocations,
        manifests: ImageStore,
        snapshots: Snapshots,
        issuer: Issuer,
        store: Store,
        host_id: HostId,
        clock: Clock,
        tunnels: Tunnels,
        survivors: Sequence[KeptSandbox],
        open_gate: Callable[[Tunnels, Sandbox, int], AbstractAsyncContextManager[Tunnel]],
    ) -> None:
        self._survivors = [
            (kept, allocations.hold(kept.held or held_by(kept.spec.id, kept.request, kept.gpus)))
            for kept in survivors
        ]
        self._parts = SandboxParts(
            allocations=allocations,
            snapshots=snapshots,
            issuer=issuer,
            tunnels=tunnels,
            open_gate=open_gate,
        )
        self._runtime = allocations.runtime
        self._manifests = manifests
        self.snapshots = snapshots
        self._store = store
        self._host_id = host_id
        self._clock = clock
        self._running: dict[str, Sandbox] = {}
        self._ended: OrderedDict[str, Sandbox] = OrderedDict()
        self._tasks: asyncio.TaskGroup | None = None
        self._unrecorded: list[EndSandbox] = []
        self.adopted = asyncio.Event()
        """Set when those of an earlier daemon can be used; that needs no leader."""
        self.begun = asyncio.Event()
        """Set when the state knows which ones of an earlier daemon have ended."""

    async def run(self) -> None:
        """Carry sandboxes until this is cancelled; they end then."""
        async with asyncio.TaskGroup() as tasks:
            await self._adopt_all(tasks)
            await self._forget_earlier()
            self._tasks = tasks
            self.begun.set()
            try:
                while True:
                    await asyncio.sleep(LOOK_S)
                    await self._agree()
            finally:
                self._tasks = None

    async def _adopt_all(self, tasks: asyncio.TaskGroup) -> None:
        shim = self._runtime.shim
        for kept, allocation in self._survivors:
            sandbox = self._running[kept.spec.id] = Sandbox(
                allocation, kept.request, kept.image, kept.config, kept.spec.isolation, shim
            )
            adopt = partial(SandboxStart(self._parts, sandbox).adopt, kept)
            tasks.create_task(self._live(sandbox, adopt), name=f"sandbox {sandbox.id}")
        await asyncio.gather(*(s.ready for s in self._running.values()), return_exceptions=True)
        for name in list(shim.found):
            shim.forget(name)
        self.adopted.set()

    async def _forget_earlier(self) -> None:
        """Note that what an earlier daemon of this host ran has ended, unless it went on."""
        lost = EndSandboxes(
            at_us=self._clock.wall_us(),
            host_id=self._host_id,
            returncode=TERMINATED,
            reason="hostd was restarted",
            spared=tuple(kept.spec.id for kept, _ in self._survivors),
        )
        while True:
            try:
                await self._store.propose(lost)
            except TimeoutError:
                continue  # Nobody leads yet.
            return

    async def _agree(self) -> None:
        """Tell the state what has ended, and end those that it says have: this host was away, or is
        to be empty."""
        while self._unrecorded:
            try:
                await self._store.propose(self._unrecorded[0])
            except Error:
                return  # Nobody leads, or there is no space: at the next look.
            self._unrecorded.pop(0)
        for sandbox in tuple(self._running.values()):
            try:
                row = await self._store.sandboxes.find(sandbox.id)
            except Error:
                return  # A guest without its leader.
            if row is not None and row.ended_at_us is not None:
                sandbox.end(row.returncode or TERMINATED, row.reason)

    async def note_denials(self) -> None:
        """Tell the sandboxes' policies what the firewall has refused."""
        await self._runtime.refusals.look()

    async def drain(self) -> None:
        """End all of them, and wait until nothing of them is left."""
        running = list(self._running.values())
        for sandbox in running:
            sandbox.end(TERMINATED, "hostd was stopped")
        await asyncio.gather(*(sandbox.gone.wait() for sandbox in running))

    @property
    def count(self) -> int:
        """How many run."""
        return len(self._running)

    def running(self, sandbox_id: str) -> Sandbox | None:
        """The running sandbox of this id."""
        return self._running.get(sandbox_id)

    def has_tunnel(self, environment: str, host_port: int) -> bool:
        """Whether a port of the host leads to a sandbox of the environment that admits anybody."""
        return any(
            host_port in (tunnel.host_port, tunnel.plain_port)
            for sandbox in self._running.values()
            if sandbox.request.environment == environment
            and sandbox.request.inbound_cidr_allowlist is None
            for tunnel in (*sandbox.tunnels, *sandbox.gates.values())
        )

    def known(self, sandbox_id: str) -> Sandbox | None:
        """The same, or one that ended lately: its commands' output can still be read."""
        return self._running.get(sandbox_id) or self._ended.get(sandbox_id)

    async def create(
        self,
        request: SandboxRequest,
        image: ImageId,
        *,
        held: HeldAllocation,
        origin: MemorySnapshot | None,
    ) -> Sandbox:
        """Start a sandbox; it runs when this returns.

        Args:
            held: what the leader gave it, with its id.
            origin: its programs go on from there.

        Raises:
            AlreadyExistsError: its name is in use.
            ContainerStartError: its command cannot be started, its image not mounted.
        """
        await self.begun.wait()
        if self._tasks is None:
            raise ConflictError("hostd does not take sandboxes now")
        config = (await asyncio.to_thread(self._manifests.manifest, image)).config
        isolation = await self._isolation(request, held.owner)
        if not self._store.all_hosts_know(3):  # Older hosts read it in snapshots, and refuse this.
            request = msgspec.structs.replace(request, memory_mib=msgspec.UNSET)
        if self.known(held.id) is not None:
            raise AlreadyExistsError(f"sandbox {held.id} exists")
        allocation = self._parts.allocations.hold(held)
        sandbox = Sandbox(allocation, request, image, config, isolation, self._runtime.shim)
        self._running[sandbox.id] = sandbox
        try:
            await self._record(sandbox)
        except BaseException:
            del self._running[sandbox.id]
            await allocation.close()
            raise
        start = SandboxStart(self._parts, sandbox, origin).start
        self._tasks.create_task(self._live(sandbox, start), name=f"sandbox {sandbox.id}")
        try:
            await asyncio.wait([sandbox.ready])
        except asyncio.CancelledError:
            sandbox.end(TERMINATED, "the client went while it started")
            raise
        sandbox.ready.result()
        return sandbox

    async def _isolation(self, request: SandboxRequest, owner: str) -> Isolation:
        """How the sandbox is kept apart; ConfigError when it cannot be as asked."""
        if request.isolation == "runc" or request.gpu:
            return "oci"
        attachments = self._parts.allocations.attachments
        assert attachments is not None
        if (await attachments.directory_access(request.mounts, owner, lambda _: None)).owner:
            if request.isolation == "gvisor" or request.memory_snapshots:
                raise InvalidError(
                    "a sandbox with gVisor or snapshots of memory cannot mount host directories,"
                    " because gVisor would use them as root",
                    hint="leave one of the two out, or put the data into a volume",
                )
            return "oci"
        if request.memory_snapshots and not await self._runtime.can_checkpoint():
            raise ConfigError(
                "snapshots of memory need gVisor of July 2024 or later, which this host lacks",
                hint="install runsc (on Debian 12 from bookworm-backports), then restart hostd",
            )
        if await self._runtime.has_gvisor():
            return "gvisor"
        if request.isolation == "gvisor":
            raise ConfigError(
                "gVisor is not installed on this host, or does not work there",
                hint="install the package runsc; hostd's log says why it does not work",
            )
        return "oci"

    async def _record(self, sandbox: Sandbox) -> None:
        request = sandbox.request
        record = RecordSandbox(
            at_us=self._clock.wall_us(),
            id=sandbox.id,
            app=request.app,
            environment=request.environment,
            name=request.name,
            tags=request.tags,
            image_id=sandbox.image,
            isolation="gvisor" if sandbox.isolation == "gvisor" else "runc",
            host_id=self._host_id,
            owner=sandbox.allocation.held.owner if self._store.all_hosts_know(3) else "",
        )
        await self._store.propose(record)

    async def _live(self, sandbox: Sandbox, begin: Callable[[], Awaitable[Container]]) -> None:
        """The whole life of one; a failure is its creator's, or ends it."""
        ending = Ending(TERMINATED, "it could not be started")
        try:
            async with sandbox.allocation:
                container = await begin()
                sandbox.keep = self._keep
                ending = await sandbox.live(container)
        except* (Error, OSError) as group:
            error = _first(group)
            ending = Ending(TERMINATED, error.text)
            if not sandbox.ready.done():
                sandbox.ready.set_exception(error)
        finally:
            sandbox.end(ending.returncode, ending.reason)
            del self._running[sandbox.id]
            self._ended[sandbox.id] = sandbox
            while len(self._ended) > ENDED_MAX:
                self._ended.popitem(last=False)
            await asyncio.shield(self._record_end(sandbox, ending))
            sandbox.gone.set()

    def _keep(self, sandbox: Sandbox) -> None:
        assert sandbox.spec is not None, sandbox.id
        assert sandbox.mounts is not None, sandbox.id
        spec, request = sandbox.spec, sandbox.request
        if not self._store.all_hosts_know(3):  # The next daemon may be 0.1.0, which refuses these.
            spec = replace(spec, pids_max=0)
            request = msgspec.structs.replace(request, cpu=msgspec.UNSET)
        kept = KeptSandbox(
            host_id=self._host_id,
            container=self._runtime.keepsake(sandbox.running()),
            spec=spec,
            request=request,
            image=sandbox.image,
            config=sandbox.config,
            deadline_s=sandbox.deadline_s,
            main=sandbox.main.id if sandbox.main else "",
            places=sandbox.mounts.kept,
            policy=sandbox.policy.kept if sandbox.policy else None,
            key=sandbox.key,
            gates=list(sandbox.gates),
            gpus=list(sandbox.allocation.held.gpus),
            held=sandbox.allocation.held,
            own_streams=sandbox.own_streams,
        )
        keep(self._runtime.shim, kept)

    async def _record_end(self, sandbox: Sandbox, ending: Ending) -> None:
        end = EndSandbox(
            at_us=self._clock.wall_us(),
            id=sandbox.id,
            returncode=ending.returncode,
            reason=ending.reason,
        )
        try:
            await self._store.propose(end, timeout_s=3)
        except Error as error:  # ``run`` tries again, or the next daemon ends the record.
            log.warning("end of a sandbox not recorded yet", sandbox=sandbox.id, why=error.text)
            self._unrecorded.append(end)


def _first(group: BaseExceptionGroup[Error | OSError]) -> Error:
    inner = group.exceptions[0]
    if isinstance(inner, BaseExceptionGroup):
        return _first(inner)
    return inner if isinstance(inner, Error) else unforeseen(inner, f"the sandbox failed: {inner}")
