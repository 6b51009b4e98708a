"""The rules of ``runtime.host_directories``: which directories work may mount, and as whom.

An example is ``"/home,/scratch,/scratch/raw:ro,/srv/ada:owner=ada,/srv/cache:root"``. Of the
entries that contain a path, the deepest one decides. docs/reference/security.md states the rule for
identities, and ``directory_mounts`` makes the mounts.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import PurePosixPath

from hostd.errors import PermissionDeniedError
from hostd.model import HostMount
from hostd.model.users import Mounter
from hostd.runtime.accounts import NOBODY, Account, find_account, is_system_uid, name_of_uid
from hostd.runtime.volumes.real_paths import real_path


class DirectoryRefusedError(PermissionDeniedError):
    """The setting does not allow a mount, so starting the work again would not help."""


@dataclass(frozen=True, slots=True)
class AllowedDirectory:
    """One entry of the setting."""

    path: PurePosixPath
    is_read_only: bool
    owner: str = ""
    """The name or uid of the only account that may mount it."""
    allows_root: bool = False
    """Everybody's work may use it as the container's root."""


@dataclass(frozen=True, slots=True)
class DirectoryUser:
    """As whom a container uses the host's directories."""

    account: Account | None = None
    """None means that the container keeps the user of its image, which is usually root."""
    notice: str = ""
    """Tells the owner why the account is ``nobody``."""


def allowed_directories(setting: str) -> tuple[AllowedDirectory, ...]:
    """The entries of ``runtime.host_directories``."""
    found = []
    for entry in filter(None, (part.strip() for part in setting.split(","))):
        path, *options = entry.split(":")
        owner = next((each[6:] for each in options if each.startswith("owner=")), "")
        found.append(AllowedDirectory(_plain(path), "ro" in options, owner, "root" in options))
    return tuple(found)


def _plain(path: str) -> PurePosixPath:
    return PurePosixPath(os.path.normpath("/" + path.lstrip("/")))


def entry_for(
    mount: HostMount, allowed: Sequence[AllowedDirectory], mounter: Mounter
) -> AllowedDirectory:
    """Return the entry that allows a mount. Blocks if an entry names its owner by uid.

    Raises:
        PermissionDeniedError: no entry allows it, or not for writing, or not to this user.
    """
    wanted = _plain(mount.host_path)
    around = [each for each in allowed if wanted.is_relative_to(each.path)]
    if not around:
        raise DirectoryRefusedError(
            f"host directory {wanted} may not be mounted",
            hint="the administrator allows it with runtime.host_directories in hostd.toml",
        )
    entry = max(around, key=lambda e: (len(e.path.parts), e.is_read_only, not e.allows_root))
    if entry.is_read_only and not mount.read_only:
        raise DirectoryRefusedError(
            f"host directory {wanted} may only be mounted for reading",
            hint="HostDirectory(…, read_only=True), or :ro after --host-dir",
        )
    for each in allowed if mounter.is_bound_by_owners else ():
        overlaps = wanted.is_relative_to(each.path) or each.path.is_relative_to(wanted)
        if each.owner and overlaps and (owner := _name_of(each.owner)) != mounter.unix_name:
            raise DirectoryRefusedError(
                f"host directory {each.path} belongs to {owner}, not to {mounter.title}",
                hint=f"nobody else may mount it, or a directory around it; {wanted} was asked for",
            )
    return entry


def _name_of(owner: str) -> str:
    return (name_of_uid(int(owner)) or owner) if owner.isdigit() else owner


def without_links(
    mount: HostMount, allowed: Sequence[AllowedDirectory], mounter: Mounter
) -> tuple[HostMount, tuple[AllowedDirectory, ...]]:
    """Return the mount and the entries with the symbolic links in the entries' paths resolved.

    Two entries may name one directory in different ways, and the rules of both must hold. Blocks
    on the file system.

    Raises:
        PermissionDeniedError: as ``entry_for``, for the path as it is named or as it is resolved.
    """
    entry = entry_for(mount, allowed, mounter)
    own = os.path.realpath(entry.path)  # Only this one may keep the caller waiting.
    real = tuple(
        replace(each, path=_plain(own if each.path == entry.path else real_path(each.path)))
        for each in allowed
    )
    inside = _plain(mount.host_path).relative_to(entry.path)
    path = real[allowed.index(entry)].path / inside
    resolved = HostMount(path=mount.path, host_path=str(path), read_only=mount.read_only)
    entry_for(resolved, real, mounter)
    return resolved, real


def entries_below(mount: HostMount, allowed: Iterable[AllowedDirectory]) -> list[AllowedDirectory]:
    """Return the entries that lie inside a mount's directory, outermost first."""
    wanted = _plain(mount.host_path)
    inside = (each for each in allowed if wanted in each.path.parents)
    return sorted(inside, key=lambda each: (len(each.path.parts), each.is_read_only))


def identity_for(
    mounts: Sequence[HostMount], allowed: Sequence[AllowedDirectory], mounter: Mounter, host: str
) -> DirectoryUser:
    """Decide as whom a container with these mounts runs on this host. Blocks on lookups.

    Raises:
        PermissionDeniedError: as ``entry_for``.
        ConnectionError: the host's directory service did not answer.
    """
    touched = []
    for each in mounts:
        mount, real = without_links(each, allowed, mounter)
        touched += [entry_for(mount, real, mounter), *entries_below(mount, real)]
    if mounter.is_root or all(each.allows_root for each in touched):
        return DirectoryUser()
    account, problem = account_of(mounter)
    if account is not None:
        return DirectoryUser(account)
    way_on = f"an admin can link an account: hostctl user change {mounter.name} --unix ACCOUNT"
    if not mounter.name:
        way_on = "deploy or submit it again to become its owner"
    return DirectoryUser(
        NOBODY,
        f"{problem} on host {host}, so this work has only the rights of nobody in host"
        f' directories, and writing there may fail with "Permission denied"; {way_on}',
    )


def account_of(mounter: Mounter) -> tuple[Account | None, str]:
    """Return a user's account on this host, or None and the reason. Blocks on lookups."""
    name, unix_name = mounter.name, mounter.unix_name
    if not name:
        return None, "work without an owner has no Unix account"
    account = find_account(unix_name) if unix_name else None
    if account is None:
        named = f" named {unix_name}" if unix_name not in ("", name) else ""
        return None, f"{name} has no Unix account{named}"
    if is_system_uid(account.uid):
        return None, f"the Unix account {unix_name} (uid {account.uid}) is a system account"
    return account, ""
