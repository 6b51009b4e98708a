"""Reads the names in a request as its sender means them (``hostd/shared/names.py``)."""

from __future__ import annotations

from collections.abc import Sequence

from aiohttp import web

from hostd.api.auth.admission import identity_of, owner_of, warn
from hostd.api.auth.image_access import check_image
from hostd.api.auth.parts import auth_parts
from hostd.control.access import things
from hostd.control.images.image_names import ImageNames
from hostd.control.images.images import image_row
from hostd.control.jobs.job_views import Found, resolve_job
from hostd.control.work.index import WorkIndex
from hostd.fs import FileSystem
from hostd.ids import ImageId
from hostd.model.work import WorkInfo, WorkKind
from hostd.shared.names import is_colleagues, owner_note
from hostd.store import ImageRow, ObjectRow, Store
from hostd.store.access import rule


def note_owner(request: web.Request, kind: str, ref: str, *, name: str, owner: str) -> None:
    """Let the client print a line if a bare name has led to something of a colleague."""
    who = owner_of(request)
    if is_colleagues(ref, who, name=name, owner=owner):
        warn(request, owner_note(kind, name, owner))


async def warn_of_shared_namesake(store: Store, request: web.Request, new: ObjectRow) -> None:
    """Let the client print a line if a new object takes a name from one that is shared."""
    for other in await store.objects.named(new.kind, new.name, new.environment):
        if other.id != new.id and rule.allows(
            store, things.of_object(other), new.owner_name, "read"
        ):
            shared = f"{other.owner_name}/{other.name}"
            warn(request, f"{new.name} means your own {new.kind} now; the shared one is {shared}")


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
    if work.kind in ("job", "app"):
        note_owner(request, work.kind, ref, name=work.name, owner=work.owner)
    return work


async def image_names_for(request: web.Request, *, with_makers: bool = True) -> ImageNames:
    """Return the names and owners of images, as the sender sees them."""
    store = auth_parts(request).store
    return await ImageNames.read(store, owner_of(request), with_makers=with_makers)


def note_image_owner(request: web.Request, names: ImageNames, ref: str) -> None:
    """Let the client print a line if a bare name leads to a colleague's image."""
    note_owner(request, "image", ref, name=ref, owner=names.colleague_behind(ref))


def warn_of_shadow(request: web.Request, names: ImageNames, name: str | None) -> None:
    """Let the client print a warning if others will not get the image that is given this name."""
    if name and (text := names.shadow_warning(name)):
        warn(request, text)


async def requested_image(store: Store, request: web.Request, ref: str) -> ImageRow:
    """Return the image that an id or a name means to the sender, if they may read it."""
    row = await image_row(store, ref, owner_of(request))
    await check_image(request, row.id, name="" if row.id.startswith(ref) else ref)
    if not row.id.startswith(ref):
        note_image_owner(request, await image_names_for(request, with_makers=False), ref)
    return row


async def readable_image(store: Store, fs: FileSystem, request: web.Request, ref: str) -> ImageId:
    """Return the id of a requested image, after bringing its index to this host."""
    row = await requested_image(store, request, ref)
    await fs.have_index(row.id)
    return row.id
