"""A scheduler with a fake launcher, a virtual clock and a recording sink."""

from __future__ import annotations

import itertools
from types import SimpleNamespace
from typing import Any

import msgspec

from hostd.functions import Scheduler
from hostd.functions.cluster_launcher import ClusterLauncher
from hostd.functions.requests import request_of
from hostd.ids import AppId, CallId, ContainerId, FunctionId, HostId, ImageId, new_id
from hostd.model import FunctionDefinition, FunctionSpec, LogLine, Retries
from hostd.peer.reports import HostReport
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.scheduler.resources import Resources
from tests.fakes.fake_launcher import FakeContainer, FakeLauncher, RecordingSink
from tests.fakes.virtual_clock import VirtualClock, VirtualTimers

AMPLE = Resources(cpu=1e6, memory_mib=1 << 40)
"""A host that no test fills by accident."""


class RecordingLogs:
    """A LogWriter in memory."""

    def __init__(self) -> None:
        self.lines: list[tuple[str, LogLine]] = []
        self.begun: list[str] = []
        self.ended: list[str] = []

    def note_nested(self, call_id: str, origin: str, parent_id: str) -> None:
        pass

    def begin(self, ident: str, app_id: str, function_id: str = "") -> None:
        self.begun.append(ident)

    def append(self, line: LogLine, app_id: str) -> None:
        self.lines.append((app_id, line))

    def end(self, ident: str) -> None:
        self.ended.append(ident)


class SizedMonitor(HostMonitor):
    """Gives its host a capacity that no machine needs to have."""

    def __init__(self, *arguments: Any, capacity: Resources, **options: Any) -> None:
        self._size = capacity
        super().__init__(*arguments, **options)

    def _capacity(self, report: HostReport) -> Resources:
        return self._size


class ClusterOfOne:
    """One host. Times are virtual: nothing happens unless the test makes it happen."""

    def __init__(
        self,
        *,
        containers_max: int = 500,
        starts_max: int = 100,
        history: Any = None,
        capacity: Resources = AMPLE,
        clock: VirtualClock | None = None,
    ):
        self.clock = clock or VirtualClock()
        self.timers = VirtualTimers(self.clock)
        self.launcher = FakeLauncher()
        self.sink = RecordingSink()
        self.logs = RecordingLogs()
        cluster: Any = SimpleNamespace(
            host_id=HostId("ho-1"), peers=None, hosts={}, leads=True, conditions={}
        )
        self.cluster = cluster
        self._report = HostReport(0, 0.0, 2**60, 2**60, 2**50, 2**50)
        self.allocator = Allocator(self.clock, self.timers)
        self.monitor = SizedMonitor(
            self.allocator,
            cluster,
            self.clock,
            report_here=self._report_here,
            capacity=capacity._replace(containers=containers_max, starts=starts_max),
        )
        self.scheduler = Scheduler(
            launcher=ClusterLauncher(self.launcher, cluster, refused=self.monitor.refused),
            allocator=self.allocator,
            clock=self.clock,
            history=history,
            logs=self.logs,
            timers=self.timers,
        )
        engine: Any = self.scheduler._engine
        engine._tokens = itertools.count(1)  # Tests name inputs by them.

    def _report_here(self, _wanted_disk_bytes: int) -> HostReport:
        """Containers of an earlier daemon hold their part until they are resumed."""
        held = [
            request_of(each.function, name="").held(each.id, each.gpus, None)
            for each in self.launcher.survivors.values()
        ]
        return msgspec.structs.replace(self._report, allocations=held)

    def app(
        self, *specs: FunctionSpec, name: str = "train", environment: str = "main"
    ) -> list[FunctionId]:
        app_id = AppId(new_id("ap"))
        functions = [
            FunctionDefinition(
                id=FunctionId(new_id("fu")),
                app_id=app_id,
                environment=environment,
                spec=spec,
                layers=(ImageId("im-" + "a" * 26),),
            )
            for spec in specs
        ]
        self.scheduler.add_app(name, functions, app_id, self.sink)
        self.app_id = app_id
        return [each.id for each in functions]

    def definitions(
        self, app_id: AppId, functions: dict[str, FunctionId]
    ) -> list[FunctionDefinition]:
        """Plain functions with these names and ids."""
        return [
            FunctionDefinition(
                id=function_id,
                app_id=app_id,
                spec=FunctionSpec(name=name, image_id="im-" + "a" * 26, module="m", qualname=name),
                layers=(ImageId("im-" + "a" * 26),),
            )
            for name, function_id in functions.items()
        ]

    def function(self, name: str = "big", *, max_retries: int = 0, **fields: Any) -> FunctionId:
        """An app with one function."""
        if max_retries:
            fields["retries"] = Retries(max_retries=max_retries, initial_delay_s=1.0)
        spec = FunctionSpec(
            name=name, image_id="im-" + "a" * 26, module="m", qualname=name, **fields
        )
        return self.app(spec)[0]

    def call(
        self,
        function: FunctionId,
        *payloads: bytes,
        kind: Any = "map",
        last: bool = True,
        by: FakeContainer | None = None,
    ) -> CallId:
        """A call of a client's, or of the input that runs in the container ``by``."""
        call_id = CallId(new_id("fc"))
        caller = None if by is None else by.id
        self.scheduler.open_call(call_id, function, kind, self.sink, caller=caller)
        if payloads or last:
            self.scheduler.add_inputs(call_id, payloads, last=last)
        return call_id

    def container(self, function: FunctionId | None = None, **fields: Any) -> FakeContainer:
        """A warm, idle container: of this function, or of a new one."""
        known = function or self.function(**fields)
        call = self.call(known, b"warm up", kind="unary")
        container = self.launcher.last
        container.ready()
        container.answer()
        assert self.sink.results(call) == [(0, "ok")]
        return container

    def advance(self, seconds: float) -> None:
        self.timers.advance(seconds)
        self.scheduler.check()

    def state(self, container: FakeContainer) -> str:
        return self.scheduler.container(ContainerId(container.id)).state
