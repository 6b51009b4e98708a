"""Binds a directory of the host to a private place, from which a container gets it.

The path is opened with the rights of the container's user and without following any link. What was
opened is bound below the run directory, which only root can change, so that nobody can make the
path lead elsewhere afterwards. All functions block, since the directory may be on the network.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import os
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath

from hostd.errors import (
    ConfigError,
    ConnectionError,
    ContainerStartError,
    NotFoundError,
    PermissionDeniedError,
)
from hostd.fs import mounting
from hostd.fs.shifted import WORKSPACE_IDS, Shift, exchanged, without
from hostd.model import HostMount
from hostd.model.health import BROKEN_MOUNT
from hostd.model.users import Mounter
from hostd.runtime import syscalls
from hostd.runtime.accounts import Account, file_rights_of, passwd_entry
from hostd.runtime.spec import BindMount
from hostd.runtime.volumes.host_directories import (
    AllowedDirectory,
    entries_below,
    entry_for,
    without_links,
)

_DIRECTORY = os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC


def bind_directory(
    mount: HostMount,
    allowed: Sequence[AllowedDirectory],
    place: Path,
    *,
    mounter: Mounter,
    account: Account | None,
    is_for_workspace: bool = False,
) -> BindMount:
    """Bind a directory to ``place``; ``unbind_directory`` must follow, also after an error.

    Raises:
        PermissionDeniedError: the setting or the directory's permissions forbid it.
        NotFoundError: it does not exist, or a link leads to it.
        ConnectionError: its server or disk fails.
    """
    # This comes first: if the caller gives up on a hung mount, its cleanup makes a late bind fail.
    place.mkdir(0o711)
    resolved, real = without_links(mount, allowed, mounter)
    entry, wanted = entry_for(resolved, real, mounter), PurePosixPath(resolved.host_path)
    try:
        with _opened(Path(entry.path), wanted.relative_to(entry.path), account) as source:
            guards_owners = is_for_workspace and account is not None and not mount.read_only
            _bind(source, place, _shift_for(entry, account), entry, guards_owners=guards_owners)
        if mount.read_only:
            _make_read_only(place)
        else:
            for each in entries_below(resolved, real):
                if each.is_read_only:
                    _protect(place, each.path.relative_to(wanted), account)
    except PermissionError as error:
        who = account.name if account is not None else "root"
        raise PermissionDeniedError(
            f"host directory {mount.host_path} is closed to the Unix account {who}",
            hint="work reaches only the directories that its owner can enter on that host",
        ) from error
    except OSError as error:
        kind = ConnectionError if error.errno in BROKEN_MOUNT else NotFoundError
        raise kind(f"host directory {mount.host_path}: {error.strerror}") from error
    # An automounter brings homes later. Such a mount would be writable, so only writers get it.
    follows = not mount.read_only
    if follows:
        syscalls.mount("none", place, flags=syscalls.MS_SHARED | syscalls.MS_REC)
    return BindMount(
        source=place,
        target=mount.path,
        read_only=mount.read_only,
        follows=follows,
        has_submounts=True,
    )


@contextlib.contextmanager
def _opened(top: Path, inside: PurePosixPath, account: Account | None) -> Iterator[Path]:
    """Open a directory below ``top`` as the account, and yield a path that stays tied to it."""
    with contextlib.ExitStack() as stack:
        try:
            top_fd = os.open(top, _DIRECTORY)  # The admin has listed it, whatever its parents.
        except PermissionError:
            with _rights_of(account):  # NFS with root_squash keeps root out.
                top_fd = os.open(top, _DIRECTORY)
        stack.callback(os.close, top_fd)
        found = top_fd
        if inside.parts:
            with _rights_of(account):
                found = syscalls.open_beneath(top_fd, str(inside), _DIRECTORY)
            stack.callback(os.close, found)
        yield Path(f"/proc/self/fd/{found}")


def _rights_of(account: Account | None) -> contextlib.AbstractContextManager[None]:
    if account is None:
        return contextlib.nullcontext()
    return file_rights_of(account.uid, account.gid, account.groups)


def _bind(
    source: Path, place: Path, shift: Shift | None, entry: AllowedDirectory, *, guards_owners: bool
) -> None:
    if shift is None:
        if not (guards_owners and _bind_without_workspace_ids(source, place)):
            syscalls.mount(str(source), place, flags=syscalls.MS_BIND | syscalls.MS_REC)
    else:
        try:
            shift.mount(source, place)
        except OSError as error:
            raise ContainerStartError(
                f"host directory {entry.path} cannot be shown as {entry.owner}'s: {error.strerror}",
                hint="NFS cannot do it: leave owner= out in runtime.host_directories",
            ) from error
    # A bind of a shared mount is its peer: what we mount or unmount below it would happen to the
    # host's own directory too (mount_namespaces(7)).
    syscalls.mount("none", place, flags=syscalls.MS_SLAVE | syscalls.MS_REC)


def _bind_without_workspace_ids(source: Path, place: Path) -> bool:
    """Bind a directory so that a workspace's root cannot give files to the workspace's other users.

    Returns False if the file system has no idmapped mounts. NFS is one, and its server refuses to
    give files away by itself. On the others, a file may get an id of its account's own block.
    """
    try:
        _workspace_ids_hidden().mount(source, place, with_submounts=True)
    except OSError:
        return False
    return True


@functools.cache
def _workspace_ids_hidden() -> Shift:
    return Shift(users=without(WORKSPACE_IDS), groups=without(WORKSPACE_IDS))


def _protect(place: Path, inside: PurePosixPath, account: Account | None) -> None:
    """Cover a directory inside a writable mount with a read-only view of itself."""
    with contextlib.ExitStack() as stack:
        try:
            source = stack.enter_context(_opened_by_anybody(place, inside, account))
        except FileNotFoundError:
            return
        syscalls.mount(str(source), source, flags=syscalls.MS_BIND | syscalls.MS_REC)
    with _opened_by_anybody(place, inside, account) as covering:
        _make_read_only(covering)


@contextlib.contextmanager
def _opened_by_anybody(
    place: Path, inside: PurePosixPath, account: Account | None
) -> Iterator[Path]:
    """Open a directory as root, or as the account where NFS refuses root."""
    with contextlib.ExitStack() as stack:
        try:
            found = stack.enter_context(_opened(place, inside, None))
        except PermissionError:
            found = stack.enter_context(_opened(place, inside, account))
        yield found


def _make_read_only(top: Path) -> None:
    """Make a mount read-only, and with it every mount below it."""
    try:
        mounting.make_tree_read_only(top)
    except OSError as error:
        if error.errno != errno.ENOSYS:
            raise
        # Before Linux 5.12 each mount needs a call of its own.
        flags = syscalls.MS_REMOUNT | syscalls.MS_BIND | syscalls.MS_RDONLY
        flags |= syscalls.MS_NOSUID | syscalls.MS_NODEV
        for each in mounting.mounts_below(Path(os.path.realpath(top))):
            syscalls.mount("none", each.path, flags=flags)


def _shift_for(entry: AllowedDirectory, account: Account | None) -> Shift | None:
    """Return the id mapping by which a container's user acts as the entry's owner, if needed."""
    if not entry.owner:
        return None
    found = passwd_entry(entry.owner)
    if found is None:
        raise ConfigError(f"runtime.host_directories names {entry.owner}, who is no user")
    _, uid, gid = found
    if account is None:
        return _exchange(uid, gid, 0, 0)
    return None if account.uid == uid else _exchange(uid, gid, account.uid, account.gid)


@functools.cache
def _exchange(uid: int, gid: int, other_uid: int, other_gid: int) -> Shift:
    """Make a mapping that is kept for the daemon's life; there is one for each pair of people."""
    return Shift(users=exchanged(uid, other_uid), groups=exchanged(gid, other_gid))


def unbind_directory(place: Path) -> None:
    """Remove the bind without touching the host's own mounts. It may be repeated."""
    with contextlib.suppress(OSError):  # An unfinished bind is still a peer of the host's mount.
        syscalls.mount("none", place, flags=syscalls.MS_PRIVATE | syscalls.MS_REC)
    with contextlib.suppress(OSError):
        syscalls.unmount(place)
    with contextlib.suppress(OSError):
        place.rmdir()
