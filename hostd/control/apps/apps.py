"""Apps of every kind: finding and tagging them, and making those that end with their client."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from hostd.control.apps.registration import define_functions
from hostd.control.notify.webhook import check_keys
from hostd.control.services import Services
from hostd.control.work import jobs_as_calls
from hostd.errors import ConflictError, NotFoundError
from hostd.functions.apps import APPS_STOPPED_MAX
from hostd.functions.lookup import PREFIX_CHARS_MIN
from hostd.ids import AppId, FunctionId, new_id
from hostd.model import AppInfo, ClientAppRequest
from hostd.store.apps import AppRow, TagApp


def _with_row(info: AppInfo, row: AppRow | None) -> AppInfo:
    """Add what only the store knows of an app that outlives its client."""
    if row is None:
        return info
    return msgspec.structs.replace(
        info,
        kind="detached" if row.state == "detached" else "deployed",
        environment=row.environment,
        version=row.version,
        tags=msgspec.json.decode(row.tags),
    )


async def describe(services: Services, info: AppInfo) -> AppInfo:
    """An app with its environment and version, if it has them."""
    return _with_row(info, await services.store.apps.get(info.id))


async def find_app(services: Services, ref: str) -> AppInfo:
    """An app by id or unique prefix; NotFoundError, ConflictError."""
    try:
        return await describe(services, services.scheduler.app(AppId(ref)))
    except NotFoundError:
        if (job := await jobs_as_calls.find(services, ref)) is not None:
            return jobs_as_calls.app_of(job.row)
        if len(ref) < PREFIX_CHARS_MIN or (past := await services.history.app(ref)) is None:
            raise
        return await describe(services, _as_stopped(past))


def _as_stopped(past: AppInfo) -> AppInfo:
    """An app that only the history knows."""
    idle = {"containers": 0, "inputs_queued": 0, "inputs_running": 0}
    return msgspec.structs.replace(
        past,
        state="stopped",
        reason=past.reason or "hostd was restarted, or its leader changed",
        functions=[msgspec.structs.replace(each, **idle) for each in past.functions],
    )


async def tag(services: Services, app_id: AppId, tags: dict[str, str]) -> None:
    """Replace the tags of an app, of whatever kind it is."""
    row = await services.store.apps.get(app_id)
    if row is None:
        services.scheduler.tag_app(app_id, tags)
    elif msgspec.json.decode(row.tags) != tags:
        await services.store.propose(TagApp(at_us=services.clock.wall_us(), id=app_id, tags=tags))


async def list_all(services: Services, *, with_jobs: bool = True) -> list[AppInfo]:
    """The apps that run, and those that stopped lately."""
    rows = {row.id: row for row in await services.store.apps.live()}
    past = await services.history.apps(limit=APPS_STOPPED_MAX)
    if not services.cluster.leads:  # It is asked only for its own history (``past.py``).
        return past
    found = [_with_row(info, rows.get(AppId(info.id))) for info in services.scheduler.apps()]
    known = {each.id for each in found}
    found += [_as_stopped(each) for each in past if each.id not in known]
    if with_jobs and (jobs := await jobs_as_calls.apps(services)):
        return sorted([*found, *jobs], key=lambda app: (app.state != "running", -app.created_at_us))
    return found


async def create(services: Services, wanted: ClientAppRequest, owner: str) -> tuple[AppInfo, bool]:
    """Make an app that ends with its client, or find it again; the app, and whether it is new."""
    await services.store.apps.check_environment(wanted.environment)
    await check_keys(services, wanted)
    app_id = AppId(wanted.id or new_id("ap"))
    functions = await define_functions(services, app_id, wanted, is_deployed=False)
    if wanted.id:
        ids = wanted.function_ids
        functions = [
            replace(each, id=FunctionId(ids.get(each.spec.name, each.id))) for each in functions
        ]
        if await services.store.apps.get(app_id) is not None:
            raise ConflictError(f"app {app_id} is deployed")
        if services.scheduler.has_app(app_id):  # Its client lost another host, not this one.
            return services.scheduler.app(app_id), False
    # Its client attaches next.
    services.scheduler.add_app(
        wanted.name,
        functions,
        app_id,
        None,
        is_watched=True,
        is_resumed=bool(wanted.id),
        owner=owner,
    )
    services.scheduler.tag_app(app_id, wanted.tags)
    return services.scheduler.app(app_id), True
