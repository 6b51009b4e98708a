"""What the leader tells hosts to fetch, as jobs come and go and hosts are lost."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hostd.clock import SystemClock
from hostd.errors import NotFoundError, TimeoutError
from hostd.model.staging import DataSet, Presence, StagingReport
from hostd.scheduler import locality, staging
from hostd.scheduler.loop import Allocator
from hostd.scheduler.request import AllocationRequest, Constraints, Demand, VolumeUse
from hostd.scheduler.staging import Stager
from tests.fakes.unlike_hosts import A100, host

VOLUME, IMAGE = DataSet("im-v1"), DataSet("im-torch")


@pytest.fixture(autouse=True)
def _quick_rounds(monkeypatch):
    monkeypatch.setattr(staging, "EVERY_S", 0.01)
    monkeypatch.setattr(staging, "EXPECT_EVERY_US", 0)
    monkeypatch.setattr(locality, "CHECK_US", 600_000_000)


class Lab:
    """The leader has everything and no GPU. Hosts ``a`` and ``b`` have a GPU each and no data."""

    def __init__(self):
        self.clock = SystemClock()
        self.allocator = Allocator(self.clock)
        for each in (host("leader"), host("a", A100), host("b", A100)):
            self.allocator.set_host(each)
        self.has = {"leader": {VOLUME, IMAGE}, "a": set(), "b": set()}
        self.wanted = {"a": [], "b": []}
        self.errors, self.started, self.version, self.rounds = {}, {}, VOLUME.image, 0
        cluster = SimpleNamespace(host_id="leader", peers=self)
        self.stager = Stager(self.allocator, cluster, self.clock, self.newest)

    async def newest(self, _volume_id):
        return self.version

    async def request(self, host_id, _service, order, _reply, **_):
        self.rounds += host_id == "leader"
        if host_id in self.errors:
            raise self.errors[host_id]
        self.wanted[host_id] = order.wanted
        return StagingReport(
            [
                Presence("present")
                if each in self.has[host_id]
                else Presence("fetching" if each in order.wanted else "absent", 1 << 30, 1)
                for each in order.asked
            ]
        )

    def submit(self, name, *, on=(), **fields):
        request = AllocationRequest(
            id=name,
            kind="job",
            owner="ada",
            name=name,
            submitted_at_us=self.clock.wall_us(),
            demand=Demand(gpu=("ANY:1",)),
            constraints=Constraints(hosts=on),
            **{"volumes": (VolumeUse("vo-1"),), "image": IMAGE.image, **fields},
        )

        def start(granted):
            self.started[name] = granted.placements[0].host_id
            self.allocator.take(name, granted.request, granted.placements[0])

        self.allocator.submit(request, start)

    async def until(self, is_true):
        async with asyncio.timeout(120):
            while not is_true():  # noqa: ASYNC110 - the leader's loop decides
                await asyncio.sleep(0.005)

    async def some_rounds(self):
        goal = self.rounds + 3
        await self.until(lambda: self.rounds >= goal)


@asynccontextmanager
async def leading():
    lab = Lab()
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(lab.stager.run(lambda order: lab.request("leader", "", order, 0)))
        await asyncio.sleep(0)
        yield lab
        task.cancel()
    lab.allocator.reset()


async def test_the_transfer_of_a_cancelled_job_ends():
    async with leading() as lab:
        lab.submit("train", on=("a",))
        await lab.until(lambda: lab.wanted["a"] == [VOLUME])
        lab.allocator.withdraw("train")
        await lab.until(lambda: not lab.wanted["a"] and not lab.allocator.ledger.volumes)


async def test_another_host_fetches_when_the_first_is_lost():
    async with leading() as lab:
        lab.submit("train")
        await lab.until(lambda: lab.wanted["a"] == [VOLUME])
        lost = replace(host("a", A100), closed="not connected", is_reachable=False)
        lab.allocator.set_host(lost)
        await lab.until(lambda: lab.wanted["b"] == [VOLUME])
        lab.has["b"].add(VOLUME)
        await lab.until(lambda: lab.started)
        assert lab.started == {"train": "b"}


async def test_the_expected_host_fetches_the_volume_and_then_the_image():
    async with leading() as lab:
        lab.submit("long", on=("a",), volumes=(), image="", time_limit_s=9_000)
        lab.submit("short", on=("b",), volumes=(), image="", time_limit_s=900)
        await lab.until(lambda: len(lab.started) == 2)
        lab.submit("train")
        await lab.until(lambda: lab.wanted["b"] == [VOLUME])
        lab.has["b"].add(VOLUME)
        await lab.until(lambda: lab.wanted["b"] == [IMAGE])
        assert (lab.wanted["a"], "train" in lab.started) == ([], False)


async def test_neither_a_late_answer_nor_a_new_version_disturbs_a_transfer():
    async with leading() as lab:
        lab.submit("train", on=("a",))
        await lab.until(lambda: lab.wanted["a"] == [VOLUME])
        lab.version, lab.errors["a"] = "im-v2", TimeoutError("host a did not answer")
        await lab.some_rounds()
        del lab.errors["a"]
        await lab.some_rounds()
        assert (lab.wanted["a"], lab.started) == ([VOLUME], {})


async def test_a_host_that_refuses_the_order_is_not_waited_for():
    async with leading() as lab:
        lab.errors["a"] = NotFoundError("host a lacks the image")
        lab.submit("train", on=("a",))
        await lab.until(lambda: lab.started)
        assert lab.started == {"train": "a"}
