"""Finds the secrets and volumes that work would get, and words the refusal of one."""

from __future__ import annotations

from collections.abc import Iterable

from hostd.errors import PermissionDeniedError
from hostd.model import BucketMount, Mount, VolumeMount
from hostd.store import ObjectRow
from hostd.store.sealing import PREFIX as SEALED


def objects_in(secrets: Iterable[str], mounts: Iterable[Mount]) -> set[str]:
    """Return the ids of the secrets and volumes that a container would get."""
    ids = set(secrets)
    for mount in mounts:
        if isinstance(mount, VolumeMount):
            ids.add(mount.volume_id)
        elif isinstance(mount, BucketMount) and mount.secret is not None:
            ids.add(mount.secret)
    return {each for each in ids if not each.startswith(SEALED)}


def written_volumes(mounts: Iterable[Mount]) -> set[str]:
    """Return the ids of the volumes that are mounted for writing."""
    return {m.volume_id for m in mounts if isinstance(m, VolumeMount) and not m.read_only}


def private_error(row: ObjectRow) -> PermissionDeniedError:
    """Return the refusal of another user's private secret or volume."""
    own = "one of your own needs another name"
    if row.kind == "secret":
        own = f"hostctl secret create {row.name} KEY=VALUE makes your own"
    return PermissionDeniedError(
        f"{row.kind} {row.name} belongs to {row.owner_name} and is private",
        hint=f"{row.owner_name} can share it: hostctl {row.kind} share {row.name}; {own}",
    )


def read_only_error(row: ObjectRow) -> PermissionDeniedError:
    """Return the refusal to write to a volume that its owner shares for reading only."""
    return PermissionDeniedError(
        f"volume {row.name} belongs to {row.owner_name}, and others may only read it",
        hint=f"mount it read-only: --volume {row.name}:PATH:ro, or volume.read_only() in the SDK",
    )
