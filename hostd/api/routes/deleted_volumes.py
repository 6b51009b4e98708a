"""Routes for deleted volumes: listing them, bringing one back, deleting one for good."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import request_id_of
from hostd.api.route import route
from hostd.control.objects import volumes
from hostd.control.services import Services
from hostd.model import ObjectInfo
from hostd.model.objects import DeletedVolume, VolumeUndelete


@route("GET /deleted-volumes", query=(("environment", "only of this environment"),))
async def list_deleted_volumes(services: Services, request: web.Request) -> list[DeletedVolume]:
    """List the deleted volumes that can be brought back, the latest first."""
    environment = request.query.get("environment")
    found = await services.store.deleted_volumes.all(services.clock.wall_us())
    return [each for each in found if environment in (None, each.environment)]


@route(
    "POST /deleted-volumes/{id}/undelete",
    rule=owner_rules.deleted_volume_owner,
    event="brought back volume {}",
)
async def undelete_volume(
    services: Services, request: web.Request, ref: str, wanted: VolumeUndelete
) -> ObjectInfo:
    """Bring a deleted volume back."""
    request_id = await request_id_of(request)
    return await volumes.undelete(services, request_id, ref, wanted)


@route(
    "DELETE /deleted-volumes/{id}",
    rule=owner_rules.deleted_volume_owner,
    event="gave up deleted volume {}",
)
async def purge_volume(services: Services, request: web.Request, ref: str) -> DeletedVolume:
    """Give up a deleted volume.

    The garbage collector frees the blobs later.
    """
    request_id = await request_id_of(request)
    return await volumes.purge(services, request_id, ref)
