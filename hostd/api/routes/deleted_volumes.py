"""Routes for deleted volumes: listing them, bringing one back, deleting one for good."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import request_id_of
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.objects import volumes
from hostd.model import ObjectInfo
from hostd.model.objects import DeletedVolume, VolumeUndelete


async def list_deleted_volumes(request: web.Request) -> web.Response:
    """GET /api/v1/deleted-volumes."""
    services, environment = services_of(request), request.query.get("environment")
    found = await services.store.deleted_volumes.all(services.clock.wall_us())
    return reply_list([each for each in found if environment in (None, each.environment)])


async def undelete_volume(request: web.Request) -> web.Response:
    """POST /api/v1/deleted-volumes/{id}/undelete."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, VolumeUndelete)
    return reply(await volumes.undelete(services, request_id, request.match_info["id"], wanted))


async def purge_volume(request: web.Request) -> web.Response:
    """DELETE /api/v1/deleted-volumes/{id}: the garbage collector frees the blobs later."""
    services, request_id = services_of(request), await request_id_of(request)
    return reply(await volumes.purge(services, request_id, request.match_info["id"]))


ALL = V1 + "/deleted-volumes"
ROUTES = (
    Route(
        "GET",
        ALL,
        list_deleted_volumes,
        "List the deleted volumes that can be brought back, the latest first",
        reply=DeletedVolume,
        many=True,
        query=(("environment", "only of this environment"),),
    ),
    Route(
        "POST",
        ALL + "/{id}/undelete",
        undelete_volume,
        "Bring a deleted volume back",
        request=VolumeUndelete,
        reply=ObjectInfo,
    ),
    Route("DELETE", ALL + "/{id}", purge_volume, "Give up a deleted volume", reply=DeletedVolume),
)
