"""Routes for what each user stores: seeing it, limiting it, and making room."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import Who
from hostd.api.auth.border import own_object
from hostd.api.route import route
from hostd.api.routes.events import note_name, note_owner, note_quota
from hostd.control.objects.objects import required
from hostd.control.storage.accounts.accounts import StorageAccounts
from hostd.control.storage.accounts.upload_quotas import UploadQuotas
from hostd.model import VolumeQuota, may
from hostd.model.disk import DiscardedUploads, LabDisk, UploadCheck, UploadVerdict
from hostd.store import Store


@route("GET /cluster/disk", public=False, grows=True, role="user")
async def show_lab_disk(accounts: StorageAccounts, who: Who) -> LabDisk:
    """Show what you store in the lab; operators see everybody's."""
    return await accounts.report(None if may(who.role, "operator") else who.name)


@route(
    "PUT /users/{id}/storage-quota",
    public=False,
    grows=True,
    role="operator",
    event="set the storage quota of user {}",
)
async def set_storage_quota(
    store: Store, accounts: StorageAccounts, request: web.Request, ref: str, wanted: VolumeQuota
) -> VolumeQuota:
    """Set the quota for all that a user stores."""
    user = await store.users.find(ref)
    old = (await store.storage_quotas.all()).get(user.name)
    await accounts.set_quota(user.id, wanted.size_bytes)
    note_name(request, user.name)
    note_owner(request, user.name)
    note_quota(request, old.size_bytes if old else None, wanted.size_bytes)
    return wanted


@route("DELETE /unused-uploads", public=False, grows=True, event="discarded their unused uploads")
async def discard_uploads(accounts: StorageAccounts, who: Who) -> DiscardedUploads:
    """Give up your uploads that nothing uses."""
    return DiscardedUploads(id=who.name, bytes=await accounts.discard_older_uploads(who.name, 0))


@route(
    "POST /volumes/{id}/fits",
    public=False,
    grows=True,
    containers=own_object,
    rule=owner_rules.object_user,
)
async def check_upload(
    store: Store, quotas: UploadQuotas, volume_id: str, wanted: UploadCheck
) -> UploadVerdict:
    """Say whether files would fit a volume's quotas."""
    return await quotas.check((await required(store, volume_id, "volume")).id, wanted)
