"""Routes for what jobs have written."""

from __future__ import annotations

import asyncio
from urllib.parse import quote

from aiohttp import web

from hostd.api.auth.border import own_job
from hostd.api.auth.job_access import job_reader, opened_job
from hostd.api.auth.names import requested_job
from hostd.api.auth.ownership import acts_for
from hostd.api.downloads import Downloads
from hostd.api.file_stream import OFFSET_QUERY, StoredFile
from hostd.api.route import route
from hostd.api.routes.calls import number_of
from hostd.control.jobs.job_files import JobFiles, lease_of, no_such_file
from hostd.control.storage.leases import Leases
from hostd.control.storage.saves import lacks_last_files, unsaved_of_job, unsaved_text
from hostd.fs import Node
from hostd.jobs.purged_files import purge_notice
from hostd.model.job_files import JobFileList, JobFileSelection
from hostd.store import Store

LIMIT_MAX = 10**9


@route(
    "GET /jobs/{id}/files",
    public=True,
    grows=True,
    query=(
        ("path", "only this file or directory"),
        ("limit", "at most so many"),
        ("attempt", "the files as this attempt has left them; none: the newest files"),
        ("lease", "1: keep these files for an hour, so that a download can name them"),
        ("state_only", "1: list no files, and only say whether the last ones are saved"),
    ),
    containers=own_job,
    rule=job_reader,
)
async def list_job_files(
    store: Store, job_files: JobFiles, leases: Leases, request: web.Request, ref: str
) -> JobFileList:
    """List what a job has written."""
    path = request.query.get("path", "")
    limit = number_of(request, "limit", LIMIT_MAX, LIMIT_MAX)
    job, index = await requested_job(store, request, ref)
    task = None if index is None else await store.jobs.task(job.id, index)
    state = job.status.state if task is None or task.status.state == "held" else task.status.state
    # This is read before the files, so that an older copy is never called complete.
    unsaved = await unsaved_of_job(store, job.id, index)
    # A listing reads the layer of each task, which takes minutes for a large array.
    is_state_only = bool(number_of(request, "state_only", 0, 1))
    if attempt := number_of(request, "attempt", 0, LIMIT_MAX):
        saved = await job_files.layers_of_attempt(job, index, attempt)
        rows = await store.saves.all(job.id)
        unsaved = [each for each in rows if each.is_of(job.id, index) and each.attempt == attempt]
    elif is_state_only:
        saved = await job_files.shared_layers(job)
    else:
        saved = await job_files.saved_layers(job, index, path)
    lag = unsaved_text(unsaved) or await job_files.lag(job)
    is_lacking = lacks_last_files(unsaved) if unsaved else bool(lag and job.status.ended_at_us)
    coming = [each for each in unsaved if not each.state.is_lasting]
    lease = lease_of(job, saved)
    is_leased = "lease" in request.query and not is_state_only and await leases.renew(lease)
    found = []
    if not is_state_only:
        found = await job_files.in_pieces().entries(
            job, index, path, saved=saved, with_home=acts_for(request, job.owner)
        )
    purged = await purge_notice(store, job, index)
    if not (found or is_state_only) and path.strip("./"):
        error = no_such_file(job, path)
        error.hint = lag or purged or error.hint
        raise error
    items = await asyncio.to_thread(lambda: [each.shown() for each in found[:limit]])
    attempts = await store.jobs.attempts(job.id, index)
    saved_at_us = max((each.saved_at_us for each in attempts), default=0) or None
    is_stopping = any(each.stop and not each.ended_at_us for each in attempts)
    return JobFileList(
        items=items,
        total=len(found),
        saved_at_us=saved_at_us,
        state=state,
        is_stopping=is_stopping or is_lacking,
        attempt=attempt or None,
        unsaved=lag,
        purged=purged,
        lacks_last_files=is_lacking,
        lacks_them_for_good=lacks_last_files(unsaved) and not lacks_last_files(coming),
        leased_save=lease.name if is_leased else None,
    )


@route(
    "GET /jobs/{id}/files/content",
    public=True,
    sends_files=True,
    grows=True,
    media="application/octet-stream",
    query=(("path", "as the list has it"),),
    containers=own_job,
    rule=job_reader,
)
async def read_job_file(
    store: Store, downloads: Downloads, job_files: JobFiles, request: web.Request, ref: str
) -> web.StreamResponse:
    """Download a file of a job."""
    path = request.query.get("path", "")
    job, index = await opened_job(store, request, ref)
    node = await job_files.in_pieces().one_file(
        job, index, path, with_home=acts_for(request, job.owner)
    )
    return await send_file(downloads, request, path, node)


async def send_file(
    downloads: Downloads, request: web.Request, path: str, node: Node
) -> web.StreamResponse:
    """Always as a download: a page of a user's would run in the origin of the web UI."""
    headers = {
        "Content-Disposition": f"attachment; filename*=UTF-8''{quote(path.rpartition('/')[2])}",
        "X-Content-Type-Options": "nosniff",
        "Cache-Control": "no-store",
    }
    return await downloads.send_content(request, node, headers)


@route(
    "POST /jobs/{id}/files/batch",
    public=False,
    sends_files=True,
    grows=True,
    media="application/octet-stream",
    query=(("save", "the leased_save of a listing; none: the newest files"), *OFFSET_QUERY),
    role="viewer",
    containers=own_job,
    rule=job_reader,
    event="downloaded files of job {}",
)
async def read_job_files(
    store: Store,
    downloads: Downloads,
    job_files: JobFiles,
    request: web.Request,
    ref: str,
    body: JobFileSelection,
) -> web.StreamResponse:
    """Download files of a job: of each its record as a line of JSON, then its bytes.

    Files that do not exist are left out.
    """
    wanted = set(body.paths)
    job, index = await opened_job(store, request, ref)
    if name := request.query.get("save"):
        saved = await job_files.leased_layers(job, name)
    else:
        saved = await job_files.saved_layers(job, index)
    found = await job_files.in_pieces().entries(
        job, index, saved=saved, with_home=acts_for(request, job.owner)
    )
    files = [StoredFile(e.shown(), e.node) for e in found if e.is_file and e.path in wanted]
    return await downloads.send_files(request, files, lease_of(job, saved) if name else None)
