"""Routes that trace a result: what a job ran on, which job wrote a file, and a job's curves."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from functools import partial

from aiohttp import web
from blake3 import blake3
from msgspec.structs import replace

from hostd.api.auth.admission import Who, owner_of
from hostd.api.auth.job_access import check_rights, job_reader, may_read, opened_job, readable_job
from hostd.api.auth.names import requested_job
from hostd.api.auth.ownership import (
    acts_for,
    check_owner,
    check_use,
    is_exempt,
    may_use,
)
from hostd.api.auth.redaction import job_for, record_for
from hostd.api.auth.unix_identity import check_home_owner
from hostd.api.file_stream import send_content
from hostd.api.route import body_of, route, whole_number
from hostd.api.routes.blobs import READ_BYTES
from hostd.api.routes.events import add_to_event
from hostd.control.jobs.build_logs import BuildLogs
from hostd.control.jobs.job_curves import JobCurves
from hostd.control.jobs.job_diff import JobDiffs
from hostd.control.jobs.job_origins import JobOrigins
from hostd.control.jobs.job_provenance import Provenance
from hostd.control.jobs.job_views import Found, JobViews
from hostd.control.objects.objects import required
from hostd.control.pipelines.sharing import SharedJobs
from hostd.errors import InvalidError, NotFoundError
from hostd.fs.streaming.reader import ContentReader
from hostd.ids import Digest, digest
from hostd.jobs.revisions import as_run
from hostd.jobs.sweeps import program_of_task
from hostd.model import VolumeMount
from hostd.model.job_provenance import (
    EventFileList,
    JobDiff,
    JobKeeping,
    JobProvenance,
    JobReplay,
    OriginList,
    TensorBoardJobs,
)
from hostd.model.jobs import JobDetails, JobList
from hostd.shared.names import is_same_person
from hostd.store import Store


def _with_values(found: Found) -> Found:
    program = program_of_task(found.row.program, found.position)
    return found._replace(row=found.row._replace(program=program))


async def _owned(store: Store, request: web.Request, ref: str) -> Found:
    found = await requested_job(store, request, ref)
    check_owner(request, found.row.owner, found.title)
    return found


@route(
    "GET /jobs/{id}/provenance",
    public=False,
    grows=True,
    query=(
        ("attempt", "as this attempt of the task had it"),
        ("read_by", "as it was when this job got its files as an input"),
    ),
    rule=job_reader,
)
async def show_provenance(
    store: Store, provenance: Provenance, request: web.Request, ref: str
) -> JobProvenance:
    """Show the commit, the image and the versions of volumes that a job ran on."""
    attempt = whole_number("attempt", request.query.get("attempt", "0"))
    found = await opened_job(store, request, ref)
    if reader := request.query.get("read_by"):
        attempt = await provenance.attempt_read_by(
            found, await requested_job(store, request, reader)
        )
    shown = record_for(request, await provenance.of(found, attempt), found.row)
    if is_same_person(owner_of(request), found.row.owner):
        return replace(shown, image_options=list(found.row.program.image_options))
    return shown


@route(
    "GET /jobs/{id}/diff",
    public=False,
    grows=True,
    query=(("to", "the other job"),),
    rule=job_reader,
)
async def diff_jobs(store: Store, diffs: JobDiffs, request: web.Request, ref: str) -> JobDiff:
    """Compare two jobs in code, packages, options and data."""
    first = await opened_job(store, request, ref)
    if not (other := request.query.get("to")):
        raise InvalidError("the request names only one job", hint="give the other as ?to=ID")
    second = await opened_job(store, request, other)
    first, second = [e._replace(row=await as_run(store, *e)) for e in (first, second)]
    for each in (first, second):
        check_home_owner(request, each.row)
    diff = await diffs.between(
        _with_values(first), _with_values(second), partial(may_use, request), who=owner_of(request)
    )
    return record_for(request, diff, first.row, second.row)


@route(
    "POST /jobs/{id}/keep",
    public=False,
    grows=True,
    request=JobKeeping,
    event="changed whether job {} is kept",
)
async def keep_job(
    store: Store, provenance: Provenance, builds: BuildLogs, request: web.Request, ref: str
) -> JobProvenance:
    """Protect a job, its files and what it ran on from expiry, or end that."""
    found = await _owned(store, request, ref)
    is_kept = (await body_of(request, JobKeeping)).is_kept
    if is_kept and not found.row.layers:
        await builds.wait_ended(found.row.id)
        found = await _owned(store, request, ref)
    await provenance.keep(found, is_kept=is_kept)
    add_to_event(request, ": it is kept" if is_kept else ": it expires")
    return record_for(request, await provenance.of(found), found.row)


@route("GET /kept-jobs", public=False, grows=True)
async def list_kept_jobs(store: Store, job_views: JobViews, request: web.Request) -> JobList:
    """List the jobs that are protected from expiry."""
    rows = await store.jobs.by_ids(await store.job_volumes.kept())
    items = job_views.infos_of(sorted(rows, key=lambda row: -row.number))
    return JobList(items=[job_for(request, each) for each in items], total=len(items))


@route(
    "POST /jobs/{id}/replay",
    public=False,
    grows=True,
    request=JobReplay,
    status=201,
    event="replayed job {}",
)
async def replay_job(
    store: Store,
    job_views: JobViews,
    provenance: Provenance,
    shared: SharedJobs,
    request: web.Request,
    who: Who,
    ref: str,
) -> JobDetails:
    """Run a job again from the start, on the same code, image and versions of volumes."""
    found = await readable_job(store, request, ref)
    found = found._replace(row=await as_run(store, *found))
    wanted, program = await body_of(request, JobReplay), found.row.program
    if not acts_for(request, found.row.owner):
        program = await shared.program_for(found, who.name, partial(may_use, request), wanted)
    check_home_owner(request, found.row)
    program = replace(
        program.with_variables(wanted.env), secrets=(*program.secrets, *wanted.secrets)
    )
    # The replay writes to copies, so it need only be allowed to read the volumes.
    directories = [program.directory] if await store.live_volumes.of_job(found.row.id) else []
    mounts = [
        replace(e, read_only=True) if isinstance(e, VolumeMount) else e
        for e in program.mounts
        if e.path not in (*program.input_volumes(), *directories)
    ]
    await check_rights(request, who.name, found.row.terms, replace(program, mounts=tuple(mounts)))
    row, notes = await provenance.replay(found, program, wanted.id, who)
    return replace(await job_views.details_of(Found(row), forecasts=False), notes=notes)


async def _origins(origins: JobOrigins, request: web.Request, name: Digest) -> OriginList:
    owner = None if is_exempt(request) else owner_of(request)
    return await origins.find(name, owner, partial(may_use, request))


@route(
    "GET /origins",
    public=False,
    grows=True,
    query=(("digest", "blake3: and 64 hexadecimal digits"),),
    role="user",
)
async def find_origins(origins: JobOrigins, request: web.Request) -> OriginList:
    """Find the jobs that have written a file with this digest."""
    name = request.query.get("digest", "")
    if not re.fullmatch(r"blake3:[0-9a-f]{64}", name):
        raise InvalidError(f"digest is {name[:80]!r}, expected blake3: and 64 hexadecimal digits")
    return await _origins(origins, request, Digest(name))


@route("POST /origins", public=False, grows=True, event="looked for the origin of a file")
async def find_origins_of_content(origins: JobOrigins, request: web.Request) -> OriginList:
    """Find the jobs that have written the bytes of the body, which are hashed and not stored."""
    hasher = blake3()
    async for chunk in request.content.iter_chunked(READ_BYTES):
        await asyncio.to_thread(hasher.update, chunk)
    return await _origins(origins, request, digest(hasher.hexdigest()))


@route("PUT /tensorboard", public=False, event="chose the jobs of their TensorBoard")
async def choose_curves(
    store: Store, curves: JobCurves, request: web.Request, wanted: TensorBoardJobs
) -> EventFileList:
    """Choose the jobs that the caller's TensorBoard shows."""
    jobs = [await readable_job(store, request, each) for each in wanted.jobs]
    return await curves.show(jobs, owner_of(request), partial(may_use, request))


@route("GET /tensorboard", public=False, grows=True, role="user")
async def list_curves(store: Store, curves: JobCurves, request: web.Request) -> EventFileList:
    """List the event files of the jobs that the caller's TensorBoard shows."""
    jobs = []
    for ref in await store.job_workspaces.curves_of(owner_of(request)):
        with suppress(NotFoundError):  # It has expired.
            jobs.append(await requested_job(store, request, ref))
    readable = [each for each in jobs if may_read(request, each.row)]
    return await curves.files_of(readable, partial(may_use, request))


@route(
    "GET /jobs/{id}/events",
    public=False,
    grows=True,
    media="application/octet-stream",
    query=(
        ("path", "as the list of event files has it"),
        ("rank", "likewise"),
        ("volume_id", "likewise"),
        ("offset", "leave out so many bytes"),
    ),
    rule=job_reader,
)
async def read_event_file(
    store: Store, reader: ContentReader, curves: JobCurves, request: web.Request, ref: str
) -> web.StreamResponse:
    """Download what is new in a job's file of TensorBoard's events."""
    query, found = request.query, await opened_job(store, request, ref)
    rank, offset = (whole_number(name, query.get(name, "0")) for name in ("rank", "offset"))
    # A job's readers may read its shared directory, unless that began as a part of a home.
    shared = None if found.row.program.workspace else await store.live_volumes.of_job(found.row.id)
    if (volume_id := query.get("volume_id", "")) and not (shared and shared.id == volume_id):
        check_use(request, await required(store, volume_id, "volume"))
    node = await curves.file(found, query.get("path", ""), rank, volume_id)
    return await send_content(reader, request, node, {}, start=offset)
