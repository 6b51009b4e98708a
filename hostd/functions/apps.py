"""The apps of this host, their functions, and who watches them."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from hostd.errors import AlreadyExistsError, NotFoundError
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.functions.ports import AppSink, LogWriter
from hostd.ids import AppId, FunctionId
from hostd.model import ContainerEvent, LogLine

APPS_STOPPED_MAX = 200
"""Kept in memory, without their functions' queues, for those who ask why they stopped."""


@dataclass(slots=True, kw_only=True)
class App:
    """An app and its functions."""

    id: AppId
    name: str
    created_at_us: int
    pools: dict[FunctionId, Pool]
    version: int = 0
    """The version that ``pools`` belong to, if the app is deployed."""
    others: dict[int, dict[FunctionId, Pool]] = field(default_factory=dict)
    """The pools of the versions that run beside it; see ``versions``."""
    retired: list[Pool] = field(default_factory=list)
    """Of earlier versions, while their containers end."""
    sinks: list[AppSink] = field(default_factory=list)
    owner: str = ""
    """Who ran or deployed it; empty: it is everybody's."""
    is_running: bool = True
    is_tentative: bool = False
    """It was added only for the test of a candidate, so its id may come again after it stops."""
    tags: dict[str, str] = field(default_factory=dict)
    """Of an app that the store does not know."""
    reason: str = ""
    """Why it stopped."""

    @property
    def containers(self) -> Iterator[Container]:
        """Those that have not ended."""
        pools = (*self.open_pools, *self.retired)
        return (each for pool in pools for each in pool.containers.values())

    @property
    def open_pools(self) -> list[Pool]:
        """The pools of all its versions that may start containers, those of the newest first."""
        return [pool for pools in (self.pools, *self.others.values()) for pool in pools.values()]

    def lacks(self, version: int) -> bool:
        """Return whether this is an earlier version that has no pools."""
        return 0 < version < self.version and version not in self.others


class Apps:
    """Running apps, and those that stopped lately."""

    def __init__(self, logs: LogWriter | None) -> None:
        self._logs = logs
        self.running: dict[AppId, App] = {}
        self.stopped: OrderedDict[AppId, App] = OrderedDict()
        self.pools: dict[FunctionId, Pool] = {}
        """Functions of running apps."""

    def add(self, app: App) -> None:
        """Take a new app.

        Raises:
            AlreadyExistsError: its id or one of its functions' is in use.
        """
        if app.id in self.stopped and self.stopped[app.id].is_tentative:
            del self.stopped[app.id]
        if app.id in self.running or app.id in self.stopped:
            raise AlreadyExistsError(f"app {app.id} exists already")
        for function_id in app.pools:
            if function_id in self.pools:
                raise AlreadyExistsError(f"function {function_id} exists already")
        self.running[app.id] = app
        self.pools.update(app.pools)
        if self._logs is not None:
            self._logs.begin(app.id, app.id)

    def stop(self, app: App, reason: str) -> None:
        """Move it to those that stopped; nobody watches it any more."""
        app.is_running = False
        app.reason = reason
        del self.running[app.id]
        for function_id in app.pools:
            del self.pools[function_id]
        self.stopped[app.id] = app
        if len(self.stopped) > APPS_STOPPED_MAX:
            self.stopped.popitem(last=False)
        self._let_go(app)

    def container_gone(self, container: Container) -> None:
        """A container has ended: so has its log, and a stopped app with its last container."""
        if self._logs is not None:
            self._logs.end(container.id)
        app = self.stopped.get(container.pool.function.app_id)
        if app is not None:
            self._let_go(app)

    def _let_go(self, app: App) -> None:
        """Forget who watches a stopped app, once nothing of it is left."""
        if next(app.containers, None) is not None:
            return
        app.sinks.clear()
        if self._logs is not None:
            self._logs.end(app.id)

    def find(self, app_id: AppId) -> App:
        """A running or stopped app by its whole id.

        Raises:
            NotFoundError: there is none.
        """
        app = self.running.get(app_id) or self.stopped.get(app_id)
        if app is None:
            raise NotFoundError(f"app {app_id} does not exist")
        return app

    def all_pools(self) -> Iterator[Pool]:
        """Yield the pools of all versions of the running apps."""
        return (pool for app in self.running.values() for pool in app.open_pools)

    def kept_for(self, retired: Pool) -> Pool | None:
        """Return the pool that runs the remaining calls of a retired pool's version, if any."""
        function = retired.function
        app = self.running.get(function.app_id)
        kept = None if app is None else app.others.get(function.version, {}).get(function.id)
        return None if kept is None or kept.is_closed else kept

    def all(self) -> Iterable[App]:
        """Running ones first, each group oldest first."""
        return [*self.running.values(), *self.stopped.values()]

    def announce(self, container: Container, state: str) -> None:
        """Tell those who watch the app that one of its containers changed."""
        app = self._of(container)
        if app is None or not app.sinks:
            return
        event = ContainerEvent(
            app=app.id,
            container=container.id,
            function=container.pool.function.spec.name,
            state=state,
            phases_us=container.launch_phases_us,
            reason=container.allocation.reason,
        )
        for sink in app.sinks:
            sink.container(event)

    def log(self, container: Container, line: LogLine) -> None:
        """Keep a line, and hand it to those who watch the app."""
        if self._logs is not None:
            self._logs.append(line, container.pool.function.app_id)
        app = self._of(container)
        if app is not None:
            for sink in app.sinks:
                sink.log(line, app.id)

    def tell(self, app_id: AppId, line: LogLine, *, has_ended: bool) -> None:
        """Add a line of hostd's own to the log of a container, which may have ended."""
        if self._logs is not None:
            self._logs.append(line, app_id)
            if has_ended:
                self._logs.end(line.container_id)
        if (app := self.running.get(app_id)) is not None:
            for sink in app.sinks:
                sink.log(line, app_id)

    def _of(self, container: Container) -> App | None:
        # A stopped app's containers still write while they end.
        app_id = container.pool.function.app_id
        return self.running.get(app_id) or self.stopped.get(app_id)
