"""Owners' rules: who may change a thing, and who may use a private one (docs/reference/access.md).

They hold while the cluster's policy says so. What has no owner is everybody's, and operators and
admins may do what owners may. Code in a container has the rights of its app's owner and of those
whose inputs it works on, and never an operator's. ``owner_rules`` applies this to the routes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from aiohttp import web

from hostd.api.auth.admission import caller_of, identity_of, is_from_host, owner_of
from hostd.api.auth.parts import auth_parts
from hostd.api.auth.unix_identity import check_account_owner, has_host_directories, is_admin
from hostd.control.access.object_rights import (
    objects_in,
    private_error,
    read_only_error,
    written_volumes,
)
from hostd.control.apps.deployments import Deployments
from hostd.control.hosts.host_client import HERE
from hostd.errors import PermissionDeniedError
from hostd.functions import Scheduler
from hostd.functions.variants import Reference, variant_of
from hostd.model import HostMount, Mount, may
from hostd.model.apps import JOB_MODULE
from hostd.store import ObjectRow


def is_exempt(request: web.Request) -> bool:
    """Whether owners' rules do not bind who asks."""
    if not auth_parts(request).store.policy.ownership:
        return True
    if caller_of(request) is not None:  # Only the leader knows containers; it has checked.
        return HERE in request.headers and is_from_host(request)
    return may(identity_of(request).role, "operator")


def acts_for(request: web.Request, owner: str) -> bool:
    """Whether who asks may do what this owner may."""
    if not owner or is_exempt(request) or owner_of(request) == owner:
        return True
    caller = caller_of(request)
    return caller is not None and owner in auth_parts(request).dispatcher.owners_of(caller)


def check_owner(request: web.Request, owner: str, what: str) -> None:
    """Refuse to stop, enter, replace or delete another user's thing, such as ``job resnet``.

    Raises:
        PermissionDeniedError: names the thing and its owner.
    """
    if not acts_for(request, owner):
        raise PermissionDeniedError(
            f"{what} belongs to {owner}", hint=f"only {owner} and operators may do this"
        )


def may_use(request: web.Request, row: ObjectRow) -> bool:
    """Whether who asks may use a secret or volume; code may use what its container was given."""
    if not row.is_private or acts_for(request, row.owner_name):
        return True
    if (caller := caller_of(request)) is None:
        return False
    spec = auth_parts(request).dispatcher.function_of(caller).spec
    return row.id in objects_in(spec.secrets, spec.mounts)


def check_use(request: web.Request, row: ObjectRow) -> None:
    """Refuse another user's private secret or volume; PermissionDeniedError."""
    if not may_use(request, row):
        raise private_error(row)


def check_write(request: web.Request, row: ObjectRow) -> None:
    """Refuse to change a volume that its owner shares for reading only; PermissionDeniedError."""
    if not row.is_protected or acts_for(request, row.owner_name):
        return
    if (caller := caller_of(request)) is not None:  # Code may write what it has mounted so.
        mounts = auth_parts(request).dispatcher.function_of(caller).spec.mounts
        if row.id in written_volumes(mounts):
            return
    raise read_only_error(row)


async def check_objects(
    request: web.Request, secrets: Iterable[str], mounts: Sequence[Mount] = ()
) -> None:
    """Apply ``check_use`` and ``check_write`` to what a container would get, where it exists."""
    if is_exempt(request):
        return
    written = written_volumes(mounts)
    for object_id in sorted(objects_in(secrets, mounts)):
        if (row := await auth_parts(request).store.objects.find(object_id)) is not None:
            check_use(request, row)
            if object_id in written:
                check_write(request, row)


async def check_attachments(
    request: web.Request, secrets: Iterable[str], mounts: Sequence[Mount]
) -> None:
    """Refuse others' private secrets and volumes, and directories that no host gives who asks.

    Raises:
        PermissionDeniedError: names the first one.
    """
    await check_objects(request, secrets, mounts)
    directories = [mount for mount in mounts if isinstance(mount, HostMount)]
    await auth_parts(request).host_directories.check_directories(directories, owner_of(request))


def check_callee(
    dispatcher: Scheduler, deployments: Deployments, request: web.Request, reference: str
) -> None:
    """Refuse to call a function that another user has not published: of a job, or of ``run``."""
    if is_admin(request):
        return
    function = dispatcher.definition(Reference.parse(reference).function_id)
    if function.spec.module == JOB_MODULE or function.app_id not in deployments.running_versions:
        owner = dispatcher.owner_of_app(function.app_id) or ""
        what = f"function {function.spec.name}, which is not deployed,"
        check_owner(request, owner, what)
        if has_host_directories(function.spec.mounts):
            check_account_owner(request, owner, what)


async def check_variant(request: web.Request, reference: str) -> None:
    """Refuse options that bring a function together with what who asks may not use.

    Anybody may call a function as it was defined, also with other resources or parameters. Whoever
    changes its variables, secrets, mounts or callback must be allowed all that it then has.
    """
    parts = Reference.parse(reference)
    if not parts.difference or is_admin(request):
        return
    dispatcher = auth_parts(request).dispatcher
    base = dispatcher.definition(parts.function_id)
    spec = variant_of(base, parts.difference).spec
    names = ("env", "secrets", "mounts", "callback_url")
    if all(getattr(spec, name) == getattr(base.spec, name) for name in names):
        return
    await check_objects(request, spec.secrets, spec.mounts)
    if has_host_directories(spec.mounts):  # They are mounted as the app's owner.
        app = dispatcher.app(base.app_id)
        check_owner(request, app.owner, f"app {app.name}, which would mount a host directory,")
        check_account_owner(request, app.owner, f"app {app.name}")
