"""The last entry of a release, and replicas that were migrated at different places of the log."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from hostd.errors import TimeoutError, VersionMismatchError
from hostd.store import RecordLayer
from hostd.store.engine.switch import BeginSwitch
from tests.integration.store.stores import DEADLINE_S, Stores, until
from tests.support.upgrading_lab import tables_of

SWITCH = BeginSwitch(at_us=7, version="9.9.9", digest="blake3:" + "a" * 64)


@pytest.fixture(params=("embedded", "etcd"))
async def stores(request, etcd, tmp_path):
    config = etcd.config() if request.param == "etcd" else None
    async with Stores(tmp_path, config) as made:
        yield made


async def restart(*hosts):
    await asyncio.gather(*(host.close() for host in hosts))
    await asyncio.gather(*(host.open() for host in hosts))


@pytest.mark.parametrize("count", [1, 3])
async def test_nothing_changes_between_the_last_entry_and_the_restart(stores, count):
    hosts = await stores.grow(count)
    await hosts[-1].write("before")
    late = RecordLayer(at_us=1, key="late", image_id="x")
    outcomes = await asyncio.gather(
        hosts[-1].store.propose(SWITCH, timeout_s=DEADLINE_S),
        hosts[-1].store.propose(late, timeout_s=2),
        return_exceptions=True,
    )
    assert outcomes[0] is None
    assert isinstance(outcomes[1], TimeoutError)
    async with asyncio.timeout(DEADLINE_S):
        assert [await host.store.wait_switch() for host in hosts] == [SWITCH] * count

    await restart(*hosts)
    assert not any(host.store.is_switching for host in hosts)
    await hosts[-1].write("after")
    for host in hosts:
        assert [await host.read(key) for key in ("before", "late", "after")] == ["x", None, "x"]


def migrate_by_hand(host, result):
    """Do to a closed host what a migration would, whose result depends on its place in the log."""
    with closing(sqlite3.connect(host.path, isolation_level=None)) as db:
        db.execute("UPDATE layers SET image_id = ? WHERE key = 'migrated'", (result,))
        db.execute("UPDATE meta SET migrated_at = applied")


async def wait_until_equal(hosts):
    await until(lambda: all(tables_of(each.path) == tables_of(hosts[0].path) for each in hosts))


async def migrate(hosts, result):
    for host in hosts:
        await host.store.barrier(timeout_s=DEADLINE_S)
    await asyncio.gather(*(host.close() for host in hosts))
    for host in hosts:
        migrate_by_hand(host, result)


async def test_a_member_that_was_migrated_elsewhere_takes_the_leaders_state(stores):
    hosts = leader, other, odd = await stores.grow(3)
    await leader.write("migrated")
    await migrate([leader], "usual")
    await leader.open()
    await stores.hand_over(leader)
    await wait_until_equal(hosts)

    await leader.write("moves the place")
    await migrate([odd], "odd")
    await leader.write("missed")
    await odd.open()
    for number in range(50):  # These pass the copy of the state on its way.
        await other.write(f"meanwhile-{number}")
    await wait_until_equal(hosts)
    assert await odd.read("migrated") == await leader.read("migrated")
    assert await odd.read("migrated") != "odd"
    await restart(odd)
    await odd.write("afterwards")
    await wait_until_equal(hosts)


async def test_a_new_member_gets_a_migrated_state_and_none_of_the_older_commands(stores):
    [first] = await stores.grow(1)
    for key in ("migrated", "last"):
        await first.write(key)
    await migrate([first], "usual")
    await first.open()
    [second] = await stores.grow(1, votes=False)
    assert await second.read("migrated") == "usual"


async def test_with_etcd_a_host_of_an_older_schema_neither_follows_nor_leads(
    etcd, tmp_path, monkeypatch
):
    async with Stores(tmp_path, etcd.config()) as stores:
        leader, behind = await stores.grow(2)
        await behind.close()
        with monkeypatch.context() as patch:
            patch.setattr("hostd.store.etcd.keys.SCHEMA_VERSION", 1_000)
            await leader.write("of a later release")
            await leader.close()
        await behind.open()
        assert isinstance(await until(lambda: behind.store.problem), VersionMismatchError)
        assert await behind.store.images.layer("of a later release") is None
        assert not behind.store.cluster.is_leader
