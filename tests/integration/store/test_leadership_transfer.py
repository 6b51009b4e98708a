"""The leadership moves on request although a voter is starting, dead or slow. On both engines."""

import asyncio
import time

import pytest

from hostd.errors import ConflictError, TimeoutError
from hostd.store import replica
from hostd.store.raft import TakeOver
from tests.integration.store.stores import Stores, until


@pytest.fixture(params=("embedded", "etcd"))
async def stores(request, etcd, tmp_path):
    config = etcd.config() if request.param == "etcd" else None
    async with Stores(tmp_path, config) as made:
        yield made
        for host in made.hosts:
            host.store.stand()


@pytest.fixture
async def voters(stores):
    """Return the leader and two followers with the whole log, which only vote as yet."""
    hosts = await stores.grow(3)
    for follower in hosts[1:]:
        follower.store.only_vote()
    await stores.hand_over(hosts[0])
    for host in hosts:
        await host.read("anything")
    return hosts


def offers_of(leader, monkeypatch):
    """Return a list that gets each member whom the leader asks to take over."""
    offers = []
    send = leader.send

    def note(member, frame):
        *_, message = replica._decoder.decode(frame)
        if isinstance(message, TakeOver):
            offers.append(member)
        send(member, frame)

    monkeypatch.setattr(leader, "send", note)
    return offers


async def test_voter_that_is_still_starting_is_passed_over(voters, monkeypatch):
    leader, *followers = voters
    offers = offers_of(leader, monkeypatch)
    transfer = asyncio.create_task(leader.store.transfer_leadership())
    await until(lambda: offers)
    [other] = [each for each in followers if each.store.identity != offers[0]]
    other.store.stand()
    await transfer
    assert leader.store.cluster.leader == other.store.identity


async def test_voter_that_has_just_died_is_passed_over(voters):
    leader, dead, other = voters
    dead.cut()
    other.store.stand()
    await leader.store.transfer_leadership()
    assert leader.store.cluster.leader == other.store.identity


async def test_writes_go_on_while_the_named_voter_is_awaited(voters, monkeypatch):
    leader, starting, other = voters
    offers = offers_of(leader, monkeypatch)
    transfer = asyncio.create_task(leader.store.transfer_leadership(starting.store.identity))
    await until(lambda: offers)
    await other.write("after the first offer has expired")
    starting.store.stand()
    await transfer
    assert leader.store.cluster.leader == starting.store.identity


@pytest.mark.parametrize("stores", ["embedded"], indirect=True)
async def test_voter_with_a_slow_disk_takes_over_under_steady_writes(voters, monkeypatch):
    leader, slow, _ = voters
    store = slow.store._disk.store

    def store_slowly(ready):
        if ready.entries and ready.vote != slow.store.identity:
            time.sleep(0.6)  # This is longer than the first offer lasts.
        return store(ready)

    async def write_steadily():
        while True:
            await leader.write("more")
            await asyncio.sleep(0.05)

    monkeypatch.setattr(slow.store._disk, "store", store_slowly)
    await leader.write("first")
    slow.store.stand()
    async with asyncio.TaskGroup() as tasks:
        writer = tasks.create_task(write_steadily())
        await leader.store.transfer_leadership(slow.store.identity)
        assert leader.store.cluster.leader == slow.store.identity
        writer.cancel()


async def test_two_requests_at_once_both_succeed(voters):
    leader, successor, _ = voters
    successor.store.stand()
    name = successor.store.identity
    await asyncio.gather(*(leader.store.transfer_leadership(name) for _ in range(2)))
    assert leader.store.cluster.leader == name


async def test_error_names_the_voter_that_does_not_answer(voters, monkeypatch):
    leader, dead, _ = voters
    dead.cut()
    monkeypatch.setattr(replica, "SILENT_S", 0)
    with pytest.raises(TimeoutError, match=f"{dead.store.identity} has not answered for"):
        await leader.store.transfer_leadership(dead.store.identity, timeout_s=1)


async def test_host_alone_says_that_it_has_no_successor(stores):
    [host] = await stores.grow(1)
    with pytest.raises(ConflictError, match="the cluster has no other voter"):
        await host.store.transfer_leadership()
