"""Gives one working directory to the ranks of a gang, and with ``--shared-dir`` to any job.

The directory is a live volume without a name, which lasts as long as the job's record. Its first
version is the job's code, and what differs from that counts among the job's saved files. A gang
takes it along to the host of each attempt's rank 0 (``runtime/volumes/live/moving.py``).
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from dataclasses import replace as changed

from msgspec.structs import replace

from hostd.control.objects.live_places import LivePlaces
from hostd.control.objects.objects import HOLDER_SILENT_US_MAX
from hostd.errors import InvalidError, NoCapacityError
from hostd.fs import FileSystem, ImageStore
from hostd.ids import ImageId, is_guest
from hostd.jobs.gangs.submitted import submitted_directory
from hostd.model import VolumeMount
from hostd.model.jobs import NewJob
from hostd.model.live_volumes import NFS
from hostd.peer.storage.copies import Copies
from hostd.runtime.volumes.live.requests import LiveRequests, Request
from hostd.scheduler import feasible
from hostd.scheduler.ledger import Host
from hostd.scheduler.request import AllocationRequest
from hostd.store import CommitVolume, Store
from hostd.store.files.live_volumes import CreateLiveVolume, Place
from hostd.store.work.job_records import JobRow
from hostd.store.work.jobs import AddJob


@dataclass(frozen=True)
class SharedDirectories:
    """Used on the leader."""

    store: Store
    images: ImageStore
    fs: FileSystem
    copies: Copies
    places: LivePlaces
    requests: LiveRequests

    def check(self, job: AddJob, wanted: NewJob) -> None:
        """Raise why a job's other options do not allow the shared directory that it asks for."""
        if not wanted.has_shared_directory:
            return
        if wanted.has_own_directories:
            raise InvalidError("--shared-dir and --no-shared-dir exclude each other")
        if not _is_own_directory(job):
            raise InvalidError(
                f"--shared-dir cannot share {job.program.directory}, which is / or lies in a mount",
                hint="leave the option out; a live volume is shared without it",
                option="shared-dir",
            )
        if job.terms.cloud == "only":
            raise InvalidError(
                "a cloud instance cannot mount a shared directory, as NFS would have to trust it",
                hint="leave out --cloud only or --shared-dir",
                option="shared-dir",
            )

    async def place_for(
        self, job: AddJob, wanted: NewJob, request: AllocationRequest
    ) -> Place | None:
        """Choose the first host of a job's shared directory, or None if it gets none.

        Raises:
            NoCapacityError: the job asks for one, and fits on no hosts that could mount it.
        """
        if not (wanted.has_shared_directory or _shares_by_default(job, wanted)):
            return None
        await self.places.monitor.hear_from_new_hosts()
        hosts = sorted(
            self.places.hosts(), key=lambda e: self._suitability(e, request), reverse=True
        )
        needs = (*request.constraints.needs, NFS)
        through_nfs = changed(request, constraints=request.constraints._replace(needs=needs))
        for host in hosts:
            place = self.places.on(host, is_one_host=False)
            if place.is_shared and self._is_possible(through_nfs):
                return place
            is_allowed = wanted.has_shared_directory or not await self._has_choice(request, host)
            if is_allowed and self._is_possible(_only_on(host, request)):
                return place
        if not wanted.has_shared_directory:
            return None
        raise NoCapacityError(
            "the job fits on no single host, and --shared-dir needs NFS to span several",
            hint="hostctl doctor on each host says what it lacks for NFS",
        )

    async def _has_choice(self, request: AllocationRequest, host: Host) -> bool:
        """Return whether another host could take a rank. Nothing must then tie the gang to one."""
        known = {each.id: each for each in self.places.hosts()}
        for other in await self.store.hosts.all():
            if other.id == host.id or is_guest(other.id) or other.state == "removed":
                continue
            if other.id not in known:  # It is away, and this leader does not know what it has.
                return True
            if self._is_possible(_only_on(known[other.id], changed(request, count=1))):
                return True
        return False

    def _is_possible(self, request: AllocationRequest) -> bool:
        try:
            self.places.allocator.check_possible(request)
        except NoCapacityError:
            return False
        return True

    def _suitability(self, host: Host, request: AllocationRequest) -> tuple[float, ...]:
        free = self.places.allocator.ledger.accounts[host.id].free
        return (
            not (host.closed or host.is_disk_short),
            self.places.on(host, is_one_host=False).is_shared,
            feasible.matches(request.constraints, host),
            len(free.gpus) if request.demand.gpu else free.cpu,
            host.disk_free_mib,
        )

    async def renew[J: AddJob](self, run: J, template_id: str) -> J:
        """Give a schedule's run a directory of its own, if its template has one."""
        if (shared := await self.store.live_volumes.of_job(template_id)) is None:
            return run
        mounts = tuple(each for each in run.program.mounts if each.path != run.program.directory)
        run = replace(run, program=replace(run.program, mounts=mounts))
        place = Place(shared.host_id, shared.is_one_host, shared.is_shared)
        return await self.add_to(run, place, now_us=run.at_us)

    async def add_to[J: AddJob](self, job: J, place: Place, *, now_us: int) -> J:
        """Create the volume, and return the job with its mount. Without the job, it expires."""
        image = await self.code_of(job.layers, job.program.directory)
        manifest = self.images.manifest(image)
        volume_id = "vo-" + hashlib.sha256(job.id.encode()).hexdigest()[:26]
        users = await self.store.users.all()
        command = CreateLiveVolume(
            at_us=now_us,
            id=volume_id,
            object_kind="volume",
            environment=job.environment,
            name=volume_id,
            must_be_new=True,
            expires_at_us=now_us + 100 * HOLDER_SILENT_US_MAX,
            owner=next((each.id for each in users if each.name == job.owner), ""),
            owner_name=job.owner,
            is_private=bool(job.owner),
            place=place,
            job_id=job.id,
            first=CommitVolume(
                at_us=now_us,
                volume_id=volume_id,
                version=1,
                image_id=image,
                entries=manifest.entries,
                size_bytes=manifest.size_bytes,
            ),
        )
        await self.store.propose(command)
        await self.places.tell_scheduler()
        mounts = VolumeMount(path=job.program.directory, volume_id=volume_id), *job.program.mounts
        return replace(job, program=replace(job.program, mounts=mounts))

    async def replace_code(self, job: JobRow, layers: Sequence[ImageId]) -> None:
        """Make the changes of a job's new layers in its shared directory, if it has one."""
        if (shared := await self.store.live_volumes.of_job(job.id)) is not None:
            images = [await self.code_of(e, job.program.directory) for e in (job.layers, layers)]
            if images[0] != images[1]:
                request = Request("apply", shared.id, shared.epoch, tuple(images))
                await self.requests.send(shared, request)

    async def code_of(self, layers: Sequence[ImageId], directory: str) -> ImageId:
        """Store and replicate what a job's layers have in its working directory."""
        image = await submitted_directory(self.fs, self.images, layers, directory)
        await self.copies.secure(images=[image])
        return image


def _is_own_directory(job: AddJob) -> bool:
    """Return whether the working directory lies in the job's own layer, and is not all of it."""
    directory = job.program.directory.rstrip("/") + "/"
    covering = (m for m in job.program.mounts if directory.startswith(m.path.rstrip("/") + "/"))
    return not (job.terms.is_as_user or directory == "/" or next(covering, None))


def _shares_by_default(job: AddJob, wanted: NewJob) -> bool:
    """Return whether a job is a gang whose ranks should share their directory.

    The tasks of an array must not meet in one, and a workspace's whole home is no job's result.
    """
    home, directory = job.program.env.get("HOME", ""), job.program.directory.rstrip("/")
    has_home = bool(job.program.workspace) and f"{home}/".startswith(f"{directory}/")
    is_one_gang = job.terms.nodes > 1 and not job.terms.array
    return is_one_gang and not (wanted.has_own_directories or has_home) and _is_own_directory(job)


def _only_on(host: Host, request: AllocationRequest) -> AllocationRequest:
    return changed(request, constraints=request.constraints._replace(only_host=host.id))
