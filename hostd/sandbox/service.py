"""Sandboxes as a kind of lasting work: how this host's agent starts, saves and adopts them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec

from hostd.agent.attempt import Attempt, HostParts
from hostd.agent.entry.interactive import begun_from, orders_of
from hostd.agent.entry.overflow import OverflowSpace
from hostd.agent.saved_state import SavedContainer
from hostd.errors import ConfigError, InvalidError
from hostd.fs import ImageStore
from hostd.ids import HostId, ImageId
from hostd.model import SandboxRequest
from hostd.model.allocations import HeldAllocation
from hostd.runtime import Container
from hostd.runtime.oci import gvisor_release
from hostd.runtime.patience import boot_id
from hostd.runtime.spec import Isolation
from hostd.sandbox.sandbox import Keeper, Sandbox
from hostd.sandbox.start import SandboxParts, SandboxStart
from hostd.sandbox.survivors import KeptSandbox
from hostd.store import RecordSandbox, Store
from hostd.store.cloud.guests import Grant
from hostd.store.memory_snapshots import MemorySnapshot
from hostd.store.work.attempt_orders import NoteIsolation
from hostd.store.work.job_records import JobAttemptRow


class SandboxOrder(msgspec.Struct, frozen=True):
    """All that a host must know to start a sandbox."""

    request: SandboxRequest
    image: ImageId
    origin: MemorySnapshot | None = None
    """The sandbox's programs go on from this snapshot."""

    @property
    def needs_gvisor(self) -> bool:
        """Whether the request leaves its host no choice of the isolation."""
        return self.request.isolation == "gvisor" or self.request.memory_snapshots

    def record(self, sandbox_id: str, host_id: HostId, owner: str, *, at_us: int) -> RecordSandbox:
        """Return the command that gives the sandbox its row, with its name and tags."""
        request = self.request
        return RecordSandbox(
            at_us=at_us,
            id=sandbox_id,
            app=request.app,
            environment=request.environment,
            name=request.name,
            tags=request.tags,
            image_id=self.image,
            isolation="gvisor" if self.needs_gvisor else "runc",
            host_id=host_id,
            owner=owner,
        )

    def needs(self, held: HeldAllocation, host_id: HostId) -> Grant:
        """Return what the sandbox's host may have for it."""
        request = self.request
        return Grant(
            held=held,
            host_id=host_id,
            environment=request.environment,
            images=(self.image,),
            secrets=tuple(request.secrets),
            mounts=tuple(request.mounts),
            token_life_s=request.timeout_s + 1 if request.identity_token else 0,
            sandbox=(request.app, request.name),
            named_hosts=tuple(request.hosts),
        )


class Sandboxes:
    """The ``Kind`` of sandboxes."""

    def __init__(
        self,
        host: HostParts,
        parts: SandboxParts,
        *,
        manifests: ImageStore,
        store: Store,
        host_id: HostId,
        kept: Mapping[str, KeptSandbox],
    ) -> None:
        """``kept`` has the private parts that an earlier daemon has saved."""
        self._host = host
        self._parts = parts
        self._runtime = host.allocations.runtime
        self._manifests = manifests
        self._store = store
        self._host_id = host_id
        self._kept = dict(kept)
        self._overflow_space = OverflowSpace(
            manifests.cas.root, manifests.cas.check_data_disk, self._runtime.shim
        )
        self.snapshots = parts.snapshots

    async def attempts(self, rows: Sequence[JobAttemptRow]) -> list[Attempt]:
        """Return a sandbox for each row whose order is still there."""
        orders = await orders_of(self._host, rows, SandboxOrder)
        return [begun_from(row, self._new(held, order)) for row, held, order in orders]

    async def adopt(self, saved: SavedContainer) -> Attempt | None:
        """Return the sandbox that an earlier daemon has saved, unless the shim has died since."""
        if (kept := self._kept.pop(saved.held.id, None)) is None:
            return None
        keeper = Keeper(
            lambda sandbox: SandboxStart(self._parts, sandbox).adopt(kept),
            self._save,
            self._overflow_space,
        )
        return Sandbox(self._host, keeper, saved.held, kept.request, kept.image, saved=saved)

    def _new(self, held: HeldAllocation, order: SandboxOrder) -> Sandbox:
        keeper = Keeper(partial(self._start, order), self._save, self._overflow_space)
        return Sandbox(self._host, keeper, held, order.request, order.image)

    async def _start(self, source: SandboxOrder, sandbox: Sandbox) -> Container:
        await self._host.allocations.fs.prepare_image(source.image)
        sandbox.config = (await asyncio.to_thread(self._manifests.manifest, source.image)).config
        sandbox.isolation = await self._isolation(
            source.request, sandbox.allocation.held.owner, sandbox.notify
        )
        async with asyncio.TaskGroup() as tasks:
            if sandbox.isolation == "gvisor" and not source.needs_gvisor:
                note = NoteIsolation(at_us=self._host.clock.wall_us(), id=sandbox.id)
                tasks.create_task(self._store.propose(note))
            return await SandboxStart(self._parts, sandbox, source.origin).start()

    async def _isolation(
        self, request: SandboxRequest, owner: str, notify: Callable[[str], object] = str
    ) -> Isolation:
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
            is_asked_for = request.isolation == "gvisor" or request.memory_snapshots
            if is_asked_for or not await asyncio.to_thread(gvisor_release.is_installed_too_old):
                return "gvisor"
            notify(
                "the sandbox runs without gVisor, because ls fails under the old release on its"
                f" host; an admin can {gvisor_release.UPGRADE}"
            )
            return "oci"
        if request.isolation == "gvisor":
            raise ConfigError(
                "gVisor is not installed on this host, or does not work there",
                hint="install the package runsc; hostd's log says why it does not work",
            )
        return "oci"

    def _save(self, sandbox: Sandbox) -> None:
        kept = self._private_part(sandbox)
        self._host.saved.write(saved_part(kept, sandbox.allocation.held))
        self._host.saved.write_private(kept.container, kept)

    def _private_part(self, sandbox: Sandbox) -> KeptSandbox:
        assert sandbox.spec is not None, sandbox.id
        assert sandbox.mounts is not None, sandbox.id
        assert sandbox.deadline_s is not None, sandbox.id
        return KeptSandbox(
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
            own_streams=sandbox.own_streams,
        )


def saved_part(kept: KeptSandbox, held: HeldAllocation) -> SavedContainer:
    """Return the part of a sandbox's saved state that all attempts have."""
    roots = tuple(kept.places.images.values())
    return SavedContainer(boot_id=boot_id(), container=kept.container, held=held, roots=roots)
