"""A follower asks as many hosts for their reports in a large lab as in a small one."""

from types import SimpleNamespace

import pytest

from hostd.clock import SystemClock
from hostd.config import LimitsConfig
from hostd.errors import TimeoutError
from hostd.peer.reports import HostReport
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor

SIZES = 4, 0.0, 2**33, 2**33, 2**40, 2**40
HUNG_MOUNT = SimpleNamespace(affects_host=False)


class Follower:
    def __init__(self):
        self.reports = {f"ho-{number}": HostReport(*SIZES) for number in range(48)}
        self.reports["leader"] = HostReport(*SIZES, hosts_with_conditions=[])
        self.connected = tuple(self.reports)
        self.asked = set()
        self.cluster = SimpleNamespace(
            host_id="here", hosts={}, peers=self, leads=False, conditions={}
        )
        self.monitor = HostMonitor(
            Allocator(SystemClock()),
            self.cluster,
            SystemClock(),
            report_here=lambda _: HostReport(*SIZES),
            limits=LimitsConfig(),
        )

    async def request(self, host_id, *_, **__):
        self.asked.add(host_id)
        if self.reports[host_id] is None:
            raise TimeoutError("it is silent")
        return self.reports[host_id]

    async def round(self):
        self.asked = set()
        await self.monitor._ask_all(1)
        return self.asked


@pytest.fixture
async def follower():
    made = Follower()
    assert await made.round() == set(made.connected)
    return made


async def test_it_asks_the_leader_and_one_other_host_in_turn(follower):
    rounds = [await follower.round() for _ in range(48)]
    assert {len(each) for each in rounds} == {2}
    assert set.union(*rounds) == set(follower.connected)


async def test_it_follows_a_condition_from_the_leaders_word_to_its_end(follower):
    well = dict(follower.reports)
    follower.reports["ho-40"] = HostReport(*SIZES, conditions=(HUNG_MOUNT,))
    follower.reports["leader"] = HostReport(*SIZES, hosts_with_conditions=["ho-40"])
    await follower.round()
    follower.reports["leader"] = well["leader"]
    await follower.round()
    assert follower.cluster.conditions["ho-40"] == (HUNG_MOUNT,)
    follower.reports = well
    await follower.round()
    assert follower.cluster.conditions["ho-40"] == ()


@pytest.mark.parametrize("report", [None, HostReport(*SIZES)], ids=["silent", "of 0.5.0"])
async def test_it_asks_all_hosts_if_the_leader_does_not_say_who_is_well(follower, report):
    follower.reports["leader"] = report
    await follower.round()
    assert await follower.round() == set(follower.connected)


async def test_it_asks_all_hosts_once_it_leads(follower):
    follower.cluster.leads = True
    assert await follower.round() == set(follower.connected)
