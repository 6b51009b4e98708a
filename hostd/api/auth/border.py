"""The border that code in containers cannot cross: the environment of its own app.

Within its environment, code in a container uses the dicts, queues, volumes, functions and calls
that the rule of access gives to its owner (``ownership.py``). Of other environments it reaches
nothing but the volumes that its own function names. Secrets are for people to change: code gets
their variables, and can neither read nor replace them through the API.

Each route for containers names the guard that holds this up (``Route.containers``); guards run on
the leader, which knows every container.
"""

from __future__ import annotations

import asyncio
from typing import Final

from aiohttp import web

from hostd.api.auth.admission import caller_of, is_from_host
from hostd.api.auth.names import requested_job
from hostd.api.auth.parts import auth_parts
from hostd.api.problems import Handler
from hostd.api.route import LEADER_TO_ASK, endpoint_of
from hostd.control.apps.calls import Calls
from hostd.control.hosts.host_client import HERE
from hostd.control.jobs.job_containers import JobContainers, job_of_app
from hostd.control.lifecycle import Lifecycle
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.functions import Scheduler
from hostd.functions.cluster_launcher import ClusterLauncher
from hostd.ids import AppId, ContainerId
from hostd.jobs.controller import JobController
from hostd.peer import Cluster
from hostd.store import ObjectRow, Store

ADOPTION_S: Final = 45.0
"""Less than clients wait for an answer."""
LOOK_S: Final = 0.05
READING: Final = frozenset(("GET", "HEAD"))
_OBJECT: Final = web.RequestKey("object_in_path", ObjectRow)
HINT: Final = "code in containers uses what is in its own environment: deploy the app there, too"


async def keep_border(
    cluster: Cluster,
    lifecycle: Lifecycle,
    everywhere: ClusterLauncher,
    job_controller: JobController,
    job_containers: JobContainers,
    request: web.Request,
    handler: Handler,
) -> web.StreamResponse:
    """Ask the route's guard about requests of code in containers."""
    if LEADER_TO_ASK in request:  # The leader checks the container when it admits the upload.
        return await handler(request)
    caller = caller_of(request)
    # What the leader asks another host on a container's behalf has passed the guard there.
    if caller is not None and not (HERE in request.headers and is_from_host(request)):
        await _wait_adopted(cluster, lifecycle, everywhere, job_controller, caller)
        await job_containers.admit(caller)
        endpoint = endpoint_of(request)
        assert endpoint is not None, "admit lets containers reach routes only"
        assert endpoint.guard is not None, "admit lets containers reach guarded routes only"
        await endpoint.guard(request, caller)
    return await handler(request)


async def _wait_adopted(
    cluster: Cluster,
    lifecycle: Lifecycle,
    everywhere: ClusterLauncher,
    job_controller: JobController,
    caller: ContainerId,
) -> None:
    """Code that outlived a leader may ask before the next one has taken its container over."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + ADOPTION_S
    while cluster.is_elected and loop.time() < until_s:
        # A job is in the state: it need not wait for a host that does not say what it runs.
        is_job = (jobs := job_controller.current) is not None and caller in jobs.running
        if lifecycle.restored.is_set() and (is_job or not everywhere.may_appear(caller)):
            return
        await asyncio.sleep(LOOK_S)


async def unguarded(request: web.Request, caller: ContainerId) -> None:
    """The route is about the calling container itself or about content by its digest, or checks the
    environment that its request names with the functions below.
    """


async def object_in_path(store: Store, request: web.Request) -> ObjectRow | None:
    """Return the object that a request is about. Its guard and its rule share one query."""
    if _OBJECT not in request and (row := await store.objects.find(request.match_info["id"])):
        request[_OBJECT] = row
    return request.get(_OBJECT)


async def own_object(
    store: Store, dispatcher: Scheduler, request: web.Request, caller: ContainerId
) -> None:
    """The object of the path is of the container's environment.

    Raises:
        PermissionDeniedError: it is of another one, or would be a changed secret.
    """
    object_id = request.match_info["id"]
    row = await object_in_path(store, request)
    if row is None:
        return  # The handler says so.
    reads = request.method in READING
    if row.kind == "secret" and not reads:
        await no_code(request, caller)
    function = dispatcher.function_of(caller)
    if row.environment != function.environment and not (reads and object_id in function.given):
        raise _beyond(f"{row.kind} {row.name}", row.environment, function.environment)


async def no_code(request: web.Request, caller: ContainerId) -> None:
    """Refuse every change of a secret."""
    raise PermissionDeniedError(
        "code in containers cannot change secrets",
        hint="hostctl secret create NAME KEY=VALUE --update does; a Dict keeps what code changes",
    )


async def own_app(
    store: Store, dispatcher: Scheduler, request: web.Request, caller: ContainerId
) -> None:
    """The app of the path is of the container's environment; its id is whole."""
    await check_apps(store, dispatcher, caller, request.match_info["id"])


async def own_call(
    store: Store, dispatcher: Scheduler, calls: Calls, request: web.Request, caller: ContainerId
) -> None:
    """The call of the path is of the container's environment."""
    call_id = request.match_info["id"]
    await check_apps(store, dispatcher, caller, (await calls.find_call(call_id)).app_id)


async def own_job(
    store: Store, dispatcher: Scheduler, request: web.Request, caller: ContainerId
) -> None:
    """The job of the path is of the container's environment."""
    job = await requested_job(store, request, request.match_info["id"])
    own = dispatcher.function_of(caller).environment
    if job.row.environment != own:
        raise _beyond(job.title, job.row.environment, own)


async def own_sandbox(
    store: Store, dispatcher: Scheduler, request: web.Request, caller: ContainerId
) -> None:
    """The sandbox of the path is of the container's environment."""
    ref = request.match_info["id"]
    own = dispatcher.function_of(caller).environment
    row = await store.sandboxes.find(ref)
    if row is None:
        raise NotFoundError(f"sandbox {ref} does not exist")
    if row.environment != own:
        raise _beyond(f"sandbox {row.id}", row.environment, own)


async def check_apps(
    store: Store, dispatcher: Scheduler, caller: ContainerId | None, *app_ids: str
) -> None:
    """Refuse code in containers that asks about apps, or their calls, of other environments."""
    if caller is None:
        return
    own = dispatcher.function_of(caller).environment
    for app_id in set(app_ids):
        environment = dispatcher.environment_of(AppId(app_id))
        if environment is None:
            row = await store.apps.get(app_id) or await job_of_app(store, app_id)
            if row is None:
                raise NotFoundError(f"app {app_id} does not exist")
            environment = row.environment
        if environment != own:
            raise _beyond(f"app {app_id}", environment, own)


def check_environment(request: web.Request, environment: str | None) -> str | None:
    """The environment whose names are meant; for code in containers only its own.

    Raises:
        PermissionDeniedError: another one was asked for.
    """
    caller = caller_of(request)
    if caller is None:
        return environment
    own = auth_parts(request).dispatcher.function_of(caller).environment
    if environment not in (None, own):
        raise PermissionDeniedError(
            f"environment {environment} was asked for, and this code runs in {own}", hint=HINT
        )
    return own


def _beyond(what: str, environment: str, own: str) -> PermissionDeniedError:
    return PermissionDeniedError(
        f"{what} is in environment {environment}, and this code runs in {own}", hint=HINT
    )
