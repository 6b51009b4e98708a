"""Gives the ranks or tasks of a job one working directory: ``submit --shared-dir``.

The directory is a live volume without a name, which lasts as long as the job's record. Its first
version is the job's code, and what differs from that counts among the job's saved files.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Sequence
from dataclasses import dataclass
from dataclasses import replace as changed

from msgspec.structs import replace

from hostd.control.objects.live_places import LivePlaces
from hostd.control.objects.objects import HOLDER_SILENT_US_MAX
from hostd.errors import InvalidError, NoCapacityError
from hostd.fs import FileSystem, ImageStore, Tree
from hostd.fs.tree import merge_layer
from hostd.fs.versions.patching import save_with_pieces, tree_with_pieces
from hostd.fs.volumes import empty_volume
from hostd.ids import ImageId
from hostd.model import ImageConfig, VolumeMount
from hostd.peer.storage.copies import Copies
from hostd.scheduler import feasible
from hostd.scheduler.ledger import Host
from hostd.scheduler.request import AllocationRequest
from hostd.store import CommitVolume, Store
from hostd.store.files.live_volumes import CreateLiveVolume, Place
from hostd.store.work.jobs import AddJob


@dataclass(frozen=True)
class SharedDirectories:
    """Used on the leader."""

    store: Store
    images: ImageStore
    fs: FileSystem
    copies: Copies
    places: LivePlaces

    def check(self, job: AddJob) -> None:
        """Raise why a job's other options do not allow a shared directory."""
        directory = job.program.directory.rstrip("/") + "/"
        covering = (m for m in job.program.mounts if directory.startswith(m.path.rstrip("/") + "/"))
        if job.terms.is_as_user or directory == "/" or next(covering, None):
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

    async def place_for(self, request: AllocationRequest) -> Place:
        """Choose the host of a job's directory. Raises NoCapacityError."""
        await self.places.monitor.hear_from_new_hosts()
        hosts = sorted(
            self.places.hosts(), key=lambda e: self._suitability(e, request), reverse=True
        )
        for host in hosts:
            place = self.places.on(host, is_one_host=False)
            alone = changed(request, constraints=request.constraints._replace(only_host=host.id))
            try:
                self.places.allocator.check_possible(request if place.is_shared else alone)
            except NoCapacityError:
                continue
            return place
        raise NoCapacityError(
            "the job fits on no single host, and --shared-dir needs NFS to span several",
            hint="hostctl doctor on each host says what it lacks for NFS",
        )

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
        for layer in job.layers:
            await self.fs.have_index(layer)
        image = await asyncio.to_thread(self._first_version, job.layers, job.program.directory)
        await self.copies.secure(images=[image])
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

    def _first_version(self, layers: Sequence[ImageId], directory: str) -> ImageId:
        tree = empty_volume()
        for layer in reversed(layers):
            found = tree_with_pieces(self.images, layer).lookup(os.fsencode(directory))
            if found is not None and found.is_dir:
                tree = merge_layer(tree, Tree(found))
        return save_with_pieces(self.images, tree, ImageConfig())
