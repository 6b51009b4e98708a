"""Routes for what jobs have written."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from urllib.parse import quote

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.border import own_job
from hostd.api.route import line_of, route
from hostd.api.routes.blobs import READ_BYTES, send_blob
from hostd.api.routes.calls import number_of
from hostd.control.work.job_files import Entry, JobFiles, no_such_file
from hostd.control.work.job_views import resolve_job
from hostd.fs import CAS, FileSystem, Node
from hostd.model.job_files import JobFileList, JobFileSelection
from hostd.store import Store

LIMIT_MAX = 10**9
GROUP_FILES = 64
"""Small files that are fetched and read together."""


@route(
    "GET /jobs/{id}/files",
    query=(("path", "only this file or directory"), ("limit", "at most so many")),
    containers=own_job,
)
async def list_job_files(
    store: Store, job_files: JobFiles, request: web.Request, ref: str
) -> JobFileList:
    """List what a job has written."""
    path = request.query.get("path", "")
    limit = number_of(request, "limit", LIMIT_MAX, LIMIT_MAX)
    job, index = await resolve_job(store, ref)
    task = None if index is None else await store.jobs.task(job.id, index)
    state = job.status.state if task is None or task.status.state == "held" else task.status.state
    found = await job_files.entries(job, index, path)
    if not found and path.strip("./"):
        raise no_such_file(job, path)
    items = await asyncio.to_thread(lambda: [each.shown() for each in found[:limit]])
    attempts = await store.jobs.attempts(job.id, index)
    saved_at_us = max((each.saved_at_us for each in attempts), default=0) or None
    is_stopping = any(each.stop and not each.ended_at_us for each in attempts)
    return JobFileList(
        items=items, total=len(found), saved_at_us=saved_at_us, state=state, is_stopping=is_stopping
    )


@route(
    "GET /jobs/{id}/files/content",
    media="application/octet-stream",
    query=(("path", "as the list has it"),),
    role="user",
    containers=own_job,
    rule=owner_rules.job_owner,
)
async def read_job_file(
    store: Store, cas: CAS, fs: FileSystem, job_files: JobFiles, request: web.Request, ref: str
) -> web.StreamResponse:
    """Download a file of a job."""
    path = request.query.get("path", "")
    job, index = await resolve_job(store, ref)
    return await send_file(cas, fs, request, path, await job_files.one_file(job, index, path))


async def send_file(
    cas: CAS, fs: FileSystem, request: web.Request, path: str, node: Node
) -> web.StreamResponse:
    """Always as a download: a page of a user's would run in the origin of the web UI."""
    headers = {
        "Content-Disposition": f"attachment; filename*=UTF-8''{quote(path.rpartition('/')[2])}",
        "X-Content-Type-Options": "nosniff",
        "Cache-Control": "no-store",
    }
    if node.digest is not None:
        return await send_blob(cas, fs, request, node.digest, headers)
    return web.Response(body=node.inline, headers=headers, content_type="application/octet-stream")


@route(
    "POST /jobs/{id}/files/batch",
    media="application/octet-stream",
    containers=own_job,
    rule=owner_rules.job_owner,
    event="downloaded files of job {}",
)
async def read_job_files(
    store: Store,
    cas: CAS,
    fs: FileSystem,
    job_files: JobFiles,
    request: web.Request,
    ref: str,
    body: JobFileSelection,
) -> web.StreamResponse:
    """Download files of a job: of each its record as a line of JSON, then its bytes.

    Files that do not exist are left out.
    """
    wanted = set((body).paths)
    job, index = await resolve_job(store, ref)
    found = await job_files.entries(job, index)
    files = [each for each in found if each.is_file and each.path in wanted]
    small = [each for each in files if each.node.size <= READ_BYTES]
    response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
    await response.prepare(request)
    for start in range(0, len(small), GROUP_FILES):
        group = small[start : start + GROUP_FILES]
        blobs = {blob for each in group if (blob := each.node.digest)}
        await asyncio.gather(*(fs.have_blob(b) for b in blobs if not cas.has(b)))
        await response.write(await asyncio.to_thread(_packed, cas, group))
    for each in files:
        if each.node.digest is not None and each.node.size > READ_BYTES:
            await fs.have_blob(each.node.digest)
            descriptor = await asyncio.to_thread(cas.open, each.node.digest)
            try:
                await response.write(line_of(each.shown()))
                while chunk := await asyncio.to_thread(os.read, descriptor, READ_BYTES):
                    await response.write(chunk)
            finally:
                os.close(descriptor)
    await response.write_eof()
    return response


def _packed(cas: CAS, files: Sequence[Entry]) -> bytes:
    parts: list[bytes] = []
    for each in files:
        blob = each.node.digest
        parts += line_of(each.shown()), cas.read(blob) if blob else each.node.inline or b""
    return b"".join(parts)
