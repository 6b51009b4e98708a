"""Routes for what dicts, queues, secrets and volumes have in common: names, lives, ends."""

from __future__ import annotations

from typing import get_args

from aiohttp import web

from hostd.api.auth.admission import caller_of, check_may, identity_of
from hostd.api.auth.border import check_environment, own_object, unguarded
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.objects import HOLDER_SILENT_US_MAX, PREFIXES, _create, object_info, required
from hostd.errors import InvalidError
from hostd.model import (
    Done,
    HeartbeatRequest,
    ObjectInfo,
    ObjectKind,
    ObjectRequest,
    RenameRequest,
)
from hostd.store import DeleteObject, KeepObjects, RenameObject
from hostd.store.objects import missing


async def create_object(request: web.Request) -> web.Response:
    """POST /api/v1/objects."""
    services = services_of(request)
    wanted = await body_of(request, ObjectRequest)
    check_environment(request, wanted.environment)
    row = None
    if wanted.create != "never":
        check_may(request, "user")
    if wanted.name is not None and wanted.create != "new":
        row = await services.store.objects.named(wanted.kind, wanted.name, wanted.environment)
    if row is None:
        if wanted.name is not None and wanted.create == "never":
            raise missing(wanted.kind, wanted.name, wanted.environment)
        if wanted.kind == "secret":
            raise InvalidError("a secret is made with its content: PUT /api/v1/secrets")
        owner = "" if caller_of(request) else identity_of(request).user_id
        row = await required(services, await _create(services, wanted, owner))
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
    services = services_of(request)
    row = await required(services, request.match_info["id"])
    await services.store.propose(DeleteObject(at_us=services.clock.wall_us(), id=row.id))
    return reply(object_info(row))


async def rename_object(request: web.Request) -> web.Response:
    """POST /api/v1/objects/{id}/rename."""
    services = services_of(request)
    wanted = await body_of(request, RenameRequest)
    object_id = request.match_info["id"]
    at_us = services.clock.wall_us()
    await services.store.propose(RenameObject(at_us=at_us, id=object_id, name=wanted.name))
    return reply(object_info(await required(services, object_id)))


async def keep_objects(request: web.Request) -> web.Response:
    """POST /api/v1/objects/heartbeat."""
    services = services_of(request)
    wanted = await body_of(request, HeartbeatRequest)
    now_us = services.clock.wall_us()
    expires_at_us = now_us + HOLDER_SILENT_US_MAX
    kept = await services.store.propose(
        KeepObjects(at_us=now_us, ids=tuple(wanted.ids), expires_at_us=expires_at_us)
    )
    assert isinstance(kept, int), kept
    return reply(Done(count=kept))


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
)
