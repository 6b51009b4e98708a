"""What a container gets besides its image: variables from secrets, volumes, host directories.

Named by the specification of a function or a sandbox, found here when the container starts on this
host, taken away when it has ended. Volumes of running containers are committed every few seconds.

What a container has mounted is noted until its last commit is done. The next daemon goes on with
it, and makes the last commit for containers that have ended.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import msgspec

from hostd.errors import (
    ConflictError,
    ConnectionError,
    InvalidError,
    NotFoundError,
    PermissionDeniedError,
    TimeoutError,
)
from hostd.fs.garbage import Needed
from hostd.fs.ownership import Owner
from hostd.ids import ContainerId
from hostd.log import get_logger
from hostd.model import BucketMount, FunctionDefinition, HostMount, Mount, VolumeMount
from hostd.model.conflicts import VolumeAuthor
from hostd.model.users import Mounter
from hostd.model.workspaces import JOBS_MOUNT, has_workspace_files
from hostd.runtime.accounts import Account
from hostd.runtime.notes import read_notes, write_note
from hostd.runtime.spec import BindMount, ContainerSpec
from hostd.runtime.volumes.attached_volume import AttachedVolume, HostView
from hostd.runtime.volumes.committing_volume import VolumeParts
from hostd.runtime.volumes.directory_mounts import bind_directory, unbind_directory
from hostd.runtime.volumes.directory_threads import DirectoryThreads
from hostd.runtime.volumes.host_directories import DirectoryUser, allowed_directories, identity_for
from hostd.runtime.volumes.late_mounts import wait_mounted
from hostd.runtime.volumes.notices import VolumeUser
from hostd.runtime.volumes.token_files import TokenFiles
from hostd.runtime.volumes.volume_overlay import VolumeOverlay
from hostd.runtime.volumes.writers.commit_waits import CommitWaits
from hostd.runtime.volumes.writers.host_commits import CommitsQuestion
from hostd.store import Store
from hostd.store.objects import missing
from hostd.store.sealing import PREFIX, Sealer
from hostd.store.work.job_volumes import MountedVersion

if TYPE_CHECKING:
    from hostd.runtime.container import Container
    from hostd.runtime.runtime import Runtime
    from hostd.runtime.volumes.live.attached import AttachedLiveVolume
    from hostd.runtime.volumes.live.mounts import LiveMounts
    from hostd.runtime.volumes.locks.host_locks import HostLocks

log = get_logger(__name__)

LOOK_EVERY_S = 1.0
SECRETS_WAIT_S = 5.0
"""After so long without a majority, a container starts with the values that its host has."""
DRAFTS_AT_ONCE = 3
"""One large commit must not hold up the others, nor many take all of the loop's threads."""
NOTES = "notes/mounts"
"""In the run directory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Attached:
    """For the specification of a container."""

    env: Mapping[str, str] = field(default_factory=dict)
    mounts: Sequence[BindMount] = ()
    account: Account | None = None
    """The container must run as this account, because it has host directories."""


@dataclass(frozen=True, slots=True)
class DirectoryAccess:
    """Whose host directories a container gets, and as whom it uses them."""

    mounter: Mounter = field(default_factory=Mounter)
    identity: DirectoryUser = field(default_factory=DirectoryUser)

    @property
    def owner(self) -> Owner | None:
        """Return the ids to which the container's image and volumes must appear to belong."""
        account = self.identity.account
        return None if account is None else Owner(account.uid, account.gid)


@dataclass(frozen=True, slots=True)
class StandIn:
    """A template that loads with a container's credential: its volumes are meant."""

    id: str
    on_reloaded: Callable[[], None]


class BucketMounter(Protocol):
    """Mounts buckets of clouds; called on the event loop, also at the same time."""

    async def mount(self, options: dict[str, object]) -> Path:
        """A directory that shows the bucket; the same for the same options.

        Raises:
            ContainerStartError: the service refuses, or does not answer.
        """

    async def adopt(self, path: Path) -> bool:
        """As ``mount``, for a directory of an earlier daemon; False: it is served no more."""

    async def release(self, path: Path) -> None:
        """Once for each ``mount``, after the container has ended."""


class KeptMounts(msgspec.Struct, frozen=True, kw_only=True):
    """What the next daemon must know of a container's mounts."""

    volumes: list[VolumeMount]
    directories: list[str]
    buckets: list[str]
    is_shifted: bool
    roots: list[str] = []
    """Names of the volumes' overlays. Reloads change them, so they are found and not noted."""
    mounter: str = ""
    """The user whose rights it has in ``directories``."""
    author: VolumeAuthor | None = None
    live: list[VolumeMount] = []
    is_job: bool = False


def read_mounts(run_dir: Path) -> dict[str, KeptMounts]:
    """What an earlier daemon had attached, by container; blocking."""
    roots = [path.name for path in (run_dir / "rootfs").glob("*")]
    return {
        name: msgspec.structs.replace(kept, roots=[r for r in roots if r.startswith(f"{name}-v")])
        for name, kept in read_notes(run_dir / NOTES, KeptMounts).items()
    }


@dataclass(slots=True)
class _Held:
    """What a container has."""

    volumes: list[AttachedVolume] = field(default_factory=list)
    directories: list[Path] = field(default_factory=list)
    buckets: list[Path] = field(default_factory=list)
    is_job: bool = False
    is_adopted: bool = False
    is_whole: bool = True
    """False: a mount was lost while no daemon was there."""
    access: DirectoryAccess = field(default_factory=DirectoryAccess)
    user: VolumeUser = field(default_factory=lambda: VolumeUser(VolumeAuthor()))
    live: list[AttachedLiveVolume] = field(default_factory=list)

    @property
    def all_volumes(self) -> list[AttachedVolume | AttachedLiveVolume]:
        return [*self.live, *self.volumes]


class Attachments:
    """Attaches and detaches; on the daemon's loop."""

    def __init__(  # noqa: PLR0913 - parts of the daemon
        self,
        *,
        store: Store,
        sealer: Sealer,
        volumes: VolumeParts | None = None,
        live: LiveMounts | None = None,
        runtime: Runtime | None = None,
        host_directories: str = "",
        run_dir: Path = Path(),
        buckets: BucketMounter | None = None,
        tokens: TokenFiles | None = None,
        ask_leader: Callable[[str], Awaitable[dict[str, str]]] | None = None,
        jobs_directory: Callable[..., AttachedVolume] = AttachedVolume,
    ) -> None:
        """``ask_leader`` opens secrets for a guest, which has no key to them."""
        self._ask_leader = ask_leader
        self._jobs_directory = jobs_directory
        self._store = store
        self._sealer = sealer
        self._parts = volumes
        self._view = HostView(store.newest_version)
        self._live = live
        self._runtime = runtime
        self._buckets = buckets
        self._tokens = tokens
        self._notes = run_dir / NOTES
        self._places = run_dir / "rootfs"
        """Where directories of the host are bound; swept with the roots of containers."""
        self._allowed = allowed_directories(host_directories)
        self.directory_threads = DirectoryThreads(self._allowed)
        self._held: dict[str, _Held] = {}
        self.stand_ins: dict[str, StandIn] = {}
        """By container."""
        self._closing: dict[str, _Held] = {}
        """Of containers that have ended, until their last commits are done."""
        self.waits: CommitWaits | None = None
        """Is set when the host's allocations exist, which its answers need."""
        self.locks: HostLocks | None = None
        self._ended: list[str] = []
        """Containers of an earlier daemon that did not go on."""

    async def adopt(self, found: Mapping[str, KeptMounts], live: Collection[str]) -> None:
        """Go on with what ``read_mounts`` found; ``detach`` must follow for the live containers."""
        assert self._buckets is not None
        for container_id, kept in found.items():
            held = self._held[container_id] = _Held(
                directories=list(map(Path, kept.directories)),
                buckets=list(map(Path, kept.buckets)),
                is_job=kept.is_job,
                is_adopted=True,
                access=DirectoryAccess(Mounter(name=kept.mounter)),
                user=VolumeUser(kept.author or VolumeAuthor(container_id=container_id)),
            )
            for mount in kept.volumes:
                volume = self._add_volume(container_id, held, mount, kept.is_shifted)
                held.is_whole &= await volume.adopt(kept.roots)
            for mount in kept.live:
                held.is_whole &= self._add_live(held, mount).adopt()
            for path in held.buckets:
                held.is_whole &= await self._buckets.adopt(path)
        self._ended = [container_id for container_id in found if container_id not in live]

    def introduce(self, author: VolumeAuthor, notify: Callable[[str], None]) -> None:
        """Say whose an adopted container is, and how its owner is told about its volumes."""
        if (held := self._held.get(author.container_id)) is not None:
            held.user.author, held.user.notify = author, notify

    def note_created(self, container: Container, *, is_timed: bool) -> None:
        """Note the container that has been made with these mounts, or taken over with them.

        Args:
            is_timed: it catches up within seconds, also while it takes no input.
        """
        # A mount cannot be replaced below gVisor.
        standstill = None if container.spec.isolation == "gvisor" else container.frozen
        for volume in self.followed(container.id):
            volume.note_running(container.pid or 0, standstill)
            volume.is_timed = is_timed

    def followed(self, container_id: str) -> list[AttachedVolume]:
        """Return those versioned volumes of a container on this host whose view can move."""
        volumes = self._held.get(container_id, _Held()).volumes
        return [each for each in volumes if each.follows]

    async def needed(self) -> Needed:
        """Return the versions that containers see (``fs.garbage.GarbageRoots``)."""
        volumes = (each for held in (self._held | self._closing).values() for each in held.volumes)
        return Needed(cached_images=frozenset(image for each in volumes for image in each.images))

    def is_whole(self, container_id: str) -> bool:
        """Whether a container that has mounts still has all of them."""
        return container_id in self._held and self._held[container_id].is_whole

    def users_of(self, volume_id: str) -> list[str]:
        """The containers that have a volume mounted, or whose last commit of it is under way."""
        return [
            container_id
            for container_id, held in (self._held | self._closing).items()
            if any(each.mount.volume_id == volume_id for each in held.all_volumes)
            and not container_id.startswith("tp-")  # A template only waits for containers.
        ]

    def writable(self, volume_ids: Collection[str]) -> list[AttachedVolume]:
        """Return the writable mounts of these versioned volumes, until their last commits end."""
        return [
            each
            for container_id, held in (self._held | self._closing).items()
            for each in held.volumes
            if each.mount.volume_id in volume_ids
            and not (each.mount.read_only or container_id.startswith("tp-"))
        ]

    def is_adopted(self, container_id: str) -> bool:
        """Return whether an earlier daemon has made a container's mounts."""
        return self._held.get(container_id, _Held()).is_adopted

    def note_exiting(self, container_id: str) -> None:
        """Note that a function's container is being stopped, which does not take long."""
        self._held.get(container_id, _Held()).user.is_exiting = True

    async def await_commits(
        self,
        container_id: str,
        mounts: Sequence[Mount],
        notify: Callable[[str], None],
        *,
        can_requeue: bool,
    ) -> None:
        """Wait until the volumes of a container that starts have what ended work has written."""
        volumes = [each for each in mounts if isinstance(each, VolumeMount)]
        if volumes and self.waits is not None:
            question = CommitsQuestion(
                volume_ids=tuple(each.volume_id for each in volumes),
                asker=container_id,
                written_ids=tuple(each.volume_id for each in volumes if not each.read_only),
            )
            await self.waits.before_mount(question, notify, can_requeue=can_requeue)

    def versions_of(self, container_id: ContainerId) -> list[MountedVersion]:
        """Return the versions of volumes with which a container has begun."""
        return [
            MountedVersion(container_id, each.mount.volume_id, *each.first_version)
            for each in self._held.get(container_id, _Held()).all_volumes
            if each.first_version is not None
        ]

    def uppers_of(self, container_id: str, volume_id: str = "") -> list[Path]:
        """The writable layers of a container's volumes, or of one of them."""
        return [each.root.upper for each in self.overlays_of(container_id, volume_id)]

    def overlays_of(self, container_id: str, volume_id: str = "") -> list[VolumeOverlay]:
        """Return the mounted overlays of a container's volumes, or of one of them."""
        held = self._held.get(container_id) or self._closing.get(container_id, _Held())
        volumes = (each for each in held.volumes if volume_id in ("", each.mount.volume_id))
        return [overlay for volume in volumes for overlay in volume.overlays]

    def _note(self, container_id: str, held: _Held, is_shifted: bool) -> None:
        kept = KeptMounts(
            volumes=[volume.mount for volume in held.volumes],
            directories=list(map(str, held.directories)),
            buckets=list(map(str, held.buckets)),
            is_shifted=is_shifted,
            mounter=held.access.mounter.name,
            author=held.user.author,
            live=[volume.mount for volume in held.live],
            is_job=held.is_job,
        )
        write_note(self._notes / container_id, kept)

    def mounter_of(self, container_id: str) -> str:
        """Return the user whose rights a container has in host directories; empty for none."""
        return self._held.get(container_id, _Held()).access.mounter.name

    async def directory_access(
        self, mounts: Sequence[Mount], author: str, notify: Callable[[str], None]
    ) -> DirectoryAccess:
        """Decide as whom a container uses its host directories, once their file systems are there.

        Args:
            author: the user who has named the mounts.
            notify: tells that user of a wait, or that they have no Unix account.

        Raises:
            PermissionDeniedError: a directory is not allowed.
            ConnectionError: a file system is not mounted, or the directory service is silent.
        """
        wanted = [mount for mount in mounts if isinstance(mount, HostMount)]
        if not wanted:
            return DirectoryAccess()
        mounter, host = await self._store.mounter(author), socket.gethostname()
        paths, threads = [mount.host_path for mount in wanted], self.directory_threads
        identity = await threads.run(
            paths, partial(identity_for, wanted, self._allowed, mounter, host)
        )
        await wait_mounted(paths, notify, threads)
        if identity.notice:
            notify(identity.notice)
        return DirectoryAccess(mounter, identity)

    async def attach(
        self,
        container_id: str,
        *,
        subject: str,
        secrets: Sequence[str] = (),
        mounts: Sequence[Mount] = (),
        is_shifted: bool = False,
        access: DirectoryAccess | None = None,
        user: VolumeUser | None = None,
        is_job: bool = False,
    ) -> Attached:
        """What a container that is about to start gets; ``detach`` must follow its end.

        Args:
            container_id: of the container.
            subject: of the identity token with which it assumes the roles of buckets.
            secrets: ids, or sealed variables; later ones win.
            mounts: volumes and host directories.
            is_shifted: the container has a user namespace.
            access: from ``directory_access``, if there are host directories.
            user: whose the container is, and how they are told about its volumes.
            is_job: its read-only volumes stay at one version, so that it can be replayed.

        Raises:
            NotFoundError: a secret, volume or directory is not there.
            PermissionDeniedError: a directory of the host is not allowed.
            InvalidError: a volume is there twice.
        """
        volumes = [mount.volume_id for mount in mounts if isinstance(mount, VolumeMount)]
        if len(set(volumes)) < len(volumes):
            raise InvalidError("a volume is mounted twice in one container")
        of_buckets = (each.secret for each in mounts if isinstance(each, BucketMount))
        is_stored = any(each and not each.startswith(PREFIX) for each in (*secrets, *of_buckets))
        if is_stored and self._ask_leader is None:
            # This host may not have heard yet of values that another one has just acknowledged.
            with suppress(TimeoutError):
                await self._store.barrier(timeout_s=SECRETS_WAIT_S)
        env: dict[str, str] = {}
        for secret in secrets:
            env |= await self.variables(secret)
        user = user or VolumeUser(VolumeAuthor(container_id=container_id))
        held = self._held[container_id] = _Held(
            is_job=is_job, access=access or DirectoryAccess(), user=user
        )
        try:
            binds = [
                await self._bind(container_id, held, mount, is_shifted, subject) for mount in mounts
            ]
            if mounts:
                self._note(container_id, held, is_shifted)
        except BaseException:
            await self.detach(container_id)
            raise
        return Attached(env=env, mounts=binds, account=held.access.identity.account)

    async def check_environment(self, function: FunctionDefinition) -> None:
        """Refuse volumes of other environments that the function's author did not name.

        Code in containers may give a function of its app other volumes, by whatever id it knows.

        Raises:
            PermissionDeniedError: there is one.
        """
        for mount in function.spec.mounts:
            if not isinstance(mount, VolumeMount) or mount.volume_id in function.given:
                continue
            row = await self._store.objects.find(mount.volume_id)
            if row is not None and row.environment != function.environment:
                raise PermissionDeniedError(
                    f"volume {row.name} is in environment {row.environment}, and function"
                    f" {function.spec.name} in {function.environment}",
                    hint="name the volume where the function is defined",
                )

    async def detach(self, container_id: str) -> list[str]:
        """After the container's end: commit its volumes, let go of everything. May be repeated.

        Returns:
            A sentence for each volume with changes that are not committed. The owner is told.
        """
        held = self._held.pop(container_id, None)
        if held is None:
            return []
        self._closing[container_id] = held
        try:
            for place in held.directories:
                await asyncio.to_thread(unbind_directory, place)
            left = [text for volume in held.all_volumes for text in await volume.close()]
            for text in left:
                held.user.notify(text)
            if self.locks is not None:
                await self.locks.release(container_id)
        finally:
            del self._closing[container_id]
            if self.locks is not None:
                self.locks.remove(container_id)
        for path in held.buckets:
            assert self._buckets is not None
            await self._buckets.release(path)
        (self._notes / container_id).unlink(missing_ok=True)
        return left

    async def run(self) -> None:
        """Commit the volumes of running containers and let timed ones catch up, for ever."""
        async with asyncio.TaskGroup() as tasks:
            for container_id in self._ended:
                tasks.create_task(self.detach(container_id))
            if self._tokens is not None:
                tasks.create_task(self._tokens.run())
            await self._attend_to_volumes(tasks)

    async def _attend_to_volumes(self, tasks: asyncio.TaskGroup) -> None:
        turns, begun = asyncio.Semaphore(DRAFTS_AT_ONCE), set[Callable[[], Awaitable[object]]]()

        async def take_turn(step: Callable[[], Awaitable[object]], *, is_draft: bool) -> None:
            async with turns if is_draft else nullcontext():
                await step()
            begun.remove(step)

        def begin(step: Callable[[], Awaitable[object]], *, is_draft: bool = False) -> None:
            if step not in begun:
                begun.add(step)
                tasks.create_task(take_turn(step, is_draft=is_draft))

        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            now = time.monotonic()
            for volume in (each for held in self._held.values() for each in held.volumes):
                if volume.due_at <= now and not (volume.mount.read_only or volume.is_of_gang):
                    begin(volume.commit_draft, is_draft=True)
                if volume.needs_attention:
                    begin(volume.attend)

    async def commit(self, container_id: str, volume_id: str) -> int:
        """Commit a volume for code in a container; the newest version."""
        if (stand_in := self.stand_ins.get(container_id)) is not None:
            container_id = stand_in.id
        return await self.volume(container_id, volume_id).commit()

    async def commit_all(self, container_id: str) -> None:
        """The same for all that it may write to."""
        for volume in self._held.get(container_id, _Held()).volumes:
            if not volume.mount.read_only:
                await volume.commit()

    async def settle(self, container_id: str) -> None:
        """Commit what a container has written, before its result counts. Raises as ``commit``."""
        for volume in self.followed(container_id):
            await volume.settle()

    async def catch_up(self, container_id: str) -> None:
        """Show a container all that has been committed. Raises as ``AttachedVolume.catch_up``."""
        for volume in self.followed(container_id):
            await volume.catch_up()

    async def commit_drafts(self, container_id: str) -> None:
        """Make the next background commits of a container at once. Each reports its own failure."""
        for volume in self._held.get(container_id, _Held()).volumes:
            if not volume.mount.read_only:
                await volume.commit_draft(is_due=True)

    async def reload(self, container_id: str, volume_id: str) -> int:
        """Show code in a container the newest version.

        Raises:
            ConflictError: a file of the volume is open there.
        """
        if (stand_in := self.stand_ins.get(container_id)) is not None:
            version = await self.reload(stand_in.id, volume_id)
            await asyncio.to_thread(stand_in.on_reloaded)
            return version
        volume = self.volume(container_id, volume_id)
        assert self._runtime is not None
        try:
            pid = self._runtime.container(container_id).pid
        except ConflictError:
            if self._held[container_id].is_adopted:  # The SDK asks again.
                raise ConnectionError(f"container {container_id} is not taken over yet") from None
            raise
        if pid is None:
            raise NotFoundError(f"container {container_id} has ended")
        if isinstance(volume, AttachedVolume) and self.waits is not None:
            user = self._held[container_id].user
            # Two exit hooks that reload would otherwise wait for each other.
            question = CommitsQuestion(
                volume_ids=(volume_id,), asker=container_id, awaits_exits=not user.is_exiting
            )
            await self.waits.before_mount(question, user.notify, is_reload=True)
        return await volume.reload(pid)

    async def reload_all(self, container_id: str) -> int:
        """The same for all its volumes; how many it has."""
        volumes = self._held.get(container_id, _Held()).volumes
        for volume in volumes:
            await self.reload(container_id, volume.mount.volume_id)
        return len(volumes)

    def has_directory_users(self) -> bool:
        """Return whether any container has a host directory, or is mounting one. Thread-safe."""
        return any(each.directories for each in tuple(self._held.values()))

    def volume(self, container_id: str, volume_id: str) -> AttachedVolume | AttachedLiveVolume:
        """One of a container's volumes; InvalidError."""
        held = self._held.get(container_id, _Held())
        for volume in held.all_volumes:
            if volume.mount.volume_id == volume_id:
                return volume
        raise InvalidError(
            f"volume {volume_id} is not mounted in container {container_id}",
            hint='mount it: @app.function(volumes={"/data": volume})',
        )

    async def _bind(
        self, container_id: str, held: _Held, mount: Mount, is_shifted: bool, subject: str
    ) -> BindMount:
        if isinstance(mount, HostMount):
            place = self._places / f"{container_id}-h{len(held.directories)}"
            held.directories.append(place)
            mounter, account = held.access.mounter, held.access.identity.account
            bind = partial(
                bind_directory,
                mount,
                self._allowed,
                place,
                mounter=mounter,
                account=account,
                is_for_workspace=has_workspace_files(container_id),
            )
            return await self.directory_threads.run([mount.host_path], bind)
        if isinstance(mount, BucketMount):
            return await self._mount_bucket(held, mount, subject)
        if self._live is not None and (row := await self._store.live_volumes.get(mount.volume_id)):
            return await self._add_live(held, mount).open(row)
        volume = self._add_volume(container_id, held, mount, is_shifted)
        shares_locks = self.locks is not None and volume.follows and mount != JOBS_MOUNT
        return replace(await volume.open(), shares_locks=shares_locks)

    def _add_live(self, held: _Held, mount: VolumeMount) -> AttachedLiveVolume:
        assert self._live is not None
        held.live.append(volume := self._live.new(held.user, len(held.live), mount))
        return volume

    async def give_to_user(self, container_id: str, spec: ContainerSpec) -> ContainerSpec:
        """Let the user of a container that is about to be created change its live volumes."""
        for volume in self._held.get(container_id, _Held()).live:
            spec = await volume.give_to_user(spec)
        return spec

    async def _mount_bucket(self, held: _Held, mount: BucketMount, subject: str) -> BindMount:
        assert self._buckets is not None
        options: dict[str, object] = {
            "bucket": mount.bucket,
            "endpoint_url": mount.endpoint_url,
            "key_prefix": mount.key_prefix,
            "read_only": mount.read_only,
            "requester_pays": mount.requester_pays,
            "force_path_style": mount.force_path_style,
            "env": await self.variables(mount.secret) if mount.secret is not None else {},
        }
        if mount.role_arn is not None:
            assert self._tokens is not None
            options |= {
                "role_arn": mount.role_arn,
                "token_file": str(await self._tokens.path(subject)),
            }
        path = await self._buckets.mount(options)
        held.buckets.append(path)
        return BindMount(source=path, target=mount.path, read_only=mount.read_only)

    def _add_volume(
        self, container_id: str, held: _Held, mount: VolumeMount, is_shifted: bool
    ) -> AttachedVolume:
        assert self._parts is not None
        name = f"{container_id}-v{len(held.volumes)}"
        is_workspace = has_workspace_files(container_id)
        follows = not (held.is_job and mount.read_only)
        make: Callable[..., AttachedVolume] = partial(
            AttachedVolume, follows=follows, host=self._view
        )
        if is_workspace and mount == JOBS_MOUNT:
            make = self._jobs_directory
        volume = make(
            held.user, name, mount, self._parts, is_shifted=is_shifted, owner=held.access.owner
        )
        volume.expects_deliveries = not held.is_job
        # A template has traps only because its copies inherit them.
        is_template = container_id.startswith("tp-")
        if self.locks is not None and follows and mount != JOBS_MOUNT and not is_template:
            volume.locks = self.locks.add(name, volume)
        held.volumes.append(volume)
        return volume

    async def variables(self, secret: str) -> dict[str, str]:
        """What a secret holds; by its id, or sealed.

        Raises:
            NotFoundError: there is none.
        """
        if self._ask_leader is not None:
            return await self._ask_leader(secret)
        if secret.startswith(PREFIX):
            return self._sealer.open_text(secret)
        row = await self._store.secrets.find(secret)
        if row is None:
            raise missing("secret", secret)
        return self._sealer.open(row.sealed)
