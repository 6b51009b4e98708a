"""Reads the names in a request as its sender means them (``hostd/names.py``)."""

from __future__ import annotations

from collections.abc import Sequence

from aiohttp import web

from hostd.api.auth.admission import identity_of, owner_of, warn
from hostd.control.work.index import WorkIndex
from hostd.control.work.job_views import Found, resolve_job
from hostd.model.work import WorkInfo, WorkKind
from hostd.names import is_colleagues, owner_note
from hostd.store import Store


def note_owner(request: web.Request, kind: str, ref: str, *, name: str, owner: str) -> None:
    """Let the client print a line if a bare name has led to something of a colleague."""
    if is_colleagues(ref, owner_of(request), name=name, owner=owner):
        warn(request, owner_note(kind, name, owner))


async def requested_job(store: Store, request: web.Request, ref: str) -> Found:
    """Return the job that an id or a name means to the sender. This checks no rights."""
    found = await resolve_job(store, ref, owner_of(request))
    note_owner(request, "job", ref, name=found.row.name, owner=found.row.owner)
    return found


async def requested_work(
    index: WorkIndex,
    request: web.Request,
    ref: str,
    *,
    prefer: Sequence[WorkKind] = (),
    environment: str = "",
) -> WorkInfo:
    """Return the work of any kind that an id or a name means to the sender."""
    work = await index.resolve(ref, identity_of(request), prefer=prefer, environment=environment)
    if work.kind == "job":
        note_owner(request, "job", ref, name=work.name, owner=work.owner)
    return work
