"""An instance is not settled before the lab has what its containers left."""

import asyncio
from types import SimpleNamespace

from hostd.control.hosts.settling import is_settled
from hostd.model.allocations import HeldAllocation
from hostd.peer.reports import Reporter
from hostd.runtime.allocation import Allocations
from tests.unit.peer.hosts_on_loopback import hosts, meet


async def test_a_guest_is_settled_after_its_last_commit(tmp_path):
    async with hosts(tmp_path, 1, 1) as (leader, guest):
        allocations = Allocations(fs=None, runtime=None)
        reporter = Reporter(tmp_path, allocations=allocations.held)
        reporter.saving = lambda: len(allocations.saving)
        reporter.offer(guest)

        cluster = SimpleNamespace(peers=leader)
        assert not await is_settled(cluster, guest.host_id)
        meet(leader, guest)
        await leader.wait_connected(guest.host_id)
        allocation = allocations.hold(HeldAllocation(id="ta-1", kind="job"))
        assert not await is_settled(cluster, guest.host_id)

        is_committed = asyncio.Event()
        allocation.stack.push_async_callback(is_committed.wait)
        allocation.release()
        closing = asyncio.create_task(allocation.close())
        assert not await is_settled(cluster, guest.host_id)
        assert allocations.held() == []

        is_committed.set()
        await closing
        allocation.release()
        assert await is_settled(cluster, guest.host_id)
