"""The socket for Slurm's commands, where the kernel says which Unix user asks.

It is open to every user of the host while the cluster's switch ``slurm`` is on, for the routes
below ``/slurm`` only. Jobs that run as their Unix user have it too, and no other container does.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct

from aiohttp import web

from hostd.api.auth.parts import auth_parts
from hostd.api.route import V1
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.model import Identity, Role
from hostd.model.slurm import SOCKET, UnixUser
from hostd.runtime import syscalls
from hostd.runtime.accounts import gid_of_group, name_of_uid

ADMINS = "hostd"
"""The group whose members may use the host's own socket."""
_UCRED = struct.Struct("iII")


def unix_user_of(request: web.Request) -> UnixUser | None:
    """None: the request came another way."""
    peer = request.transport.get_extra_info("socket") if request.transport is not None else None
    path = auth_parts(request).config.run_dir / SOCKET
    if peer is None or peer.family != socket.AF_UNIX or peer.getsockname() != str(path):
        return None
    _, uid, gid = _UCRED.unpack(peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return UnixUser(uid=uid, gid=gid, groups=syscalls.peer_groups(peer.fileno()))


async def identity_as(request: web.Request, user: UnixUser) -> Identity:
    """A user of the cluster with the name of the Unix account; root and ``ADMINS`` are admins.

    Raises:
        PermissionDeniedError: the route is another, the switch is off, or that user is disabled.
    """
    store = auth_parts(request).store
    if not request.path.startswith(f"{V1}/slurm/"):
        raise PermissionDeniedError("this socket is for Slurm's commands only")
    if not store.policy.slurm:
        await store.barrier()  # It may just have been turned on through another host.
    if not store.policy.slurm:
        raise PermissionDeniedError(
            "Slurm's commands are turned off in this cluster",
            hint="the administrator runs: hostctl cluster set slurm on",
        )
    name, is_admin = await asyncio.to_thread(_account, user)  # It may be in a directory service.
    role: Role = "admin" if is_admin else "user"
    links = {} if is_admin else await store.unix_accounts.links()
    if links.get(name, name) != name:  # Their jobs would belong to that user.
        raise PermissionDeniedError(
            f"the cluster's user {name} is somebody else than the Unix account {name}",
            hint=f"an admin can link the two: hostctl user change {name} --unix {name}",
        )
    for each in {name, *(linked for linked, account in links.items() if account == name)}:
        with contextlib.suppress(NotFoundError):
            known = await store.users.find(each)
            if known.is_disabled and not is_admin:
                raise PermissionDeniedError(f"user {each} is disabled")
            role = "viewer" if known.role == "viewer" and not is_admin else role
    return Identity(name=name, role=role, via="socket", unix=user)


def _account(user: UnixUser) -> tuple[str, bool]:
    is_admin = user.uid == 0 or gid_of_group(ADMINS) in (user.gid, *user.groups)
    return name_of_uid(user.uid) or str(user.uid), is_admin
