"""Calls of functions in the table of kinds."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from hostd.control.access import things
from hostd.control.apps.calls import Calls
from hostd.control.work.kinds.apps import function_refers
from hostd.control.work.kinds.kind import (
    KeepsNoFiles,
    Privacy,
    Resource,
    Use,
    WorkQuery,
    only_container,
)
from hostd.errors import NotFoundError
from hostd.functions import CallFilter, Scheduler
from hostd.functions.lookup import LIST_MAX
from hostd.model import CallInfo, Explanation, Identity
from hostd.model.work import WorkContainer, WorkInfo
from hostd.store import Store
from hostd.store.access.rule import Thing


@dataclass(frozen=True)
class CallKind(KeepsNoFiles):
    """Calls. Their containers and their functions' names belong to their apps."""

    dispatcher: Scheduler
    calls: Calls

    privacy: Privacy = "listed"
    at_drain = "runs again on another host, unless it has ended by the deadline"
    without_owner = "goes on if it was spawned, and otherwise ends with its client"

    async def find_id(self, ref: str) -> WorkInfo | None:
        if not ref.startswith("fc-"):
            return None
        try:
            return self._infos([await self.calls.find_call(ref)])[0]
        except NotFoundError:
            return None

    async def find_name(self, name: str, who: Identity, environment: str) -> None:
        return None

    async def candidates(self, query: WorkQuery) -> list[WorkInfo]:
        is_filtered = query.text or query.owner or query.host_id
        limit = LIST_MAX if is_filtered else query.limit
        return self._infos(await self.dispatcher.calls(CallFilter(), limit=limit))

    async def explain(self, work: WorkInfo) -> Explanation:
        return await self.calls.explain_call(work.id)

    async def log_id(self, work: WorkInfo) -> str:
        return work.id

    async def container(self, work: WorkInfo) -> WorkContainer:
        return only_container(work)

    async def thing(self, store: Store, work: WorkInfo) -> Thing:
        return things.of_call(store, self.dispatcher, await self.calls.find_call(work.id))

    async def stop(self, work: WorkInfo, who: str) -> None:
        await self.calls.cancel(work.id)

    async def uses(self, resource: Resource) -> list[Use]:
        functions = {e.id for e in self.dispatcher.definitions() if function_refers(e, resource)}
        calls = await self.dispatcher.calls(CallFilter(), limit=LIST_MAX) if functions else []
        return [
            Use(work, work.containers, is_needed_later=work.state == "queued")
            for work in self._infos([each for each in calls if each.function_id in functions])
            if not work.has_ended
        ]

    def _infos(self, calls: Sequence[CallInfo]) -> list[WorkInfo]:
        live = {each.id: each for each in self.dispatcher.containers() if not each.rank}
        by_call = defaultdict[str | None, list[str]](list)
        for each in live.values():
            by_call[each.call_id].append(each.id)

        def containers(call: CallInfo) -> list[WorkContainer]:
            # A container that takes concurrent inputs names only the first of its calls.
            ids = by_call[call.id] or [call.container_id or ""]
            return [WorkContainer(id=e, host_id=live[e].host_id) for e in ids if e in live]

        return [
            WorkInfo(
                kind="call",
                id=call.id,
                name=call.function,
                owner=call.owner,
                state=call.state,
                reason=call.why,
                has_ended=call.state not in ("queued", "running"),
                created_at_us=call.created_at_us,
                containers=containers(call) if call.state == "running" else [],
                page=f"/calls/{call.id}",
            )
            for call in calls
        ]
