"""Routes for the conflicts of volumes. The routes for files read their copies, by ``conflict``."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec
from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth import owner_rules
from hostd.api.auth.border import own_object
from hostd.api.auth.ownership import acts_for, check_owner, may_use
from hostd.api.route import INTEGER_MAX, reply_list, route, whole_number
from hostd.control.jobs.crash_warnings import crash_warnings
from hostd.control.jobs.gang_warnings import gang_warnings
from hostd.control.objects.objects import required
from hostd.control.objects.volume_reads import VolumeReads, no_such_conflict
from hostd.control.objects.volumes import Volumes
from hostd.control.storage.saves import unsaved_text
from hostd.fs.volumes import files_at
from hostd.model import Done, VolumeFile
from hostd.model.conflicts import VolumeConflict, WarningCode, conflicts_text
from hostd.model.jobs import JobInfo
from hostd.store import ObjectRow, Store

LIMIT_MAX = 1_000


@route(
    "GET /volumes/{id}/conflicts",
    public=False,
    query=(("limit", "how many, 1,000 at most"), ("cursor", "the next_cursor of the reply before")),
    reply=VolumeConflict,
    many=True,
    containers=own_object,
    rule=owner_rules.object_user,
    reads_volumes=True,
)
async def list_volume_conflicts(store: Store, request: web.Request, volume_id: str) -> web.Response:
    """List the lost files of a volume whose copies are kept, newest first."""
    row = await required(store, volume_id, "volume")
    limit = whole_number("limit", request.query.get("limit", "0"), LIMIT_MAX) or LIMIT_MAX
    before = whole_number("cursor", request.query.get("cursor") or str(INTEGER_MAX))
    found = await store.conflicts.of_volume(row.id, before=before, limit=limit + 1)
    return reply_list(found[:limit], str(found[limit - 1].id) if len(found) > limit else None)


@route(
    "GET /volumes/{id}/conflicts/{conflict}/files",
    public=False,
    grows=True,
    containers=own_object,
    rule=owner_rules.object_user,
)
async def list_conflict_files(
    store: Store, reads: VolumeReads, volume_id: str, number: str
) -> list[VolumeFile]:
    """List the file that a conflict keeps; for one without a path, all lost files of its commit."""
    found = await _conflict(store, await required(store, volume_id, "volume"), number)
    files = files_at(await reads.open_conflict(volume_id, found.id), found.path)
    return await asyncio.to_thread(
        lambda: [msgspec.convert(each, VolumeFile, from_attributes=True) for each in files]
    )


@route(
    "DELETE /volumes/{id}/conflicts/{conflict}",
    public=False,
    rule=owner_rules.object_reader,
    event="discarded a conflict of {}",
)
async def discard_volume_conflict(
    store: Store, volumes: Volumes, request: web.Request, volume_id: str, number: str
) -> Done:
    """Discard the kept copy of a lost file. Its writer and the volume's owner may do that."""
    row = await required(store, volume_id, "volume")
    found = await _conflict(store, row, number)
    if not (row.owner_name and acts_for(request, row.owner_name)):
        check_owner(request, found.written_by.owner or row.owner_name, f"conflict {found.id}")
    await volumes.discard_conflict(found.id)
    return Done(count=1)


async def _conflict(store: Store, volume: ObjectRow, number: str) -> VolumeConflict:
    conflict_id = whole_number("conflict", number)
    if (found := await store.conflicts.get(volume.id, conflict_id)) is None:
        raise no_such_conflict(volume.name, conflict_id)
    return found


async def with_conflicts[J: JobInfo](
    store: Store, request: web.Request, jobs: Sequence[J]
) -> list[J]:
    """Return jobs with a warning for conflicts, unsaved files, and a hidden crash."""
    conflicts: dict[str, list[str]] = {job.id.partition("_")[0]: [] for job in jobs}
    for work_id, latest, files in await store.conflicts.of_work(conflicts):
        volume = await store.objects.find(latest[0].volume_id)
        names_files = volume is not None and may_use(request, volume)
        conflicts[work_id].append(conflicts_text(latest, files, names_files=names_files))
    saves = await store.saves.all()
    unsaved = {
        job_id: unsaved_text([each for each in saves if each.job_id == job_id])
        for job_id in conflicts.keys() & {each.job_id for each in saves}
    }
    crashes = await crash_warnings(store, jobs)
    of_gangs = await gang_warnings(store, jobs)
    shown = []
    for job in jobs:
        whole_id = job.id.partition("_")[0]
        found: dict[WarningCode, list[str]] = {
            "crash": [crashes.get(job.id, "")],
            "gang": of_gangs.get(job.id, []),
            "conflicts": conflicts[whole_id],
            "unsaved": [unsaved.get(whole_id, "")],
        }
        pairs = [(code, text) for code, texts in found.items() for text in texts if text]
        codes, texts = [code for code, _ in pairs], [text for _, text in pairs]
        shown.append(replace(job, warnings=texts, warning_codes=codes))
    return shown
