"""Shows a workspace the saved files of its owner's jobs at /jobs.

The directory is a read-only volume that exists only on the workspace's host. Its versions are
indexes that name the jobs' blobs, and hostd-fs shows the newest one (``fs/changing``).
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from hostd.control.jobs.job_files import SHARED, JobFiles, SavedLayers
from hostd.control.results.file_tree import tree_of
from hostd.errors import Error
from hostd.fs import Node, Tree
from hostd.fs.changing.directory import ChangingDirectory
from hostd.fs.ownership import Owner
from hostd.fs.tree import directory, small_file, whiteout
from hostd.ids import ImageId
from hostd.model import ImageConfig, VolumeMount
from hostd.model.workspaces import JOBS_VOLUME
from hostd.runtime.spec import BindMount
from hostd.runtime.volumes.attached_volume import AttachedVolume
from hostd.runtime.volumes.committing_volume import VolumeParts
from hostd.runtime.volumes.live_mount import change_inside
from hostd.runtime.volumes.notices import VolumeUser
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.store.work.job_records import JobRow

JOBS_MAX: Final = 200
TASKS_MAX: Final = 5_000
NAMES_MAX: Final = 200_000
TASK_NAMES_MAX: Final = 50_000
ROUND_S: Final = 2.0
"""A round reads for about this long, because a workspace's stop waits for it."""
READ_TIMEOUT_S: Final = 10.0
RETRY_S: Final = 30.0
LOOK_SHARE: Final = 50
"""Looking for changes in the state takes at most one part in so many of the time."""
NOTE: Final = b"NOT SHOWN.txt"
"""No job can have this name."""
Folder = tuple[bytes, ...]


class _Files(NamedTuple):
    """What one folder shows: a task, or a whole job."""

    job: JobRow
    position: int | None
    saved: SavedLayers


class _Shown(NamedTuple):
    saved: SavedLayers
    names: int
    retry_at_s: float = float("inf")


class JobsIndex(VolumeWriter):
    """Makes the versions of one workspace's /jobs. Its caller runs one method at a time."""

    def __init__(self, files: JobFiles, parts: VolumeParts, user: VolumeUser) -> None:
        super().__init__(store=files.store, images=parts.images, fs=parts.fs, clock=parts.clock)
        self.image: ImageId | None = None
        self.is_whole = False
        """Every folder has been read at least once."""
        self._files = files.in_pieces()
        self._user = user
        self._version = 0
        self._wanted: dict[Folder, _Files] = {}
        self._shown: dict[Folder, _Shown] = {}
        self._is_cut = False
        self._has_note = False
        self._applied = -1
        self._look_at_s = 0.0

    async def newest(self, volume_id: str) -> tuple[int, ImageId]:
        """Return the last version that ``update`` has made, which is empty at first."""
        if self.image is None:
            empty = Tree(directory())
            self.image = await asyncio.to_thread(self._images.save, empty, ImageConfig())
        return self._version, self.image

    async def wait_current(self) -> None:
        """Let the next update see all files that have been saved anywhere."""
        await super().wait_current()
        self._look_at_s = 0.0

    async def update(self) -> None:
        """Make a new version if jobs have saved files, or have expired."""
        await self._look()
        changes = {folder: whiteout() for folder in self._shown if folder not in self._wanted}
        shown = {key: each for key, each in self._shown.items() if key in self._wanted}
        started_s = time.monotonic()
        room = NAMES_MAX
        is_whole = True
        is_cut = self._is_cut
        for folder, files in self._wanted.items():
            known = shown.get(folder)
            if room <= 0:
                is_cut = True
                if shown.pop(folder, None):
                    changes[folder] = whiteout()
                continue
            if known is None or known.saved != files.saved or known.retry_at_s < started_s:
                if time.monotonic() > started_s + ROUND_S:
                    is_whole = False
                    break
                changes[folder], shown[folder] = await self._read(files)
            room -= shown[folder].names
        if changes or is_cut != self._has_note:
            await self._apply(changes, shown, is_cut=is_cut)
        self.is_whole |= is_whole

    async def _look(self) -> None:
        applied = self._store.statistics().applied
        started_s = time.monotonic()
        if applied == self._applied or started_s < self._look_at_s:
            return
        jobs = await self._store.jobs.with_files(self._user.author.owner, limit=JOBS_MAX + 1)
        layers: dict[str, SavedLayers] = {}
        for each in await self._store.job_outputs.of_jobs([e.id for e in jobs], TASKS_MAX):
            ranks = layers.setdefault(each.job_id, {}).setdefault(each.position, {})
            ranks[each.rank] = ImageId(each.image)
        wanted: dict[Folder, _Files] = {}
        # A plain name means the same job as in ``job get``, even if that has no files yet.
        names = {job.name for job in jobs}
        meant = await self._store.jobs.meant_by_names(self._user.author.owner, names)
        for job in jobs[:JOBS_MAX]:
            name = (job.name if job.id in meant else f"{job.name}-{job.id[-6:]}").encode()
            saved = layers.get(job.id, {}) | await self._shared_directory(job)
            if job.terms.array and SHARED not in saved:
                for at, ranks in saved.items():
                    wanted[name, b"%d" % at] = _Files(job, at, {at: ranks})
            elif saved:
                wanted[name,] = _Files(job, None, saved)
        self._wanted = wanted
        self._is_cut = len(jobs) > JOBS_MAX or sum(map(len, layers.values())) >= TASKS_MAX
        self._applied = applied
        self._look_at_s = started_s + min(LOOK_SHARE * (time.monotonic() - started_s), 5)

    async def _shared_directory(self, job: JobRow) -> SavedLayers:
        if not any(each.path == job.program.directory for each in job.program.mounts):
            return {}
        shared = await self._store.live_volumes.of_job(job.id)
        versions = await self._store.volumes.versions(shared.id) if shared else []
        return {SHARED: {0: versions[-1].image_id, 1: versions[0].image_id}} if versions else {}

    async def _read(self, files: _Files) -> tuple[Node, _Shown]:
        """Return a folder's files, or a note that says why it lacks them."""
        job, position, saved = files
        advice = f"hostctl job get {job.id if position is None else job.task_id(position)}"
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                if await self._count(saved) > TASK_NAMES_MAX:
                    text = f"It has more than {TASK_NAMES_MAX:,} files. Use {advice}"
                    return directory(children={NOTE: _note(text)}), _Shown(saved, 1)
                entries = await self._files.entries(job, position, saved=saved, with_home=True)
        except (Error, OSError) as error:
            text = f"Its files cannot be read now: {str(error) or 'no host answers'}. Try {advice}"
            later_s = time.monotonic() + RETRY_S
            return directory(children={NOTE: _note(text)}), _Shown(saved, 1, later_s)
        tree = await asyncio.to_thread(tree_of, job, position, entries)
        newest_ns = max((each.node.mtime_ns for each in entries), default=0)
        return tree.replace(mtime_ns=newest_ns), _Shown(saved, len(entries))

    async def _count(self, saved: SavedLayers) -> int:
        layers = [layer for ranks in saved.values() for layer in ranks.values()]
        for layer in layers:
            await self._have(layer)
        return sum(self._images.manifest(layer).entries for layer in layers)

    async def _apply(
        self, changes: dict[Folder, Node], shown: dict[Folder, _Shown], *, is_cut: bool
    ) -> None:
        text = "Only your latest jobs are shown here. hostctl job get fetches the files of any job."
        layer = directory(children={NOTE: _note(text) if is_cut else whiteout()})
        arrays = {folder[0] for folder in shown if folder[1:]}
        for (name, *task), node in changes.items():
            new = node.replace(opaque=True) if node.is_dir else node
            if name in arrays:
                # The name may have been that of a plain job, whose files must go.
                parent = layer.children.setdefault(name, directory(opaque=(name,) in changes))
                if task:
                    parent.children[task[0]] = new
            elif node.is_dir or (name,) not in shown:
                layer.children[name] = new
        _, image = await self.newest(JOBS_VOLUME)
        self.image, _ = await self._changed(JOBS_VOLUME, lambda _: layer, image, joined_bytes_max=0)
        self._version += 1
        self._shown = shown
        self._has_note = is_cut


def _note(text: str) -> Node:
    return small_file(text.encode()[:1_000] + b"\n")


class JobsDirectory(AttachedVolume):
    """The directory in one workspace. It has no overlay, and starts empty to delay no start."""

    _directory: ChangingDirectory | None = None

    def __init__(
        self,
        files: JobFiles,
        user: VolumeUser,
        name: str,
        mount: VolumeMount,
        parts: VolumeParts,
        *,
        is_shifted: bool,
        owner: Owner | None,
    ) -> None:
        self._index = JobsIndex(files, parts, user)
        parts = dataclasses.replace(parts, writer=self._index)
        super().__init__(user, name, mount, parts, is_shifted=is_shifted, owner=owner, follows=True)
        self._is_new = False
        self._lost_connections = 0

    @property
    def images(self) -> list[ImageId]:
        """The version whose files the container may read, and the one that it gets next."""
        shown = None if self._directory is None else self._directory.version.image
        return [each for each in (shown, self._index.image) if each is not None]

    async def open(self) -> BindMount:
        """Create the directory."""
        self._lost_connections = self._parts.fs.lost_connections
        self._is_new = True
        self._directory = await self._parts.fs.changing_directory(self._name, self._owner)
        await asyncio.to_thread(self._directory.create)
        source = self._directory.path
        return BindMount(source=source, target=self.mount.path, read_only=True, may_block=True)

    async def adopt(self, roots: Sequence[str]) -> bool:
        """Go on with an earlier daemon's directory."""
        self._directory = await self._parts.fs.changing_directory(self._name, self._owner)
        return True

    def source_for(self, pid: int) -> Path:
        """Return the host's directory, for a second container."""
        assert self._directory is not None
        return self._directory.path

    async def close(self) -> list[str]:
        """Remove the directory after the container's end."""
        self._is_closing = True
        async with self._lock:
            if self._directory is not None:
                await asyncio.to_thread(self._directory.remove)
        return []

    async def _catch_up(self, pid: int) -> dict[bytes, str]:
        shown = self._directory
        if shown is None or self._is_closing:
            return {}
        fs = self._parts.fs
        if pid and self._lost_connections != fs.lost_connections:
            await fs.wait_served()
            self._lost_connections = fs.lost_connections
            await asyncio.to_thread(self._bind_again, pid, shown.path)
        await self._index.update()
        # After a restart of the daemon, a partial version would take folders away for a while.
        if (self._is_new or self._index.is_whole) and self._index.image != shown.version.image:
            _, image = await self._index.newest(JOBS_VOLUME)
            await asyncio.to_thread(lambda: shown.show(image, self._parts.images.manifest(image)))
        return {}

    def _bind_again(self, pid: int, source: Path) -> None:
        """Replace a bind whose connection to hostd-fs is lost."""
        with contextlib.suppress(OSError):  # The new one then covers it.
            change_inside(pid, source, target=self.mount.path, how="remove")
        try:
            change_inside(pid, source, target=self.mount.path, how="add")
        except OSError as error:
            raise OSError(error.errno, f"restart the workspace ({error.strerror})") from error
