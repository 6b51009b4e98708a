"""The owners' rules that routes name (``Route.rule``). The leader applies one before the handler.

A rule finds the thing as its handler does, so an unknown one gets the handler's error. The stream,
shells and the routes that submit or change jobs, or make objects, check for themselves.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from aiohttp import web

from hostd.api.auth.admission import caller_of, is_from_host, owner_of
from hostd.api.auth.border import object_in_path
from hostd.api.auth.names import requested_job
from hostd.api.auth.ownership import (
    acts_for,
    check_access,
    check_function,
    check_objects,
    check_owner,
    check_use,
    check_variant,
    check_write,
    is_exempt,
    may_access,
)
from hostd.api.auth.parts import auth_parts
from hostd.api.auth.unix_identity import check_new_code
from hostd.api.problems import Handler
from hostd.api.route import body_of, endpoint_of
from hostd.clock import Clock
from hostd.control.access import things
from hostd.control.access.object_rights import objects_in, written_volumes
from hostd.control.apps import schedules
from hostd.control.apps.app_names import find_deployed
from hostd.control.apps.apps import Apps
from hostd.control.apps.calls import Calls
from hostd.control.hosts.host_client import HERE
from hostd.control.objects.object_names import secret_to_write
from hostd.control.work.containers import Containers
from hostd.control.work.sandboxes import row_of
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.functions import Scheduler
from hostd.functions.variants import Reference
from hostd.model import (
    AppRequest,
    BuildRequest,
    ClientAppRequest,
    DeployRequest,
    FunctionSpec,
    ProcessRequest,
    RollbackRequest,
    SandboxRequest,
    SecretPut,
)
from hostd.model.images import CommandStep
from hostd.model.projects import SetUpProject
from hostd.model.sharing import Access
from hostd.store import Store
from hostd.store.access import rule
from hostd.store.apps import AppRow


async def keep_owners(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Apply the route's rule."""
    endpoint = endpoint_of(request)
    if endpoint is None or (rule := endpoint.rule) is None or is_exempt(request):
        return await handler(request)
    if HERE in request.headers:
        if not is_from_host(request):
            raise PermissionDeniedError(
                "only the leader knows who may do this", hint=f"leave the header {HERE} out"
            )
        return await handler(request)
    if (lock := endpoint.name_lock) is None:
        await rule(request)
        return await handler(request)
    await request.read()
    async with lock:
        await rule(request)
        return await handler(request)


# --- apps, calls and containers -------------------------------------------------------------------


async def _check_job(store: Store, request: web.Request, needed: Access) -> None:
    found = await requested_job(store, request, request.match_info["id"])
    check_access(request, things.of_job(found.row), needed)


async def job_watcher(store: Store, request: web.Request) -> None:
    """Allow only those who may see the log of the job."""
    await _check_job(store, request, "see")


async def _check_app(store: Store, apps: Apps, request: web.Request, needed: Access) -> None:
    app = await apps.find_app(request.match_info["id"])
    check_access(request, things.of_app(store, app), needed)


async def _check_specs(request: web.Request, specs: Sequence[FunctionSpec]) -> None:
    secrets = {secret for spec in specs for secret in spec.secrets}
    await check_objects(request, secrets, [mount for spec in specs for mount in spec.mounts])


async def app_reader(store: Store, apps: Apps, request: web.Request) -> None:
    """Allow only those who may see the log of the app."""
    await _check_app(store, apps, request, "see")


async def app_changer(store: Store, apps: Apps, request: web.Request) -> None:
    """Allow only those who may change the app."""
    await _check_app(store, apps, request, "change")


async def new_app(request: web.Request) -> None:
    """Refuse functions with secrets or volumes that the caller may not use."""
    await _check_specs(request, (await body_of(request, ClientAppRequest)).functions)


async def changed_app(store: Store, apps: Apps, request: web.Request) -> None:
    """Allow only those who may change the app, and only secrets and volumes that they may use."""
    await app_changer(store, apps, request)
    await _check_specs(request, (await body_of(request, AppRequest)).functions)


async def deployment(store: Store, request: web.Request) -> None:
    """Refuse to replace another user's app, or to use their private objects."""
    wanted = await body_of(request, DeployRequest)
    await _check_specs(request, wanted.functions)
    if wanted.kind != "deployed":
        return
    row = await find_deployed(store, wanted.environment, wanted.name, owner_of(request))
    if row is not None and not may_access(request, app := things.of_app(store, row), "change"):
        error = rule.refusal(store, app, owner_of(request), "change")
        hint = f"{error.hint}; or deploy yours under another name, or to another environment"
        raise PermissionDeniedError(error.text, hint=hint)


async def rollback(store: Store, apps: Apps, request: web.Request) -> None:
    """Allow those who may change the app, if they or its owner could deploy that version now."""
    await app_changer(store, apps, request)
    wanted = await body_of(request, RollbackRequest)
    row = await store.apps.get((await apps.find_app(request.match_info["id"])).id)
    if row is not None and row.state != "deployed":  # The version goes to the app's successor.
        ref = f"{row.owner}/{row.name}"
        if successor := await find_deployed(store, row.environment, ref, row.owner):
            check_access(request, things.of_app(store, successor), "change")
    if row is not None and (version := wanted.version or row.version - 1):
        specs = (await store.apps.definition(row.id, version)).specs()
        mounts = [mount for spec in specs for mount in spec.mounts]
        for object_id in sorted(objects_in((e for spec in specs for e in spec.secrets), mounts)):
            needed: Access = "change" if object_id in written_volumes(mounts) else "read"
            found = await store.objects.find(object_id)
            if found and not rule.allows(store, things.of_object(found), row.owner, needed):
                check_access(request, things.of_object(found), needed)


async def check_restart(request: web.Request, app: AppRow, wanted: DeployRequest) -> None:
    """Allow only the owner of an ended app to start it again, and only if they could run it now."""
    check_owner(request, app.owner, f"app {app.name} ({app.id})")
    await _check_specs(request, wanted.functions)
    check_new_code(request, app.owner, wanted.functions)


async def _check_function(dispatcher: Scheduler, request: web.Request, needed: Access) -> None:
    reference = request.match_info["id"]
    function = dispatcher.definition(Reference.parse(reference).function_id)
    check_function(dispatcher, request, function, needed)
    await check_variant(request, reference)  # Asking for a variant makes it.


async def function_reader(dispatcher: Scheduler, request: web.Request) -> None:
    """Allow only those who may call the function, with the options that the request gives it."""
    await _check_function(dispatcher, request, "see")


async def function_changer(dispatcher: Scheduler, request: web.Request) -> None:
    """Allow only those who may change the function's app."""
    await _check_function(dispatcher, request, "change")


async def _check_schedule(store: Store, request: web.Request, needed: Access) -> None:
    row = await schedules.find(store, request.match_info["id"])
    if row.is_of_job:
        await _check_job(store, request, needed)
    elif (app := await store.apps.get(row.app_id)) is not None:
        check_access(request, things.of_app(store, app), needed)


async def schedule_reader(store: Store, request: web.Request) -> None:
    """Allow only those who may see the log of the schedule's app or job."""
    await _check_schedule(store, request, "see")


async def schedule_changer(store: Store, request: web.Request) -> None:
    """Allow only those who may change the schedule's app or job."""
    await _check_schedule(store, request, "change")


async def _check_call(store: Store, calls: Calls, request: web.Request, needed: Access) -> None:
    """The routes of calls also take the id of a job."""
    ref = request.match_info["id"]
    with suppress(NotFoundError):
        check_access(request, things.of_job((await store.jobs.find(ref))[0]), needed)
        return
    try:
        call = await calls.find_call(ref)
    except NotFoundError:  # The files of a call outlast its history.
        if await store.artifacts.has_call(ref):
            await _check_recorded_owner(store, request, ref)
            return
        raise
    check_access(request, things.of_call(store, calls.dispatcher, call), needed)


async def call_watcher(store: Store, calls: Calls, request: web.Request) -> None:
    """Allow only those who may see the result of the call."""
    await _check_call(store, calls, request, "see")


async def call_reader(store: Store, calls: Calls, request: web.Request) -> None:
    """Allow only those who may read the files of the call."""
    await _check_call(store, calls, request, "read")


async def call_changer(store: Store, calls: Calls, request: web.Request) -> None:
    """Allow only those who may cancel and retry the call."""
    await _check_call(store, calls, request, "change")


async def call_owner(store: Store, calls: Calls, request: web.Request) -> None:
    """Allow only the user who made the call, and the owner of its app."""
    await _check_call(store, calls, request, "own")


async def _check_recorded_owner(store: Store, request: web.Request, call_id: str) -> None:
    """Allow the recorded owners of a call's files. If none is recorded, only operators get them."""
    for name, at_us in (await store.artifacts.owners(call_id)).items():
        if acts_for(request, name) and at_us >= await store.user_names.since_us(name):
            return
    raise PermissionDeniedError(
        f"the files of call {call_id} are not on record as yours", hint="an operator can fetch them"
    )


async def _check_container(containers: Containers, request: web.Request, ref: str) -> None:
    """A container has its owner's secrets, so sharing lets nobody in, except into a sandbox."""
    found = await containers.locate(ref)
    work = found.work
    if work.kind == "sandbox":
        check_access(request, things.of_work(auth_parts(request).store, work), "change")
        return
    what = (
        f"{work.kind} {found.id}" if work.id == found.id else f"container {found.id} of {work.name}"
    )
    check_owner(request, work.owner, what)


async def container_owner(containers: Containers, request: web.Request) -> None:
    """Allow only the owner of the container."""
    await _check_container(containers, request, request.match_info["id"])


async def tunnel_owner(containers: Containers, request: web.Request) -> None:
    """Allow only the owner of the container that the tunnel leads to."""
    if caller_of(request) is None:  # Code opens its own container's.
        await _check_container(containers, request, request.query.get("container", ""))


async def build(request: web.Request) -> None:
    """Refuse steps with secrets or volumes that the caller may not use."""
    await check_build(request, await body_of(request, BuildRequest))


async def check_build(request: web.Request, wanted: BuildRequest) -> None:
    """Apply the rule ``build`` to one request, which may be a part of a job's recipe."""
    steps = [step for step in wanted.recipe.steps if isinstance(step, CommandStep)]
    secrets = [*filter(None, [wanted.registry_secret]), *(e for s in steps for e in s.secrets)]
    for project in wanted.recipe.steps:
        if isinstance(project, SetUpProject):
            secrets += project.secrets
    await check_objects(request, secrets, [mount for step in steps for mount in step.mounts])


# --- sandboxes ------------------------------------------------------------------------------------


async def sandbox_user(store: Store, request: web.Request) -> None:
    """Allow only those who may read the sandbox, and for a change those who may change it."""
    row = await row_of(store, request.match_info["id"])
    check_access(request, things.of_sandbox(row), "read" if request.method == "GET" else "change")


async def new_sandbox(request: web.Request) -> None:
    """Refuse a sandbox with secrets or volumes that the caller may not use."""
    wanted = await body_of(request, SandboxRequest)
    await check_objects(request, wanted.secrets, wanted.mounts)


async def new_process(store: Store, request: web.Request) -> None:
    """Allow only those who may change the sandbox, and only secrets that they may use."""
    await sandbox_user(store, request)
    await check_objects(request, (await body_of(request, ProcessRequest)).secrets)


async def snapshot_reader(store: Store, clock: Clock, request: web.Request) -> None:
    """Allow only those who may read the snapshot."""
    snapshot = await store.memory_snapshots.get(request.match_info["snapshot"], clock.wall_us())
    check_access(request, things.of_snapshot(snapshot), "read")


async def restored_sandbox(store: Store, clock: Clock, request: web.Request) -> None:
    """Allow only the readers of the snapshot, if they may use its secrets and volumes."""
    await snapshot_reader(store, clock, request)
    snapshot = await store.memory_snapshots.get(request.match_info["snapshot"], clock.wall_us())
    await check_objects(request, snapshot.request.secrets, snapshot.request.mounts)


# --- objects --------------------------------------------------------------------------------------


async def object_owner(store: Store, request: web.Request) -> None:
    """Allow only the owner of the object."""
    if (row := await object_in_path(store, request)) is not None:
        check_owner(request, row.owner_name, f"{row.kind} {row.name}")


async def object_user(store: Store, request: web.Request) -> None:
    """Refuse another user's private object, and changes to one that is shared read-only."""
    if (row := await object_in_path(store, request)) is not None:
        (check_use if request.method in ("GET", "HEAD") else check_write)(request, row)


async def object_reader(store: Store, request: web.Request) -> None:
    """Refuse another user's private object."""
    if (row := await object_in_path(store, request)) is not None:
        check_use(request, row)


async def deleted_volume_owner(store: Store, clock: Clock, request: web.Request) -> None:
    """Allow only the owner of the deleted volume."""
    volume_id = request.match_info["id"]
    now_us = clock.wall_us()
    for row in await store.deleted_volumes.all(now_us, volume_id=volume_id):
        check_owner(request, row.owner, f"volume {row.name}")


async def secret_changer(store: Store, request: web.Request) -> None:
    """Refuse to replace or change a secret that is not shared for that."""
    wanted = await body_of(request, SecretPut)
    if (row := await secret_to_write(store, wanted, owner_of(request))) is not None:
        check_access(request, things.of_object(row), "own" if wanted.is_shared else "change")
