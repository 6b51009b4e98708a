"""Which hosts are asked for reports. A follower asks no more in a large lab than in a small one."""

from types import SimpleNamespace

import pytest

from hostd.clock import SystemClock
from hostd.errors import NoCapacityError
from hostd.peer.reports import HostReport
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import LEADERS_WORD_ROUNDS, TURN_ROUNDS, HostMonitor
from hostd.scheduler.request import AllocationRequest, Demand

LIMITS = {"containers": 100}
SIZES = 4, 0.0, 2**33, 2**33, 2**40, 2**40
HUNG_MOUNT = SimpleNamespace(affects_host=False)


class Follower:
    def __init__(self):
        self.reports = {f"ho-{number}": HostReport(*SIZES, limits=LIMITS) for number in range(48)}
        self.reports["leader"] = HostReport(*SIZES, limits=LIMITS)
        self.connected = tuple(self.reports)
        self.asked = set()
        self.cluster = SimpleNamespace(
            host_id="here", hosts={}, peers=self, leads=False, conditions={}
        )
        self.allocator = Allocator(SystemClock())
        self.monitor = HostMonitor(
            self.allocator,
            self.cluster,
            SystemClock(),
            report_here=lambda _: HostReport(*SIZES, limits=LIMITS),
        )

    async def request(self, host_id, _service, ask, *_, **__):
        self.asked.add(host_id)
        self.last_ask = ask
        return self.reports[host_id]

    async def round(self, named=()):
        if named is not None:
            self.monitor.hear_leader("leader", named)
        self.asked = set()
        await self.monitor._ask_all(1)
        return self.asked


@pytest.fixture
async def follower():
    made = Follower()
    assert await made.round() == set(made.connected)
    return made


async def test_it_asks_one_host_in_turn(follower):
    asked = [host for _ in range(49 * TURN_ROUNDS) for host in await follower.round()]
    assert sorted(asked) == sorted(follower.connected)


async def test_it_follows_a_condition_from_the_leaders_word_to_its_end(follower):
    follower.reports["ho-40"] = HostReport(*SIZES, conditions=(HUNG_MOUNT,))
    await follower.round(["ho-40"])
    assert follower.cluster.conditions["ho-40"] == (HUNG_MOUNT,)
    follower.reports["ho-40"] = HostReport(*SIZES, limits=LIMITS)
    await follower.round()
    assert follower.cluster.conditions["ho-40"] == ()


async def test_it_goes_round_faster_if_no_leader_says_who_is_well(follower):
    rounds = [await follower.round(None) for _ in range(LEADERS_WORD_ROUNDS + 12)]
    assert max(map(len, rounds)) == 4
    assert set.union(*rounds) == set(follower.connected)
    assert follower.last_ask.hosts_with_conditions is None


async def test_once_it_leads_it_asks_all_hosts_and_names_those_with_conditions(follower):
    follower.cluster.leads = True
    follower.reports["ho-40"] = HostReport(*SIZES, conditions=(HUNG_MOUNT,))
    assert await follower.round() == set(follower.connected)
    assert follower.last_ask.hosts_with_conditions == ["ho-40"]


async def test_work_is_refused_only_after_hosts_that_have_just_connected_have_reported():
    lab = Follower()
    lab.cluster.leads = True
    lab.reports["ho-40"] = HostReport(64, *SIZES[1:], limits=LIMITS)

    async def check(cores):
        request = AllocationRequest(
            id="r", kind="job", owner="", name="n", submitted_at_us=0, demand=Demand(cpu=cores)
        )
        await lab.monitor.check_with_new_hosts(lambda: lab.allocator.check_possible(request))

    await check(4)
    assert not lab.asked
    await check(64)
    with pytest.raises(NoCapacityError, match="the largest has 64"):
        await check(65)
