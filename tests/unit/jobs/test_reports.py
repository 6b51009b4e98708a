"""A host's reports on its attempts, with and without a leader."""

import asyncio

import pytest

from hostd.agent.reports import Reports
from hostd.errors import TimeoutError
from hostd.store.work.jobs import AttemptEnd
from tests.fakes.virtual_clock import VirtualClock

pytestmark = pytest.mark.anyio


class Store:
    def __init__(self, *, has_leader):
        self.has_leader, self.commands = has_leader, []

    async def propose(self, command, *, timeout_s):
        if not self.has_leader:
            raise TimeoutError("no leader")
        self.commands.append(command)


async def test_an_end_that_no_leader_took_is_reported_by_the_next_daemon(tmp_path):
    path, end = tmp_path / "job-ends", AttemptEnd("ct-1", 9, "succeeded", exit_status=0)
    first = Reports(Store(has_leader=False), VirtualClock(), path, lambda: None)
    running = asyncio.ensure_future(first.run())
    first.begun("ct-1", 5)
    first.files("ct-1", "im-1")
    await first.end(end)
    running.cancel()

    store = Store(has_leader=True)
    second = Reports(store, VirtualClock(), path, lambda: None)
    assert (second.ended, second.layers) == ({"ct-1"}, {"im-1"})
    running = asyncio.ensure_future(second.run())
    await second.end(AttemptEnd("ct-2", 9, "failed"))
    running.cancel()
    [command] = store.commands
    assert (command.begun, command.files) == ((("ct-1", 5),), (("ct-1", "im-1"),))
    assert (command.ends[0], len(command.ends)) == (end, 2)
    assert not Reports(store, VirtualClock(), path, lambda: None).ended


async def test_an_end_waits_for_the_last_commit_of_its_volumes_and_others_do_not(tmp_path):
    store, committing, stored = Store(has_leader=True), {"ct-1"}, asyncio.Event()

    async def released(ends):
        return [each for each in ends if each.container_id not in committing]

    reports = Reports(store, VirtualClock(), tmp_path / "ends", stored.set, released)
    running = asyncio.ensure_future(reports.run())
    for name in ("ct-1", "ct-2"):
        await reports.end(AttemptEnd(name, 9, "interrupted"))
    assert reports.ended == {"ct-1"}
    stored.clear()
    committing.clear()
    await stored.wait()
    running.cancel()
    ends = [[end.container_id for end in each.ends] for each in store.commands]
    assert ends == [["ct-2"], ["ct-1"]]
