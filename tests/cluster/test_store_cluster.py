"""Real processes: killed, stopped, wiped and started again under load."""

from __future__ import annotations

import asyncio
import contextlib
import random
import signal
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.processes import Cluster, Process, RefusedError, cluster, until
from tests.cluster.register_history import Operation, why_not_linearizable
from tests.etcd import Etcd

pytestmark = pytest.mark.cluster

KEYS = 4
CLIENTS = 8


@pytest.fixture
def folder() -> Iterator[Path]:
    """Short: the path of a Unix socket has 107 characters at most."""
    with tempfile.TemporaryDirectory(prefix="hostd-store-") as path:
        yield Path(path)


@pytest.fixture(params=["embedded", pytest.param("etcd", marks=pytest.mark.long)])
def etcd(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """Its URL; empty for the embedded engine."""
    if request.param == "embedded":
        yield ""
    else:
        with Etcd(tmp_path) as running:
            yield running.members[0].url


class Client:
    """Writes and reads registers through any member, and notes what it saw."""

    def __init__(self, members: list[Process], number: int) -> None:
        self.members, self.number = members, number
        self.chance = random.Random(number)
        self.history: dict[str, list[Operation]] = {f"k{n}": [] for n in range(KEYS)}

    async def run(self, stop: asyncio.Event) -> None:
        count = 0
        while not stop.is_set():
            count += 1
            member = self.chance.choice(self.members)
            key = self.chance.choice(list(self.history))
            value = f"{self.number}-{count}"
            is_write = self.chance.random() < 0.5
            start, end = time.monotonic(), float("inf")
            try:
                if is_write:
                    await member.ask("write", key=key, value=value, wait_s=3)
                else:
                    value = await member.ask("read", key=key, wait_s=3)
                end = time.monotonic()
            except (RefusedError, OSError):
                await asyncio.sleep(0.05)
                if not is_write:
                    continue
            self.history[key].append(Operation(value, start, end, is_write))


async def hurt(made: Cluster, seconds: float) -> int:
    """Kill or stop any minority of the members, or depose the leader; how often."""
    chance, faults, end = random.Random(1), 0, time.monotonic() + seconds
    while time.monotonic() < end or faults < 3:
        leader = await made.leader()
        others = [each for each in made.members if each is not leader]
        few = chance.sample(others, len(made.members) // 2 - 1)
        victims = [*few, chance.choice([leader, *(each for each in others if each not in few)])]
        match faults % 3:
            case 0:
                for victim in victims:
                    await victim.kill()
                await asyncio.sleep(chance.uniform(0, 1.5))
                await asyncio.gather(*(victim.start() for victim in victims))
            case 1:
                for victim in victims:
                    victim.signal(signal.SIGSTOP)
                await asyncio.sleep(chance.uniform(0.5, 2))
                for victim in victims:
                    victim.signal(signal.SIGCONT)
            case _:
                with contextlib.suppress(RefusedError, OSError):
                    await leader.ask("transfer", wait_s=5)
        faults += 1
    return faults


async def same_count_everywhere(members: list[Process], least: int) -> None:
    async def is_so() -> bool:
        counts = {await each.ask("count") for each in members}
        return len(counts) == 1 and min(counts) >= least

    await until(is_so)


@pytest.mark.long
async def test_history_is_linearizable_while_any_two_of_five_die(folder: Path, etcd: str) -> None:
    async with cluster(folder, 5, etcd) as made:
        clients = [Client(made.members, number) for number in range(CLIENTS)]
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for client in clients:
                tasks.create_task(client.run(stop))
            faults = await hurt(made, 12)
            stop.set()
        assert faults >= 3
        for key in clients[0].history:
            history = [each for client in clients for each in client.history[key]]
            assert sum(each.end < float("inf") for each in history) > 10
            assert why_not_linearizable(history) is None, key


async def test_nothing_is_lost_when_all_die_and_a_disk_is_wiped(folder: Path, etcd: str) -> None:
    async with cluster(folder, 3, etcd) as made:
        first = made.members[0]
        written = 0

        async def fill(worker: int) -> None:
            nonlocal written
            for number in range(110):
                await first.ask("write", key=f"{worker}-{number}", value="x")
                written += 1

        # More than the log keeps: a wiped member needs a copy of the state.
        await asyncio.gather(*(fill(worker) for worker in range(64)))
        for member in made.members:
            member.signal(signal.SIGKILL)
        for member in made.members:
            await member.kill()
        await asyncio.gather(*(member.start() for member in made.members))
        await same_count_everywhere(made.members, written)

        wiped = made.members[2]
        old = (await wiped.ask("status"))["member"]
        await wiped.kill()
        wiped.wipe()
        await made.change(
            lambda voters, learners: ([each for each in voters if each != old], learners)
        )
        await wiped.start(joins=True)
        await made.admit(wiped)
        await same_count_everywhere(made.members, written)
        view = await wiped.ask("status")
        assert view["member"] != old
        assert view["log_first"] > 1
