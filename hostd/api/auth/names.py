"""Reads the names in a request as its sender means them (``hostd/shared/names.py``)."""

from __future__ import annotations

from collections.abc import Sequence

from aiohttp import web

from hostd.api.auth.admission import identity_of, owner_of, warn
from hostd.api.auth.parts import auth_parts
from hostd.control.images.image_names import ImageNames
from hostd.control.images.images import image_row
from hostd.control.jobs.job_views import Found, resolve_job
from hostd.control.work.index import WorkIndex
from hostd.fs import FileSystem
from hostd.ids import ImageId
from hostd.model.work import WorkInfo, WorkKind
from hostd.shared.names import is_colleagues, owner_note
from hostd.store import ImageRow, Store


def note_owner(request: web.Request, kind: str, ref: str, *, name: str, owner: str) -> None:
    """Let the client print a line if a bare name has led to something of a colleague."""
    if is_colleagues(ref, owner_of(request), name=name, owner=owner):
        warn(request, owner_note(kind, name, owner))


async def requested_job(store: Store, request: web.Request, ref: str) -> Found:
    """Return the job that an id or a name means to the sender. This checks no rights."""
    found = await resolve_job(store, ref, owner_of(request))
    if found.position is not None:
        ref = ref.rpartition("_")[0]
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


async def image_names_for(request: web.Request, *, with_makers: bool = True) -> ImageNames:
    """Return the names and owners of images, as the sender sees them."""
    store = auth_parts(request).store
    return await ImageNames.read(store, owner_of(request), with_makers=with_makers)


def note_image_owner(request: web.Request, names: ImageNames, ref: str) -> None:
    """Let the client print a line if a bare name leads to a colleague's image."""
    note_owner(request, "image", ref, name=ref, owner=names.colleague_behind(ref))


def warn_of_replacement(request: web.Request, names: ImageNames, name: str) -> None:
    """Let the client print a warning if the request takes a name from a colleague's image."""
    if text := names.replacement_warning(name):
        warn(request, text)


async def requested_image(store: Store, request: web.Request, ref: str) -> ImageRow:
    """Return the image that an id or a name means to the sender."""
    row = await image_row(store, ref, owner_of(request))
    if not row.id.startswith(ref):
        note_image_owner(request, await image_names_for(request, with_makers=False), ref)
    return row


async def readable_image(store: Store, fs: FileSystem, request: web.Request, ref: str) -> ImageId:
    """Return the id of a requested image, after bringing its index to this host."""
    row = await requested_image(store, request, ref)
    await fs.have_index(row.id)
    return row.id
