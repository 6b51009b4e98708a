"""The chunks of a blob cross a slow link one after the other, and hosts pass them on."""

import asyncio
import contextlib
import os
import threading

import pytest

from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES
from hostd.peer import bulk, chunk_turns, exchange
from hostd.peer.chunk_turns import ChunkTurns, Turn
from tests.integration.fs.fs_host import until
from tests.support.blob_servers import fetching_store
from tests.unit.peer.hosts_on_loopback import hosts, meet


class Transfer:
    """A transfer whose bytes arrive when the test says so."""

    def __init__(self, turns):
        self.received = 0
        self.has_started = asyncio.Event()
        self.task = asyncio.get_running_loop().create_task(self._run(turns))

    async def _run(self, turns):
        async with turns.take(Turn(CHUNK_BYTES, lambda: self.received)):
            self.has_started.set()
            await asyncio.Event().wait()


@contextlib.asynccontextmanager
async def three_transfers():
    turns = ChunkTurns()
    transfers = [Transfer(turns) for _ in range(3)]
    await transfers[0].has_started.wait()
    try:
        yield transfers
    finally:
        for each in transfers:
            each.task.cancel()
        await asyncio.gather(*(each.task for each in transfers), return_exceptions=True)
    assert turns.users == 0


def started(transfers):
    return [each.has_started.is_set() for each in transfers]


@pytest.fixture
def slow_link(monkeypatch):
    monkeypatch.setattr(chunk_turns, "LEAD_S", 0)
    monkeypatch.setattr(chunk_turns, "STALL_S", 600)


async def test_a_chunk_starts_when_the_one_before_is_about_to_end(slow_link):
    async with three_transfers() as transfers:
        assert started(transfers) == [True, False, False]
        transfers[0].received = CHUNK_BYTES - 1_000
        await asyncio.wait_for(transfers[1].has_started.wait(), 60)
        assert started(transfers) == [True, True, False]


async def test_a_cancelled_chunk_passes_its_turn_on(slow_link):
    async with three_transfers() as transfers:
        transfers[1].task.cancel()
        transfers[0].task.cancel()
        await asyncio.wait_for(transfers[2].has_started.wait(), 60)


async def test_all_start_on_a_fast_link(slow_link, monkeypatch):
    monkeypatch.setattr(chunk_turns, "LEAD_S", 1e6)
    async with three_transfers() as transfers:
        transfers[0].received = CHUNK_BYTES // 8
        await asyncio.wait_for(transfers[2].has_started.wait(), 60)


async def test_a_silent_holder_does_not_hold_up_the_others_for_ever(monkeypatch):
    monkeypatch.setattr(chunk_turns, "STALL_S", 0.01)
    async with three_transfers() as transfers:
        await asyncio.wait_for(transfers[2].has_started.wait(), 60)


async def test_a_host_waits_for_the_chunk_that_another_is_receiving(tmp_path, monkeypatch):
    for name in ("LATECOMERS_S", "SHARERS_S", "ASK_TIMEOUT_S", "FOLLOW_S"):
        monkeypatch.setattr(exchange, name, 60.0)
    monkeypatch.setattr(exchange, "KNOWN_BIG_S", 0.0)
    may_send, send = threading.Event(), bulk._Outgoing.file
    monkeypatch.setattr(bulk._Outgoing, "file", lambda *given: may_send.wait(60) and send(*given))
    async with hosts(tmp_path, 3) as all_hosts:
        owner, first, second = all_hosts
        (cas, _), (_, ahead), (_, behind) = (
            fetching_store(tmp_path / f"cas{number}", each) for number, each in enumerate(all_hosts)
        )
        meet(*all_hosts)
        await until(lambda: all(len(each.connected) == 2 for each in all_hosts))
        name = cas.put_bytes(os.urandom(BIG_BLOB_MIN))
        for fetcher in (ahead, behind):
            await fetcher.chunk_list(name)
        async with asyncio.TaskGroup() as tasks:
            try:
                tasks.create_task(ahead.fetch_chunk(name, 0))
                await until(lambda: owner.bulk_server.shelf._sending_bytes)
                tasks.create_task(behind.fetch_chunk(name, 0))
                await until(lambda: behind.sources[0]._known[name].coming)
                # The owner stays busy, as if with a third reader.
                owner.bulk_server.shelf.sending(CHUNK_BYTES)
            finally:
                may_send.set()
        assert second.host_id not in owner.bulk_server.sent_bytes
        assert first.bulk_server.sent_bytes[second.host_id] >= CHUNK_BYTES
