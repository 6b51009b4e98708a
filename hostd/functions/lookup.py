"""What the API asks the scheduler: lists, single objects by id or unique prefix, explanations.

Live objects come from memory; calls and containers that ended come from the last ones in memory and
then from the history file.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice
from operator import attrgetter

from hostd.clock import Clock
from hostd.errors import ConflictError, NotFoundError
from hostd.functions import explain
from hostd.functions.calls import Call
from hostd.functions.container import Container
from hostd.functions.engine import Engine
from hostd.functions.explain import HostView
from hostd.functions.views import (
    SchedulerStatistics,
    app_info,
    call_info,
    call_inputs,
    container_info,
)
from hostd.ids import AppId, CallId, ContainerId
from hostd.model import AppInfo, CallInfo, CallInputs, ContainerInfo, Explanation
from hostd.store import History

PREFIX_CHARS_MIN = 7
"""``fc-`` and four characters: shorter ones would soon stop to be unique."""
LIST_MAX = 1_000


def whole_id(ref: str, ids: Iterable[str], kind: str) -> str | None:
    """The id that ``ref`` is or begins, or None.

    Raises:
        ConflictError: it begins several.
    """
    found = [each for each in ids if each.startswith(ref)] if len(ref) >= PREFIX_CHARS_MIN else []
    if ref in found or len(found) == 1:
        return ref if ref in found else found[0]
    if found:
        raise ConflictError(f"{ref} begins several {kind} ids: {found[0]}, {found[1]}, …")
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class CallFilter:
    """Which calls are asked for; what is empty does not matter."""

    state: str = ""
    function: str = ""
    """A part of its name, in any case."""
    app_id: str = ""
    before: tuple[int, str] | None = None
    """Ended calls that were made before the one with this time and id."""

    def fits(self, call: Call | CallInfo) -> bool:
        """Whether this call is meant."""
        name = call.function_name if isinstance(call, Call) else call.function
        return (
            self.state in ("", call.state)
            and self.function.lower() in name.lower()
            and self.app_id in ("", call.app_id)
            and (self.before is None or (call.created_at_us, call.id) < self.before)
        )


ALL_CALLS = CallFilter()


class Lookup:
    """Questions about the scheduler's state; nothing here changes it."""

    def __init__(self, engine: Engine, *, clock: Clock, history: History | None) -> None:
        self._engine = engine
        self._clock = clock
        self._history = history

    def host(self) -> HostView:
        """The hosts, as explanations need them."""
        fleet = self._engine.fleet
        return HostView(
            now_us=self._clock.monotonic_us(),
            containers=len(fleet.containers),
            containers_max=fleet.containers_max,
            starting=fleet.starting,
            waiting=fleet.allocator.waiting,
            volume_wait=fleet.allocator.volume_wait_of,
        )

    def statistics(self) -> SchedulerStatistics:
        """Counters since the daemon started, and what there is now."""
        engine = self._engine
        containers = engine.fleet.containers.values()
        return SchedulerStatistics(
            apps=len(engine.apps.running),
            containers=len(engine.fleet.containers),
            containers_starting=engine.fleet.starting,
            containers_max=engine.fleet.containers_max,
            containers_started=engine.fleet.started,
            calls_open=len(engine.answers.calls),
            calls_done=engine.answers.calls_done,
            inputs_queued=sum(map(attrgetter("line.count"), engine.apps.all_pools())),
            inputs_running=sum(bool(each.in_flight) for each in containers),
            inputs_done=engine.answers.inputs_done,
            retries=engine.answers.retries,
            bytes_held=engine.answers.bytes_held,
        )

    # --- apps ----------------------------------------------------------------------------------

    def apps(self) -> list[AppInfo]:
        """Running apps, then those that stopped lately; newest first."""
        running, stopped = self._engine.apps.running, self._engine.apps.stopped
        ordered = [*reversed(running.values()), *reversed(stopped.values())]
        return [app_info(app) for app in ordered]

    def app(self, ref: str) -> AppInfo:
        """An app by id or unique prefix; NotFoundError, ConflictError."""
        apps = self._engine.apps
        found = whole_id(ref, [app.id for app in apps.all()], "app")
        return app_info(apps.find(AppId(found or ref)))

    # --- containers ----------------------------------------------------------------------------

    def containers(self, everything: bool = False) -> list[ContainerInfo]:
        """Live containers, newest first; with ``everything`` also those that ended lately."""
        live = [
            e for one in reversed(self._engine.fleet.containers.values()) for e in self._ranks(one)
        ]
        return [*live, *reversed(self._engine.ended.values())] if everything else live

    def container(self, ref: str) -> ContainerInfo:
        """A container by id or unique prefix; NotFoundError, ConflictError."""
        fleet, ended = self._engine.fleet, self._engine.ended
        known = {**fleet.containers, **fleet.gangs.members, **ended}
        found = ContainerId(whole_id(ref, known, "container") or ref)
        if (live := fleet.find(found)) is not None:
            for each in self._ranks(live):
                if each.id == found:
                    return each
        if found in ended:
            return ended[found]
        raise NotFoundError(f"container {ref} does not exist, or ended long ago")

    def _ranks(self, container: Container) -> list[ContainerInfo]:
        """The container, or the ranks of its gang."""
        info, ranks = container_info(container), self._engine.fleet.gangs.members.get(container.id)
        return [info] if ranks is None else ranks.infos(info)

    def live_container(self, ref: str) -> Container:
        """A container that has not ended; NotFoundError, ConflictError."""
        fleet = self._engine.fleet
        live = (
            {**fleet.containers, **fleet.gangs.members} if fleet.gangs.members else fleet.containers
        )
        found = fleet.find(ContainerId(whole_id(ref, live, "container") or ""))
        if found is None:
            raise NotFoundError(f"container {ref} does not exist, or has ended")
        return found

    # --- calls ---------------------------------------------------------------------------------

    def _open_info(self, call: Call) -> CallInfo:
        return call_info(call, why=explain.why_open(call, self.host()))

    async def calls(self, wanted: CallFilter, *, limit: int = 50) -> list[CallInfo]:
        """Open calls, then ended ones; newest first."""
        answers = self._engine.answers
        found: list[CallInfo] = []
        if wanted.before is None:
            fitting = (each for each in reversed(answers.calls.values()) if wanted.fits(each))
            found = [self._open_info(each) for each in islice(fitting, limit)]
        left = limit - len(found)
        if left == 0:
            return found
        # Those in memory too: the disk may be full or busy.
        ended = {each.id: each for each in answers.recent.values() if wanted.fits(each)}
        if self._history is not None:
            past = await self._history.calls(
                limit=left,
                app_id=wanted.app_id or None,
                before=wanted.before,
                state=wanted.state,
                function=wanted.function,
            )
            # Another leader may have recorded the end of a call that goes on here.
            ended |= {each.id: each for each in past if each.id not in answers.calls}
        newest = sorted(ended.values(), key=lambda each: (each.created_at_us, each.id))
        return found + newest[: -left - 1 : -1]

    async def nested_calls(self, parents: set[str], *, limit: int) -> list[CallInfo]:
        """Calls that the code of these has made, as far as this host has had them."""
        found = {
            each.id: call_info(each, why="")
            for each in self._engine.answers.calls.values()
            if each.made_by and each.made_by.partition(":")[0] in parents
        }
        past = await self._history.nested_calls([*parents], limit=limit) if self._history else []
        return [*found.values(), *(each for each in past if each.id not in found)]

    def open_call(self, ref: str) -> Call | None:
        """An open call by id or unique prefix."""
        calls = self._engine.answers.calls
        found = whole_id(ref, calls, "call")
        return calls[CallId(found)] if found is not None else None

    async def call(self, ref: str) -> CallInfo:
        """A call by id or unique prefix; NotFoundError, ConflictError."""
        call = self.open_call(ref)
        return self._open_info(call) if call is not None else await self._past_call(ref)

    def call_inputs(self, ref: str) -> CallInputs | None:
        """How each input of a call is; None: it is not in memory any more."""
        answers = self._engine.answers
        if (call := self.open_call(ref)) is None:
            found = whole_id(ref, answers.outcomes, "call")
            return None if found is None else call_inputs(found, answers.outcomes[CallId(found)])
        return call_inputs(call.id, call.states())

    async def _past_call(self, ref: str) -> CallInfo:
        recent = self._engine.answers.recent
        found = whole_id(ref, recent, "call")
        if found is not None:
            return recent[CallId(found)]
        past = None
        if self._history is not None and len(ref) >= PREFIX_CHARS_MIN:
            past = await self._history.call(ref)
        if past is None:
            raise NotFoundError(
                f"call {ref} does not exist",
                hint="hostctl calls list shows the ids, and hostctl job list --all those of jobs",
            )
        return past

    # --- explanations --------------------------------------------------------------------------

    async def explain(self, ref: str) -> Explanation:
        """Why this call, container, function or app is where it is; NotFoundError."""
        kind = ref.partition("-")[0]
        if kind != "fu" and (waiting := self._engine.fleet.allocator.waiting(ref)) is not None:
            return explain.request(waiting, self._clock.wall_us())
        if kind == "fc":
            call = self.open_call(ref)
            if call is not None:
                return explain.open_call(call, self.host())
            return explain.past_call(await self._past_call(ref))
        if kind == "ct":
            return await self._explain_container(ref)
        if kind == "fu":
            pools = {str(key): pool for key, pool in self._engine.apps.pools.items()}
            found = whole_id(ref, pools, "function")
            if found is not None:
                return explain.function(pools[found], self.host())
        if kind == "ap":
            return self._explain_app(ref)
        raise NotFoundError(f"{ref} is no call, container, function or app that is known here")

    async def _explain_container(self, ref: str) -> Explanation:
        live = self._engine.fleet.containers
        found = whole_id(ref, live, "container")
        if found is not None:
            return explain.live_container(live[ContainerId(found)], self.host())
        ended = self._engine.ended
        found = whole_id(ref, ended, "container")
        if found is not None:
            return explain.past_container(ended[ContainerId(found)])
        past = None
        if self._history is not None and len(ref) >= PREFIX_CHARS_MIN:
            past = await self._history.container(ref)
        if past is None:
            raise NotFoundError(f"container {ref} does not exist")
        return explain.past_container(past)

    def _explain_app(self, ref: str) -> Explanation:
        apps = self._engine.apps
        app = apps.find(AppId(whole_id(ref, [each.id for each in apps.all()], "app") or ref))
        if not app.is_running:
            return Explanation(id=app.id, sentence=f"{app.id} {app.name} stopped: {app.reason}")
        functions = [explain.function(pool, self.host()) for pool in app.pools.values()]
        containers = sum(len(pool.containers) for pool in app.pools.values())
        waiting = sum(pool.queued for pool in app.pools.values())
        return Explanation(
            id=app.id,
            sentence=f"{app.id} {app.name} runs {containers} containers; {waiting} inputs wait",
            lines=[each.sentence for each in functions],
        )
