"""Routes for what dicts, queues, secrets and volumes have in common: names, lives, ends."""

from __future__ import annotations

from typing import get_args

from aiohttp import web

from hostd.api.auth.admission import caller_of, check_may, identity_of, request_id_of
from hostd.api.auth.border import check_environment, own_object, unguarded
from hostd.api.auth.ownership import check_use
from hostd.api.auth.unix_identity import author_of
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.objects import objects
from hostd.control.objects.objects import PREFIXES, object_info, required
from hostd.errors import InvalidError
from hostd.model import Done, HeartbeatRequest, ObjectInfo, ObjectKind, ObjectRequest, RenameRequest
from hostd.model.objects import ObjectSharing


async def create_object(request: web.Request) -> web.Response:
    """POST /api/v1/objects."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, ObjectRequest)
    check_environment(request, wanted.environment)
    if wanted.may_create:
        check_may(request, "user")
    user_id = "" if caller_of(request) else identity_of(request).user_id
    row = await objects.find_or_create(services, request_id, wanted, user_id, author_of(request))
    check_use(request, row)
    return reply(object_info(row))


async def list_objects(request: web.Request) -> web.Response:
    """GET /api/v1/objects?kind=…."""
    kind = request.query.get("kind", "")
    if kind not in PREFIXES:
        raise InvalidError(f"kind is {kind[:40]!r}, expected {', '.join(get_args(ObjectKind))}")
    environment = check_environment(request, request.query.get("environment"))
    rows = await services_of(request).store.objects.all(kind, environment)
    return reply_list([object_info(row) for row in rows])


async def show_object(request: web.Request) -> web.Response:
    """GET /api/v1/objects/{id}."""
    return reply(object_info(await required(services_of(request), request.match_info["id"])))


async def delete_object(request: web.Request) -> web.Response:
    """DELETE /api/v1/objects/{id}: with everything it holds."""
    services, request_id = services_of(request), await request_id_of(request)
    return reply(await objects.delete(services, request_id, request.match_info["id"]))


async def rename_object(request: web.Request) -> web.Response:
    """POST /api/v1/objects/{id}/rename."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, RenameRequest)
    await objects.rename(services, request_id, request.match_info["id"], wanted.name)
    return await show_object(request)


async def share_object(request: web.Request) -> web.Response:
    """PUT /api/v1/objects/{id}/sharing."""
    services, wanted = services_of(request), await body_of(request, ObjectSharing)
    owner = wanted.owner or ""
    if owner:
        check_may(request, "operator")
        if owner != identity_of(request).name:
            owner = (await services.store.users.find(owner)).name
    object_id = request.match_info["id"]
    await objects.share(services, object_id, wanted, owner=owner)
    return await show_object(request)


async def keep_objects(request: web.Request) -> web.Response:
    """POST /api/v1/objects/heartbeat."""
    wanted = await body_of(request, HeartbeatRequest)
    return reply(Done(count=await objects.keep(services_of(request), wanted.ids)))


OF_KIND = (
    ("kind", "dict, queue, secret or volume"),
    ("environment", "only of this environment"),
)
ROUTES = (
    Route(
        "POST",
        V1 + "/objects",
        create_object,
        "Find a dict, queue, secret or volume by name, or make one",
        request=ObjectRequest,
        reply=ObjectInfo,
        role="viewer",
        containers=unguarded,
    ),
    Route(
        "GET",
        V1 + "/objects",
        list_objects,
        "List the objects of a kind",
        reply=ObjectInfo,
        many=True,
        query=OF_KIND,
        containers=unguarded,
    ),
    Route(
        "POST",
        V1 + "/objects/heartbeat",
        keep_objects,
        "Keep ephemeral objects alive",
        request=HeartbeatRequest,
        reply=Done,
        containers=unguarded,
    ),
    Route(
        "GET",
        V1 + "/objects/{id}",
        show_object,
        "Show an object",
        reply=ObjectInfo,
        containers=own_object,
    ),
    Route(
        "DELETE",
        V1 + "/objects/{id}",
        delete_object,
        "Delete an object with all it holds",
        reply=ObjectInfo,
        containers=own_object,
    ),
    Route(
        "POST",
        V1 + "/objects/{id}/rename",
        rename_object,
        "Give an object another name",
        request=RenameRequest,
        reply=ObjectInfo,
        containers=own_object,
    ),
    Route(
        "PUT",
        V1 + "/objects/{id}/sharing",
        share_object,
        "Make a secret or volume private or shared",
        request=ObjectSharing,
        reply=ObjectInfo,
    ),
)
