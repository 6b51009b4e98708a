"""What happens to a sandbox whose host is away, drained or removed, over the real tables."""

import asyncio
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest

from hostd.allocations import single_attempts
from hostd.allocations.lost_hosts import HostState
from hostd.allocations.single_attempts import SingleAttempts
from hostd.errors import ConnectionError
from hostd.model.allocations import HeldAllocation
from hostd.runtime.patience import Patience
from hostd.store import Sealer, domains, schema
from hostd.store.cloud.guests import Grant
from hostd.store.work.job_records import JobRecords

PATIENCE = Patience(60, 1_800)


class Order(msgspec.Struct):
    pass


class Site:
    """A leader whose store, clock and two hosts the test plays. Each host has one sandbox."""

    def __init__(self, db):
        self.db, self.jobs = db, JobRecords(self)
        self.now_s, self.has_majority, self.woken = 1_000, True, []
        self.hosts = {
            name: HostState(name, True, False, False, PATIENCE.wait_s) for name in ("one", "two")
        }
        self.attempts = SingleAttempts(
            store=self,
            sealer=Sealer("5e" * 32),
            clock=SimpleNamespace(wall_us=lambda: self.now_s * 10**6),
            wakeups=SimpleNamespace(wake=lambda _, host_id: self.woken.append(host_id)),
            host=self.hosts.__getitem__,
        )

    async def rows(self, sql, parameters=()):
        return self.db.execute(sql, tuple(parameters)).fetchall()

    async def propose(self, command):
        if not self.has_majority:
            raise ConnectionError("there is no majority")
        domains.apply(self.db, 1, domains.decode(domains.encode(command)))

    def change(self, **fields):
        self.hosts["one"] = self.hosts["one"]._replace(**fields)

    async def after(self, seconds):
        """Let time pass, run one round of the leader's loop, and return the attempt on host one."""
        self.now_s += seconds
        for _ in range(5):
            await asyncio.sleep(0)
        other = await self.attempts.find("sb-two")
        assert (other.stop, other.outcome) == (None, "running")
        return await self.attempts.find("sb-one")

    def lead(self):
        self.loop = asyncio.create_task(self.attempts.run())

    async def step_down(self):
        self.loop.cancel()
        with pytest.raises(asyncio.CancelledError):
            await self.loop


@pytest.fixture
async def site(monkeypatch):
    monkeypatch.setattr(single_attempts, "CHECK_EVERY_S", 0)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        schema.migrate(db, identity="leader")
        made = Site(db)
        for name in made.hosts:
            held = HeldAllocation(id=f"sb-{name}", kind="sandbox", owner="ada", cpu=1, memory_mib=0)
            await made.attempts.place(
                Grant(held=held, host_id=name, environment="main", images=()), Order()
            )
        made.woken.clear()
        made.lead()
        yield made
        await made.step_down()


@pytest.mark.parametrize(("age_s", "wait_s"), [(10, 300), (700, 700), (86_400, 1_800)])
async def test_a_silent_host_is_waited_for_as_long_as_the_work_had_run_within_bounds(
    site, age_s, wait_s
):
    await site.after(age_s)
    site.change(is_connected=False)
    await site.after(0)
    assert site.attempts.waits_until_us == {"sb-one": (site.now_s + wait_s) * 10**6}
    assert (await site.after(wait_s - 1)).outcome == "running"
    row = await site.after(1)
    assert (row.outcome, row.reason) == ("lost", "its host one did not answer")
    assert row.is_settled
    assert site.attempts.waits_until_us == {}


@pytest.mark.parametrize("event", ["the host is back", "another leader"])
async def test_the_wait_begins_anew(site, event):
    site.change(is_connected=False)
    await site.after(0)
    await site.after(299)
    if event == "another leader":
        await site.step_down()
        site.lead()
    else:
        site.change(is_connected=True)
        await site.after(0)
        assert site.attempts.waits_until_us == {}
        site.change(is_connected=False)
    await site.after(0)
    assert (await site.after(299)).outcome == "running"
    assert (await site.after(1)).outcome == "lost"


async def test_a_drained_host_is_told_once_to_stop_the_attempt(site):
    site.change(is_drained=True)
    await site.after(0)
    row = await site.after(1)
    assert (row.stop, row.stop_reason) == ("interrupted", "its host one is being drained")
    assert (row.outcome, site.woken) == ("running", ["one"])


async def test_a_removed_host_is_not_waited_for(site):
    site.change(is_connected=False, is_removed=True)
    row = await site.after(0)
    assert (row.outcome, row.reason) == ("lost", "its host was removed from the cluster")


async def test_a_host_that_is_declared_lost_is_not_waited_for(site):
    await site.attempts.lose_host("one", "its host was declared lost")
    row = await site.after(0)
    assert (row.outcome, row.reason) == ("lost", "its host was declared lost")


async def test_an_end_that_the_store_refuses_is_written_later_without_a_second_wait(site):
    site.change(is_connected=False)
    await site.after(0)
    site.has_majority = False
    assert (await site.after(300)).outcome == "running"
    site.has_majority = True
    assert (await site.after(0)).outcome == "lost"


@pytest.mark.parametrize(
    ("is_connected", "expected"), [(True, ("cancelled", "running")), (False, (None, "lost"))]
)
async def test_an_abandoned_attempt_is_stopped_or_else_given_up(site, is_connected, expected):
    site.change(is_connected=is_connected)
    site.attempts.abandon("sb-one", "its client has gone")
    row = await site.after(0)
    assert (row.stop, row.outcome) == expected


async def test_a_host_that_waits_for_its_upgrade_keeps_its_attempt(site):
    site.change(is_connected=False, has_other_release=True)
    await site.after(0)
    assert (await site.after(86_400)).outcome == "running"
    site.change(has_other_release=False)  # It restarts as the lab's release.
    assert (await site.after(60)).outcome == "running"
    assert (await site.after(86_400)).outcome == "lost"
