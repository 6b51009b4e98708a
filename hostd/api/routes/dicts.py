"""Routes for the entries of dicts."""

from __future__ import annotations

from hostd.api.auth.admission import RequestId
from hostd.api.auth.border import own_object
from hostd.api.auth.content_access import ContentAccess
from hostd.api.auth.owner_rules import object_reader, object_user
from hostd.api.route import route
from hostd.control.objects.dicts import Dicts
from hostd.control.objects.objects import required
from hostd.model import DictFound, DictLookup, DictPage, DictPop, DictPut, DictScan, Done
from hostd.store import Store


@route(
    "POST /dicts/{id}/get",
    public=False,
    rule=object_reader,
    containers=own_object,
    role="viewer",
    state_only=True,
)
async def get_entry(
    dicts: Dicts, content: ContentAccess, dict_id: str, wanted: DictLookup
) -> DictFound:
    """Read an entry of a dict."""
    found = await dicts.get(dict_id, wanted)
    content.note_shown(dict_id, [found.value])
    return found


@route(
    "POST /dicts/{id}/put", public=False, rule=object_user, containers=own_object, state_only=True
)
async def put_entries(dicts: Dicts, dict_id: str, wanted: DictPut) -> Done:
    """Set entries of a dict."""
    return await dicts.put(dict_id, wanted)


@route(
    "POST /dicts/{id}/pop", public=False, rule=object_user, containers=own_object, state_only=True
)
async def pop_entry(
    dicts: Dicts, content: ContentAccess, dict_id: str, wanted: DictPop
) -> DictFound:
    """Take an entry out of a dict."""
    found = await dicts.pop(dict_id, wanted)
    content.note_shown(dict_id, [found.value])
    return found


@route(
    "POST /dicts/{id}/entries",
    public=False,
    rule=object_reader,
    containers=own_object,
    role="viewer",
    state_only=True,
)
async def scan_dict(
    store: Store, content: ContentAccess, dict_id: str, wanted: DictScan
) -> DictPage:
    """Read the entries of a dict in pages."""
    row = await required(store, dict_id, "dict")
    page = await store.dicts.page(row.id, after=wanted.after, values=wanted.values)
    content.note_shown(dict_id, (each.value for each in page.entries))
    return page


@route(
    "GET /dicts/{id}/count",
    public=False,
    rule=object_reader,
    containers=own_object,
    state_only=True,
)
async def count_entries(store: Store, dict_id: str) -> Done:
    """How many entries a dict has."""
    row = await required(store, dict_id, "dict")
    return Done(count=await store.dicts.length(row.id))


@route(
    "POST /dicts/{id}/clear",
    public=False,
    rule=object_user,
    containers=own_object,
    state_only=True,
    event="cleared {}",
)
async def clear_dict(dicts: Dicts, request_id: RequestId, dict_id: str) -> Done:
    """Drop all entries of a dict."""
    return Done(count=await dicts.clear(request_id, dict_id))
