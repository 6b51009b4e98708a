"""Finds the deployed app that a name means to a person: their own, and then a shared one."""

from __future__ import annotations

from hostd.control.access import things
from hostd.errors import NotFoundError
from hostd.store import Store
from hostd.store.access import rule
from hostd.store.apps import AppRow


async def find_deployed(store: Store, environment: str, ref: str, who: str) -> AppRow | None:
    """Return the app that ``NAME`` or ``OWNER/NAME`` means. This checks no rights."""
    return _meant(store, ref, who, await store.apps.deployed(environment, ref.rpartition("/")[2]))


async def find_continued(store: Store, environment: str, name: str, who: str) -> AppRow | None:
    """Return the app whose owner and sharing a person's deploy keeps.

    A team's app stays the team's when somebody stops it and deploys it again.
    """
    if (row := await find_deployed(store, environment, name, who)) is not None:
        return row
    stopped = await store.apps.stopped_while_shared(environment, name)
    mine = [row for row in stopped if rule.allows(store, things.of_app(store, row), who, "change")]
    return _meant(store, name, who, mine)


def _meant(store: Store, ref: str, who: str, rows: list[AppRow]) -> AppRow | None:
    found = rule.meant_thing(store, ref, who, [things.of_app(store, row) for row in rows])
    return next((row for row in rows if found and row.id == found.id), None)


async def deployed_app(store: Store, environment: str, ref: str, who: str) -> AppRow:
    """Return the same, or raise NotFoundError, which names a colleague who has such an app."""
    if (row := await find_deployed(store, environment, ref, who)) is not None:
        return row
    if rows := await store.apps.deployed(environment, ref):
        namesakes = [things.of_app(store, each) for each in rows]
        raise rule.not_shared(namesakes, who, "hostctl deploy FILE deploys your own")
    raise NotFoundError(
        f"app {ref} is not deployed in environment {environment}",
        hint="hostctl app list shows what is; hostctl deploy FILE deploys",
    )
