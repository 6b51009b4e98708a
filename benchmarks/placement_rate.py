"""Scheduling decisions per second: 10,000 queued inputs, 50 simulated hosts, one container for each.

The scheduler, the cluster's launcher and the orders to other hosts are the real ones; the hosts answer
from memory. Every input of a single-use function needs a container of its own, so each is one decision:
who is next, on which host; its start, answer and end are in the figure, too. The floor of the same run is the choice among the hosts alone.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import time
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import msgspec

from benchmarks.measure import ratio, report
from benchmarks.scheduler_rate import OK, TIMINGS, CountingSink, EchoLauncher
from hostd.agent.functions import remote_wire
from hostd.clock import SystemClock
from hostd.functions import Scheduler
from hostd.functions.cluster_launcher import ClusterLauncher
from hostd.functions.requests import request_of
from hostd.ids import AppId, CallId, FunctionId, HostId, ImageId, new_id
from hostd.model import FunctionDefinition, FunctionSpec, RunnerInput
from hostd.peer.reports import HostReport
from hostd.scheduler.ledger import Account, Host
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.scheduler.rank import best
from hostd.scheduler.resources import Resources

CORES, MEMORY_MIB = 16, 64 * 1024
FUNCTIONS = 20
REPORT = HostReport(CORES, 0.0, *[MEMORY_MIB * 2**20] * 4, limits={"containers": 100})

_orders: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(remote_wire.Order)
_encode = msgspec.msgpack.Encoder().encode


class Channel:
    """A container of a simulated host: ready at once, answers at once."""

    is_broken = False

    def __init__(self) -> None:
        self._reports: asyncio.Queue[bytes] = asyncio.Queue()

    def send_nowait(self, order: bytes) -> None:
        match _orders.decode(order):
            case remote_wire.Launch():
                answer: msgspec.Struct = remote_wire.Ready({"boot": 1})
            case RunnerInput(token=token):
                answer = remote_wire.Output(token, "ok", list(OK), TIMINGS)
            case remote_wire.Stop() | remote_wire.Kill():
                answer = remote_wire.Exited(None, "stopped")
            case _:
                return
        self._reports.put_nowait(_encode(answer))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while True:
            yield await self._reports.get()

    def reset(self) -> None: ...


class Hosts:
    """Connections to the simulated hosts."""

    def __init__(self, names: list[HostId]) -> None:
        self.connected = frozenset(names)

    async def request(self, host_id: HostId, *_: object, **__: object) -> HostReport:
        return REPORT

    def open(self, host_id: HostId, service: str) -> Channel:
        return Channel()


async def simulated_cluster(hosts: int) -> tuple[Scheduler, Allocator, Any, list[Any]]:
    """A leader, its allocator, its own launcher, and the parts that must run meanwhile."""
    here, *others = [HostId(new_id("ho")) for _ in range(hosts)]
    rows = {
        name: SimpleNamespace(name=name, state="active", labels={}, former_names=())
        for name in (here, *others)
    }
    cluster: Any = SimpleNamespace(
        host_id=here, peers=Hosts(others), hosts=rows, leads=True, conditions={}
    )
    launcher: Any = EchoLauncher()
    clock = SystemClock()
    allocator = Allocator(clock)
    monitor = HostMonitor(allocator, cluster, clock, report_here=lambda _: REPORT)
    await monitor.rebuild()
    everywhere = ClusterLauncher(
        launcher, SimpleNamespace(**{**vars(cluster), "leads": False}), refused=monitor.refused
    )
    scheduler = Scheduler(launcher=everywhere, allocator=allocator, clock=clock)
    return scheduler, allocator, launcher, [everywhere.run, monitor.run]


async def decisions_per_s(hosts: int, inputs: int) -> float:
    """From the first input to the last answer; of processor time, whoever else is busy."""
    scheduler, _, launcher, parts = await simulated_cluster(hosts)
    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(part()) for part in parts]
        await asyncio.sleep(0)
        app_id = AppId(new_id("ap"))
        functions = [definition(number, app_id) for number in range(FUNCTIONS)]
        scheduler.add_app("bench", functions, app_id, None)
        sink = CountingSink()
        begin = time.process_time()
        for function in functions:
            call = CallId(new_id("fc"))
            scheduler.open_call(call, function.id, "map", sink)
            scheduler.add_inputs(call, [b"x" * 40] * (inputs // FUNCTIONS), last=True)
        while sink.ended < FUNCTIONS:
            await asyncio.sleep(0)
            for container in launcher.containers:
                container.answer_all()
        took = time.process_time() - begin
        await scheduler.drain()
        for task in running:
            task.cancel()
    return sink.answered / took


def definition(number: int, app_id: AppId) -> FunctionDefinition:
    image = f"im-{number:026}"
    spec = FunctionSpec(
        name=f"f{number}",
        image_id=image,
        module="m",
        qualname="f",
        cpu=1.0,
        memory_mib=1024,
        single_use=True,
    )
    return FunctionDefinition(
        id=FunctionId(new_id("fu")), app_id=app_id, spec=spec, layers=(ImageId(image),)
    )


def choices_per_s(hosts: int, count: int) -> float:
    """The pure choice among views that are there already."""
    capacity = Resources(cpu=CORES, memory_mib=MEMORY_MIB, containers=100, starts=100)
    views = [
        (Account(Host(id=HostId(new_id("ho")), name="", capacity=capacity)), capacity)
        for _ in range(hosts)
    ]
    shape = request_of(definition(0, AppId("ap-1")), name="").shape
    begin = time.process_time()
    for _ in range(count):
        best(shape, "im-1", views)
    return count / (time.process_time() - begin)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, default=50)
    parser.add_argument("--inputs", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    gc.freeze()
    floor = choices_per_s(options.hosts, options.inputs)
    rates = [
        asyncio.run(decisions_per_s(options.hosts, options.inputs)) for _ in range(options.rounds)
    ]
    rate = sorted(rates)[len(rates) // 2]
    figures = {
        "hosts": options.hosts,
        "queued_inputs": options.inputs,
        "decisions_per_s": round(rate),
        "choices_per_s": round(floor),
        "vs_choice_alone": ratio(rate, floor),
    }
    report("placement_rate", figures)


if __name__ == "__main__":
    main()
