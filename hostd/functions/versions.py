"""The versions of a deployed app that run beside its newest one.

A *run* is a call with all the calls that its code makes in the same app. It finishes on the version
on which it began, so an earlier version stays for as long as it has work. A *candidate* is a
version that is not published yet, and whose functions are being started as a test (``proofs``).

Such a version has pools of its own in ``App.others``. Only its own containers, and calls that have
begun on it, can reach them. The state has the definitions, so a version that is missing here, as
after a change of leader, is noted as *wanted* and loaded by ``Deployments``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from hostd.errors import CancelledError
from hostd.functions.adoption import CLAIM_S
from hostd.functions.apps import App
from hostd.functions.dispatch import Pool
from hostd.functions.engine import Engine
from hostd.functions.ports import ContainerLauncher
from hostd.functions.replacing import calls_by_pool, end_calls
from hostd.ids import AppId, ContainerId, FunctionId
from hostd.model import FunctionDefinition
from hostd.scheduler.timers import Timer, Timers

CHECK_EVERY_S = 1.0
FINISHED = "the runs of its version have finished"


class Versions:
    """Adds, finds and ends such versions. Runs on the event loop, between two awaits."""

    def __init__(self, engine: Engine, launcher: ContainerLauncher, timers: Timers) -> None:
        self._engine = engine
        self._launcher = launcher
        self._timers = timers
        self._checks: dict[AppId, Timer] = {}
        self._wanted: set[tuple[AppId, int]] = set()

    def add(self, app: App, version: int, functions: Sequence[FunctionDefinition]) -> None:
        """Give an app the pools of a version that is not its newest. They start nothing yet."""
        pools = app.others[version] = {}
        for function in functions:
            pools[function.id] = Pool(function, app.name, self._engine.clock, app.owner)
            pools[function.id].set_aside()
        self.watch(app)

    def remove(self, app: App, version: int, reason: str) -> None:
        """End a version with its calls and its containers. Nothing happens if it has gone."""
        pools = app.others.pop(version, {}).values()
        calls = [call for each in calls_by_pool(self._engine, pools).values() for call in each]
        app.retired = [pool for pool in (*app.retired, *pools) if pool.containers]
        for pool in pools:
            self._engine.fleet.close_pool(pool, reason)
        end_calls(self._engine, calls, CancelledError(reason))

    # --- which version a call gets -------------------------------------------------------------

    def of_caller(self, caller: ContainerId | None, function_id: FunctionId) -> int:
        """Return the version for a call that a container makes, or 0 if it is of another app."""
        container = None if caller is None else self._engine.fleet.find(caller)
        if container is None:
            return 0
        own = container.pool.function
        app = self._engine.apps.running.get(own.app_id)
        if app is None:
            return 0
        pools = app.pools if own.version == app.version else app.others.get(own.version, {})
        return own.version if function_id in pools else 0

    def of_resumed(self, origin: str, function_id: FunctionId) -> int:
        """Return the earlier version on which a client's call began before it was cut off, or 0."""
        engine = self._engine
        apps = (app for app in engine.apps.running.values() if app.others)
        app = next((e for e in apps if any(function_id in v for v in e.others.values())), None)
        if app is None:
            return 0
        known = [
            *(call.version for call in engine.answers.calls.values() if call.origin == origin),
            *(e.version for e in engine.answers.recent.values() if origin in (e.id, e.origin)),
            *(
                found.container.pool.function.version
                for input_id, found in engine.adoption.unclaimed.items()
                if input_id.startswith(f"{origin}:")
            ),
        ]
        return next((v for v in known if v and function_id in app.others.get(v, ())), 0)

    # --- versions that must be loaded ----------------------------------------------------------

    def want(self, app_id: AppId, version: int) -> None:
        """Note that a stored call waits for an earlier version."""
        self._wanted.add((app_id, version))

    def take_wanted(self) -> set[tuple[AppId, int]]:
        """Return the missing versions of stored calls, and of containers of an earlier leader."""
        wanted, self._wanted = self._wanted, set()
        wanted.update((each.app_id, each.version) for each in self._launcher.surviving_functions())
        running = self._engine.apps.running
        return {
            (app_id, version)
            for app_id, version in wanted
            if app_id in running and running[app_id].lacks(version)
        }

    # --- their end -----------------------------------------------------------------------------

    def in_use(self, app: App) -> Iterator[Pool]:
        """Yield the pools of the candidate, and of the earlier versions that have work."""
        for version, pools in app.others.items():
            if version > app.version or self._has_work(app, version):
                yield from pools.values()

    def watch(self, app: App) -> None:
        """See to it that an app's earlier versions end when they have no more work."""
        if app.others and app.id not in self._checks:
            self._check(app, {})

    def _check(self, app: App, idle_since_us: dict[int, int]) -> None:
        self._checks.pop(app.id, None)
        now_us = self._engine.clock.monotonic_us()
        for version in [each for each in app.others if each < app.version]:
            if self._has_work(app, version):
                idle_since_us.pop(version, None)
                continue
            self._stop_containers(app.others[version].values())
            if any(each.pool.function.version == version for each in app.containers):
                idle_since_us.pop(version, None)  # A stand-in may yet get a web request.
            elif now_us - idle_since_us.setdefault(version, now_us) > CLAIM_S * 1e6:
                # Until now, a client that was cut off could have gone on with its call.
                self.remove(app, version, FINISHED)
        if app.others and app.is_running:
            check = partial(self._check, app, idle_since_us)
            self._checks[app.id] = self._timers.call_later(CHECK_EVERY_S, check)

    def _has_work(self, app: App, version: int) -> bool:
        if any(e.in_flight and e.pool.function.version == version for e in app.containers):
            return True
        return bool(calls_by_pool(self._engine, app.others[version].values()))

    def _stop_containers(self, pools: Iterable[Pool]) -> None:
        for container in [each for pool in pools for each in pool.containers.values()]:
            if not container.is_closed:
                self._engine.fleet.stop(container, FINISHED)
