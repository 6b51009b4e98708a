"""Routes that show and change with whom a thing of any kind is shared."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import Who, check_may
from hostd.api.auth.ownership import access_to, check_access
from hostd.api.route import route
from hostd.api.routes.events import note_about, note_change, note_name, note_owner
from hostd.control.access.sharing import Sharing
from hostd.model.sharing import LAB, Grant, SharingChange, SharingInfo
from hostd.store import Store
from hostd.store.access.rule import Thing, grants_of


def _info(store: Store, request: web.Request, thing: Thing) -> SharingInfo:
    access = access_to(request, thing)
    return SharingInfo(
        id=thing.id,
        kind=thing.kind,
        name=thing.name,
        owner=thing.owner,
        environment=thing.environment,
        access=access,
        shared_with=[] if access == "none" else grants_of(store, thing),
    )


def _note_grants(request: web.Request, before: list[Grant], after: list[Grant]) -> None:
    old, new = ({each.grantee: each.access for each in grants} for grants in (before, after))
    for grantee in sorted(old | new):
        if old.get(grantee) != new.get(grantee):
            whom = "the lab" if grantee == LAB else grantee
            note_change(request, f"access of {whom}", old.get(grantee), new.get(grantee))
            note_about(request, grantee)


@route("GET /sharing/{id}", public=True)
async def show_sharing(
    store: Store, sharing: Sharing, request: web.Request, who: Who, ref: str
) -> SharingInfo:
    """Show whose a thing is, with whom it is shared, and what the caller may do with it."""
    return _info(store, request, await sharing.find(ref, who.name))


@route("POST /sharing/{id}", public=True, event="changed the sharing of {}")
async def change_sharing(
    store: Store, sharing: Sharing, request: web.Request, who: Who, ref: str, wanted: SharingChange
) -> SharingInfo:
    """Share a volume, dict, queue, secret, image, snapshot, app, job, call or sandbox, or end that.

    Work that has been accepted keeps its access.
    """
    thing = await sharing.find(ref, who.name)
    check_access(request, thing, "own")
    if wanted.owner is not None:
        check_may(request, "operator")
        if wanted.owner != who.name:
            wanted = replace(wanted, owner=(await store.users.find(wanted.owner)).name)
    note_name(request, f"{thing.kind} {thing.name or thing.id}")
    note_owner(request, thing.owner)
    before = grants_of(store, thing)
    notes = await sharing.change(thing, wanted, who.name)
    changed = await sharing.find(thing.id, who.name)
    note_change(request, "owner", thing.owner, changed.owner)
    _note_grants(request, before, grants_of(store, changed))
    return replace(_info(store, request, changed), name=thing.name, notes=notes)
