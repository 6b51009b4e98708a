"""Routes for the space of volumes: what they take, what they may take, and giving it back."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import RequestId, warn
from hostd.api.route import body_of, reply, route
from hostd.api.routes.events import note_name, note_owner, note_quota
from hostd.control.objects.objects import required
from hostd.control.objects.volumes import Volumes
from hostd.control.storage.accounts.accounts import StorageAccounts
from hostd.model import Done, VolumeQuota, VolumeUsage
from hostd.store import Store


@route("GET /volumes/{id}/usage", public=False, grows=True, rule=owner_rules.object_reader)
async def show_volume_usage(
    store: Store, volumes: Volumes, request: web.Request, volume_id: str
) -> VolumeUsage:
    """Show what a volume takes.

    This reads the index of every version, and no file.
    """
    row = await required(store, volume_id, "volume")
    live = volumes.volume_writer.live
    if live is not None and (outdated := await live.refresh(row.id)):
        warn(request, outdated)
    return await volumes.usage([row], subject=row.id, name=row.name)


@route("GET /volume-usage", public=False, grows=True)
async def list_usage_by_user(volumes: Volumes) -> list[VolumeUsage]:
    """List what the volumes of each user take.

    The sums cover all environments.
    """
    return await volumes.usage_by_user()


@route(
    "PUT /volumes/{id}/quota",
    public=False,
    grows=True,
    request=VolumeQuota,
    reply=VolumeQuota,
    role="operator",
    rule=owner_rules.object_user,
    event="set the quota of {}",
)
async def set_volume_quota(
    store: Store, volumes: Volumes, request: web.Request, volume_id: str
) -> web.Response:
    """Set the quota of a volume."""
    row = await required(store, volume_id, "volume")
    return await _set_quota(store, volumes, request, row.id)


@route(
    "PUT /users/{id}/quota",
    public=False,
    grows=True,
    request=VolumeQuota,
    reply=VolumeQuota,
    role="operator",
    event="set the quota of user {}",
)
async def set_user_quota(
    store: Store, volumes: Volumes, request: web.Request, ref: str
) -> web.Response:
    """Set the quota of a user's volumes."""
    user = await store.users.find(ref)
    note_name(request, user.name)
    note_owner(request, user.name)
    return await _set_quota(store, volumes, request, user.id)


async def _set_quota(
    store: Store, volumes: Volumes, request: web.Request, subject: str
) -> web.Response:
    wanted = await body_of(request, VolumeQuota)
    old = (await store.volumes.quotas()).get(subject)
    await volumes.set_quota(subject, wanted.size_bytes)
    note_quota(request, old, wanted.size_bytes)
    return reply(wanted)


@route(
    "POST /volumes/{id}/prune",
    public=False,
    grows=True,
    rule=owner_rules.object_owner,
    event="dropped earlier versions of {}",
)
async def prune_volume(
    volumes: Volumes, accounts: StorageAccounts, request_id: RequestId, volume_id: str
) -> Done:
    """Drop a volume's earlier versions.

    The garbage collector frees the blobs later.
    """
    async with accounts.freeing():
        return Done(count=await volumes.prune(request_id, volume_id))
