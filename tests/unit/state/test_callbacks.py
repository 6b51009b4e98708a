"""Webhooks are given up in the end, and go nowhere that containers cannot go."""

import asyncio
from types import SimpleNamespace

import pytest

from hostd.clock import SystemClock
from hostd.control.notify import callbacks
from hostd.control.notify.webhook import is_allowed
from hostd.store import Store
from hostd.store.callbacks import Callback
from hostd.store.calls import ChangeCalls, Ending, ExpireCalls, NewCall
from tests.state_host import with_parts


@pytest.mark.parametrize(
    "address",
    ["127.0.0.1", "0.0.0.0", "10.2.0.1", "169.254.169.254", "100.64.0.1", "224.0.0.1", "::1",
     "::ffff:127.0.0.1", "2130706433", "127.1", "9.0.0.1"],
)  # fmt: skip
def test_private_addresses_and_hosts_are_closed(address):
    assert not is_allowed(address, "10.1.0.0/16", {"9.0.0.1"})


@pytest.mark.parametrize("address", ["9.0.0.2", "10.1.2.3"])
def test_public_and_opened_addresses_are_allowed(address):
    assert is_allowed(address, "10.1.0.0/16, 10.3.0.1", {"9.0.0.1"})


async def test_callback_is_due_from_the_end_of_its_call_for_eight_attempts(tmp_path):
    store = await Store.open(tmp_path / "state.db", clock=SystemClock(), ballast_bytes=0)
    days = SimpleNamespace(wall_us=iter(range(1, 2**62, 86_400_000_000)).__next__)
    call = NewCall("fc-1", "ap-1", "fu-1", "f", callback=Callback("http://127.0.0.1", ()))
    try:
        await store.propose(ChangeCalls(at_us=1, calls=(call, call)))
        assert await store.callbacks.due(2**62, limit=1) == []
        await store.propose(ChangeCalls(at_us=1, endings=(Ending("fc-1", {}),)))
        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            work = tasks.create_task(
                with_parts(callbacks.Callbacks, store=store, clock=days).deliver()
            )
            while (row := await store.callbacks.find("fc-1")).state == "pending":
                pass
            work.cancel()
        assert (row.state, row.attempts) == ("failed", 8)
        await store.propose(ExpireCalls(at_us=2, results_before_us=2, calls_before_us=2))
        assert await store.callbacks.find("fc-1") is None
    finally:
        await store.close()
