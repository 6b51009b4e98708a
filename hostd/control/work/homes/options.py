"""Applies changes to a workspace's options, and finds out which of them it can still have."""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from hostd.control.access import things
from hostd.errors import InvalidError, NotFoundError
from hostd.model import BucketMount, HostMount, Mount, VolumeMount, may
from hostd.model.sharing import Access
from hostd.model.workspaces import WorkspaceRequest, WorkspaceUpdate
from hostd.shared.limits import ATTACHED_MAX
from hostd.store import ObjectRow, Store
from hostd.store.access import rule
from hostd.store.files.workspaces import WorkspaceRow
from hostd.store.sealing import PREFIX as SEALED

PLAIN_FIELDS = ("cpu", "memory_mib", "gpu", "idle_s", "use_for_jobs")


def with_mounts(present: list[Mount], more: list[Mount]) -> list[Mount]:
    """Add mounts. Each replaces the one at its path, and any other mount of the same volume."""
    paths = {each.path for each in more}
    volumes = {each.volume_id for each in more if isinstance(each, VolumeMount)}
    kept = [
        each
        for each in present
        if not (each.path in paths or (isinstance(each, VolumeMount) and each.volume_id in volumes))
    ]
    return sorted([*kept, *more], key=lambda each: each.path.count("/"))  # Outer ones come first.


async def updated(store: Store, old: WorkspaceRequest, wanted: WorkspaceUpdate) -> WorkspaceRequest:
    """Return the options after an update.

    Raises:
        NotFoundError: the workspace does not have something that shall be removed.
        InvalidError: it would have too many mounts or secrets.
    """
    mounts, secrets = old.mounts, old.secrets
    for ref in wanted.remove_mounts:
        found = [e for e in old.mounts if ref.rstrip("/") in await _names_of_mount(store, e)]
        if not found:
            paths = ", ".join(each.path for each in old.mounts) or "none"
            text = f"workspace {old.name} does not mount {ref:.80}"
            raise NotFoundError(text, hint=f"its mounts are: {paths}")
        mounts = [each for each in mounts if each not in found]
    for ref in wanted.remove_secrets:
        names = {e: await _name_of(store, e) for e in old.secrets if not e.startswith(SEALED)}
        if ref not in (*names, *names.values()):
            hint = f"its secrets are: {', '.join(names.values()) or 'none'}"
            raise NotFoundError(f"workspace {old.name} has no secret {ref:.80}", hint=hint)
        secrets = [each for each in secrets if ref not in (each, names.get(each))]
    secrets = [*(each for each in secrets if each not in wanted.secrets), *wanted.secrets]
    if wanted.mounts:
        mounts = with_mounts(mounts, wanted.mounts)
    if max(len(mounts), len(secrets)) > ATTACHED_MAX:
        raise InvalidError(f"a workspace can have at most {ATTACHED_MAX} mounts or secrets")
    plain = {name: value for name in PLAIN_FIELDS if (value := getattr(wanted, name)) is not UNSET}
    return replace(old, mounts=mounts, secrets=secrets, **plain)


async def _name_of(store: Store, object_id: str) -> str:
    return row.name if (row := await store.objects.find(object_id)) else object_id


async def _names_of_mount(store: Store, mount: Mount) -> tuple[str, ...]:
    if isinstance(mount, VolumeMount):
        return mount.path, mount.volume_id, await _name_of(store, mount.volume_id)
    return mount.path, mount.host_path if isinstance(mount, HostMount) else mount.bucket


async def usable(store: Store, row: WorkspaceRow) -> tuple[WorkspaceRequest, list[str]]:
    """Return the options without what is deleted or closed to the owner, and a notice for each."""
    user = await store.users.behind(row.user_id, 0) if row.user_id else None
    is_operator = not row.user_id or (user is not None and may(user.role, "operator"))
    update, notices = f"hostctl workspace update {row.name}", []

    def lacks(found: ObjectRow, needed: Access) -> bool:
        return not is_operator and not rule.allows(
            store, things.of_object(found), row.owner, needed
        )

    async def is_missing(object_id: str | None, what: str, option: str) -> bool:
        if object_id is None or object_id.startswith(SEALED):
            return False
        if (found := await store.objects.find(object_id)) is None:
            why = "it was deleted"
        elif lacks(found, "read"):
            why = f"{found.owner_name} does not share {found.kind} {found.name}"
        else:
            return False
        notices.append(f"it starts without {what}, because {why}; {update} {option} accepts that")
        return True

    secrets = [
        each
        for each in row.request.secrets
        if not await is_missing(each, f"the secret {each}", f"--remove-secret {each}")
    ]
    mounts: list[Mount] = []
    for mount in row.request.mounts:
        path, option = mount.path, f"--remove-volume {mount.path}"
        if not isinstance(mount, VolumeMount):
            secret = mount.secret if isinstance(mount, BucketMount) else None
            if not await is_missing(secret, f"the secret for the bucket at {path}", option):
                mounts.append(mount)
        elif not await is_missing(mount.volume_id, f"the volume at {path}", option):
            volume = await store.objects.find(mount.volume_id)
            if volume and lacks(volume, "change") and not mount.read_only:
                notices.append(
                    f"it starts with {path} read-only, because {volume.owner_name} shares volume"
                    f" {volume.name} only for reading"
                )
                mounts.append(replace(mount, read_only=True))
            else:
                mounts.append(mount)
    return replace(row.request, secrets=secrets, mounts=mounts), notices
