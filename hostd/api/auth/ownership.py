"""Applies the rule of access (``store/access/rule.py``) to the sender of a request.

It holds while the cluster's policy says so. What has no owner is everybody's, and operators and
admins may do what owners may. Code in a container has the rights of its app's owner and of those
whose inputs it works on, and never an operator's. ``owner_rules`` applies this to the routes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from aiohttp import web

from hostd.api.auth.admission import caller_of, identity_of, is_from_host, owner_of
from hostd.api.auth.parts import auth_parts
from hostd.api.auth.unix_identity import check_account_owner, has_host_directories, is_admin
from hostd.control.access import things
from hostd.control.access.object_rights import (
    objects_in,
    written_volumes,
)
from hostd.control.apps.deployments import Deployments
from hostd.control.hosts.host_client import HERE
from hostd.errors import PermissionDeniedError
from hostd.functions import Scheduler
from hostd.functions.variants import Reference, variant_of
from hostd.model import FunctionDefinition, HostMount, Mount, may
from hostd.model.apps import JOB_MODULE
from hostd.model.sharing import Access, covers
from hostd.shared.names import is_same_person
from hostd.store import ObjectRow
from hostd.store.access import rule
from hostd.store.access.rule import Thing


def is_exempt(request: web.Request) -> bool:
    """Whether owners' rules do not bind who asks."""
    if not auth_parts(request).store.policy.ownership:
        return True
    if caller_of(request) is not None:  # Only the leader knows containers; it has checked.
        return HERE in request.headers and is_from_host(request)
    return may(identity_of(request).role, "operator")


def _people_of(request: web.Request) -> set[str]:
    """Return those whose rights who asks has."""
    if (caller := caller_of(request)) is None:
        return {identity_of(request).name}
    return {owner_of(request), *auth_parts(request).dispatcher.owners_of(caller)}


def acts_for(request: web.Request, owner: str) -> bool:
    """Whether who asks may do what this owner may."""
    if not owner or is_exempt(request):
        return True
    return any(is_same_person(each, owner) for each in _people_of(request))


def access_to(request: web.Request, thing: Thing) -> Access:
    """Return what who asks may do with a thing, as far as their role lets them."""
    if is_exempt(request):
        return "own"
    return rule.access_of(auth_parts(request).store, thing, _people_of(request))


def may_access(request: web.Request, thing: Thing, needed: Access) -> bool:
    """Return whether a thing is shared far enough with who asks, or is theirs."""
    return covers(access_to(request, thing), needed)


def check_access(request: web.Request, thing: Thing, needed: Access) -> None:
    """Refuse a thing that is not shared far enough with who asks.

    Raises:
        PermissionDeniedError: names the owner, and the command that would share the thing.
    """
    if not may_access(request, thing, needed):
        raise rule.refusal(auth_parts(request).store, thing, owner_of(request), needed)


def check_owner(request: web.Request, owner: str, what: str) -> None:
    """Refuse to stop, enter, replace or delete another user's thing, such as ``job resnet``.

    Raises:
        PermissionDeniedError: names the thing and its owner.
    """
    if not acts_for(request, owner):
        raise PermissionDeniedError(
            f"{what} belongs to {owner}", hint=f"only {owner} and operators may do this"
        )


def given_objects(request: web.Request) -> set[str]:
    """Return the ids of the secrets and volumes that the asking container has, if one asks."""
    if (caller := caller_of(request)) is None:
        return set()
    spec = auth_parts(request).dispatcher.function_of(caller).spec
    return objects_in(spec.secrets, spec.mounts)


def may_use(request: web.Request, row: ObjectRow) -> bool:
    """Whether who asks may read an object; code may use what its container was given."""
    return may_access(request, things.of_object(row), "read") or row.id in given_objects(request)


def check_use(request: web.Request, row: ObjectRow) -> None:
    """Refuse another user's private object; PermissionDeniedError."""
    if not may_use(request, row):
        check_access(request, things.of_object(row), "read")


def check_write(request: web.Request, row: ObjectRow) -> None:
    """Refuse to change an object that is not shared for that; PermissionDeniedError."""
    if (caller := caller_of(request)) is not None and not is_exempt(request):
        mounts = auth_parts(request).dispatcher.function_of(caller).spec.mounts
        if row.id in written_volumes(mounts):  # Code may write what it has mounted so.
            return
    check_access(request, things.of_object(row), "change")


async def check_objects(
    request: web.Request, secrets: Iterable[str], mounts: Sequence[Mount] = ()
) -> None:
    """Apply ``check_use`` and ``check_write`` to what a container would get, where it exists."""
    if is_exempt(request):
        return
    written = written_volumes(mounts)
    for object_id in sorted(objects_in(secrets, mounts)):
        if (row := await auth_parts(request).store.objects.find(object_id)) is not None:
            (check_write if object_id in written else check_use)(request, row)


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
    """Refuse to call a function of an app that is not shared, or of another user's job."""
    if is_admin(request):
        return
    version = dispatcher.version_for(reference, caller_of(request))
    function = dispatcher.definition(Reference.parse(reference).function_id, version)
    # The arguments are pickles, which can run code. Readers reach a web endpoint, such as a served
    # model, only by HTTP.
    spec = function.spec
    is_only_web = spec.web or (spec.methods and all(each.web for each in spec.methods))
    check_function(dispatcher, request, function, "change" if is_only_web else "see")
    if function.spec.module == JOB_MODULE or function.app_id not in deployments.running_versions:
        owner = dispatcher.owner_of_app(function.app_id) or ""
        what = f"function {function.spec.name}, which is not deployed,"
        check_owner(request, owner, what)
        if has_host_directories(function.spec.mounts):
            check_account_owner(request, owner, what)


def check_function(
    dispatcher: Scheduler, request: web.Request, function: FunctionDefinition, needed: Access
) -> None:
    """Refuse a function whose app is not shared far enough with who asks."""
    # Every call passes here, so the app is described in full only when that may make a difference.
    app = Thing("app", function.app_id, "", dispatcher.owner_of_app(function.app_id) or "")
    if not may_access(request, app, needed):
        app = things.of_app(auth_parts(request).store, dispatcher.app(function.app_id))
        check_access(request, app, needed)


async def check_variant(request: web.Request, reference: str) -> None:
    """Refuse options that bring a function together with what who asks may not use.

    A reader may call a function as it was defined, also with other resources or parameters. Whoever
    changes its variables, secrets, mounts or callback must be allowed all that it then has.
    """
    parts = Reference.parse(reference)
    if not parts.difference or is_admin(request):
        return
    dispatcher = auth_parts(request).dispatcher
    base = dispatcher.definition(
        parts.function_id, dispatcher.version_for(reference, caller_of(request))
    )
    spec = variant_of(base, parts.difference).spec
    names = ("env", "secrets", "mounts", "callback_url")
    if all(getattr(spec, name) == getattr(base.spec, name) for name in names):
        return
    await check_objects(request, spec.secrets, spec.mounts)
    if has_host_directories(spec.mounts):  # They are mounted as the app's owner.
        app = dispatcher.app(base.app_id)
        check_owner(request, app.owner, f"app {app.name}, which would mount a host directory,")
        check_account_owner(request, app.owner, f"app {app.name}")
