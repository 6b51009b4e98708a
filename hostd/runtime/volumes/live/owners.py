"""Lets a container change all files of a live volume, whichever uid it runs under.

hostd decides who may mount a volume, so Unix owners protect nothing in it. Files are stored as
root's. NFS treats every user as root. On one host, an idmapped mount shows root's files as those of
the container's user. All functions block.
"""

from __future__ import annotations

import contextlib
import os
import struct
from dataclasses import replace
from pathlib import Path

from hostd.fs.ownership import Owner
from hostd.fs.shifted import FIRST_ID, Shift, exchanged, host_id
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import ContainerSpec
from hostd.runtime.volumes.live.directory import LiveDirectory

ROOT = Owner(0, 0)
_NO_ID = 2**32 - 1


def user_of(spec: ContainerSpec) -> Owner:
    """Return the ids that a container's user has on the host."""
    with rootfs.opened(spec.rootfs) as root_fd:
        user = rootfs.resolve_user(root_fd, spec.user)
    return Owner(host_id(user.uid, spec.first_id), host_id(user.gid, spec.first_id))


def show_as(user: Owner, place: Path, directory: LiveDirectory) -> bool:
    """Give a user the files that are bound at a place.

    Returns:
        False if the host has no idmapped mounts, so that the user gets only the present files.
    """
    shift = None
    try:
        shift = Shift(users=exchanged(0, user.uid), groups=exchanged(0, user.gid))
        shift.mount(place, place)
    except OSError:
        directory.owners_mark.touch()
        directory.give(user, lambda uid: uid != user.uid)
        return False
    finally:
        if shift is not None:
            shift.close()
    if directory.owners_mark.exists():  # As root, tar gives files to the users of its archive.
        directory.give(ROOT, lambda uid: uid != 0)
        directory.owners_mark.unlink(missing_ok=True)
    return True


def trusted_by_git(spec: ContainerSpec, path: str) -> ContainerSpec:
    """Let git use the repositories below a path, which NFS shows as root's (git-config(1)).

    Before 2.46, git can trust only single repositories or all. Work under a Unix account must not
    trust all, since a colleague's repository in a host directory could then run code as it.
    """
    env = dict(spec.env)
    count = env.get("GIT_CONFIG_COUNT") or "0"
    if not count.isdecimal():
        return spec  # git reports that itself.
    patterns = [path, f"{path}/*"] if spec.account else ["*"]
    for number, pattern in enumerate(patterns, int(count)):
        env[f"GIT_CONFIG_KEY_{number}"] = "safe.directory"
        env[f"GIT_CONFIG_VALUE_{number}"] = pattern
        env["GIT_CONFIG_COUNT"] = str(number + 1)
    return replace(spec, env=env)


def admit_runtime(directory: Path, spec: ContainerSpec, user: Owner) -> None:
    """Let an OCI runtime in a user namespace pass a directory that is closed to local users."""
    if not (spec.first_id or spec.account):
        return
    uid = user.uid if spec.account_is_root else FIRST_ID
    # An access ACL for the owner, that user, the group, the mask and others (linux/posix_acl.h).
    entries = (1, 7, _NO_ID), (2, 1, uid), (4, 0, _NO_ID), (16, 1, _NO_ID), (32, 0, _NO_ID)
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *each) for each in entries)
    with contextlib.suppress(OSError):  # Most runtimes open the source before they drop rights.
        os.setxattr(directory, "system.posix_acl_access", acl)
