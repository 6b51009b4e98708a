"""Real stores of both engines, whose threads are held in a write."""

import asyncio
import contextlib
import threading

import pytest

from hostd.errors import TimeoutError
from hostd.store import RecordLayer, stalls, store
from hostd.store.raft import core
from tests.integration.store.stores import DEADLINE_S, Stores, until

COMMAND = RecordLayer(at_us=1, key="key", image_id="value")


@pytest.fixture(params=("embedded", "etcd"))
async def stores(request, etcd, tmp_path):
    async with Stores(tmp_path, etcd.config() if request.param == "etcd" else None) as made:
        yield made


@contextlib.contextmanager
def stalled(host):
    disk, over = host.store._disk, threading.Event()
    write = disk._transact
    disk._transact = lambda work: over.wait(DEADLINE_S) and write(work)
    try:
        yield
    finally:
        over.set()


async def test_stalled_leader_learns_of_its_successor_before_its_disk_answers(stores, monkeypatch):
    monkeypatch.setattr(core, "LEADER_STALL_S", 1)
    hosts = await stores.grow(3)
    old = await stores.leader()
    other = next(each for each in hosts if each is not old)
    with stalled(old):
        await other.write("first")
        await until(lambda: old.store.cluster.leader not in ("", old.store.identity))
        await other.write("second")
    assert await old.written() == ["first", "second"]


async def test_command_waits_for_a_stalled_disk_up_to_a_bound(stores, monkeypatch):
    monkeypatch.setattr(store, "WAIT_S", 3)
    [host] = await stores.grow(1)
    with stalled(host):
        patient = asyncio.create_task(host.store.propose(COMMAND))
        await until(lambda: host.store._replica.stalled_s() > 0.5)
        monkeypatch.setattr(stalls, "STALL_WAIT_S", 4)
        with pytest.raises(TimeoutError, match="has not answered for"):
            await host.store.barrier()
        assert not patient.done()
    await patient
    assert await host.read("key") == "value"
