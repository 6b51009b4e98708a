"""Finds the secrets and volumes that work would get."""

from __future__ import annotations

from collections.abc import Iterable

from hostd.model import BucketMount, Mount, VolumeMount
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
