"""Keeps people from using a colleague's Unix account through that colleague's work.

Work that mounts a host directory runs as its owner's account. Whoever enters such work or gives it
code would gain that account, so only its owner and admins may. Unlike owners' rules, this binds
operators too, and holds in a cluster where all is shared.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from aiohttp import web

from hostd.api.auth.admission import caller_of, identity_of, is_from_host
from hostd.api.auth.parts import auth_parts
from hostd.control.hosts.host_client import HERE
from hostd.errors import PermissionDeniedError
from hostd.model import FunctionSpec, HostMount, Mount
from hostd.model.workspaces import has_workspace_files
from hostd.store.work.job_records import JobRow

CODE_OF: Final = "Hostd-Code-Of"
"""In this header the leader tells a container's host whose code sent a request."""
ADMITTED_AUTHOR: Final = web.RequestKey("admitted_author", str)
"""The leader has named this person when it admitted an upload that this host takes."""


def has_host_directories(mounts: Iterable[Mount]) -> bool:
    """Return whether work with these mounts runs as its owner's Unix account."""
    return any(isinstance(each, HostMount) for each in mounts)


def is_admin(request: web.Request) -> bool:
    """Return whether an admin sent the request. Code in a container never counts as one."""
    return caller_of(request) is None and identity_of(request).role == "admin"


def author_of(request: web.Request) -> str:
    """Return the person who sent a request, or who wrote the code that sent it.

    A function's container works for whoever called it, but its code is that of the app's owner.
    """
    if (caller := caller_of(request)) is None:
        return identity_of(request).name
    if HERE in request.headers and is_from_host(request):
        return request.headers.get(CODE_OF, "")
    if ADMITTED_AUTHOR in request:
        return request[ADMITTED_AUTHOR]
    return auth_parts(request).dispatcher.author_of(caller)


def check_account_owner(request: web.Request, owner: str, what: str) -> None:
    """Refuse a request that would act as the Unix account of ``owner``, who may be empty.

    Raises:
        PermissionDeniedError: it comes from somebody else, who is not an admin.
    """
    if owner and not is_admin(request) and author_of(request) != owner:
        raise PermissionDeniedError(
            f"{what} has the rights of {owner} in host directories",
            hint=f"only {owner} and admins may do this",
        )


def check_new_code(request: web.Request, owner: str, specs: Iterable[FunctionSpec]) -> None:
    """Refuse to put functions with host directories into an app that stays somebody else's."""
    for spec in specs:
        if has_host_directories(spec.mounts):
            check_account_owner(request, owner, f"function {spec.name}")


def check_home_owner(request: web.Request, job: JobRow) -> None:
    """Refuse a request that could read the home in a job, to all who may not enter a workspace."""
    is_owner = author_of(request) == job.owner and caller_of(request) is None
    if job.program.workspace and not (is_owner or is_admin(request)):
        raise PermissionDeniedError(
            f"the code of job {job.name} lies in the home of {job.owner}, which is private",
            hint="hostctl job show and job get have its options and its results",
        )


async def check_may_enter(request: web.Request, container_id: str) -> None:
    """Refuse to enter a container of this host that has somebody else's Unix identity.

    Only admins enter a job of Slurm's commands: its owner has shown a Unix login, and a token of
    the same name is not that.
    """
    parts = auth_parts(request)
    if is_admin(request) or parts.lab is not None:
        return
    if has_workspace_files(container_id):
        order = (await parts.store.orders.among([container_id])).get(container_id)
        if order is None or order.needs.held.owner != author_of(request) or caller_of(request):
            raise PermissionDeniedError(
                f"container {container_id} is a private workspace",
                hint="only its owner and admins may enter it",
            )
    mounter = parts.attachments.mounter_of(container_id)
    check_account_owner(request, mounter, f"container {container_id}")
    if container_id.startswith("sb-"):
        return
    records = parts.store.jobs
    attempt = await records.attempt(container_id)
    job = await records.get(attempt.job_id) if attempt is not None else None
    if job is not None and caller_of(request) != container_id:
        check_home_owner(request, job)
    if job is not None and job.terms.is_as_user:
        raise PermissionDeniedError(
            f"job {job.name} runs as the Unix user {job.owner}",
            hint=f"that user enters it on a host: srun --jobid {job.number} --overlap --pty sh",
        )
