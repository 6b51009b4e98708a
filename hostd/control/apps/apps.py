"""Apps of every kind: finding and tagging them, and making those that end with their client."""

from __future__ import annotations

from dataclasses import dataclass, replace

import msgspec

from hostd.clock import Clock
from hostd.control.apps.registration import Registration
from hostd.control.apps.web_addresses import with_endpoints_decided
from hostd.control.notify.webhook import check_keys
from hostd.errors import ConflictError, NotFoundError
from hostd.functions import Scheduler
from hostd.functions.apps import APPS_STOPPED_MAX
from hostd.functions.lookup import PREFIX_CHARS_MIN
from hostd.ids import AppId, ContainerId, FunctionId, new_id
from hostd.model import AppInfo, ClientAppRequest
from hostd.peer import Cluster
from hostd.runtime.attachments import Attachments
from hostd.store import History, Store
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


@dataclass(frozen=True)
class Apps:
    """Creates ephemeral apps, and finds, lists and tags all apps."""

    store: Store
    clock: Clock
    cluster: Cluster
    history: History
    attachments: Attachments
    dispatcher: Scheduler
    registration: Registration

    async def describe(self, info: AppInfo) -> AppInfo:
        """An app with its environment and version, if it has them."""
        return _with_row(info, await self.store.apps.get(info.id))

    async def find_app(self, ref: str, caller: ContainerId | None = None) -> AppInfo:
        """An app by id or unique prefix; NotFoundError, ConflictError.

        A container of the app that asks gets the functions of its own version.
        """
        try:
            info = self.dispatcher.app(AppId(ref))
            if caller and (functions := self.dispatcher.functions_seen_by(caller, info.id)):
                info = msgspec.structs.replace(info, functions=functions)
            return await self.describe(info)
        except NotFoundError:
            if len(ref) < PREFIX_CHARS_MIN or (past := await self.history.app(ref)) is None:
                raise
            return await self.describe(_as_stopped(past))

    async def tag(self, app_id: AppId, tags: dict[str, str]) -> None:
        """Replace the tags of an app, of whatever kind it is."""
        row = await self.store.apps.get(app_id)
        if row is None:
            self.dispatcher.tag_app(app_id, tags)
        elif msgspec.json.decode(row.tags) != tags:
            await self.store.propose(TagApp(at_us=self.clock.wall_us(), id=app_id, tags=tags))

    async def list_all(self) -> list[AppInfo]:
        """The apps that run, and those that stopped lately."""
        rows = {row.id: row for row in await self.store.apps.live()}
        past = await self.history.apps(limit=APPS_STOPPED_MAX)
        if not self.cluster.leads:  # It is asked only for its own history (``past.py``).
            return past
        found = [_with_row(info, rows.get(AppId(info.id))) for info in self.dispatcher.apps()]
        known = {each.id for each in found}
        found += [_as_stopped(each) for each in past if each.id not in known]
        return found

    async def create(self, wanted: ClientAppRequest, owner: str) -> tuple[AppInfo, bool]:
        """Make an app that ends with its client, or find it again.

        The app, and whether it is new.
        """
        await self.store.apps.check_environment(wanted.environment)
        await check_keys(self.attachments, wanted)
        app_id = AppId(wanted.id or new_id("ap"))
        wanted = await with_endpoints_decided(
            self.store, self.dispatcher, app_id, wanted, owner=owner, is_deployed=False
        )
        functions = await self.registration.define_functions(app_id, wanted, is_deployed=False)
        if wanted.id:
            ids = wanted.function_ids
            functions = [
                replace(each, id=FunctionId(ids.get(each.spec.name, each.id))) for each in functions
            ]
            if await self.store.apps.get(app_id) is not None:
                raise ConflictError(f"app {app_id} is deployed")
            if self.dispatcher.has_app(app_id):  # Its client lost another host, not this one.
                return self.dispatcher.app(app_id), False
        # Its client attaches next.
        self.dispatcher.add_app(
            wanted.name,
            functions,
            app_id,
            None,
            is_watched=True,
            is_resumed=bool(wanted.id),
            owner=owner,
        )
        self.dispatcher.tag_app(app_id, wanted.tags)
        return self.dispatcher.app(app_id), True


def _as_stopped(past: AppInfo) -> AppInfo:
    """An app that only the history knows."""
    idle = {"containers": 0, "inputs_queued": 0, "inputs_running": 0}
    return msgspec.structs.replace(
        past,
        state="stopped",
        reason=past.reason or "hostd was restarted, or its leader changed",
        functions=[msgspec.structs.replace(each, **idle) for each in past.functions],
    )
