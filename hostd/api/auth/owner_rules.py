"""The owners' rules that routes name (``Route.rule``). The leader applies one before the handler.

A rule finds the thing as its handler does, so an unknown one gets the handler's error. The stream,
shells and the routes that submit or change jobs, or make objects, check for themselves.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from aiohttp import web

from hostd.api.auth.admission import caller_of, is_from_host, owner_of
from hostd.api.auth.job_access import may_read
from hostd.api.auth.names import requested_job
from hostd.api.auth.ownership import (
    acts_for,
    check_objects,
    check_owner,
    check_use,
    check_variant,
    check_write,
    is_exempt,
)
from hostd.api.auth.unix_identity import check_new_code
from hostd.api.problems import Handler
from hostd.api.route import body_of, endpoint_of
from hostd.clock import Clock
from hostd.control.apps import schedules
from hostd.control.apps.apps import Apps
from hostd.control.apps.calls import Calls
from hostd.control.apps.registration import with_address
from hostd.control.hosts.host_client import HERE
from hostd.control.objects.secret_names import secret_to_write
from hostd.control.work.containers import Containers
from hostd.control.work.sandboxes import row_of
from hostd.errors import AlreadyExistsError, NotFoundError, PermissionDeniedError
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
from hostd.store import Store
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


async def job_owner(store: Store, request: web.Request) -> None:
    """Allow only the owner of the job."""
    found = await requested_job(store, request, request.match_info["id"])
    check_owner(request, found.row.owner, found.title)


async def _check_app(apps: Apps, request: web.Request, ref: str) -> None:
    app = await apps.find_app(ref)
    check_owner(request, app.owner, f"app {app.name} ({app.id})")


async def _check_specs(request: web.Request, specs: Sequence[FunctionSpec]) -> None:
    secrets = {secret for spec in specs for secret in spec.secrets}
    await check_objects(request, secrets, [mount for spec in specs for mount in spec.mounts])


async def app_owner(apps: Apps, request: web.Request) -> None:
    """Allow only the owner of the app."""
    await _check_app(apps, request, request.match_info["id"])


async def new_app(request: web.Request) -> None:
    """Refuse functions with secrets or volumes that the caller may not use."""
    await _check_specs(request, (await body_of(request, ClientAppRequest)).functions)


async def changed_app(apps: Apps, request: web.Request) -> None:
    """Allow only the owner of the app, and only secrets and volumes that they may use."""
    await app_owner(apps, request)
    await _check_specs(request, (await body_of(request, AppRequest)).functions)


async def deployment(store: Store, dispatcher: Scheduler, request: web.Request) -> None:
    """Refuse to replace another user's app or web endpoint, or to use their private objects."""
    await _check_deployed(store, dispatcher, request, await body_of(request, DeployRequest))


async def _check_deployed(
    store: Store, dispatcher: Scheduler, request: web.Request, wanted: DeployRequest
) -> None:
    await _check_specs(request, wanted.functions)
    if wanted.kind != "deployed":
        return
    with suppress(NotFoundError):
        row = await store.apps.deployed(wanted.environment, wanted.name)
        if not acts_for(request, row.owner):
            raise PermissionDeniedError(
                f"app {row.name} ({row.id}) belongs to {row.owner}",
                hint="deploy yours under another name, or to another environment",
            )
    for spec in (with_address(each, wanted, is_deployed=True) for each in wanted.functions):
        for each in filter(None, (spec.web, *(method.web for method in spec.methods))):
            if (other := dispatcher.endpoints.find(each.label or "")) is not None:
                check_owner(request, other.pool.owner, f"web endpoint {other.label}")


async def rollback(store: Store, dispatcher: Scheduler, apps: Apps, request: web.Request) -> None:
    """Allow only the owner of the app, and only if they could deploy that version now."""
    await app_owner(apps, request)
    wanted = await body_of(request, RollbackRequest)
    row = await store.apps.get((await apps.find_app(request.match_info["id"])).id)
    if row is not None and (version := wanted.version or row.version - 1):
        specs = (await store.apps.definition(row.id, version)).specs()
        again = DeployRequest(name=row.name, environment=row.environment, functions=specs)
        await _check_deployed(store, dispatcher, request, again)


async def check_restart(request: web.Request, app: AppRow, wanted: DeployRequest) -> None:
    """Allow only the owner of an ended app to start it again, and only if they could run it now."""
    check_owner(request, app.owner, f"app {app.name} ({app.id})")
    await _check_specs(request, wanted.functions)
    check_new_code(request, app.owner, wanted.functions)


async def variant(request: web.Request) -> None:
    """Refuse options that give a function what the caller may not use."""
    await check_variant(request, request.match_info["id"])  # Asking for one makes it.


async def function_owner(dispatcher: Scheduler, apps: Apps, request: web.Request) -> None:
    """Allow only the owner of the function's app."""
    function_id = Reference.parse(request.match_info["id"]).function_id
    await _check_app(apps, request, dispatcher.definition(function_id).app_id)
    await variant(request)


async def schedule_owner(store: Store, request: web.Request) -> None:
    """Allow only the owner of the schedule's app or job."""
    row = await schedules.find(store, request.match_info["id"])
    if row.is_of_job:
        await job_owner(store, request)
    elif (app := await store.apps.get(row.app_id)) is not None:
        check_owner(request, app.owner, f"app {app.name} ({app.id})")


async def call_owner(store: Store, calls: Calls, request: web.Request) -> None:
    """Allow only the user who made the call, and the owner of its app."""
    ref = request.match_info["id"]
    try:
        call = await calls.find_call(ref)
    except NotFoundError:  # The files of a call outlast its history.
        if await store.artifacts.has_call(ref):
            await _check_recorded_owner(store, request, ref)
            return
        raise
    owners = await calls.owners_of(call)
    if not any(acts_for(request, each) for each in owners):
        check_owner(request, owners[-1], f"call {call.id} of {call.function}")


async def _check_recorded_owner(store: Store, request: web.Request, call_id: str) -> None:
    """Allow the recorded owners of a call's files. If none is recorded, only operators get them."""
    for name, at_us in (await store.artifacts.owners(call_id)).items():
        if acts_for(request, name) and at_us >= await store.user_names.since_us(name):
            return
    raise PermissionDeniedError(
        f"the files of call {call_id} are not on record as yours", hint="an operator can fetch them"
    )


async def files_owner(store: Store, calls: Calls, request: web.Request) -> None:
    """Allow only the owners of the call, or the owner of the job, whose files are meant."""
    try:
        await store.jobs.find(request.match_info["id"])
    except NotFoundError:
        await call_owner(store, calls, request)
    else:
        await job_owner(store, request)


async def call_reader(store: Store, calls: Calls, request: web.Request) -> None:
    """Allow the same users, and for a job also those with whom it is shared."""
    with suppress(NotFoundError):
        if await may_read(request, (await store.jobs.find(request.match_info["id"]))[0]):
            return
    await files_owner(store, calls, request)


async def _check_container(containers: Containers, request: web.Request, ref: str) -> None:
    """A function's container has its app's secrets, whoever has called it."""
    found = await containers.locate(ref)
    work = found.work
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


async def sandbox_owner(store: Store, request: web.Request) -> None:
    """Allow only the owner of the sandbox."""
    row = await row_of(store, request.match_info["id"])
    check_owner(request, row.owner, f"sandbox {row.id}")


async def new_sandbox(request: web.Request) -> None:
    """Refuse a sandbox with secrets or volumes that the caller may not use."""
    wanted = await body_of(request, SandboxRequest)
    await check_objects(request, wanted.secrets, wanted.mounts)


async def new_process(store: Store, request: web.Request) -> None:
    """Allow only the owner of the sandbox, and only secrets that they may use."""
    await sandbox_owner(store, request)
    await check_objects(request, (await body_of(request, ProcessRequest)).secrets)


async def restored_sandbox(store: Store, clock: Clock, request: web.Request) -> None:
    """Allow only the owner of the snapshot, if they may still use its secrets and volumes."""
    ref, now_us = request.match_info["snapshot"], clock.wall_us()
    snapshot = await store.memory_snapshots.get(ref, now_us)
    check_owner(request, snapshot.owner, f"snapshot {snapshot.id}")
    await check_objects(request, snapshot.request.secrets, snapshot.request.mounts)


# --- secrets and volumes --------------------------------------------------------------------------


async def object_owner(store: Store, request: web.Request) -> None:
    """Allow only the owner of the object."""
    if (row := await store.objects.find(request.match_info["id"])) is not None:
        check_owner(request, row.owner_name, f"{row.kind} {row.name}")


async def object_user(store: Store, request: web.Request) -> None:
    """Refuse another user's private object, and changes to one that is shared read-only."""
    if (row := await store.objects.find(request.match_info["id"])) is not None:
        check_use(request, row)
        if request.method not in ("GET", "HEAD"):
            check_write(request, row)


async def object_reader(store: Store, request: web.Request) -> None:
    """Refuse another user's private object."""
    if (row := await store.objects.find(request.match_info["id"])) is not None:
        check_use(request, row)


async def deleted_volume_owner(store: Store, clock: Clock, request: web.Request) -> None:
    """Allow only the owner of the deleted volume."""
    volume_id = request.match_info["id"]
    now_us = clock.wall_us()
    for row in await store.deleted_volumes.all(now_us, volume_id=volume_id):
        check_owner(request, row.owner, f"volume {row.name}")


async def secret_owner(store: Store, request: web.Request) -> None:
    """Refuse to replace or change another user's secret."""
    wanted = await body_of(request, SecretPut)
    row = await secret_to_write(store, wanted, owner_of(request))
    if row is not None and not acts_for(request, row.owner_name):
        raise (AlreadyExistsError if wanted.mode == "new" else PermissionDeniedError)(
            f"secret {row.name} exists already and belongs to {row.owner_name}",
            hint=f"hostctl secret create {row.name} KEY=VALUE makes a private one of your own",
        )
