"""People use GPUs by hand beside the queue, over a real guard, meter, store and scheduler."""

import random
from collections import Counter, deque
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest

from hostd.clock import SystemClock
from hostd.jobs.causes import with_hand_uses
from hostd.model import GPUUse
from hostd.peer.reports import HostReport
from hostd.runtime.allocation import Allocations
from hostd.runtime.gpu import by_hand
from hostd.runtime.gpu.gpu_guard import GPUGuard
from hostd.runtime.gpu.nvml import Reading
from hostd.runtime.meter import Meter
from hostd.runtime.spec import Usage
from hostd.scheduler.monitor import without_taken
from hostd.store import Store
from tests.fakes.unlike_hosts import A100, UnlikeHosts, host

MIB = 2**20
CARD_MIB = 80 * 1024
PAUSE_S = 120
CLEO = 1
"""Her uid, and the pid of her program."""
WHOLE = ["ANY:1"]


class Site(UnlikeHosts):
    """One host with two cards. The time, the driver's answers and the containers are made up."""

    def __init__(self, store, directory):
        plain = host("a", A100, A100)
        cards = [msgspec.structs.replace(e, memory_mib=CARD_MIB) for e in plain.capacity.gpus]
        self.host = replace(plain, capacity=plain.capacity._replace(gpus=tuple(cards)))
        super().__init__(self.host)
        self.store = store
        self.driver = SimpleNamespace(readings={}, xids=deque(), asking_since_s=None)
        self.meter = Meter(
            store, self.clock, lambda: {k: e.use for k, e in self.driver.readings.items()}
        )
        self.table = Allocations(fs=None, runtime=None, meter=self.meter)
        self.gpus = self.table.gpus
        self.gpus.devices[:] = cards
        self.meter.hand_uses = lambda: self.gpus.by_hand
        self.uses = by_hand.HandUses(self.clock, PAUSE_S, store.unix_accounts.owner_of)
        self.guard = GPUGuard(self.table, self.driver, self.uses, directory / "failures")

    async def step(self, seconds, mib=0):
        """Let time pass in which Cleo's program takes so much of the first card."""
        self.driver.readings = {"a/0": reading(mib), "a/1": reading(0)}
        self.guard.look()
        await self.uses.name_owners()
        taken = {"gpu_outages": self.gpus.outages, "gpu_hand_uses": self.gpus.by_hand}
        self.allocator.set_host(without_taken(self.host, HostReport(1, 0, 2**50, 0, 0, 0, **taken)))
        self.settle()
        self._follow_ledger()
        await self.meter.sample()
        self.timers.advance(seconds)

    async def run_by_hand(self, mib):
        for _ in range(2):
            await self.step(2, mib)

    def _follow_ledger(self):
        for key in self.table.live.keys() - self.ledger.allocations.keys():
            self.table.release(key)
        for key in self.ledger.allocations.keys() - self.table.live.keys():
            self.table.hold(self.ledger.allocations[key].held).container = SimpleNamespace(
                is_running=True,
                pid=0,
                cgroup=SimpleNamespace(members=list, oom_kills=int),
                usage=lambda: Usage(cpu_s=0, memory_bytes=0),
            )

    async def seconds(self):
        """Return the GPU-seconds that each owner has held and used."""
        await self.meter.record()
        return {row[0]: tuple(row[1:3]) for row in await self.store.accounting.sums(["user"])}


def reading(mib):
    memory = {CLEO: mib * MIB} if mib else {}
    return Reading(
        use=GPUUse(busy_pct=100 if mib else 0, memory_bytes=CARD_MIB * MIB, memory_used_bytes=0),
        shareable_mib=CARD_MIB,
        memory=memory,
        computing=frozenset(memory),
        busy=dict.fromkeys(memory, 100),
    )


@pytest.fixture
async def site(tmp_path, monkeypatch):
    monkeypatch.setattr(by_hand, "find_process", lambda pid: by_hand.Process(pid, pid, "python"))
    monkeypatch.setattr(by_hand, "name_of_uid", {CLEO: "cleo"}.get)
    store = await Store.open(tmp_path / "state.db", clock=SystemClock(), ballast_bytes=0)
    yield Site(store, tmp_path)
    await store.close()


async def test_a_gpu_stays_hers_through_a_short_pause_and_the_queue_says_so(site):
    await site.run_by_hand(60_000)
    site.submit("both", gpu=["ANY:2"])
    await site.step(PAUSE_S - 10)
    await site.step(20)
    assert "a has 1 of 2 GPUs free, and 1 used by hand by cleo" in site.reason("both")
    await site.step(2)
    assert site.waiting == []


async def test_a_small_use_leaves_the_rest_to_work_that_asks_for_memory(site):
    await site.run_by_hand(400)
    site.submit("whole", gpu=["ANY:2"])
    site.submit("too much", gpu=[f"ANY:2@{CARD_MIB - 400}"])
    site.submit("rest", gpu=[f"ANY:2@{CARD_MIB - 512}"])
    assert site.waiting == ["whole", "too much"]
    await site.run_by_hand(400)
    await site.table.wait_gpus(site.table.held()[0], 0)
    assert not site.gpus.by_hand[0].is_crowding


async def test_the_next_run_finds_the_memory_of_the_last(site):
    await site.run_by_hand(60_000)
    await site.run_by_hand(400)
    site.submit("part", gpu=["ANY:2@1024"])
    await site.step(PAUSE_S, 400)
    assert site.waiting == ["part"]
    await site.step(2, 400)
    assert site.waiting == []


async def test_use_by_hand_counts_toward_her_share(site):
    await site.run_by_hand(60_000)
    for owner in ("bo", "cleo", "ada"):
        site.submit(owner, owner=owner, gpu=WHOLE)
    assert site.waiting == ["ada", "cleo"]


async def test_her_job_is_borrowed_while_she_has_her_share_by_hand(site):
    await site.run_by_hand(60_000)
    site.submit("hers", owner="cleo", gpu=WHOLE, is_preemptible=True)
    await site.step(601, 60_000)
    site.submit("his", owner="bo", gpu=WHOLE)
    assert site.reclaimed == site.containers("hers")


async def test_a_crowded_job_is_not_booked_for_her_load_and_learns_who_she_is(site):
    site.submit("job", owner="ada", gpu=["ANY:2"])
    for _ in range(100):
        await site.step(100, 79 * 1024)
    assert (await site.seconds())["ada"] == pytest.approx((15_000, 0), abs=300)
    assert "cleo's 'python' (pid 1) took 79 GiB" in with_hand_uses("", site.gpus.by_hand)


async def test_the_usage_of_a_day_adds_up_to_the_time_for_which_the_cards_were_held(site):
    step_s = 60
    chance = random.Random(1)
    held_s = 0
    hers_s = 0
    crowded_s = 0
    last_run_s = -PAUSE_S - 1
    is_running = False
    submitted = Counter()
    for now_s in range(0, 86_400, step_s):
        if chance.random() < 0.03:
            is_running = not is_running
        if chance.random() < 0.025:
            owner = chance.choice(["ada", "bo"])
            submitted[owner] += 1
            site.submit(f"{owner}{submitted[owner]}", owner=owner, gpu=WHOLE)
        site.end(*(key for key in sorted(site.ledger.allocations) if chance.random() < 0.02))
        await site.step(step_s, 60_000 if is_running else 0)
        if now_s % 1_800 == 0:
            await site.meter.record()
        cards = {gpu for each in site.table.held() for gpu in each.gpus}
        last_run_s = now_s if is_running else last_run_s
        if "a/0" in cards:
            crowded_s += step_s if is_running else 0
        elif now_s - last_run_s <= PAUSE_S:
            cards.add("a/0")
            hers_s += step_s
        held_s += step_s * len(cards)
    counted = {owner: held for owner, (held, _) in (await site.seconds()).items()}
    assert counted.keys() == {"ada", "bo", "cleo"}
    assert crowded_s > 0.05 * held_s, "counting these hours twice must fail the test"
    assert sum(counted.values()) == pytest.approx(held_s, rel=0.05)
    assert counted["cleo"] == pytest.approx(hers_s + crowded_s / 2, rel=0.05)
