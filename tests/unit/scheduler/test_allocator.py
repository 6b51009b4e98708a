"""The allocator's waiters, and how the ledger follows the reports of hosts."""

import asyncio
import dataclasses
import shutil
from types import SimpleNamespace

import pytest

from hostd.clock import SystemClock
from hostd.control.storage.spare_space import SpareSpace
from hostd.errors import ConnectionError, ResourceExhaustedError
from hostd.model.allocations import HeldAllocation
from hostd.peer.reports import HostReport, Reporter
from hostd.scheduler import loop
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.scheduler.request import AllocationRequest, Constraints, Demand
from tests.fakes.unlike_hosts import A100, UnlikeHosts, host


def sandbox(name, **demand):
    return AllocationRequest(
        id=name, kind="sandbox", owner="ada", name=name, submitted_at_us=0, demand=Demand(**demand)
    )


@pytest.fixture
def allocator():
    made = Allocator(SystemClock())
    made.set_host(host("one"))
    yield made
    made.check()
    assert (len(made.queue), made.ledger.allocations) == (0, {})


async def hold(allocator, request, **options):
    async with allocator.allocate(request, **{"timeout_s": 30, **options}) as allocation:
        return allocation


async def test_a_waiter_is_told_its_place_and_starts_when_the_holder_leaves(allocator, monkeypatch):
    monkeypatch.setattr(loop, "TELL_EVERY_S", 0.001)
    told = asyncio.Queue()
    async with asyncio.TaskGroup() as tasks:  # noqa: SIM117 - the holder leaves first
        async with allocator.allocate(sandbox("a", cpu=8), timeout_s=30):
            second = tasks.create_task(
                hold(allocator, sandbox("b", cpu=2), on_wait=told.put_nowait)
            )
            text = await told.get()
            await asyncio.sleep(0.02)
    assert text.startswith("1st in the queue: it needs 2 cores; one has 0 of 8 cores free")
    assert (told.qsize(), second.result().held.cpu) == (0, 2)


async def test_a_wait_that_runs_out_says_why(allocator):
    async with allocator.allocate(sandbox("a", memory_mib=8_000), timeout_s=30):
        with pytest.raises(
            ResourceExhaustedError, match="0.01 s; it was 1st.*0 MiB of 7.8 GiB free"
        ):
            await hold(allocator, sandbox("b", memory_mib=1), timeout_s=0.01)


async def test_a_waiter_that_is_cancelled_as_its_turn_comes_holds_nothing(allocator):
    async with asyncio.TaskGroup() as tasks:
        async with allocator.allocate(sandbox("a", cpu=8), timeout_s=30):
            second = tasks.create_task(hold(allocator, sandbox("b", cpu=8)))
            await asyncio.sleep(0)
        allocator.flush()
        assert list(allocator.ledger.allocations) == ["b"]
        second.cancel()


async def test_waiters_of_a_deposed_leader_are_sent_to_the_next(allocator):
    async with allocator.allocate(sandbox("a", cpu=8), timeout_s=30):
        asyncio.get_running_loop().call_soon(allocator.reset)
        with pytest.raises(ConnectionError, match="leader changed"):
            await hold(allocator, sandbox("b", cpu=8))


def report(lab, *held, asked_us=None):
    lab.allocator.reconcile("one", held, asked_us=asked_us or lab.clock.monotonic_us())
    lab.settle()


def test_a_new_leader_counts_what_hosts_report_until_they_report_it_no_more():
    lab = UnlikeHosts(host("one", A100))
    report(lab, HeldAllocation(id="sb-1", kind="sandbox", owner="bo", gpus=("one/0",)))
    lab.submit("job", gpu=["ANY:1"])
    assert "0 of 1 GPUs free. It is next in line on that host, after bo's sandbox" in lab.reason(
        "job"
    )
    report(lab)
    assert lab.waiting == []


def test_a_report_that_is_older_than_a_start_or_an_end_changes_nothing():
    lab = UnlikeHosts(host("one"))
    lab.settle()
    lab.submit("ends", cpu=1)
    ended = lab.ledger.allocations[lab.containers("ends")[0]].held
    asked_us = lab.clock.monotonic_us()
    lab.settle()
    lab.end("ends")
    lab.submit("starts", cpu=1)
    lab.submit("handed-over", cpu=1)
    lab.allocator.hand_over(lab.containers("handed-over")[0])
    report(lab, ended, asked_us=asked_us)
    assert [each.held.name for each in lab.ledger.allocations.values()] == ["starts", "handed-over"]
    report(lab)
    assert [each.held.name for each in lab.ledger.allocations.values()] == ["starts"]


class Peers:
    def __init__(self, reports):
        self.reports = reports
        self.connected = tuple(reports)

    async def request(self, host_id, *_, **__):
        return self.reports[host_id]


async def test_hosts_bring_their_own_limits():
    sizes = 4, 0.0, 2**33, 2**33, 2**40, 2**40
    peers = Peers(
        {
            "large": HostReport(*sizes, limits={"containers": 7}, allocations=[]),
            "small": HostReport(*sizes, limits={"containers": 3, "shells": 1}, allocations=[]),
        }
    )
    rows = {
        name: SimpleNamespace(
            name=name, state="active", reason="", former_names=(), labels={}, rental=None
        )
        for name in ("here", "large", "small", "away")
    }
    cluster = SimpleNamespace(host_id="here", hosts=rows, peers=peers, leads=False, conditions={})
    allocator = Allocator(SystemClock())
    monitor = HostMonitor(
        allocator, cluster, SystemClock(), report_here=lambda _: HostReport(*sizes)
    )
    await monitor.rebuild()
    accounts = allocator.ledger.accounts
    assert accounts["large"].host.closed == "not heard from yet"
    cluster.leads = True
    await monitor.rebuild()
    assert {key: each.host.closed for key, each in accounts.items()} == {
        "here": "", "large": "", "small": "", "away": "not connected",
    }  # fmt: skip
    large, small = accounts["large"].free, accounts["small"].free
    assert (large.containers, large.shells) == (7, 0)
    assert (small.containers, small.shells) == (3, 1)


async def test_caches_count_as_room_for_a_request_that_asks_for_more_disk_than_is_free(tmp_path):
    disk, scans = shutil.disk_usage(tmp_path), []

    async def collect(**options):
        scans.append(options)
        return SimpleNamespace(bytes=disk.total)

    spare, reporter = SpareSpace(SimpleNamespace(collect=collect)), Reporter(tmp_path)
    reporter.spare_bytes = spare.estimate
    cluster = SimpleNamespace(host_id="here", hosts={}, peers=None, leads=True, conditions={})
    allocator = Allocator(SystemClock())
    monitor = HostMonitor(allocator, cluster, SystemClock(), report_here=reporter.report)
    large = dataclasses.replace(
        sandbox("large"), constraints=Constraints(disk_mib=disk.total >> 20)
    )
    measuring = asyncio.create_task(spare.run())
    await asyncio.sleep(0)
    assert scans == []
    waiting = asyncio.create_task(hold(allocator, large))
    async with asyncio.timeout(30):
        while not waiting.done():
            monitor.refresh_here()
            await asyncio.sleep(0.01)
    await waiting
    measuring.cancel()
    assert scans == [{"dry_run": True, "spare": True}]
