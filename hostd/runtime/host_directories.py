"""Directories of the host that containers may mount, because the administrator says so.

``runtime.host_directories = "/nfs/data:ro,/scratch,/home/alice:owner=alice"``. A path below an
allowed directory is opened without following any link, and what was opened is bound to a place that
only root can change: nobody who can write there can make it lead elsewhere.

With an owner, containers see that person's files as root's and write files that are theirs: the
kernel exchanges the two ids (``fs/shifted.py``), where the directory's file system can do it.
Under owners' rules nobody else mounts it, a part of it, or a directory that contains it.
"""

from __future__ import annotations

import contextlib
import functools
import os
import pwd
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from hostd.errors import ConfigError, ContainerStartError, NotFoundError, PermissionDeniedError
from hostd.fs.shifted import Shift, exchanged
from hostd.model import HostMount
from hostd.runtime import syscalls
from hostd.runtime.spec import BindMount

UNBOUND = ("", "root", "api-token")
"""Owners of work that may mount everybody's directories: nobody, and a host's administrator."""


@dataclass(frozen=True, slots=True)
class AllowedDirectory:
    """One entry of the setting."""

    path: PurePosixPath
    is_read_only: bool
    owner: str = ""
    """The user whom the container's root is there; a name or a number."""


def allowed_directories(setting: str) -> tuple[AllowedDirectory, ...]:
    """The entries of ``runtime.host_directories``."""
    found = []
    for entry in filter(None, (part.strip() for part in setting.split(","))):
        path, *options = entry.split(":")
        owner = next((each[6:] for each in options if each.startswith("owner=")), "")
        found.append(AllowedDirectory(PurePosixPath(path), "ro" in options, owner))
    return tuple(found)


def entry_for(
    mount: HostMount, allowed: tuple[AllowedDirectory, ...], owner: str = ""
) -> AllowedDirectory:
    """The entry that allows a mount to the work of this owner; PermissionDeniedError."""
    wanted = PurePosixPath(os.path.normpath(mount.host_path))
    entry = next((each for each in allowed if wanted.is_relative_to(each.path)), None)
    if entry is None:
        raise PermissionDeniedError(
            f"host directory {wanted} may not be mounted",
            hint="the administrator allows it with runtime.host_directories in hostd.toml",
        )
    if entry.is_read_only and not mount.read_only:
        raise PermissionDeniedError(
            f"host directory {wanted} may only be mounted for reading",
            hint="HostDirectory(…, read_only=True), or :ro after --host-dir",
        )
    for each in allowed:
        if not each.owner or owner in UNBOUND or owner == _name_of(each.owner):
            continue
        if wanted.is_relative_to(each.path) or each.path.is_relative_to(wanted):
            raise PermissionDeniedError(
                f"host directory {each.path} belongs to {_name_of(each.owner)}, not to {owner}",
                hint=f"nobody else may mount it, or a directory around it; {wanted} was asked for",
            )
    return entry


def _name_of(owner: str) -> str:
    try:
        return pwd.getpwuid(int(owner)).pw_name if owner.isdigit() else owner
    except KeyError:
        return owner


def bind_directory(
    mount: HostMount, allowed: tuple[AllowedDirectory, ...], place: Path, owner: str = ""
) -> BindMount:
    """Bind a directory to a new place on this host, from where the container gets it.

    Blocking: it may lie on a network.

    Raises:
        PermissionDeniedError: it is not allowed, or not to this owner.
        NotFoundError: it is not there, or a link leads to it.
    """
    entry = entry_for(mount, allowed, owner)
    wanted = PurePosixPath(os.path.normpath(mount.host_path))
    try:
        top = os.open(entry.path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            flags = os.O_PATH | os.O_DIRECTORY
            descriptor = syscalls.open_beneath(top, str(wanted.relative_to(entry.path)), flags)
        finally:
            os.close(top)
    except OSError as error:
        raise NotFoundError(f"host directory {wanted}: {error.strerror}") from error
    try:
        place.mkdir(0o711)
        source = Path(f"/proc/self/fd/{descriptor}")
        if entry.owner:
            _bind_for(entry, source, place)
        else:
            syscalls.mount(str(source), place, flags=syscalls.MS_BIND | syscalls.MS_REC)
    finally:
        os.close(descriptor)
    return BindMount(source=place, target=mount.path, read_only=mount.read_only)


def _bind_for(entry: AllowedDirectory, source: Path, place: Path) -> None:
    try:
        _shift_for(entry.owner).mount(source, place)
    except KeyError as error:
        raise ConfigError(
            f"runtime.host_directories names {entry.owner}, who is no user"
        ) from error
    except OSError as error:
        raise ContainerStartError(
            f"host directory {entry.path} cannot be shown as {entry.owner}'s: {error.strerror}",
            hint="NFS cannot do it: leave owner= out in runtime.host_directories",
        ) from error


@functools.cache
def _shift_for(owner: str) -> Shift:
    """Kept for the daemon's life: there are as many as the setting names people."""
    account = pwd.getpwuid(int(owner)) if owner.isdigit() else pwd.getpwnam(owner)
    return Shift(users=exchanged(account.pw_uid), groups=exchanged(account.pw_gid))


def unbind_directory(place: Path) -> None:
    """Take it away again; blocking, may be repeated."""
    with contextlib.suppress(OSError):
        syscalls.unmount(place)
    with contextlib.suppress(OSError):
        place.rmdir()
