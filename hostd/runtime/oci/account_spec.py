"""Changes a container's specification so that it runs as a Unix account of the host."""

from __future__ import annotations

import contextlib
import errno
import functools
from dataclasses import replace
from pathlib import Path

from hostd.errors import ContainerStartError
from hostd.fs import mounting
from hostd.runtime.accounts import Account
from hostd.runtime.oci import rootfs
from hostd.runtime.oci.oci import RuntimeProgram
from hostd.runtime.spec import ContainerSpec


def as_account(spec: ContainerSpec, account: Account | None) -> ContainerSpec:
    """Return the spec with the account's ids, and add its names to the root. It may be repeated.

    The home directory stays that of the image's user, because programs keep their settings and
    caches there. Blocks on the image's file system.
    """
    if account is None or spec.account:
        return spec
    with rootfs.opened(spec.rootfs) as root_fd:
        home = "/"
        with contextlib.suppress(ContainerStartError):  # The image's user is not needed.
            home = rootfs.resolve_user(root_fd, spec.user).home
        shell = "/bin/bash" if "bash" in rootfs.list_directory(root_fd, "/bin") else "/bin/sh"
        names = account.group_names
        added = {
            "/etc/passwd": [f"{account.name}:x:{account.uid}:{account.gid}::{home}:{shell}\n"],
            "/etc/group": [f"{name}:x:{gid}:{account.name}\n" for gid, name in names.items()],
        }
        for path, lines in added.items():  # They come first: the image may use the same ids.
            text = "".join(lines) + rootfs.read_text(root_fd, path)
            rootfs.place(root_fd, path, text.encode(), owner=account.uid)
    return replace(
        spec,
        account=account.name,
        user=f"{account.uid}:{account.gid}",
        groups=account.groups,
        env={"USER": account.name, "LOGNAME": account.name, **spec.env},
        placed=[*spec.placed, *added],
        follows=spec.follows or any(each.follows for each in spec.mounts),
        # A build step may gain privileges through the image's programs, and an account must not.
        profile="function" if spec.profile == "build" else spec.profile,
    )


@functools.cache
def why_not_confined(program: RuntimeProgram) -> str:
    """Return why this host cannot do ``ContainerSpec.is_confined``, or an empty string."""
    if not program.joins_user_namespaces:
        return f"runc {program.version} cannot run commands in a user namespace"
    limit = Path("/proc/sys/user/max_user_namespaces")
    if not limit.exists() or int(limit.read_text()) == 0:
        return "user namespaces are turned off (user.max_user_namespaces)"
    try:
        mounting.make_tree_read_only(Path("/proc/self/absent"))
    except OSError as error:
        if error.errno == errno.ENOSYS:  # crun then cannot hand private directories over.
            return "the kernel is older than Linux 5.12"
    return ""


def with_linked_sources(spec: ContainerSpec, bundle: Path) -> ContainerSpec:
    """Name the sources of a confined container's host directories through links in its bundle.

    For a container with a user namespace, crun 1.8 binds an absolute source without the mounts
    below it. That would drop a second disk, and the read-only cover of a nested entry. It binds a
    relative source whole, from inside the namespace, so the bundle must be open for passing.
    """
    bundle.chmod(0o711)
    mounts = list(spec.mounts)
    for number, mount in enumerate(mounts):
        if mount.has_submounts:
            (bundle / f"source-{number}").symlink_to(mount.source)
            mounts[number] = replace(mount, source=Path(f"source-{number}"))
    return replace(spec, mounts=mounts)
