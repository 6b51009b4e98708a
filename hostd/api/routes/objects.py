"""Routes for what dicts, queues, secrets and volumes have in common: names, lives, ends."""

from __future__ import annotations

from functools import partial
from typing import get_args

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import RequestId, caller_of, check_may, identity_of
from hostd.api.auth.border import check_environment, own_object, unguarded
from hostd.api.auth.names import note_owner, warn_of_shared_namesake
from hostd.api.auth.ownership import access_to, check_use, given_objects, may_use
from hostd.api.auth.unix_identity import author_of
from hostd.api.links.grace import grace_of
from hostd.api.pages import PAGE_QUERY, read_page
from hostd.api.route import reply_list, route
from hostd.api.routes.events import note_change
from hostd.control.access import things
from hostd.control.objects.objects import PREFIXES, Objects, object_info, required
from hostd.errors import InvalidError
from hostd.model import Done, HeartbeatRequest, ObjectInfo, ObjectKind, ObjectRequest, RenameRequest
from hostd.store import ObjectRow, Store
from hostd.store.files import served_weights
from hostd.store.objects import ObjectKey
from hostd.store.pipelines.pipeline_jobs import INPUT_PREFIX

OF_KIND = (("kind", "dict, queue, secret or volume"), ("environment", "only of this environment"))


def _info(store: Store, request: web.Request, row: ObjectRow) -> ObjectInfo:
    return replace(object_info(store, row), access=access_to(request, things.of_object(row)))


@route(
    "POST /objects",
    public=True,
    role="viewer",
    containers=unguarded,
    state_only=True,
    event="opened {}",
)
async def create_object(
    store: Store,
    objects: Objects,
    request: web.Request,
    request_id: RequestId,
    wanted: ObjectRequest,
) -> ObjectInfo:
    """Find a dict, queue, secret or volume by name, or make one."""
    check_environment(request, wanted.environment)
    if wanted.may_create:
        check_may(request, "user")
    user_id = "" if caller_of(request) else identity_of(request).user_id
    row = await objects.find_or_create(
        request_id, wanted, user_id, author_of(request), given_objects(request)
    )
    check_use(request, row)
    if wanted.name is not None and caller_of(request) is None:
        note_owner(request, row.kind, wanted.name, name=row.name, owner=row.owner_name)
        if wanted.create == "new":
            await warn_of_shared_namesake(store, request, row)
    if wanted.name is None and (grace_s := grace_of(request)):
        await objects.keep([row.id], grace_s)
    return _info(store, request, row)


@route(
    "GET /objects",
    public=True,
    reply=ObjectInfo,
    many=True,
    query=(*OF_KIND, *PAGE_QUERY),
    containers=unguarded,
    state_only=True,
)
async def list_objects(store: Store, request: web.Request) -> web.Response:
    """List the objects of a kind that the caller may read."""
    kind = request.query.get("kind", "")
    if kind not in PREFIXES:
        raise InvalidError(f"kind is {kind[:40]!r}, expected {', '.join(get_args(ObjectKind))}")
    environment = check_environment(request, request.query.get("environment"))

    async def visible(rows: list[ObjectRow]) -> list[ObjectRow]:
        rows = [row for row in rows if not row.name.startswith(INPUT_PREFIX)]
        rows = [row for row in rows if row.owner_name != served_weights.OWNER]
        return [row for row in rows if may_use(request, row)]

    rows, cursor = await read_page(
        request,
        partial(store.objects.page, kind, environment),
        visible,
        key_of=lambda row: (row.environment, row.name, row.id),
        key_type=ObjectKey,
    )
    return reply_list([_info(store, request, row) for row in rows], cursor)


@route(
    "GET /objects/{id}",
    public=True,
    containers=own_object,
    state_only=True,
    rule=owner_rules.object_reader,
)
async def show_object(store: Store, request: web.Request) -> ObjectInfo:
    """Show an object."""
    return _info(store, request, await required(store, request.match_info["id"]))


@route(
    "DELETE /objects/{id}",
    public=True,
    query=(
        ("force", "1: also if work in the queue needs the volume or secret"),
        ("if_unused", "1: not if any work needs the volume or secret for its next start"),
    ),
    containers=own_object,
    state_only=True,
    rule=owner_rules.object_owner,
    event="deleted {}",
)
async def delete_object(
    objects: Objects, request: web.Request, request_id: RequestId, object_id: str
) -> ObjectInfo:
    """Delete an object with all it holds."""
    if request.query.get("force") == "1":
        return await objects.delete(request_id, object_id, "none")
    is_careful = request.query.get("if_unused") == "1"
    return await objects.delete(request_id, object_id, "all" if is_careful else "waiting")


@route(
    "POST /objects/{id}/rename",
    public=False,
    containers=own_object,
    state_only=True,
    rule=owner_rules.object_owner,
    event="renamed {}",
)
async def rename_object(
    store: Store,
    objects: Objects,
    request: web.Request,
    request_id: RequestId,
    object_id: str,
    wanted: RenameRequest,
) -> ObjectInfo:
    """Give an object another name."""
    old = await store.objects.find(object_id)
    await objects.rename(request_id, object_id, wanted.name)
    note_change(request, "name", old.name if old else None, wanted.name)
    return await show_object(store, request)


@route("POST /objects/heartbeat", public=False, containers=unguarded, state_only=True)
async def keep_objects(objects: Objects, request: web.Request, wanted: HeartbeatRequest) -> Done:
    """Keep ephemeral objects alive."""
    return Done(count=await objects.keep(wanted.ids, grace_of(request) or 0))
