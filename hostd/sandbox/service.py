"""The sandboxes of this host: start, find, end.

    create: record -> root -> container (an init that only waits) -> its command, as a process
    end:    the first of command ended, time over, idle, terminated, hostd stops -> record

A sandbox is one task. What ends it decides its return code; later reasons do not count.
"""

from __future__ import annotations

import asyncio
import secrets
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass, replace
from typing import Protocol, TypeVar

from hostd.clock import Clock
from hostd.config import LimitsConfig
from hostd.errors import (
    ConfigError,
    ConflictError,
    Error,
    NotFoundError,
    ResourceExhaustedError,
    TimeoutError,
)
from hostd.fs import FileSystem, ImageStore, RootFS
from hostd.ids import HostId, ImageId, new_id
from hostd.log import get_logger
from hostd.model import (
    Denial,
    ImageConfig,
    OutboundPolicy,
    ProcessRequest,
    SandboxRequest,
    SnapshotRequest,
    Tunnel,
    VolumeMount,
)
from hostd.runtime import Container, ContainerSpec, Runtime
from hostd.runtime.attachments import Attached, Attachments
from hostd.runtime.bundle import INIT_TARGET
from hostd.runtime.spec import Isolation
from hostd.runtime.tunnels import Tunnels, reachable
from hostd.sandbox.files import Files
from hostd.sandbox.mounts import Mounts, Part
from hostd.sandbox.policy import NetworkPolicy
from hostd.sandbox.process import SandboxProcess
from hostd.store import EndSandbox, EndSandboxes, RecordSandbox, Store
from hostd.store.images import NEVER_US

log = get_logger(__name__)
T = TypeVar("T")

TIMED_OUT, TERMINATED = 124, 137
"""Return codes of a sandbox that did not end by itself."""
MIB = 2**20
PIDS_MAX = 4_096
"""Test runners and compilers need more than a function."""
PROCESSES_MAX = 256
"""Running at a time in one sandbox."""
ENDED_PROCESSES_MAX = 32
"""Whose output is kept; a client reads it soon after the end."""
LOOK_S = 5.0
"""How often the state is asked whether a running sandbox should have ended."""
GATES_MAX = 16
"""Ports of one sandbox with connect tokens: as many as it may have tunnels of a kind."""
ENDED_MAX = 32
"""Ended sandboxes whose commands can still be asked for output."""


@dataclass(frozen=True, slots=True)
class Ending:
    """Why a sandbox ended."""

    returncode: int
    reason: str


class Sandbox:
    """A running sandbox."""

    def __init__(
        self,
        sandbox_id: str,
        request: SandboxRequest,
        image: ImageId,
        config: ImageConfig,
        isolation: Isolation,
    ) -> None:
        self.id = sandbox_id
        self.request = request
        self.image = image
        self.config = config
        self.isolation: Isolation = isolation
        self.container: Container | None = None
        self.root: RootFS | None = None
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
        self.stack = AsyncExitStack()
        self._gates: dict[int, Tunnel] = {}
        self.files: Files | None = None
        self.mounts: Mounts | None = None
        self.spec: ContainerSpec | None = None
        """With all its volumes, also those that ``mounts`` has."""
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

    def end(self, returncode: int, reason: str) -> None:
        """Let it end; the first reason counts."""
        if not self._ending.done():
            self._ending.set_result(Ending(returncode, reason))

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
            if port not in self._gates:
                if len(self._gates) >= GATES_MAX:
                    raise ResourceExhaustedError(
                        f"sandbox {self.id} has connect tokens for {GATES_MAX} ports already"
                    )
                self._gates[port] = await self.stack.enter_async_context(new)
            return self._gates[port]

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
                return await work(self.mounts)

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
        made = await container.exec(request.args, env=request.env, cwd=request.workdir, tty=size)
        process = SandboxProcess(request, made)
        if self._tasks is None or self._ending.done():
            await made.close()
            raise ConflictError(f"sandbox {self.id} has ended")
        self._keep(process)
        self._tasks.create_task(process.live(), name=f"process {process.id}")
        return process

    def _keep(self, process: SandboxProcess) -> None:
        self.processes[process.id] = process
        ended = [key for key, each in self.processes.items() if each.returncode is not None]
        for key in ended[:-ENDED_PROCESSES_MAX]:
            del self.processes[key]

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
        timer = loop.call_later(timeout_s, self.end, TIMED_OUT, reason)
        try:
            async with asyncio.TaskGroup() as self._tasks:
                self._tasks.create_task(self._watch(container))
                dns = self._tasks.create_task(self.policy.serve_dns()) if self.policy else None
                if self.request.args:
                    command = ProcessRequest(args=self.request.args, tty=self.request.tty)
                    self.main = await self.exec(command)
                    self._tasks.create_task(self._follow(self.main))
                self.touch()
                self.ready.set_result(None)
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
        """PID 1 only waits: when it ends, something killed the whole container."""
        ended = await container.wait()
        self.end(TERMINATED, "out of memory" if ended.oom else "its container was killed")

    async def _follow(self, main: SandboxProcess) -> None:
        self.end(await main.wait(), "its command ended")


class _Silent:
    """Output of an init that only waits: there is none."""

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        pass


class Images(Protocol):
    """Makes images; ``hostd.build.Builder``."""

    async def snapshot(
        self,
        parent: ImageId,
        root: RootFS,
        spec: ContainerSpec | None,
        *,
        history: str,
        directory: str | None,
        expires_at_us: int,
    ) -> ImageId:
        """An image of a container's files, while nothing writes to them."""


class Sandboxes:
    """All sandboxes of this daemon."""

    def __init__(  # noqa: PLR0913 - parts of the daemon
        self,
        *,
        runtime: Runtime,
        fs: FileSystem,
        manifests: ImageStore,
        images: Images,
        store: Store,
        host_id: HostId,
        clock: Clock,
        limits: LimitsConfig,
        tunnels: Tunnels,
        attachments: Attachments,
    ) -> None:
        self._runtime = runtime
        self._fs = fs
        self._manifests = manifests
        self._images = images
        self._store = store
        self._host_id = host_id
        self._clock = clock
        self._limits = limits
        self._tunnels = tunnels
        self._attachments = attachments
        self._running: dict[str, Sandbox] = {}
        self._ended: OrderedDict[str, Sandbox] = OrderedDict()
        self._tasks: asyncio.TaskGroup | None = None
        self._unrecorded: list[EndSandbox] = []
        self.begun = asyncio.Event()
        """Set when the state knows that those of an earlier daemon have ended."""

    async def run(self) -> None:
        """Carry sandboxes until this is cancelled; they end then."""
        async with asyncio.TaskGroup() as tasks:
            await self._forget_earlier()
            self._tasks = tasks
            self.begun.set()
            try:
                while True:
                    await asyncio.sleep(LOOK_S)
                    await self._agree()
                    await self.note_denials()
            finally:
                self._tasks = None

    async def _forget_earlier(self) -> None:
        """Note that what an earlier daemon of this host ran has ended."""
        lost = EndSandboxes(
            at_us=self._clock.wall_us(),
            host_id=self._host_id,
            returncode=TERMINATED,
            reason="hostd was restarted",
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
            row = await self._store.sandboxes.find(sandbox.id)
            if row is not None and row.ended_at_us is not None:
                sandbox.end(row.returncode or TERMINATED, row.reason)

    async def note_denials(self) -> None:
        """Tell the sandboxes' policies what the firewall has refused."""
        policies = {s.policy.address: s.policy for s in self._running.values() if s.policy}
        try:
            denied = await self._runtime.network.take_denied() if policies else []
        except OSError as error:
            log.warning("denials of the firewall not read", why=str(error))
            return
        for source, address, port in denied:
            if source in policies:
                policies[source].note(Denial(kind="outbound", target=f"{address}:{port}"))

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

    def known(self, sandbox_id: str) -> Sandbox | None:
        """The same, or one that ended lately: its commands' output can still be read."""
        return self._running.get(sandbox_id) or self._ended.get(sandbox_id)

    async def create(self, request: SandboxRequest, image: ImageId) -> Sandbox:
        """Start a sandbox; it runs when this returns.

        Raises:
            AlreadyExistsError: its name is in use.
            ResourceExhaustedError: ``limits.sandboxes_max`` run.
            ContainerStartError: its command cannot be started, its image not mounted.
        """
        await self.begun.wait()
        if self._tasks is None:
            raise ConflictError("hostd does not take sandboxes now")
        if len(self._running) >= self._limits.sandboxes_max:
            raise ResourceExhaustedError(
                f"{len(self._running)} sandboxes run, limits.sandboxes_max of this host"
            )
        config = (await asyncio.to_thread(self._manifests.manifest, image)).config
        isolation = await self._isolation(request)
        sandbox = Sandbox(new_id("sb"), request, image, config, isolation)
        self._running[sandbox.id] = sandbox
        try:
            await self._record(sandbox)
        except BaseException:
            del self._running[sandbox.id]
            raise
        self._tasks.create_task(self._live(sandbox), name=f"sandbox {sandbox.id}")
        try:
            await asyncio.wait([sandbox.ready])
        except asyncio.CancelledError:
            sandbox.end(TERMINATED, "the client went while it started")
            raise
        sandbox.ready.result()
        return sandbox

    async def _isolation(self, request: SandboxRequest) -> Isolation:
        """How the sandbox is kept apart; ConfigError when it cannot be as asked."""
        if request.isolation == "runc":
            return "oci"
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
        )
        await self._store.propose(record)

    async def _live(self, sandbox: Sandbox) -> None:
        """The whole life of one; a failure is its creator's, or ends it."""
        ending = Ending(TERMINATED, "it could not be started")
        try:
            async with sandbox.stack as stack:
                root = await self._fs.mount_rootfs(
                    sandbox.id,
                    [sandbox.image],
                    plain_upper=True,
                    is_shifted=sandbox.may_shift,
                )
                stack.push_async_callback(self._fs.unmount_rootfs, root)
                sandbox.root = root
                container = await self._create_container(sandbox, root)
                sandbox.files = await asyncio.to_thread(
                    Files.of, root.path, sandbox.config.user, root.first_id
                )
                await self._connect(sandbox, container.address)
                await container.start()
                assert sandbox.mounts is not None, sandbox.id
                await sandbox.mounts.begin(container, self._attachments)
                ending = await sandbox.live(container)
        except* Error as group:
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

    async def _create_container(self, sandbox: Sandbox, root: RootFS) -> Container:
        stack, follows = sandbox.stack, sandbox.isolation == "gvisor"
        spec = sandbox.spec = self._spec(sandbox, root, await self._attach(sandbox, stack))
        mounts = sandbox.mounts = Mounts(
            self._fs, Part(sandbox.image, root), given=sandbox.request.mounts, is_propagated=follows
        )
        stack.push_async_callback(mounts.close)
        live = await asyncio.to_thread(mounts.prepare)
        binds = [each for each in spec.mounts if each.target not in live]
        spec = replace(spec, mounts=binds, follows=follows)
        container = await self._runtime.create(spec, _Silent())
        stack.push_async_callback(container.delete)
        return container

    async def _connect(self, sandbox: Sandbox, address: str | None) -> None:
        """Its network policy and its tunnels, before anything runs in it."""
        request = sandbox.request
        if address is None:
            for port in request.tunnels:
                reachable(address, port)
            return
        policy = sandbox.policy = NetworkPolicy(
            self._runtime.network,
            address,
            sandbox_id=sandbox.id,
            inbound=request.inbound_cidr_allowlist,
        )
        sandbox.stack.callback(policy.close)
        sandbox.stack.push_async_callback(self.note_denials)
        await policy.set_outbound(
            OutboundPolicy(
                cidr_allowlist=request.cidr_allowlist, domain_allowlist=request.domain_allowlist
            )
        )
        for port, kind in request.tunnels.items():
            tunnel = self._tunnels.open(address, port, kind=kind, admits=policy.admits)
            sandbox.tunnels.append(await sandbox.stack.enter_async_context(tunnel))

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

    async def _attach(self, sandbox: Sandbox, stack: AsyncExitStack) -> Attached:
        """Its secrets and volumes; what it wrote to these is committed after its end."""
        request = sandbox.request
        if not request.secrets and not request.mounts:
            return Attached()
        found = await self._attachments.attach(
            sandbox.id,
            secrets=request.secrets,
            mounts=request.mounts,
            is_shifted=sandbox.root is not None and sandbox.root.first_id > 0,
        )
        stack.push_async_callback(self._attachments.detach, sandbox.id)
        return found

    def _spec(self, sandbox: Sandbox, root: RootFS, attached: Attached) -> ContainerSpec:
        request, config = sandbox.request, sandbox.config
        own = {"HOSTD_SANDBOX_ID": sandbox.id, "HOSTD_IMAGE_ID": sandbox.image}
        limit_mib = request.memory_limit_mib
        return ContainerSpec(
            id=sandbox.id,
            rootfs=root.path,
            args=(INIT_TARGET, "-P"),
            env={**config.env, **attached.env, **request.env, **own},
            mounts=attached.mounts,
            cwd=request.workdir or config.workdir or "/",
            init_cwd="/",  # It must keep no volume busy.
            user=config.user,
            cpu_limit=request.cpu_limit,
            memory_limit_bytes=limit_mib * MIB if limit_mib else None,
            pids_max=PIDS_MAX,
            network="none" if request.block_network else "bridge",
            isolation=sandbox.isolation,
            first_id=root.first_id,
        )

    async def snapshot(self, sandbox: Sandbox, wanted: SnapshotRequest) -> ImageId:
        """Make an image of a sandbox's files as they are now; it stands still meanwhile.

        Raises:
            ConflictError: it has ended.
            StorageFullError: no space for what it wrote.
        """
        ttl_s = wanted.ttl_s

        async def take(mounts: Mounts) -> ImageId:
            part = mounts.part_at(wanted.path or "/")
            async with sandbox.running().frozen():
                return await self._images.snapshot(
                    part.image,
                    part.root,
                    sandbox.spec if part.root is sandbox.root else None,
                    history=f"snapshot of {sandbox.id}",
                    directory=part.directory if wanted.path else None,
                    expires_at_us=self._clock.wall_us() + int(ttl_s * 1e6) if ttl_s else NEVER_US,
                )

        return await sandbox.with_mounts(take)


def _first(group: BaseExceptionGroup[Error]) -> Error:
    inner = group.exceptions[0]
    return _first(inner) if isinstance(inner, BaseExceptionGroup) else inner
