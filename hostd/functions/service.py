"""The scheduler as the API sees it: apps, calls, questions. The launcher reports to its engine.

Everything runs on the daemon's event loop and changes state between two awaits. The decisions are
in pure modules (``allocation``, ``autoscaler``, ``calls``, ``dispatch``, ``waterfall``,
``explain``); ``engine`` brings inputs and containers together, ``fleet`` starts and ends
containers, ``answers`` brings outcomes to callers, ``lookup`` answers questions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Literal, cast

from hostd.clock import Clock
from hostd.errors import (
    AlreadyExistsError,
    CancelledError,
    ConflictError,
    ConnectionError,
    DaemonStoppedError,
    Error,
    InvalidError,
    NotFoundError,
    PayloadTooLargeError,
    ResourceExhaustedError,
)
from hostd.functions import failures, secret_changes, tuning
from hostd.functions.adoption import is_same
from hostd.functions.apps import App
from hostd.functions.attempts import Attempts
from hostd.functions.calls import Call, InputPhase, PageRole
from hostd.functions.credit import Credit, Flow
from hostd.functions.dispatch import Pool
from hostd.functions.endpoints import Endpoints
from hostd.functions.engine import Engine
from hostd.functions.lookup import ALL_CALLS, CallFilter, Lookup
from hostd.functions.nesting import Parent
from hostd.functions.ports import AppSink, CallSink, ContainerLauncher, LogWriter
from hostd.functions.proofs import Proof
from hostd.functions.replacing import replace_pools
from hostd.functions.variants import Reference, Variants, renewed
from hostd.functions.versions import Versions
from hostd.functions.views import SchedulerStatistics, app_info
from hostd.ids import AppId, CallId, ContainerId, FunctionId, HostId, made_at_us
from hostd.log import get_logger
from hostd.model import (
    INPUTS_OUTSTANDING_MAX,
    AppInfo,
    AutoscalerUpdate,
    CallInfo,
    CallInputs,
    ContainerInfo,
    Explanation,
    FunctionDefinition,
    FunctionDetails,
    FunctionInfo,
    FunctionStats,
)
from hostd.model.problems import AppProblem
from hostd.scheduler.loop import Allocator
from hostd.scheduler.timers import GuardedTimers, LoopTimers, Timers
from hostd.shared.limits import PAYLOAD_BYTES_MAX
from hostd.store import History

if TYPE_CHECKING:
    from hostd.agent.functions.function_container import FunctionContainer

log = get_logger(__name__)

DRAIN_TIMEOUT_S = 20.0
"""For containers to end when the daemon stops: the stop grace (10 s) and the clean-up after it."""
PAYLOAD_BYTES_HELD_MAX = 2 * 2**30
"""A user's unanswered inputs may take so much. Flow control (``credit.py``) stays far below it."""
APPS_MAX = 10_000
"""Running at a time: each holds its functions' pools."""

CallKind = Literal["unary", "map", "gen"]


class Scheduler:
    """Runs the calls of all apps of this host."""

    def __init__(
        self,
        *,
        launcher: ContainerLauncher,
        clock: Clock,
        history: History | None = None,
        logs: LogWriter | None = None,
        timers: Timers | None = None,
        allocator: Allocator,
        newest_version: Callable[[str], int] = lambda _: 0,
    ) -> None:
        self._clock = clock
        self._history = history
        self._timers = GuardedTimers(timers or LoopTimers())
        self._is_draining = False
        self._make_engine = partial(
            Engine,
            launcher=launcher,
            clock=clock,
            timers=self._timers,
            history=history,
            logs=logs,
            allocator=allocator,
            newest_version=newest_version,
        )
        self._begin()

    def _begin(self) -> None:
        """With no apps, calls or containers."""
        self._engine = self._make_engine()
        self.attempts: Attempts = self._engine.attempts
        self.writers = self._engine.writers
        self.listed_writers = self._engine.listed_writers
        self._credit = Credit(self._engine, self._timers)
        self.endpoints = Endpoints(self._engine.apps)
        self._variants = Variants(self._engine)
        self.versions = Versions(self._engine, self._engine.launcher, self._timers)
        self.job_containers: dict[ContainerId, tuple[FunctionDefinition, str]] = {}
        """Those of jobs whose code uses the API: what they count as, and their owners."""
        self._lookup = Lookup(self._engine, clock=self._clock, history=self._history)

    async def run(self) -> None:
        """Run until cancelled; raises what a timer's callback raised: a bug of ours."""
        await self._timers.wait_failed()

    # --- apps ----------------------------------------------------------------------------------

    def add_app(
        self,
        name: str,
        functions: Sequence[FunctionDefinition],
        app_id: AppId,
        sink: AppSink | None,
        *,
        is_watched: bool = False,
        is_resumed: bool = False,
        owner: str = "",
        version: int = 0,
    ) -> None:
        """Take an app and start the containers that its functions ask for from the beginning.

        Args:
            name: for people.
            functions: all it has.
            app_id: chosen by the caller.
            sink: for its logs and progress.
            is_watched: somebody attaches next; containers that are there already go on then, so
                that nothing of their output is missed.
            is_resumed: an earlier scheduler accepted it; if its hosts are away now, its calls wait.
            owner: who runs or deployed it.
            version: of a deployed app; its functions have the same.

        Raises:
            AlreadyExistsError: the app, or one of its functions.
            ResourceExhaustedError: APPS_MAX are running.
            NoCapacityError: a function asks for more than this host has.
            DaemonStoppedError: the daemon is stopping.
        """
        self._refuse_when_draining()
        apps = self._engine.apps
        if len(apps.running) >= APPS_MAX:
            raise ResourceExhaustedError(f"{APPS_MAX:,} apps are running, the most there may be")
        if not is_resumed:
            self.check_possible(functions)
        pools = {each.id: Pool(each, name, self._clock, owner) for each in functions}
        app = App(
            id=app_id,
            name=name,
            created_at_us=made_at_us(app_id, self._clock.wall_us()),
            pools=pools,
            version=version,
            owner=owner,
        )
        if sink is not None:
            app.sinks.append(sink)
        apps.add(app)
        self._record(app)
        if not is_watched:
            self._settle(app)
        for pool in pools.values():
            self._engine.fleet.scale(pool)

    def _settle(self, app: App) -> None:
        """Take the app's containers that an earlier daemon left running."""
        for pool in app.open_pools:
            self._engine.adoption.settle(pool)
            if pool.idle:
                self._engine.fleet.watch_idle(pool)
            if pool.idle or pool.stand_in is not None:
                self._engine.pump(pool)
            if pool.containers or pool.stand_in is not None:
                self._engine.fleet.scale_soon(pool)

    def settle(self) -> None:
        """More containers go on without a scheduler than when the apps began."""
        for app in tuple(self._engine.apps.running.values()):
            self._settle(app)
        for app in tuple(self._engine.apps.stopped.values()):
            for pool in app.open_pools:
                self._engine.adoption.end(pool)

    def replace_app(
        self,
        app_id: AppId,
        functions: Sequence[FunctionDefinition],
        *,
        recreate: bool,
        reason: str,
        owner: str | None = None,
        version: int = 0,
    ) -> None:
        """Let a running app go on with these functions.

        Args:
            app_id: of a running app.
            functions: of its new version; those it had before keep their ids.
            recreate: end containers of the old version at once; what they run begins again.
            reason: why the old containers end.
            owner: who deployed the new version; None: the owner stays.
            version: of a deployed app; its functions have the same.

        Raises:
            NotFoundError: the app does not run.
            NoCapacityError: a function asks for more than this host has; nothing changed.
        """
        self._refuse_when_draining()
        app = self._engine.apps.find(app_id)
        if not app.is_running:
            raise NotFoundError(f"app {app_id} has stopped: {app.reason}")
        self.check_possible(functions)
        definitions = list(functions)
        renewed(app.pools, definitions)
        app.owner = app.owner if owner is None else owner
        pools = self._take_proved(app, version, definitions)
        for each in definitions:
            if each.id not in pools:
                pools[each.id] = Pool(each, app.name, self._clock, app.owner)
        replace_pools(self._engine, app, pools, version, recreate=recreate, reason=reason)
        self.versions.watch(app)
        if app.is_tentative:
            app.is_tentative = False
            self._record(app)

    def _take_proved(
        self, app: App, version: int, functions: Sequence[FunctionDefinition]
    ) -> dict[FunctionId, Pool]:
        """End the candidate of a version that is published, and return its pools that go on."""
        candidate, pools = app.others.get(version, {}), {}
        for each in functions:
            if (pool := candidate.get(each.id)) is not None and is_same(pool.function, each):
                self._engine.fleet.allocator.withdraw(pool.request_id)
                pool.make_newest()
                pool.owner = app.owner
                pools[each.id] = candidate.pop(each.id)
        self.versions.remove(app, version, "its test start is over")
        return pools

    def add_version(
        self, app_id: AppId, version: int, functions: Sequence[FunctionDefinition]
    ) -> None:
        """Bring back an earlier version of an app for its runs, if the app still lacks it."""
        app = self._engine.apps.running.get(app_id)
        if app is not None and app.lacks(version):
            self.versions.add(app, version, functions)
            self._settle(app)

    @contextmanager
    def candidate(
        self,
        name: str,
        functions: Sequence[FunctionDefinition],
        tested: Mapping[str, bool],
        owner: str,
    ) -> Iterator[list[Proof]]:
        """Start functions of an unpublished version, which ends unless it is published meanwhile.

        Args:
            tested: the names of the functions to start, each with whether its import is enough.
        """
        self._refuse_when_draining()
        engine, versions = self._engine, self.versions
        app_id, version = functions[0].app_id, functions[0].version
        if not self.has_app(app_id):
            self.add_app(name, [], app_id, None, owner=owner)
            engine.apps.running[app_id].is_tentative = True
        app = engine.apps.running[app_id]
        versions.add(app, version, functions)
        try:
            yield [
                Proof(engine, app, each, is_import_only=tested[each.spec.name])
                for each in functions
                if each.spec.name in tested
            ]
        finally:
            if engine is self._engine:  # Otherwise another host leads, and has the containers.
                reason = f"version {version} of {name} was not published"
                if app.is_tentative:
                    self.stop_app(app_id, reason)
                versions.remove(app, version, reason)

    def why_waiting(self, request_id: str) -> str:
        """Return why a request for containers waits in the queue, if it does."""
        waiting = self._lookup.host().waiting(FunctionId(request_id))
        return "" if waiting is None else waiting.reason

    def note_secrets(self, revisions: Mapping[str, str]) -> list[Pool]:
        """Replace the pools whose secrets have changed, and return the new ones."""
        return secret_changes.note_revisions(self._engine, revisions)

    def version_for(self, reference: str, caller: ContainerId | None) -> int:
        """Return the version that a container's call of a function stays on, or 0 for any."""
        if caller is None:
            return 0
        return self.versions.of_caller(caller, Reference.parse(reference).function_id)

    def functions_seen_by(self, caller: ContainerId, app_id: str) -> list[FunctionInfo] | None:
        """Return the functions of a container's own version of an app, unless it is the newest."""
        container = self._engine.fleet.find(caller)
        app = self._engine.apps.running.get(AppId(app_id))
        if container is None or app is None or container.pool.function.app_id != app.id:
            return None
        version = container.pool.function.version
        return app_info(app, version).functions if version in app.others else None

    def pools_of(self, app_id: AppId) -> list[Pool]:
        """Return the pools of an app's newest version, of which ``rollouts`` tells the progress."""
        app = self._engine.apps.running.get(app_id)
        return list(app.pools.values()) if app is not None else []

    def check_possible(self, functions: Sequence[FunctionDefinition]) -> None:
        """Refuse functions that ask for more than this host has: NoCapacityError."""
        for each in functions:
            self._engine.fleet.check_possible(each)

    def check_variant(self, function: FunctionDefinition) -> None:
        """Refuse a new call of a variant that no host or pool could run: NoCapacityError."""
        pool = self._engine.apps.pools.get(function.id)
        if function.variant_of and not (pool is not None and pool.containers):
            self._engine.fleet.check_possible(function)

    def tag_app(self, app_id: AppId, tags: dict[str, str]) -> None:
        """Replace the tags of an app; NotFoundError."""
        self._engine.apps.find(app_id).tags = tags

    def has_app(self, app_id: AppId) -> bool:
        """Whether this app runs."""
        return app_id in self._engine.apps.running

    def is_in_use(self, app_id: AppId) -> bool:
        """Whether some client follows this app, or waits for an input of it."""
        app = self._engine.apps.running.get(app_id)
        return app is not None and (
            bool(app.sinks)
            or any(pool.queued or pool.running or pool.line.absent for pool in app.pools.values())
        )

    def definition(self, function_id: FunctionId, version: int = 0) -> FunctionDefinition:
        """A function of a running app, by a reference (see ``variants``); NotFoundError."""
        return self._variants.find(function_id, version)[0].function

    def function_name(self, function_id: FunctionId) -> str:
        """``app.function``; empty when no running app has it."""
        pool = self._engine.apps.pools.get(function_id)
        return "" if pool is None else pool.name

    def function_of(self, container_id: ContainerId) -> FunctionDefinition:
        """What a live container runs.

        Raises:
            ConnectionError: it is not known here. If it lives, it began under an earlier scheduler
                and its app is not back yet: its code asks again.
        """
        if container_id in self.job_containers:
            return self.job_containers[container_id][0]
        container = self._engine.fleet.find(container_id)
        if container is None:
            raise ConnectionError(f"container {container_id} has ended, or is not taken over yet")
        return container.pool.function

    def owner_of(self, container_id: ContainerId, call_id: str | None = None) -> str:
        """Whose work a live container does: the owner of its input's call, else of its app.

        Of several inputs, the one of ``call_id`` counts, else the first.

        Raises:
            NotFoundError: it does not exist or has ended.
        """
        if container_id in self.job_containers:
            return self.job_containers[container_id][1]
        container = self._lookup.live_container(container_id)
        for entry in container.in_flight.values():
            if entry.call.id == call_id:
                return entry.call.owner
        return container.pool.owner if container.head is None else container.head.call.owner

    def author_of(self, container_id: ContainerId) -> str:
        """Return whose code a live container runs."""
        owner = self.owner_of_app(self.function_of(container_id).app_id)
        return self.owner_of(container_id) if owner is None else owner

    def owners_of(self, container_id: ContainerId) -> set[str]:
        """The owners of a function container's app and of its inputs; of other containers none."""
        container = self._engine.fleet.find(container_id)
        if container is None:
            return set()
        return {container.pool.owner, *(each.call.owner for each in container.in_flight.values())}

    def places_of(
        self, container_id: ContainerId, input_ids: Sequence[str]
    ) -> list[tuple[CallId, int | None]]:
        """Of those of the inputs that a live container has: the call, and the number in a map."""
        wanted = set(input_ids)
        return [
            (each.call.id, each.number if each.call.kind == "map" or each.number else None)
            for each in self._lookup.live_container(container_id).in_flight.values()
            if each.id in wanted
        ]

    def owner_of_app(self, app_id: AppId) -> str | None:
        """Of an app that runs or stopped lately, by its whole id; None: there is none."""
        app = self._engine.apps.running.get(app_id) or self._engine.apps.stopped.get(app_id)
        return None if app is None else app.owner

    def environment_of(self, app_id: AppId) -> str | None:
        """Of an app that runs or stopped lately and has functions; None: ask the store."""
        apps = self._engine.apps
        app = apps.running.get(app_id) or apps.stopped.get(app_id)
        pool = next(iter(app.open_pools), None) if app is not None else None
        return None if pool is None else pool.function.environment

    def check_asked_in_container(self, reference: str, caller: ContainerId) -> None:
        """Refuse a reference that would give code in a container more rights; see ``variants``."""
        asking, version = self.function_of(caller), self.version_for(reference, caller)
        self._variants.check_asked_in_container(reference, asking, version)

    def update_autoscaler(self, reference: str, update: AutoscalerUpdate) -> None:
        """Change how many containers a function has; NotFoundError, InvalidError."""
        tuning.update_limits(self._engine, self._variants.find(reference)[0], update)

    def function_stats(self, reference: str) -> FunctionStats:
        """How a function does now; NotFoundError."""
        return tuning.stats(self._variants.find(reference)[0])

    def requests_waiting(self, reference: str, person: str) -> int:
        """Return how many requests of a person wait for a served model; NotFoundError."""
        return self._variants.find(reference)[0].line.count_of(person)

    def function_details(self, reference: str) -> FunctionDetails:
        """What a function needs and may have; NotFoundError."""
        return tuning.details(self._variants.find(reference)[0])

    def definitions(self) -> list[FunctionDefinition]:
        """Every function of the apps that run now, after those of their other versions in use."""
        apps = self._engine.apps
        others = [pool for app in apps.running.values() for pool in self.versions.in_use(app)]
        return [pool.function for pool in (*others, *apps.pools.values())]

    def startable(self) -> list[FunctionDefinition]:
        """Return every function for which a container could be started, of whatever version."""
        return [pool.function for pool in self._engine.apps.all_pools()]

    def detach(self, app_id: AppId, sink: AppSink) -> None:
        """Send nothing of an app to this sink any more."""
        app = self._engine.apps.running.get(app_id) or self._engine.apps.stopped.get(app_id)
        if app is not None:
            app.sinks = [each for each in app.sinks if each is not sink]

    def attach(self, app_id: AppId, sink: AppSink) -> None:
        """Send an app's logs and progress to this sink too.

        Raises:
            NotFoundError: there is no such app.
            ConflictError: it has stopped.
        """
        app = self._engine.apps.find(app_id)
        if not app.is_running:
            raise ConflictError(f"app {app_id} has stopped: {app.reason}")
        if not any(each is sink for each in app.sinks):
            app.sinks.append(sink)
        self._settle(app)

    def stop_app(self, app_id: AppId, reason: str) -> None:
        """Cancel an app's calls and end its containers; nothing when it does not run (any more)."""
        app = self._engine.apps.running.get(app_id)
        if app is None:
            return
        self._end_calls(app, CancelledError(f"app {app.name} was stopped: {reason}"))
        for pool in (*app.open_pools, *app.retired):
            self._engine.fleet.close_pool(pool, f"app stopped: {reason}")
            self._engine.adoption.end(pool)
        self._engine.apps.stop(app, reason)
        self._record(app)

    def _record(self, app: App) -> None:
        if self._history is not None:
            self._history.record_app(app_info(app))

    def crash_loops(self) -> list[AppProblem]:
        """The functions of running apps whose containers crash again and again."""
        now_us = self._clock.monotonic_us()
        pools = (pool for pool in self._engine.apps.pools.values() if pool.crashes)
        return [loop for pool in pools if (loop := failures.crash_loop(pool, now_us))]

    def crashes_of(self, function_id: FunctionId) -> int:
        """Return how many of a function's containers have crashed since one last answered."""
        pool = self._engine.apps.pools.get(function_id)
        return 0 if pool is None else pool.crashes

    def _end_calls(self, app: App, error: Error) -> None:
        calls = self._engine.answers.calls
        for call in [each for each in calls.values() if each.app_id == app.id]:
            if call.is_open:  # A sink may have ended it meanwhile.
                self._engine.end_call(call, error)

    # --- calls ---------------------------------------------------------------------------------

    def open_call(  # noqa: PLR0913 - who calls, and how
        self,
        call_id: CallId,
        function_id: FunctionId,
        kind: CallKind,
        sink: CallSink,
        *,
        caller: ContainerId | None = None,
        parent: str = "",
        origin: str = "",
        yielded: int = 0,
        is_list: bool = False,
        session: str = "",
        page: PageRole = "",
        person: str = "",
        asked_from: str = "",
        owner: str | None = None,
        stored_at_us: int | None = None,
        spawned_by: str = "",
        version: int = 0,
        on_begun: Callable[[int], None] | None = None,
    ) -> None:
        """Begin a call; its inputs follow.

        Args:
            function_id: a reference; see ``variants``.
            caller: the container whose code makes it; its input ``parent`` waits for the call.
            origin: the id of the call that this one goes on with, after a daemon was lost.
            yielded: how many values of that call's generator its caller has.
            is_list: all its inputs exist already, so they need the same versions of volumes.
            session: calls of the same one prefer the same container.
            page: what a browser's web request is to its page.
            person: who asks a served model. The model's owner still owns the call.
            asked_from: the container from which that person asks.
            owner: None: that of its parent, else of the function's app.
            stored_at_us: of a durable call, when it was created; None: it is not durable.
            spawned_by: the call whose code has spawned this durable call.
            version: of a durable call, the version on which its run has begun.
            on_begun: is told the version on which it begins, if it has none yet.

        Raises:
            NotFoundError: no running app has this function.
            AlreadyExistsError: the id was used before.
            InvalidError: the kind does not fit the function.
            ResourceExhaustedError: the call is nested too deep.
            DaemonStoppedError: the daemon is stopping.
        """
        self._refuse_when_draining()
        engine = self._engine
        version = version or self.version_for(function_id, caller)
        if origin and not version:
            version = self.versions.of_resumed(origin, Reference.parse(function_id).function_id)
        pool, method = self._variants.find(function_id, version)
        if call_id in engine.answers.calls or call_id in engine.answers.recent:
            raise AlreadyExistsError(f"call {call_id} exists already")
        _check_kind(pool, method, kind)
        if not origin and stored_at_us is None:  # One that goes on waits for hosts that are away.
            self.check_variant(pool.function)
        if origin:  # The client may have noticed the loss before this host.
            for each in tuple(engine.answers.calls.values()):
                if each.origin == origin and each.pool is pool:
                    self.release_call(each.id)
        now_us, at_us = self._clock.monotonic_us(), self._clock.wall_us()
        if stored_at_us is not None:
            now_us, at_us = now_us - max(at_us - stored_at_us, 0), stored_at_us
        made_by = self._parent(caller, parent)
        call = Call(
            call_id, kind, pool, sink, at_us=at_us, now_us=now_us, parent=made_by, method=method
        )
        call.origin, call.session = origin or call_id, session
        call.version, call.on_begun = version, on_begun
        call.page = page
        if page == "opening":
            engine.pages.move_on(call)
        call.yielded_before, call.person = yielded, person
        call.floors = engine.floors_of(pool) if is_list else None
        if asked_from and pool.users.note(
            engine.fleet.allocator.ledger.allocations.get(asked_from), at_us
        ):
            call.caller = asked_from
        if stored_at_us is not None:
            call.is_durable = call.is_tracked = True
            call.made_by = spawned_by
        if owner is not None and made_by is None:
            call.owner = owner
        engine.answers.open(call)
        engine.nesting.begun(call)

    @contextmanager
    def waiting(
        self, caller: ContainerId, input_id: str, call_ids: Iterable[CallId]
    ) -> Iterator[None]:
        """While this lasts, code in a container waits for results of spawned calls.

        Raises:
            NotFoundError: the container has ended.
            ResourceExhaustedError: the calls are nested too deep.
        """
        engine = self._engine
        parent = self._parent(caller, input_id)
        if parent is None:
            yield  # Code outside of any input: it holds no place.
            return
        known = engine.answers.calls
        with engine.nesting.waiting(parent, [known[each] for each in call_ids if each in known]):
            yield

    def _parent(self, caller: ContainerId | None, input_id: str) -> Parent | None:
        if caller is None or caller in self.job_containers:
            return None
        return self._engine.nesting.parent(caller, input_id)

    def add_inputs(
        self,
        call_id: CallId,
        payloads: Sequence[bytes],
        *,
        last: bool,
        numbers: Sequence[int] = (),
    ) -> None:
        """Give a call more inputs.

        Args:
            call_id: an open call.
            payloads: pickled ``(args, kwargs)``.
            last: there will be no others.
            numbers: theirs in the call as it began, perhaps with an earlier daemon: an input that
                still runs from then is not begun again.

        Raises:
            NotFoundError: the call is not open.
            ConflictError: ``last`` was given before.
            InvalidError: a call that is no map has one input.
            ResourceExhaustedError: too many inputs, or bytes, wait for their answers.
            PayloadTooLargeError: see PAYLOAD_BYTES_MAX.
        """
        call = self._engine.answers.calls.get(call_id)
        if call is None:
            raise NotFoundError(f"call {call_id} is not open")
        self._check_inputs(call, payloads)
        call.is_last = last
        if payloads:
            call.argument_bytes = sum(map(len, payloads)) // len(payloads)
            self._engine.add(call, payloads, numbers)
        elif call.is_complete:
            self._engine.answers.end(call, None)

    def _check_inputs(self, call: Call, payloads: Sequence[bytes]) -> None:
        if call.is_last:
            raise ConflictError(f"call {call.id} has got its last input already")
        if call.kind != "map" and call.total + len(payloads) > 1:
            raise InvalidError(f"call {call.id} is {call.kind}: it has one input")
        outstanding = len(call.inputs) + len(payloads)
        if outstanding > INPUTS_OUTSTANDING_MAX:
            raise ResourceExhaustedError(
                f"{outstanding} inputs of call {call.id} would be unanswered,"
                f" at most {INPUTS_OUTSTANDING_MAX} may be"
            )
        size = sum(map(len, payloads))
        if size > PAYLOAD_BYTES_MAX and (largest := max(map(len, payloads))) > PAYLOAD_BYTES_MAX:
            raise PayloadTooLargeError(
                f"an input is {largest} bytes, at most {PAYLOAD_BYTES_MAX} fit"
            )
        held = self._engine.answers.bytes_held_by[call.owner] + size
        if held > PAYLOAD_BYTES_HELD_MAX:
            raise ResourceExhaustedError(
                f"your unanswered inputs would take {held} bytes of the daemon's memory,"
                f" at most {PAYLOAD_BYTES_HELD_MAX} may",
                hint="map() and spawn() wait for room; or pass paths",
            )

    def mark_awaited(self, call_id: CallId) -> None:
        """Let an open durable call get the error of a failed start at once, like any other call."""
        engine = self._engine
        if (call := engine.answers.calls.get(call_id)) is not None:
            call.is_awaited = True
            if (refusal := engine.fleet.refusal(call.pool)) is not None:
                engine.refuse_waiting(call.pool, refusal, call.inputs.values())

    def flow_of(self, call_id: CallId) -> Flow:
        """Put a call that was just opened under flow control; see ``credit``."""
        return self._credit.open(self._engine.answers.calls[call_id])

    def room_for_stored(self, owner: str, function_id: FunctionId, argument_bytes: int) -> int:
        """Return how many bytes of a user's durable inputs to read now; NotFoundError."""
        pool = self._variants.find(function_id)[0]
        return self._credit.room_for_stored(owner, pool, argument_bytes)

    def cancel_after(self, call_id: CallId, number: int) -> None:
        """Cancel the inputs of a map that follow a failed one. It ends when the others have."""
        call = self._engine.answers.calls.get(call_id)
        if call is None:
            return
        call.is_last = True
        later = [entry for entry in call.inputs.values() if entry.number > number]
        self._engine.cancel_inputs(call, later, f"input {number} has failed")
        if call.is_complete:
            self._engine.answers.end(call, None)

    def cancel_call(self, call_id: CallId, reason: str) -> None:
        """End a call: waiting inputs are dropped, running ones interrupted. Nothing if it ended."""
        call = self._engine.answers.calls.get(call_id)
        if call is not None:
            self._engine.end_call(call, CancelledError(f"call {call_id} was cancelled: {reason}"))

    def forget_ended(self, call_id: CallId) -> None:
        """Free the id of a durable call that has ended and is about to run again."""
        self._engine.answers.recent.pop(call_id, None)
        self._engine.answers.outcomes.pop(call_id, None)

    def cancel_queued(self, reference: str, call_id: str = "") -> None:
        """Cancel a function's queued inputs, or those of one call. Running inputs go on."""
        pool = self._variants.find(reference)[0]
        error = CancelledError("the input was cancelled before it started")
        for entry in list(pool.line):
            if call_id in ("", entry.call.id, entry.call.origin) and entry.call.is_open:
                pool.line.remove(entry)
                self._engine.answers.refuse(entry, error)
        for call in [each for each in self._engine.answers.calls.values() if each.is_paused]:
            if call.pool is pool and call_id in ("", call.id, call.origin):
                for entry in list(call.inputs.values()):
                    if entry.phase is InputPhase.PAUSED:
                        self._engine.answers.refuse(entry, error)
        self._engine.fleet.scale_soon(pool)

    def owners_of_call(self, call_id: str) -> set[str]:
        """The owners of the open calls that have this id, or go on with the call that had it."""
        calls = self._engine.answers.calls.values()
        return {each.owner for each in calls if call_id in (each.id, each.origin)}

    def release_call(self, call_id: CallId) -> None:
        """End a call whose client was cut off; what runs goes on until it asks again."""
        call = self._engine.answers.calls.get(call_id)
        if call is None:
            return
        error = CancelledError("its client was cut off, and goes on under another id")
        if call.kind == "gen":  # Values would be missed.
            self._engine.end_call(call, error)
            return
        self._engine.drop_absent(call, None)
        for entry in self._engine.answers.end(call, error):
            self._engine.adoption.release(entry)
        self._engine.fleet.scale_soon(call.pool)

    # --- containers ----------------------------------------------------------------------------

    def record_long_attempts(self) -> None:
        """Put the inputs on record that turn out to run long."""
        self.attempts.record_long(self._engine.fleet.containers.values())
        self._engine.answers.record_open_nested_calls()

    def has_container(self, container_id: ContainerId) -> bool:
        """Whether this is a container that has not ended."""
        return bool(self._engine.fleet.find(container_id)) or container_id in self.job_containers

    def stop_container(self, container_id: ContainerId, reason: str = "stopped by request") -> None:
        """End a container; its input, if it has one, runs again elsewhere.

        Raises:
            NotFoundError: it does not exist or has ended.
        """
        self._engine.fleet.stop(self._lookup.live_container(container_id), reason)

    def empty_host(self, host_id: HostId, *, at_once: bool) -> None:
        """End the containers of a host: each after the inputs that it has, or all at once."""
        fleet = self._engine.fleet
        reason = f"host {host_id} is being drained"
        for container in tuple(fleet.containers.values()):
            if container.host_id == host_id:
                end = fleet.drain if container.in_flight and not at_once else fleet.stop
                end(container, reason)

    def handle(self, container_id: ContainerId) -> FunctionContainer:
        """The launcher's object for a live container: what ``exec`` needs.

        Raises:
            NotFoundError: it does not exist or has ended.
        """
        container = self._lookup.live_container(container_id)
        assert container.handle is not None, container_id
        return cast("FunctionContainer", container.handle)

    # --- the end -------------------------------------------------------------------------------

    def forget(self) -> None:
        """Begin anew: another host has the apps now, and runs their inputs. Sinks hear nothing."""
        self._timers.forget()
        self._engine.abandon()
        self._begin()

    def _refuse_when_draining(self) -> None:
        if self._is_draining:
            raise DaemonStoppedError("hostd is stopping and takes no more work")

    async def drain(self) -> None:
        """End everything: open calls get DaemonStoppedError, containers are stopped and awaited."""
        self._is_draining = True
        error = DaemonStoppedError("hostd was stopped while the call ran")
        engine = self._engine
        for app in list(engine.apps.running.values()):
            self._end_calls(app, error)
            for pool in (*app.open_pools, *app.retired):
                engine.fleet.close_pool(pool, "hostd stops")
            engine.apps.stop(app, "hostd stops")
        if not await self._wait_empty():
            log.warning("containers did not end in time", count=len(engine.fleet.containers))
            for container in list(engine.fleet.containers.values()):
                engine.fleet.kill(container, "hostd stops")
            await self._wait_empty()

    async def _wait_empty(self) -> bool:
        """Wait until no container is left, or for DRAIN_TIMEOUT_S."""
        try:
            async with asyncio.timeout(DRAIN_TIMEOUT_S):
                await self._engine.fleet.wait_empty()
        except TimeoutError:
            return False
        return True

    # --- questions -----------------------------------------------------------------------------

    def statistics(self) -> SchedulerStatistics:
        """Counters since the daemon started, and what there is now."""
        return self._lookup.statistics()

    def apps(self) -> list[AppInfo]:
        """Running apps, then those that stopped lately; newest first."""
        return self._lookup.apps()

    def app(self, app_id: AppId) -> AppInfo:
        """An app by id or unique prefix; NotFoundError, ConflictError."""
        return self._lookup.app(app_id)

    def containers(self, everything: bool = False) -> list[ContainerInfo]:
        """Live containers, newest first; with ``everything`` also those that ended lately."""
        return self._lookup.containers(everything)

    def container(self, container_id: ContainerId) -> ContainerInfo:
        """A container by id or unique prefix; NotFoundError, ConflictError."""
        return self._lookup.container(container_id)

    async def calls(self, wanted: CallFilter = ALL_CALLS, *, limit: int = 50) -> list[CallInfo]:
        """Open calls, then ended ones; newest first."""
        return await self._lookup.calls(wanted, limit=limit)

    async def nested_calls(self, parents: set[str], *, limit: int) -> list[CallInfo]:
        """Calls that the code of these made and waits, or waited, for."""
        return await self._lookup.nested_calls(parents, limit=limit)

    def call_inputs(self, call_id: CallId) -> CallInputs | None:
        """How each input of a call is; None: it ended long ago."""
        return self._lookup.call_inputs(call_id)

    async def call(self, call_id: CallId) -> CallInfo:
        """A call by id or unique prefix; NotFoundError, ConflictError."""
        return await self._lookup.call(call_id)

    async def explain(self, ref: str) -> Explanation:
        """Why this call, container, function or app is where it is; NotFoundError."""
        return await self._lookup.explain(ref)

    def check(self) -> None:
        """Assert the invariants of the whole state; for tests."""
        self._timers.check()
        self._engine.check()


def _check_kind(pool: Pool, method: str, kind: CallKind) -> None:
    """Refuse a call of what is not there, or in the wrong way."""
    spec = pool.function.spec
    name, streams = pool.name, spec.is_generator
    if spec.is_class or method:
        name = f"{pool.name}.{method}"
        found = next((each for each in spec.methods if each.name == method), None)
        if found is None:
            known = ", ".join(each.name for each in spec.methods) or "no methods"
            raise NotFoundError(f"{name} does not exist", hint=f"{pool.name} has {known}")
        streams = found.is_generator
    if (kind == "gen") != streams:
        what = "streams values" if streams else "returns one value"
        raise InvalidError(f"{name} {what}, it cannot be called as {kind}")
