"""Routes for the space of volumes: what they take, what they may take, and giving it back."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.objects import required
from hostd.control.volumes import _usage
from hostd.model import Done, VolumeQuota, VolumeUsage
from hostd.store import ObjectRow
from hostd.store.volumes import PruneVolume, SetQuota


async def show_volume_usage(request: web.Request) -> web.Response:
    """GET /api/v1/volumes/{id}/usage: reads the index of every version, and no file."""
    services = services_of(request)
    row = await required(services, request.match_info["id"], "volume")
    return reply(await _usage(services, [row], subject=row.id, name=row.name))


async def list_usage_by_user(request: web.Request) -> web.Response:
    """GET /api/v1/volume-usage: over all environments."""
    services = services_of(request)
    names = {user.id: user.name for user in await services.store.users.all()} | {"": ""}
    owned: dict[str, list[ObjectRow]] = {user_id: [] for user_id in names}
    for row in await services.store.objects.all("volume"):
        owned.get(row.owner, owned[""]).append(row)
    return reply_list(
        [await _usage(services, owned[key], subject=key, name=names[key]) for key in names]
    )


async def set_volume_quota(request: web.Request) -> web.Response:
    """PUT /api/v1/volumes/{id}/quota."""
    row = await required(services_of(request), request.match_info["id"], "volume")
    return await _set_quota(request, row.id)


async def set_user_quota(request: web.Request) -> web.Response:
    """PUT /api/v1/users/{id}/quota."""
    user = await services_of(request).store.users.find(request.match_info["id"])
    return await _set_quota(request, user.id)


async def _set_quota(request: web.Request, subject: str) -> web.Response:
    services, wanted = services_of(request), await body_of(request, VolumeQuota)
    await services.store.propose(
        SetQuota(at_us=services.clock.wall_us(), subject=subject, size_bytes=wanted.size_bytes)
    )
    return reply(wanted)


async def prune_volume(request: web.Request) -> web.Response:
    """POST /api/v1/volumes/{id}/prune: the garbage collector frees the blobs later."""
    services, volume_id = services_of(request), request.match_info["id"]
    newest, _ = await services.volumes.newest(volume_id)
    dropped = await services.store.propose(
        PruneVolume(at_us=services.clock.wall_us(), volume_id=volume_id, version=newest)
    )
    assert isinstance(dropped, int), dropped
    return reply(Done(count=dropped))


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
