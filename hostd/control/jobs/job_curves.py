"""Finds the event files that jobs have written, for the TensorBoard in their owner's workspace."""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from hostd.clock import Clock
from hostd.control.jobs.job_origins import JobOrigins, shown_path
from hostd.control.jobs.job_views import Found
from hostd.errors import NotFoundError
from hostd.fs import FileSystem, ImageStore, Node
from hostd.fs.versions.patching import view_of
from hostd.jobs.saving import shared_scope
from hostd.model import VolumeMount
from hostd.model.job_provenance import EventFile, EventFileList
from hostd.store import ObjectRow, Store
from hostd.store.work.job_workspaces import ShowCurves
from hostd.store.work.origins import WrittenFile

MARK = "tfevents"
"""TensorBoard reads the files that have this in their name."""
HINT = (
    "let it write them to its working directory, $HOSTD_OUTPUT or a volume, as with"
    ' SummaryWriter("runs") or report_to="tensorboard"'
)
SLURM_HINT = "hostctl submit --slurm takes the same script, and saves its files"


@dataclass(frozen=True)
class JobCurves:
    """Carries out the cluster's part of ``hostctl tensorboard``."""

    store: Store
    clock: Clock
    images: ImageStore
    fs: FileSystem
    origins: JobOrigins

    async def show(
        self, jobs: Sequence[Found], who: str, may_use: Callable[[ObjectRow], bool]
    ) -> EventFileList:
        """Let a person's TensorBoard show these jobs.

        Raises:
            NotFoundError: none has left an event file, and none can still save one.
        """
        found = await self.files_of(jobs, may_use)
        of_hostd = [each.row for each in jobs if not each.row.terms.is_as_user]
        if not found.items and all(row.status.ended_at_us for row in of_hostd):
            raise NotFoundError("; ".join(found.notes[:3]), hint=HINT if of_hostd else SLURM_HINT)
        ids = tuple(dict.fromkeys(each.id for each in jobs))
        await self.store.propose(ShowCurves(at_us=self.clock.wall_us(), owner=who, jobs=ids))
        return found

    async def files_of(
        self, jobs: Sequence[Found], may_use: Callable[[ObjectRow], bool]
    ) -> EventFileList:
        """List the event files as they were last saved."""
        items: dict[str, EventFile] = {}
        notes = []
        seen: set[tuple[str, str]] = set()
        for found in jobs:
            row = found.row
            files = await self.origins.named_like(row.id, found.position, MARK)
            volumes = {e.volume_id: await self.store.objects.find(e.volume_id) for e in files}
            readable = {"", *(key for key, e in volumes.items() if e is not None and may_use(e))}
            if (
                shared := await self.store.live_volumes.of_job(row.id)
            ) and not row.program.workspace:
                readable.add(shared.id)  # Whoever may read the job may read its directory.
            files = [each for each in files if each.volume_id in readable]
            for each in files:
                if each.is_doubtful and (each.volume_id, each.path) in seen:
                    continue
                seen.add((each.volume_id, each.path))
                is_of_all = each.is_doubtful or (shared is not None and shared.id == each.volume_id)
                shown = _event_file(found, each, names_task=not is_of_all)
                items[shown.name] = shown
            if not files:
                notes.append(_without_files(found))
        return EventFileList(items=list(items.values()), notes=notes)

    async def file(self, found: Found, path: str, rank: int, volume_id: str) -> Node:
        """Return an event file of a task, or of a volume's newest version; NotFoundError."""
        if volume_id:
            version = await self.store.volumes.latest(volume_id)
            image = version and version.image_id
        else:
            layers = await self.store.jobs.files_by_rank(found.row.id, found.position or 0)
            image = layers.get(rank)
        node = None
        if image and MARK in os.path.basename(path):
            await self.fs.have_index(image)
            tree = (await asyncio.to_thread(view_of, self.images, image)).tree
            wanted = os.path.normpath("/" + path.lstrip("/")).encode(errors="replace")
            if volume_id or shared_scope(self.images.manifest(image).config).contains(wanted):
                node = await asyncio.to_thread(tree.lookup, wanted)
        if node is None or not stat.S_ISREG(node.mode):
            raise NotFoundError(f"{found.title} has no event file {path!r:.200}")
        return node


def _without_files(found: Found) -> str:
    row = found.row
    if row.terms.is_as_user:
        return (
            f"{found.title} came from sbatch, so hostd does not have its files:"
            f" run tensorboard --logdir {row.program.directory} where you submitted it"
        )
    yet = "" if row.status.ended_at_us else " yet"
    unseen = [each.path for each in row.program.mounts if not isinstance(each, VolumeMount)]
    but = f" (hostd does not look into {', '.join(unseen)})" if unseen else ""
    return f"{found.title} has saved no event files of TensorBoard{yet}{but}"


def _event_file(found: Found, file: WrittenFile, *, names_task: bool) -> EventFile:
    row = found.row
    # Without the id, TensorBoard would join a job's curve to that of an earlier one of its name.
    label = f"{row.name}-{row.id[-6:]}"
    task = [str(file.position)] if row.terms.array and names_task else []
    rank = [f"rank-{file.rank}"] if file.rank else []
    return EventFile(
        id=row.task_id(file.position),
        name="/".join([label, *task, *rank, shown_path(row, file)]),
        path=file.path,
        rank=file.rank,
        volume_id=file.volume_id,
        size_bytes=file.size_bytes,
        digest=f"blake3:{file.digest.hex()}",
    )
