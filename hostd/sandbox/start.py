"""What a sandbox adds to the start and the adoption of a container: mounts, policy and ports."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, closing, nullcontext
from dataclasses import dataclass, replace

from hostd.agent.entry.files import Files
from hostd.fs import RootFS
from hostd.model import Denial, Tunnel
from hostd.runtime import BindMount, Container, ContainerSpec
from hostd.runtime.allocation import Allocations, Setup, Workload
from hostd.runtime.attachments import Attached
from hostd.runtime.network.refusals import Listener, Refusals
from hostd.runtime.network.tunnels import Tunnels, reachable
from hostd.runtime.oci.bundle import INIT_TARGET
from hostd.runtime.spec import NAME_FILES
from hostd.runtime.streams import Pipes
from hostd.sandbox.mounts import Mounts, Part
from hostd.sandbox.policy import KeptPolicy, NetworkPolicy, has_internet
from hostd.sandbox.proxy_relay import ProxyRelay
from hostd.sandbox.sandbox import Sandbox
from hostd.sandbox.snapshots import Snapshots
from hostd.sandbox.survivors import KeptSandbox
from hostd.store.identity import Issuer, subject_of
from hostd.store.memory_snapshots import MemorySnapshot

MIB = 2**20


@dataclass(frozen=True, slots=True, kw_only=True)
class SandboxParts:
    """The parts of the daemon that sandboxes start with."""

    allocations: Allocations
    snapshots: Snapshots
    issuer: Issuer
    tunnels: Tunnels
    proxy_relay: ProxyRelay
    open_gate: Callable[[Tunnels, Sandbox, int], AbstractAsyncContextManager[Tunnel]]


class SandboxStart(Workload):
    """The hooks of one sandbox; with an ``origin`` its programs go on from that snapshot."""

    _mounts: Mounts
    _root: RootFS

    def __init__(
        self, parts: SandboxParts, sandbox: Sandbox, origin: MemorySnapshot | None = None
    ) -> None:
        assert parts.allocations.attachments is not None
        self._parts = parts
        self._fs = parts.allocations.fs
        self._runtime = parts.allocations.runtime
        self._attachments = parts.allocations.attachments
        self._sandbox = sandbox
        self._origin = origin
        self._stack = sandbox.allocation.stack
        self._pipes: Pipes | None = None
        self._live: list[BindMount] = []
        """Volumes that ``Mounts`` shows, and the OCI runtime does not."""

    async def start(self) -> Container:
        """Make the sandbox's container and let it run."""
        sandbox, request = self._sandbox, self._sandbox.request
        setup = Setup(
            layers=[sandbox.image],
            function="all sandboxes",
            records="never",
            is_shifted=sandbox.may_shift and self._runtime.program.joins_user_namespaces,
            environment=request.environment,
            secrets=request.secrets,
            mounts=request.mounts,
            # Through a proxy it would reach everything, or nothing if its lists lack the proxy.
            site="all" if has_internet(request.outbound) else "certificates",
            has_fixed_mounts=request.memory_snapshots or self._origin is not None,
        )
        with closing(Pipes()) if sandbox.is_command_first else nullcontext() as self._pipes:
            return await sandbox.allocation.start(setup, self)

    async def adopt(self, kept: KeptSandbox) -> Container:
        """Get what ``start`` made under an earlier daemon."""
        sandbox, parts = self._sandbox, self._parts
        sandbox.spec, sandbox.key, sandbox.deadline_s = kept.spec, kept.key, kept.deadline_s
        sandbox.own_streams = kept.own_streams
        sandbox.config, sandbox.isolation = kept.config, kept.spec.isolation
        container = await sandbox.allocation.adopt(
            kept.container, self, has_mounts=bool(sandbox.request.mounts), spec=kept.spec
        )
        if sandbox.request.memory_snapshots:
            await container.resume()  # The daemon may have gone in the middle of one.
        await self._mounts.adopt(kept.places, container, self._attachments)
        sandbox.files = Files.of(self._root, container.user, self._mounts.unseen)
        await self._connect(container.address, kept.policy)
        sandbox.container = container
        for port in kept.gates:
            await sandbox.gate(port, parts.open_gate(parts.tunnels, sandbox, port))
        sandbox.adopt_commands(container, kept.main)
        return container

    def notify(self, text: str) -> None:
        """Pass a notice on to the sandbox."""
        self._sandbox.notify(text)

    def refusal_listener(self, refusals: Refusals) -> Listener:
        """Keep each refused connection among the sandbox's denials."""

        def note(address: str, port: str) -> None:
            if (policy := self._sandbox.policy) is not None:
                policy.note(Denial(kind="outbound", target=f"{address}:{port}"))

        return note

    def on_attached(self, root: RootFS) -> None:
        """Prepare for mounts that change while the sandbox runs."""
        sandbox, self._root = self._sandbox, root
        self._mounts = sandbox.mounts = Mounts(
            self._fs,
            Part(sandbox.image, root),
            given=sandbox.request.mounts,
            is_propagated=sandbox.isolation == "gvisor",
        )
        self._stack.push_async_callback(self._mounts.close)

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        """A container whose init only waits, unless its command must come first."""
        sandbox, request, config = self._sandbox, self._sandbox.request, self._sandbox.config
        own = {"HOSTD_SANDBOX_ID": sandbox.id, "HOSTD_IMAGE_ID": sandbox.image}
        if request.identity_token:
            subject = subject_of(request.environment, sandbox.allocation.held.owner)
            token = await self._parts.issuer.token(subject, life_s=request.timeout_s)
            own |= {"HOSTD_IDENTITY_TOKEN": token, "MODAL_IDENTITY_TOKEN": token}
        limit_mib, cpu = request.memory_limit_mib, request.cpu or request.cpu_limit
        live = await asyncio.to_thread(self._mounts.prepare)
        self._live = [each for each in attached.mounts if each.target in live]
        spec = ContainerSpec(
            id=sandbox.id,
            rootfs=root.path,
            hostname=self._origin.hostname if self._origin else "",
            args=(INIT_TARGET, "-P"),
            env={**config.env, **attached.env, **request.env, **own},
            mounts=[each for each in attached.mounts if each.target not in live],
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
            follows=sandbox.isolation == "gvisor",
        )
        # gVisor restores a snapshot only with the mounts and rights with which it was taken.
        if not request.memory_snapshots and self._origin is None:
            is_set_apart = sandbox.isolation == "gvisor" or root.first_id > 0
            spec = replace(spec, own_files=NAME_FILES, is_set_apart=is_set_apart)
        if self._pipes is not None:
            spec = replace(spec, args=request.args, init_cwd="", stdio=self._pipes.stdio)
        return spec

    async def run(self, container: Container) -> None:
        """Give the container its policy, ports and volumes, then let it run."""
        sandbox, root = self._sandbox, self._root
        sandbox.spec = replace(container.spec, mounts=[*container.spec.mounts, *self._live])
        sandbox.files = Files.of(root, container.user, self._mounts.unseen)
        await self._connect(container.address)
        await self._mounts.begin(container, self._attachments)
        if self._origin is None:
            await container.start()
        else:
            await self._parts.snapshots.restore(self._origin, container, self._mounts)
        if sandbox.request.memory_snapshots:
            sandbox.own_streams = await asyncio.to_thread(container.open_streams)
        if self._pipes is not None:
            sandbox.take_first_process(container, self._pipes)

    async def _connect(self, address: str | None, kept: KeptPolicy | None = None) -> None:
        """Its network policy and its tunnels, before anything runs in it."""
        sandbox, request = self._sandbox, self._sandbox.request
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
        self._stack.callback(policy.close)
        self._stack.push_async_callback(self._runtime.refusals.look)
        await policy.restore(kept or KeptPolicy(request.outbound))
        self._stack.enter_context(self._parts.proxy_relay.serving(policy))
        policy.changed = sandbox.changed
        for port, kind in request.tunnels.items():
            name = f"{sandbox.id}/port-{port}"
            tunnel = self._parts.tunnels.open(
                address, port, kind=kind, admits=policy.admits, lasts_as=name
            )
            sandbox.tunnels.append(await self._stack.enter_async_context(tunnel))
