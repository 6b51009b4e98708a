"""Routes for the space of volumes: what they take, what they may take, and giving it back."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import request_id_of
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.objects import volumes
from hostd.control.objects.objects import required
from hostd.model import Done, VolumeQuota, VolumeUsage


async def show_volume_usage(request: web.Request) -> web.Response:
    """GET /api/v1/volumes/{id}/usage: reads the index of every version, and no file."""
    services = services_of(request)
    row = await required(services, request.match_info["id"], "volume")
    return reply(await volumes.usage(services, [row], subject=row.id, name=row.name))


async def list_usage_by_user(request: web.Request) -> web.Response:
    """GET /api/v1/volume-usage: over all environments."""
    return reply_list(await volumes.usage_by_user(services_of(request)))


async def set_volume_quota(request: web.Request) -> web.Response:
    """PUT /api/v1/volumes/{id}/quota."""
    row = await required(services_of(request), request.match_info["id"], "volume")
    return await _set_quota(request, row.id)


async def set_user_quota(request: web.Request) -> web.Response:
    """PUT /api/v1/users/{id}/quota."""
    user = await services_of(request).store.users.find(request.match_info["id"])
    return await _set_quota(request, user.id)


async def _set_quota(request: web.Request, subject: str) -> web.Response:
    wanted = await body_of(request, VolumeQuota)
    await volumes.set_quota(services_of(request), subject, wanted.size_bytes)
    return reply(wanted)


async def prune_volume(request: web.Request) -> web.Response:
    """POST /api/v1/volumes/{id}/prune: the garbage collector frees the blobs later."""
    services, request_id = services_of(request), await request_id_of(request)
    return reply(Done(count=await volumes.prune(services, request_id, request.match_info["id"])))


ONE = V1 + "/volumes/{id}"
ROUTES = (
    Route("GET", ONE + "/usage", show_volume_usage, "Show what a volume takes", reply=VolumeUsage),
    Route(
        "GET",
        V1 + "/volume-usage",
        list_usage_by_user,
        "List what the volumes of each user take",
        reply=VolumeUsage,
        many=True,
    ),
    Route(
        "PUT",
        ONE + "/quota",
        set_volume_quota,
        "Set the quota of a volume",
        request=VolumeQuota,
        reply=VolumeQuota,
        role="operator",
    ),
    Route(
        "PUT",
        V1 + "/users/{id}/quota",
        set_user_quota,
        "Set the quota of a user's volumes",
        request=VolumeQuota,
        reply=VolumeQuota,
        role="operator",
    ),
    Route("POST", ONE + "/prune", prune_volume, "Drop a volume's earlier versions", reply=Done),
)
