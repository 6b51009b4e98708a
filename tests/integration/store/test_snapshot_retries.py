"""The leader copies its state only for a member that can take the copy."""

import asyncio

import pytest

from hostd.errors import StorageFullError
from hostd.store import replica, snapshot
from hostd.store import store as store_module
from tests.integration.store.stores import Stores, until


def calls_of(owner, name, monkeypatch):
    calls, real = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *given: calls.append(given) or real(*given))
    return calls


@pytest.fixture
async def hosts(tmp_path, monkeypatch):
    """The second host is off, and lacks more than the leader's log has."""
    monkeypatch.setattr(store_module, "SNAPSHOT_RETRY_S", 0.01)
    monkeypatch.setattr(replica, "LOG_ROWS_KEPT", 5)
    monkeypatch.setattr(replica, "LOG_ROWS_MAX", 5)
    async with Stores(tmp_path, None) as stores:
        leader, away = await stores.grow(2, votes=False)
        await away.close()
        requests = calls_of(leader.store, "snapshot_wanted", monkeypatch)
        async with asyncio.timeout(300):
            while not requests:
                await asyncio.gather(*(leader.write(f"key{number}") for number in range(50)))
        yield leader, away, requests


async def test_a_host_that_is_off_costs_no_copy_and_gets_one_at_its_return(hosts, monkeypatch):
    leader, away, requests = hosts
    copies = calls_of(snapshot, "copy_state", monkeypatch)
    requests.clear()
    await until(lambda: len(requests) > 5)
    assert copies == []
    await leader.write("last")
    await away.open()
    await away.store.barrier(timeout_s=120)
    assert await away.store.images.layer("last") is not None


async def test_a_host_that_refuses_a_copy_gets_the_next_only_after_a_pause(hosts, monkeypatch):
    async def refuse(*_):
        raise StorageFullError("no space for a copy of the state")

    _, away, requests = hosts
    copies = calls_of(snapshot, "copy_state", monkeypatch)
    monkeypatch.setattr(store_module.Store, "receive_snapshot", refuse)
    monkeypatch.setattr(store_module, "backoff_s", lambda *_: 3_600)
    await away.open()
    await until(lambda: copies)
    requests.clear()
    await until(lambda: len(requests) > 5)
    assert len(copies) == 1
