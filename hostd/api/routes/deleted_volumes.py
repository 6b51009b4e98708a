"""Routes for deleted volumes: listing them, bringing one back, deleting one for good."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import RequestId
from hostd.api.auth.ownership import acts_for
from hostd.api.route import route
from hostd.clock import Clock
from hostd.control.objects.volumes import Volumes
from hostd.control.storage.accounts.accounts import StorageAccounts
from hostd.model import ObjectInfo
from hostd.model.objects import DeletedVolume, VolumeUndelete
from hostd.store import Store


@route("GET /deleted-volumes", public=False, query=(("environment", "only of this environment"),))
async def list_deleted_volumes(
    store: Store, clock: Clock, request: web.Request
) -> list[DeletedVolume]:
    """List the deleted volumes that the caller can bring back, the latest first."""
    environment = request.query.get("environment")
    found = await store.deleted_volumes.all(clock.wall_us())
    own = [each for each in found if acts_for(request, each.owner)]
    return [each for each in own if environment in (None, each.environment)]


@route(
    "POST /deleted-volumes/{id}/undelete",
    public=False,
    rule=owner_rules.deleted_volume_owner,
    event="brought back volume {}",
)
async def undelete_volume(
    volumes: Volumes, request_id: RequestId, ref: str, wanted: VolumeUndelete
) -> ObjectInfo:
    """Bring a deleted volume back."""
    return await volumes.undelete(request_id, ref, wanted)


@route(
    "DELETE /deleted-volumes/{id}",
    public=False,
    grows=True,
    rule=owner_rules.deleted_volume_owner,
    event="gave up deleted volume {}",
)
async def purge_volume(
    volumes: Volumes, accounts: StorageAccounts, request_id: RequestId, ref: str
) -> DeletedVolume:
    """Give up a deleted volume.

    The garbage collector frees the blobs later.
    """
    async with accounts.freeing():
        return await volumes.purge(request_id, ref)
