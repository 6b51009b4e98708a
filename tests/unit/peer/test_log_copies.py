"""Logs are copied between hosts over real connections, and read from wherever they are."""

import asyncio
from contextlib import ExitStack, asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from hostd.agent.logs import sender
from hostd.agent.logs.access import LogAccess, Question
from hostd.agent.logs.holder import CopyHolder
from hostd.agent.logs.sender import CopySender
from hostd.runtime.logs.logread import Lines
from hostd.runtime.logs.logstore import LogStore, log_line
from tests.unit.peer.hosts_on_loopback import hosts, meet

NAME, APP = "ct-00000001", "ap-00000001"
LIMIT = 40_000


class Host:
    """The parts of one daemon that deal with logs."""

    def __init__(self, directory, peers, leader, store, stack):
        self.id, self.keep_free_bytes, self.printed = peers.host_id, 0, 0
        cluster = SimpleNamespace(peers=peers, host_id=self.id, is_guest=peers.is_guest)
        cluster.is_alone, cluster.leader, cluster.unwell_hosts = False, lambda: leader, frozenset
        self.logs = LogStore(directory / "logs", bytes_max=LIMIT)
        self.holder = CopyHolder(
            directory, store, bytes_max=LIMIT, keep_free_bytes=lambda: self.keep_free_bytes
        )
        self.sender = CopySender(cluster, self.logs)
        self.access = LogAccess(cluster, self.logs, self.holder, self.sender)
        self.holder.offer(peers)
        self.access.offer(peers)
        stack.callback(self.logs.close)
        stack.callback(self.holder.close)

    def print(self, count, *, name=NAME, width=1):
        if not self.logs.has_writer(name):
            self.logs.begin(name, APP, is_lasting=True)
            self.sender.begin(name)
        for _ in range(count):
            self.printed += 1
            self.logs.append(log_line(name, "stdout", b"x" * width, self.printed), APP)

    async def lines_on(self, other):
        return (await self.access.ask(other.id, Question({NAME: 0}, Lines(count=10**6)))).lines

    async def wait_for_copy_on(self, other):
        async with asyncio.timeout(60):
            while await other.lines_on(other) != await other.lines_on(self):  # noqa: ASYNC110
                await asyncio.sleep(0.01)


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(sender, "TIMEOUT_S", 60)


@asynccontextmanager
async def lab_of(directory, count, guests=0):
    """The first host leads, and the last one runs the attempt ``NAME``."""
    async with hosts(directory, count, guests) as everybody, asyncio.TaskGroup() as tasks:
        store = AsyncMock()
        store.jobs.attempts_among.side_effect = lambda names: [
            SimpleNamespace(container_id=each, host_id=everybody[-1 if each == NAME else 0].host_id)
            for each in names
        ]
        with ExitStack() as stack:
            leader = everybody[0].host_id
            made = [Host(directory / e.host_id, e, leader, store, stack) for e in everybody]
            meet(*everybody)
            for each in everybody[:-1]:
                await everybody[-1].wait_connected(each.host_id)
                await each.wait_connected(everybody[-1].host_id)
            stack.callback(tasks.create_task(made[-1].sender.run()).cancel)
            await asyncio.sleep(0)
            yield made


async def test_a_copy_follows_a_rotating_log_and_is_not_on_the_leader(tmp_path):
    async with lab_of(tmp_path, 3) as (leader, holder, own):
        for count in (1, 300, 60, 30, 30, 2_000, 1):
            own.print(count)
            await own.wait_for_copy_on(holder)
        assert (await holder.lines_on(holder))[-1].at_us == own.printed
        assert holder.holder.written([NAME])[NAME].files.kept_bytes < 1.3 * LIMIT
        assert holder.logs.statistics().bytes == 0
        assert leader.holder.containers() == []


async def test_the_next_host_gets_the_whole_log_when_the_holders_disk_is_short(tmp_path):
    async with lab_of(tmp_path, 3) as (leader, holder, own):
        own.print(10)
        await own.wait_for_copy_on(holder)
        holder.keep_free_bytes = 2**62
        own.print(10)
        await own.wait_for_copy_on(leader)
        assert len(await leader.lines_on(leader)) == 20


@pytest.mark.parametrize("keep_free_bytes", [0, 2**62])
async def test_a_flood_waits_until_the_holder_has_taken_or_refused_it(tmp_path, keep_free_bytes):
    async with lab_of(tmp_path, 2) as (holder, own), asyncio.timeout(60):
        own.print(1, name="ct-first")
        own.print(1, name="ct-quiet")
        await own.sender.finish("ct-first")
        holder.keep_free_bytes = keep_free_bytes
        own.print(200, width=60_000)
        assert own.sender.is_behind(NAME)
        assert not own.sender.is_behind("ct-quiet")
        while own.sender.is_behind(NAME):  # noqa: ASYNC110
            await asyncio.sleep(0.01)


async def test_a_guest_completes_the_copy_of_its_own_log_and_of_no_other(tmp_path):
    async with lab_of(tmp_path, 1, 1) as (holder, guest):
        guest.print(100)
        guest.print(100, name="ct-another")
        await guest.sender.finish(NAME)
        assert len(await holder.lines_on(holder)) == 100
        assert holder.holder.containers() == [NAME]
        assert guest.sender.count_unfinished() == 0
        assert await guest.access.ask(holder.id, Question({NAME: 0})) is None
