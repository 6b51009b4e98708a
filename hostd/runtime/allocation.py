"""Starts, adopts and ends every container of this host, and keeps the table of what they hold.

    start:  Unix account -> GPUs free -> root -> secrets and volumes -> _equip -> runc -> running
            a rank of a gang meets the others first, and waits for them before it runs
    adopt:  root -> volumes -> container, as an earlier daemon left them
    close:  all that was made, in reverse order, however far the start came

What differs between functions, sandboxes, build steps and shells is a ``Workload``. The table is
the host's only record of what is taken; its reports carry it to the leader's ledger.
Everything runs on the event loop.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import itertools
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Literal, Protocol

from hostd import ids
from hostd.errors import (
    ConflictError,
    ConnectionError,
    ContainerStartError,
    Error,
    ResourceExhaustedError,
)
from hostd.fs.tracing import Records
from hostd.ids import Digest, ImageId
from hostd.log import get_logger
from hostd.model import Mount
from hostd.model.allocations import HeldAllocation
from hostd.model.conflicts import VolumeAuthor
from hostd.model.gangs import RDMA, Gang
from hostd.model.hosts import GPUHold
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.attachments import Attached, Attachments, DirectoryAccess
from hostd.runtime.container import Container
from hostd.runtime.finishing import finish, finish_in_thread
from hostd.runtime.gpu.gpu_files import with_own_profile
from hostd.runtime.gpu.gpus import HostGPUs
from hostd.runtime.host_access import NO_PROVIDERS, has_rdma_providers, with_access
from hostd.runtime.logs.lines import SYSTEM
from hostd.runtime.network.gang_meeting import meeting_of
from hostd.runtime.network.refusals import Listener, Refusals
from hostd.runtime.oci.account_spec import as_account
from hostd.runtime.oci.threads import with_thread_counts
from hostd.runtime.spec import ContainerExit, ContainerSpec, OutputSink, Silence
from hostd.runtime.volumes.notices import VolumeUser
from hostd.store.identity import subject_of

if TYPE_CHECKING:
    from hostd.fs import FileSystem, RootFS
    from hostd.runtime.meter import Meter
    from hostd.runtime.runtime import Runtime

log = get_logger(__name__)


GPU_RELEASE_S = 60.0
"""For a container that makes way to end, with its exit hooks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """What a container is made of, as ``mount_rootfs`` and ``Attachments.attach`` take it."""

    layers: Sequence[ImageId]
    is_shifted: bool = False
    function: str | None = None
    """The name of its trace, by which a cold host fetches ahead."""
    records: Records = "always"
    environment: str = "main"
    secrets: Sequence[str] = ()
    mounts: Sequence[Mount] = ()
    author: str | None = None
    """Who has named the mounts; None: the allocation's owner."""
    gpu_wait_s: float | None = GPU_RELEASE_S
    """For earlier holders of its GPUs to end; None: the caller bounds the whole start."""
    gang: Gang | None = None
    """Of which it is a rank; the caller bounds the wait for the others."""
    needs: Sequence[str] = ()
    """Settings by which the host gives it its network or devices (``host_access``)."""
    site: Literal["all", "certificates", "none"] = "all"
    """What it gets of the site's certificates, proxy, package indexes and caches. Only a container
    whose specification has them already may ask for none."""
    has_fixed_mounts: bool = False
    """Its mounts must not depend on the host, because a snapshot of its memory records them."""
    lends_root: bool = False
    """Containers with GPUs will run on its root, so it needs the driver's files in any case."""
    is_durable: bool = False
    """Its root has files that are saved, so it honours fsync."""
    joins_links: bool = False
    """The top layer has the work's own earlier files, whose hard links must stay one file."""


class Workload(ABC):
    """The hooks of one kind of container, in the order in which they are called.

    What a hook makes, it pushes on ``Allocation.stack``. ``adopt`` calls ``on_attached`` and
    ``on_created`` only.
    """

    output: OutputSink = Silence()
    logged_until_us = 0
    """For ``adopt``: the time of the last line that ``output`` has from an earlier daemon."""
    is_server = False
    """It has connections that outlast inputs, so its volumes catch up on a timer."""

    def start_turn(self) -> contextlib.AbstractAsyncContextManager[object]:
        """Held from when the GPUs are free until the container runs."""
        return contextlib.nullcontext()

    def notify(self, text: str) -> None:
        """Tell the work's owner something about its start or its surroundings."""
        self.output.line(SYSTEM, text.encode(errors="replace"), ids.now_us())

    def refusal_listener(self, refusals: Refusals) -> Listener:
        """Return what is called when the firewall has refused one of its connections."""
        return refusals.explainer(self.notify)

    def on_mounted(self, root: RootFS) -> None:  # noqa: B027 - optional
        """The root file system is mounted."""

    def on_attached(self, root: RootFS) -> None:  # noqa: B027 - optional
        """Volumes, buckets and host directories are mounted on the host."""

    @abstractmethod
    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        """The container, without its GPUs."""

    def on_created(self, container: Container) -> None:  # noqa: B027 - optional
        """The container exists."""

    async def run(self, container: Container) -> None:
        """Let the container's program run."""
        await container.start()


class ContainerCaches(Protocol):
    """What lasts from one container to the next. Called concurrently on the event loop."""

    async def equip(
        self, allocation: Allocation, setup: Setup, spec: ContainerSpec, workload: Workload
    ) -> ContainerSpec:
        """Return a container with the variables and mounts of its caches."""

    async def blobs(self) -> Collection[Digest]:
        """Return the blobs of the cached models."""

    def compiled_bytes(self) -> int:
        """Return the disk space of all compiled kernels. Blocks, so it is called in a thread."""

    async def make_room(self, size_bytes: int) -> None:
        """Free so many bytes of the disk, as far as the caches have them."""

    async def make_room_ahead(self, free_bytes: int) -> None:
        """Try to have so many bytes free for a job that is about to write them."""


@dataclass(kw_only=True)
class Allocations:
    """The allocations of this host, and the parts that their containers are made with."""

    fs: FileSystem
    runtime: Runtime
    gpus: HostGPUs = field(default_factory=HostGPUs)
    attachments: Attachments | None = None
    """None: containers have no secrets and volumes."""
    meter: Meter | None = None
    """Counts what each entry holds and uses."""
    caches: ContainerCaches | None = None
    """None: containers have no caches."""
    on_released: Callable[[HeldAllocation], None] = lambda _: None
    """Called when an entry has left the table."""
    on_shortage: Callable[[HeldAllocation, str], None] = lambda *_: None
    """Called with the reason when a container was ended since the host ran short."""
    unclosed: dict[str, Allocation] = field(default_factory=dict)
    """Those that may have files on the disk."""
    saving: set[str] = field(default_factory=set)
    """Allocations that have left the table and are not closed: their last files are being saved."""
    _table: dict[str, HeldAllocation] = field(default_factory=dict)
    """Oldest first."""
    live: dict[str, Allocation] = field(default_factory=dict)
    """The allocation of each entry."""
    _changed: asyncio.Event = field(default_factory=asyncio.Event)

    def held(self) -> list[HeldAllocation]:
        """The table: containers that start or run, those of an earlier daemon included."""
        return list(self._table.values())

    def uppers_of(self, allocation: Allocation) -> list[Path]:
        """The writable layers of a container's root and volumes."""
        volumes = self.attachments.uppers_of(allocation.id) if self.attachments else ()
        roots = filter(None, (allocation.root, *allocation.other_roots))
        return [*(each.upper for each in roots), *volumes]

    def hold(self, held: HeldAllocation) -> Allocation:
        """Enter an allocation in the table; ``Allocation.close`` must follow."""
        self._table[held.id] = held
        allocation = self.live[held.id] = Allocation(self, held)
        if self.meter is not None:
            self.meter.begin(allocation)
        return allocation

    def release(self, allocation_id: str) -> None:
        """Take an entry out of the table; may be repeated."""
        if (held := self._table.pop(allocation_id, None)) is not None:
            self.live.pop(allocation_id, None)
            self._changed.set()
            if self.meter is not None:
                self.meter.end(allocation_id)
            self.gpus.note_released(held)
            self.on_released(held)

    async def wait_gpus(self, held: HeldAllocation, timeout_s: float | None) -> None:
        """Wait until older entries leave this one its GPUs, or its part of each.

        The leader gives no GPU away twice, but the container that makes way may still be ending,
        and so may one of an earlier leader.

        Raises:
            ContainerStartError: the host does not have one of them, or no more.
            ResourceExhaustedError: the time is over, or one is out of use.
        """
        wanted = set(held.gpus)
        if unknown := wanted - {gpu.id for gpu in self.gpus.devices}:
            raise ContainerStartError(f"this host has no GPU {', '.join(sorted(unknown))}")

        sizes = {gpu.id: gpu.memory_mib for gpu in self.gpus.offered}

        def is_taken(gpu_id: str) -> bool:
            older = itertools.takewhile(lambda each: each.id != held.id, self._table.values())
            parts = [self.gpus.part_mib(each) for each in (*older, held) if gpu_id in each.gpus]
            return len(parts) > 1 and (0 in parts or sum(parts) > sizes.get(gpu_id, 0))

        try:
            async with asyncio.timeout(timeout_s):
                while any(map(is_taken, wanted)):
                    self._changed.clear()
                    await self._changed.wait()
        except builtins.TimeoutError:
            raise ResourceExhaustedError(
                f"the GPUs that were chosen for {held.id} are still in use", hint="try again"
            ) from None
        self.gpus.refuse_withheld(wanted, is_part=bool(self.gpus.part_mib(held)))


class Allocation:
    """One entry of the table and its container. ``async with`` closes it."""

    is_stopping = False
    """The container's grace period has begun."""
    unified_bytes = 0
    """The host's memory that it holds through a GPU, which its cgroup does not count."""
    unified_peak_bytes = 0
    """The most that it has held through such a GPU and in its cgroup together."""

    def __init__(self, host: Allocations, held: HeldAllocation) -> None:
        self.id = held.id
        self.held = held
        self.root: RootFS | None = None
        self.spec: ContainerSpec | None = None
        """With the GPUs; set just before the container is created."""
        self.container: Container | None = None
        self.stack = contextlib.AsyncExitStack()
        """What ``close`` undoes."""
        self.uncommitted: list[str] = []
        """What the last commits of its volumes have left out, once it is closed."""
        self.other_roots: list[RootFS] = []
        """Images that are mounted in its container besides its root."""
        self.adding_root = asyncio.Lock()
        self.on_root_added: Callable[[RootFS], None] = lambda _: None
        self.requeue: Callable[[str, float], None] | None = None
        """Of a job: stops it for a reason within so many seconds, without using a retry."""
        self.gpu_holds: Sequence[GPUHold] = ()
        """What it does with its GPUs; see ``gpu_guard``."""
        self.gpus_lost = 0.0
        """The part of ``gpu_count`` that counts for people who use its GPUs by hand."""
        self.ended_at_us: int | None = None
        """Its processes ended then, under an earlier daemon. It costs nothing after that."""
        self.disk_mib = 0
        """What it has asked for."""
        self.is_saved: Callable[[bytes], bool] | None = None
        """Returns whether a file of its root is saved after its end. None means that none is."""
        self.saved_below: dict[Path, str] = {}
        """This maps each input's writable layer to the root's directory in which it is saved."""
        self.is_optional: Callable[[bytes], bool] = lambda _: False
        """Returns whether a saved path is one whose loss does not fail the work."""
        self.dropped_optional = 0
        """So many of those files were dropped. They are private, so ``dropped`` leaves them out."""
        self.home: Path | None = None
        """The host's directory that a workspace has mounted as a home of its own."""
        self.shortage: Error | None = None
        """Why it was evicted, and in ``dropped`` which files that has cost."""
        self.dropped = ""
        self._evicting = asyncio.Lock()
        host.unclosed[held.id] = self
        self._host = host
        self._is_closed = False
        self._is_resetting = False
        self._borrowed_root: RootFS | None = None
        self.lender_id = ""
        """The container whose root and mounts it has borrowed."""

    @property
    def gpu_count(self) -> float:
        """A shared GPU counts by its fraction."""
        held = self.held
        known = {gpu.id: gpu.fraction(gpu.part_mib(held)) for gpu in self._host.gpus.offered}
        return sum(known.get(each, 1) for each in held.gpus)

    @property
    def gpu_part_mib(self) -> int:
        """How much of each of its GPUs is kept for it; 0 if it has them for itself."""
        return self._host.gpus.part_mib(self.held)

    @property
    def requested_mib(self) -> int:
        """The host's memory that is kept for it, including what it asked for on unified GPUs."""
        held = self.held
        unified = sum(gpu.is_unified for gpu in self._host.gpus.offered if gpu.id in held.gpus)
        return held.memory_mib + unified * held.gpu_memory_mib

    @property
    def has_exited(self) -> bool:
        """Whether it has had a container, whose processes have ended."""
        return self.container is not None and not self.container.is_running

    def has_broken_mounts(self) -> bool:
        """Return whether its root or one of its volumes has lost hostd-fs for good."""
        return self._host.fs.faults().is_any_broken(self.root_names())

    def has_suspect_mounts(self) -> bool:
        """Return whether one of its reads may have failed because hostd-fs has."""
        return self._host.fs.faults().is_any_suspect(self.root_names())

    def root_names(self) -> list[str]:
        """Return the names of its overlays. Each upper lies in a directory of that name."""
        owner = self._host.unclosed.get(self.lender_id, self)
        return [upper.parent.name for upper in self._host.uppers_of(owner)]

    async def __aenter__(self) -> Allocation:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def start(self, setup: Setup, workload: Workload) -> Container:
        """Make the container and let it run.

        Raises:
            Error: of the GPUs, ``mount_rootfs``, ``attach``, ``Runtime.create``, or a hook.
        """
        host, gpus, meeting = self._host, self.held.gpus, None
        if setup.gang is not None:
            joining = meeting_of(setup.gang, self.id, host.runtime.network)
            meeting = await self.stack.enter_async_context(joining)
        access = await self._directory_access(setup, workload)
        if gpus:
            await host.wait_gpus(self.held, setup.gpu_wait_s)
        if host.attachments is not None:  # This holds no turn, which other containers need.
            can_requeue = self.held.kind in ("job", "function")
            await host.attachments.await_commits(
                self.id, setup.mounts, workload.notify, can_requeue=can_requeue
            )
        async with workload.start_turn():
            root = self._borrowed_root or await self._mount_root(setup, access)
            workload.on_mounted(root)
            attached = await self._attach(setup, root, access, workload)
            workload.on_attached(root)
            spec = await workload.make_spec(root, attached)
            if attached.env:
                spec = replace(spec, secrets={**spec.secrets, **attached.env})
            if attached.account is not None:
                spec = await finish_in_thread(partial(as_account, spec, attached.account))
            if meeting is not None:
                spec = replace(
                    spec,
                    hostname=spec.hostname or meeting.name,
                    names={**meeting.names, **spec.names},
                )
            if setup.needs:
                spec = with_access(spec, setup.needs, host.runtime.config)
            if RDMA in setup.needs and not await finish_in_thread(lambda: has_rdma_providers(spec)):
                workload.notify(NO_PROVIDERS)
            self.spec = await self._equip(setup, spec, workload)
            if setup.mounts and host.attachments is not None:
                self.spec = await host.attachments.give_to_user(self.id, self.spec)
            prepared = () if meeting is None else (meeting.namespace,)
            container = await host.runtime.create(self.spec, workload.output, *prepared)
            self._own(container, workload)
            if meeting is None:
                await workload.run(container)
                return container
        await meeting.wait_all()  # Without its turn, which another rank may need.
        await workload.run(container)
        return container

    async def _equip(self, setup: Setup, spec: ContainerSpec, workload: Workload) -> ContainerSpec:
        """Add what every container gets: the site's settings, thread counts, and its GPUs.

        No kind of work does any of this itself. Variables that the work has set always win.
        """
        host = self._host
        await host.runtime.follow_open_addresses()
        if setup.site == "all" and host.caches is not None and self.held.kind != "build":
            spec = await host.caches.equip(self, setup, spec, workload)
        return await finish_in_thread(lambda: self._sized(setup, self._with_site(setup, spec)))

    def _with_site(self, setup: Setup, spec: ContainerSpec) -> ContainerSpec:
        site, has_all = self._host.runtime.site, setup.site == "all"
        if setup.site == "none":
            return spec
        if has_all or not setup.has_fixed_mounts:
            spec = site.equip(spec, has_proxy=has_all, is_sandbox=self.held.kind == "sandbox")
        return site.packages.equip(spec, has_indexes=has_all, may_mount=not setup.has_fixed_mounts)

    def _sized(self, setup: Setup, spec: ContainerSpec) -> ContainerSpec:
        gpus, held, own = self._host.gpus, self.held, spec.env
        if not spec.has_host_system:  # As in Slurm, such a job has its submitter's variables.
            spec = replace(spec, env=with_thread_counts(own, spec.cpu))
        if held.gpus and spec.has_driver:
            its = [each for each in gpus.devices if each.id in held.gpus]
            spec = with_own_profile(spec, its, self._host.runtime.run_dir / "gpu-profiles")
        if held.gpus:
            spec = gpus.equip(spec, held.gpus, self.gpu_part_mib)
        elif setup.lends_root:
            spec = gpus.with_driver_only(spec)
        added = spec.env.keys() - own.keys() - {"LD_LIBRARY_PATH"}
        return replace(spec, sized_env={name: spec.env[name] for name in added})

    def borrow_root(self, lender: Allocation) -> None:
        """Let the container run on the root of another one, which must outlast it."""
        self._borrowed_root, self.lender_id = lender.root, lender.id

    async def _mount_root(self, setup: Setup, access: DirectoryAccess) -> RootFS:
        root = self.root = await self._host.fs.mount_rootfs(
            self.id,
            setup.layers,
            is_shifted=setup.is_shifted,
            function=setup.function,
            records=setup.records,
            owner=access.owner,
            is_durable=setup.is_durable,
            joins_links=setup.joins_links,
        )
        self.stack.push_async_callback(self._host.fs.unmount_rootfs, root)
        return root

    def _author(self, setup: Setup) -> str:
        return self.held.owner if setup.author is None else setup.author

    async def _directory_access(self, setup: Setup, workload: Workload) -> DirectoryAccess:
        if self._host.attachments is None:
            return DirectoryAccess()
        author = self._author(setup)
        return await self._host.attachments.directory_access(setup.mounts, author, workload.notify)

    async def _attach(
        self, setup: Setup, root: RootFS, access: DirectoryAccess, workload: Workload
    ) -> Attached:
        attachments = self._host.attachments
        if attachments is None or not (setup.secrets or setup.mounts):
            return Attached()
        self.stack.push_async_callback(self._detach, attachments)
        return await attachments.attach(
            self.id,
            subject=subject_of(setup.environment, self._author(setup)),
            secrets=setup.secrets,
            mounts=setup.mounts,
            is_shifted=root.first_id > 0,
            access=access,
            user=VolumeUser(VolumeAuthor.of(self.held), workload.notify),
            is_job=self.held.kind == "job",
        )

    async def _detach(self, attachments: Attachments) -> None:
        self.uncommitted += await attachments.detach(self.id)

    async def adopt(
        self,
        kept: KeptContainer,
        workload: Workload,
        *,
        has_mounts: bool,
        spec: ContainerSpec | None = None,
    ) -> Container:
        """Take over what ``start`` made under an earlier daemon; ``spec`` as in ``Runtime.adopt``.

        Raises:
            ConnectionError: the container, its root or a mount was lost meanwhile.
        """
        host, attachments = self._host, self._host.attachments
        root = self.adopt_files() or self._borrowed_root
        if attachments is not None:
            attachments.introduce(VolumeAuthor.of(self.held), workload.notify)
        try:
            container = await host.runtime.adopt(
                kept, workload.output, spec, logged_until_us=workload.logged_until_us
            )
        except ConflictError as error:
            raise ConnectionError(error.text) from error
        if root is not None:
            workload.on_attached(root)
        self._own(container, workload)
        if root is None:
            raise ConnectionError(f"the files of {self.id} were lost while hostd was away")
        lacks_mount = has_mounts and attachments is not None and not attachments.is_whole(self.id)
        if lacks_mount or self.has_broken_mounts():
            raise ConnectionError(f"a mount of {self.id} was lost while hostd was away")
        return container

    def adopt_files(self) -> RootFS | None:
        """Take over the root and the mounts alone: of a container that is gone."""
        host, attachments = self._host, self._host.attachments
        root = self.root = host.fs.adopt_rootfs(self.id)
        if root is not None:
            self.stack.push_async_callback(host.fs.unmount_rootfs, root)
        if attachments is not None:
            self.stack.push_async_callback(self._detach, attachments)
        return root

    def adopt_roots(self, names: Sequence[str]) -> None:
        """Take over the images that were mounted in a container besides its root."""
        for root in filter(None, map(self._host.fs.adopt_rootfs, names)):
            self.stack.push_async_callback(self._host.fs.unmount_rootfs, root)

    def add_root(self, root: RootFS) -> None:
        """Own an image that has been mounted in the running container, until ``close``."""
        self.other_roots.append(root)
        self.stack.push_async_callback(self._host.fs.unmount_rootfs, root)
        self.on_root_added(root)

    async def discard(self, kept: KeptContainer) -> None:
        """Take over whatever is left of an earlier daemon's container, for ``close`` to remove."""
        self.adopt_files()
        if self._host.runtime.has(self.id):
            with contextlib.suppress(ConflictError):
                container = await self._host.runtime.adopt(kept, Silence())
                self.stack.push_async_callback(container.delete)

    def _own(self, container: Container, workload: Workload) -> None:
        self.container = container
        self.stack.callback(self._release_early)  # The last commit of its volumes may take long.
        self.stack.push_async_callback(self._tell_host_oom, container)
        self.stack.push_async_callback(container.delete)
        if container.address is not None and self._borrowed_root is None:
            refusals = self._host.runtime.refusals
            listener = workload.refusal_listener(refusals)
            self.stack.enter_context(refusals.listening(container.address, listener))
        if (attachments := self._host.attachments) is not None:
            is_timed = workload.is_server or self.held.kind in ("sandbox", "shell")
            attachments.note_created(container, is_timed=is_timed)
        workload.on_created(container)

    async def _tell_host_oom(self, container: Container) -> None:
        if not container.is_running and (exited := await container.wait()).is_host_oom:
            self._host.on_shortage(self.held, f"it {exited.describe()}")

    @contextlib.asynccontextmanager
    async def evicting(self, error: Error) -> AsyncIterator[None]:
        """Kill it for its host's sake; the block may then drop its files.

        Raises:
            TimeoutError: a process hangs in the kernel (the builtin one).
        """
        async with self._evicting:
            self.shortage = error
            try:
                if self.container is not None and self.container.is_running:
                    self.container.shortage = error
                    await self.stop()
                yield
            finally:
                text = "; ".join(filter(None, (error.text, self.dropped)))
                self._host.on_shortage(self.held, text)

    async def wait_evicted(self) -> None:
        """Wait for the end of ``evicting``, if that is under way."""
        async with self._evicting:
            return

    async def stop(
        self, grace_s: float = 0, *, ask_main: Callable[[], None] | None = None
    ) -> ContainerExit | None:
        """End the processes as ``Container.stop`` does. None when there were none.

        Raises:
            TimeoutError: a process hangs in the kernel (the builtin one).
        """
        container = self.container
        if container is None:
            return None
        return await container.stop(grace_s=grace_s, ask_main=ask_main)

    def release(self) -> None:
        """Leave the table, before the leader hears of the end; ``close`` does so otherwise."""
        if not self._is_closed:
            self._host.saving.add(self.id)
        self._host.release(self.id)

    def _release_early(self) -> None:
        if not self._is_resetting:
            self.release()

    async def reset(self) -> None:
        """Undo a start that has failed, and stay in the table for another one."""
        self._is_resetting = True
        try:
            await finish(asyncio.create_task(self.stack.aclose()))  # noqa: TID251 - as in close
        finally:
            self._is_resetting = False
            self.root = self.spec = self.container = None

    async def detach_upper(self) -> None:
        """End the container and unmount its root; the writable layer stays until ``close``.

        Raises:
            Error: a volume cannot be committed.
        """
        assert self.container is not None, self.id
        assert self.root is not None, self.id
        await self.container.delete()
        if self._host.attachments is not None:
            await self._host.attachments.commit_all(self.id)
        await self._host.fs.unmount_rootfs(self.root, keep_upper=True)

    async def close(self) -> None:
        """Remove everything, also when cancelled meanwhile: volumes get their last commit here.

        What cannot be removed is logged, and swept at the next start.
        """
        await finish(asyncio.create_task(self._undo()))  # noqa: TID251 - awaited to its end

    async def _undo(self) -> None:
        try:
            await self.stack.aclose()
        except Exception:  # the stack has tried every step, and other containers must go on
            log.exception("container not cleaned up", container=self.id)
        finally:
            self._is_closed = True
            self._host.unclosed.pop(self.id, None)
            self._host.saving.discard(self.id)
            self.release()
