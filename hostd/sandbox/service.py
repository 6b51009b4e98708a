"""The sandboxes of this host: start, find, end.

    create: record -> root -> container (an init that only waits) -> its command, as a process
    end:    the first of command ended, time over, idle, terminated, hostd stops -> record

A sandbox is one task. What ends it decides its return code; later reasons do not count. One
of an earlier daemon (``survivors``) begins with its container and its commands.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, closing, nullcontext
from dataclasses import replace
from functools import partial

from hostd.clock import Clock
from hostd.config import LimitsConfig
from hostd.errors import (
    ConfigError,
    ConflictError,
    Error,
    ResourceExhaustedError,
    TimeoutError,
)
from hostd.fs import FileSystem, ImageStore, RootFS
from hostd.ids import HostId, ImageId, new_id
from hostd.log import get_logger
from hostd.model import (
    Denial,
    OutboundPolicy,
    SandboxRequest,
    Tunnel,
)
from hostd.runtime import Container, ContainerSpec, Runtime
from hostd.runtime.attachments import Attached, Attachments
from hostd.runtime.bundle import INIT_TARGET
from hostd.runtime.gpus import HostGPUs
from hostd.runtime.spec import Isolation, Silence
from hostd.runtime.streams import Pipes
from hostd.runtime.threads import with_thread_counts
from hostd.runtime.tunnels import Tunnels, reachable
from hostd.sandbox.files import Files
from hostd.sandbox.mounts import Mounts, Part
from hostd.sandbox.policy import KeptPolicy, NetworkPolicy
from hostd.sandbox.sandbox import TERMINATED, Ending, Sandbox
from hostd.sandbox.snapshots import Snapshots
from hostd.sandbox.survivors import KeptSandbox, adopt_processes, keep
from hostd.store import EndSandbox, EndSandboxes, RecordSandbox, Store
from hostd.store.identity import Issuer
from hostd.store.memory_snapshots import MemorySnapshot

log = get_logger(__name__)

MIB = 2**20
LOOK_S = 5.0
"""How often the state is asked whether a running sandbox should have ended."""
ENDED_MAX = 32
"""Ended sandboxes whose commands can still be asked for output."""


class Sandboxes:
    """All sandboxes of this daemon."""

    def __init__(  # noqa: PLR0913 - parts of the daemon
        self,
        *,
        runtime: Runtime,
        fs: FileSystem,
        manifests: ImageStore,
        snapshots: Snapshots,
        gpus: HostGPUs,
        issuer: Issuer,
        store: Store,
        host_id: HostId,
        clock: Clock,
        limits: LimitsConfig,
        tunnels: Tunnels,
        attachments: Attachments,
        survivors: Sequence[KeptSandbox],
        open_gate: Callable[[Tunnels, Sandbox, int], AbstractAsyncContextManager[Tunnel]],
    ) -> None:
        self._survivors = survivors
        self._open_gate = open_gate
        self._runtime = runtime
        self._fs = fs
        self._manifests = manifests
        self.snapshots = snapshots
        self._issuer = issuer
        self._gpus = gpus
        for kept in survivors:
            gpus.keep(kept.gpus, kept.spec.id)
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
                    await self.note_denials()
            finally:
                self._tasks = None

    async def _adopt_all(self, tasks: asyncio.TaskGroup) -> None:
        shim = self._runtime.shim
        for kept in self._survivors:
            sandbox = self._running[kept.spec.id] = Sandbox(
                kept.spec.id, kept.request, kept.image, kept.config, kept.spec.isolation, shim
            )
            tasks.create_task(
                self._live(sandbox, partial(self._adopt, sandbox, kept)),
                name=f"sandbox {sandbox.id}",
            )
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
            spared=tuple(kept.spec.id for kept in self._survivors),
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

    async def create(
        self,
        request: SandboxRequest,
        image: ImageId,
        *,
        gpus: Sequence[str],
        origin: MemorySnapshot | None,
    ) -> Sandbox:
        """Start a sandbox; it runs when this returns.

        Args:
            gpus: ids of those that the leader chose for it.
            origin: its programs go on from there.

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
        sandbox = Sandbox(new_id("sb"), request, image, config, isolation, self._runtime.shim)
        sandbox.gpus = gpus
        self._running[sandbox.id] = sandbox
        try:
            await self._record(sandbox)
        except BaseException:
            del self._running[sandbox.id]
            raise
        self._tasks.create_task(
            self._live(sandbox, partial(self._start, sandbox, origin)), name=f"sandbox {sandbox.id}"
        )
        try:
            await asyncio.wait([sandbox.ready])
        except asyncio.CancelledError:
            sandbox.end(TERMINATED, "the client went while it started")
            raise
        sandbox.ready.result()
        return sandbox

    async def _isolation(self, request: SandboxRequest) -> Isolation:
        """How the sandbox is kept apart; ConfigError when it cannot be as asked."""
        if request.isolation == "runc" or request.gpu:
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
        )
        await self._store.propose(record)

    async def _live(self, sandbox: Sandbox, begin: Callable[[], Awaitable[Container]]) -> None:
        """The whole life of one; a failure is its creator's, or ends it."""
        ending = Ending(TERMINATED, "it could not be started")
        try:
            async with sandbox.stack:
                sandbox.stack.callback(self._gpus.release, sandbox.id)
                container = await begin()
                sandbox.keep = self._keep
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

    async def _start(self, sandbox: Sandbox, origin: MemorySnapshot | None) -> Container:
        await self._gpus.take_soon(sandbox.gpus, sandbox.id)
        is_shifted = sandbox.may_shift and self._runtime.program.joins_user_namespaces
        root = sandbox.root = await self._fs.mount_rootfs(
            sandbox.id, [sandbox.image], plain_upper=True, is_shifted=is_shifted
        )
        sandbox.stack.push_async_callback(self._fs.unmount_rootfs, root)
        spec = sandbox.spec = await self._spec(sandbox, root, origin.hostname if origin else "")
        mounts = self._mounts(sandbox, root)
        with closing(Pipes()) if sandbox.is_command_first else nullcontext() as pipes:
            spec = replace(spec, stdio=pipes.stdio if pipes else None)
            container = await self._create_container(sandbox, spec, mounts)
            sandbox.files = await asyncio.to_thread(
                Files.of, root.path, sandbox.config.user, root.first_id
            )
            await self._connect(sandbox, container.address)
            await mounts.begin(container, self._attachments)
            await (
                self.snapshots.restore(origin, container, mounts) if origin else container.start()
            )
            if sandbox.request.memory_snapshots:
                sandbox.own_streams = await asyncio.to_thread(container.open_streams)
            if pipes is not None:
                sandbox.take_first_process(container, pipes)
        return container

    async def _adopt(self, sandbox: Sandbox, kept: KeptSandbox) -> Container:
        """Get what ``_start`` made under an earlier daemon."""
        stack, given = sandbox.stack, sandbox.request.mounts
        sandbox.spec, sandbox.key, sandbox.deadline_s = kept.spec, kept.key, kept.deadline_s
        sandbox.gpus, sandbox.own_streams = kept.gpus, kept.own_streams
        root = sandbox.root = self._fs.adopt_rootfs(sandbox.id)
        for name in (sandbox.id, *kept.places.images.values()):
            if (each := self._fs.adopt_rootfs(name)) is not None:
                stack.push_async_callback(self._fs.unmount_rootfs, each)
        stack.push_async_callback(self._attachments.detach, sandbox.id)
        mounts = self._mounts(sandbox, root) if root is not None else None
        container = await self._runtime.adopt(kept.container, Silence(), kept.spec)
        stack.push_async_callback(self._delete, container)
        if not root or not mounts or (given and not self._attachments.is_whole(sandbox.id)):
            raise ConflictError("its files were lost while hostd was away")
        if sandbox.request.memory_snapshots:
            await container.resume()  # The daemon may have gone in the middle of one.
        await mounts.adopt(kept.places, container, self._attachments)
        user, first_id = container.user, root.first_id
        sandbox.files = Files(root.path, first_id + user.uid, first_id + user.gid, first_id)
        await self._connect(sandbox, container.address, kept.policy)
        sandbox.container = container
        for port in kept.gates:
            await sandbox.gate(port, self._open_gate(self._tunnels, sandbox, port))
        sandbox.processes.update((p.id, p) for p in adopt_processes(self._runtime.shim, container))
        sandbox.main = sandbox.processes.get(kept.main)
        if kept.main and sandbox.main is None:
            sandbox.end(TERMINATED, "its command was lost while hostd was away")
        return container

    def _keep(self, sandbox: Sandbox) -> None:
        assert sandbox.spec is not None, sandbox.id
        assert sandbox.mounts is not None, sandbox.id
        kept = KeptSandbox(
            host_id=self._host_id,
            container=self._runtime.keepsake(sandbox.running()),
            spec=sandbox.spec,
            request=sandbox.request,
            image=sandbox.image,
            config=sandbox.config,
            deadline_s=sandbox.deadline_s,
            main=sandbox.main.id if sandbox.main else "",
            places=sandbox.mounts.kept,
            policy=sandbox.policy.kept if sandbox.policy else None,
            key=sandbox.key,
            gates=list(sandbox.gates),
            gpus=list(sandbox.gpus),
            own_streams=sandbox.own_streams,
        )
        keep(self._runtime.shim, kept)

    async def _delete(self, container: Container) -> None:
        self._runtime.shim.drop(container.id)  # PID 1 does not end while a command is a zombie.
        await container.delete()

    def _mounts(self, sandbox: Sandbox, root: RootFS) -> Mounts:
        follows = sandbox.isolation == "gvisor"
        sandbox.mounts = Mounts(
            self._fs, Part(sandbox.image, root), given=sandbox.request.mounts, is_propagated=follows
        )
        sandbox.stack.push_async_callback(sandbox.mounts.close)
        return sandbox.mounts

    async def _create_container(
        self, sandbox: Sandbox, spec: ContainerSpec, mounts: Mounts
    ) -> Container:
        live = await asyncio.to_thread(mounts.prepare)
        binds = [each for each in spec.mounts if each.target not in live]
        spec = replace(spec, mounts=binds, follows=sandbox.isolation == "gvisor")
        container = await self._runtime.create(spec, Silence())
        sandbox.stack.push_async_callback(self._delete, container)
        return container

    async def _connect(
        self, sandbox: Sandbox, address: str | None, kept: KeptPolicy | None = None
    ) -> None:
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
        outbound = OutboundPolicy(
            cidr_allowlist=request.cidr_allowlist, domain_allowlist=request.domain_allowlist
        )
        await policy.restore(kept or KeptPolicy(outbound))
        policy.changed = sandbox.changed
        for port, kind in request.tunnels.items():
            name = f"{sandbox.id}/port-{port}"
            tunnel = self._tunnels.open(
                address, port, kind=kind, admits=policy.admits, lasts_as=name
            )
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

    async def _attach(self, sandbox: Sandbox) -> Attached:
        """Its secrets and volumes; what it wrote to these is committed after its end."""
        request = sandbox.request
        if not request.secrets and not request.mounts:
            return Attached()
        found = await self._attachments.attach(
            sandbox.id,
            environment=request.environment,
            secrets=request.secrets,
            mounts=request.mounts,
            is_shifted=sandbox.root is not None and sandbox.root.first_id > 0,
        )
        sandbox.stack.push_async_callback(self._attachments.detach, sandbox.id)
        return found

    async def _spec(self, sandbox: Sandbox, root: RootFS, hostname: str) -> ContainerSpec:
        request, config, attached = sandbox.request, sandbox.config, await self._attach(sandbox)
        own = {"HOSTD_SANDBOX_ID": sandbox.id, "HOSTD_IMAGE_ID": sandbox.image}
        if request.identity_token:
            token = self._issuer.token(request.environment, life_s=request.timeout_s)
            own |= {"HOSTD_IDENTITY_TOKEN": token, "MODAL_IDENTITY_TOKEN": token}
        limit_mib, cpu = request.memory_limit_mib, request.cpu or request.cpu_limit
        spec = ContainerSpec(
            id=sandbox.id,
            rootfs=root.path,
            hostname=hostname,
            args=(INIT_TARGET, "-P"),
            env=with_thread_counts({**config.env, **attached.env, **request.env, **own}, cpu),
            mounts=attached.mounts,
            cwd=request.workdir or config.workdir or "/",
            init_cwd="/",  # It must keep no volume busy.
            user=config.user,
            cpu=cpu,
            cpu_limit=request.cpu_limit,
            memory_limit_bytes=limit_mib * MIB if limit_mib else None,
            network="none" if request.block_network else "bridge",
            isolation=sandbox.isolation,
            first_id=root.first_id,
            outlives=True,
        )
        if sandbox.is_command_first:
            spec = replace(spec, args=request.args, init_cwd="")
        if sandbox.gpus:
            spec = await asyncio.to_thread(self._gpus.equip, spec, sandbox.gpus)
        return spec


def _first(group: BaseExceptionGroup[Error]) -> Error:
    inner = group.exceptions[0]
    return _first(inner) if isinstance(inner, BaseExceptionGroup) else inner
