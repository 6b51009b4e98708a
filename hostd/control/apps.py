"""Apps of every kind: finding and tagging them, and making those that end with their client."""

from __future__ import annotations

import msgspec

from hostd.control.services import Services
from hostd.ids import AppId
from hostd.model import AppInfo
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
    return await describe(services, services.scheduler.app(AppId(ref)))


async def tag(services: Services, app_id: AppId, tags: dict[str, str]) -> None:
    """Replace the tags of an app, of whatever kind it is."""
    row = await services.store.apps.get(app_id)
    if row is None:
        services.scheduler.tag_app(app_id, tags)
    elif msgspec.json.decode(row.tags) != tags:
        await services.store.propose(TagApp(at_us=services.clock.wall_us(), id=app_id, tags=tags))
