"""What a store promises, whichever engine orders its commands. Each test runs on both."""

from __future__ import annotations

import asyncio
import math

import pytest

from hostd.errors import ConflictError, NotFoundError, PayloadTooLargeError, TimeoutError
from hostd.ids import ImageId
from hostd.store import NameImage, recovery, snapshot
from hostd.store.disk import LOG_ROWS_KEPT, TRUNCATE_EVERY
from hostd.store.keeping import HUNG_LEADER_S, tend_for_one_round, tend_members
from hostd.store.raft import Membership
from hostd.store.store import COMMAND_BYTES_MAX
from tests.integration.store.stores import DEADLINE_S, Stores, until

ENGINES = ("embedded", "etcd")


@pytest.fixture(params=ENGINES)
async def stores(request, etcd, tmp_path):
    config = etcd.config() if request.param == "etcd" else None
    async with Stores(tmp_path, config, proxies=True) as made:
        yield made


async def test_host_alone_answers_rejects_and_keeps_all_over_a_restart(stores):
    [host] = await stores.grow(1)
    assert host.store.cluster.is_leader
    await host.write("kept", "1")
    assert await host.store.images.layer("kept") == "1"
    with pytest.raises(NotFoundError):
        await host.store.propose(NameImage(at_us=1, name="n", image_id=ImageId("im-none")))
    before = host.store.cluster
    await host.close()
    await host.open()
    after = host.store.cluster
    assert (after.is_leader, after.member, after.term > before.term) == (True, before.member, True)
    assert await host.store.images.layer("kept") == "1"


async def test_all_apply_each_command_once_in_one_order_while_the_lead_moves(stores):
    hosts = await stores.grow(3)
    acknowledged, is_over = [], asyncio.Event()

    async def write(number):
        here, there = hosts[number % 3], hosts[(number + 1) % 3]
        while not is_over.is_set() and len(acknowledged) < LOG_ROWS_KEPT // 2:
            await here.write(key := f"{number}-{len(acknowledged)}")
            acknowledged.append(key)
            assert await here.store.images.layer(key) == "x"
            assert await there.read(key) == "x"

    async with asyncio.TaskGroup() as tasks:
        for number in range(6):
            tasks.create_task(write(number))
        await until(lambda: acknowledged)
        for host in hosts[1:]:
            await stores.hand_over(host)
        is_over.set()
    first, *others = [await host.written() for host in hosts]
    assert sorted(first) == sorted(acknowledged)
    assert others == [first, first]


@pytest.mark.long
async def test_largest_command_reaches_all_and_a_larger_one_is_refused(stores):
    first, second, third = await stores.grow(3)
    large = "v" * (COMMAND_BYTES_MAX - 100)
    await asyncio.gather(first.write("1", large), second.write("2", large))
    assert [await third.read(key) == large for key in "12"] == [True, True]
    with pytest.raises(PayloadTooLargeError):
        await second.write("3", large + "v" * 100)


async def test_members_change_one_by_one_and_only_by_the_leader(stores):
    [leader] = await stores.grow(1)
    [learner] = await stores.grow(1, votes=False)
    await learner.write("through a learner")
    view = (await stores.leader()).store.cluster
    alone = Membership(voters=(view.member,))
    for asked, index, new in (
        (learner, view.membership_index, alone),
        (leader, view.membership_index - 1, alone),
        (leader, view.membership_index, Membership(voters=(view.member, "a", "b"))),
    ):
        with pytest.raises(ConflictError):
            await asked.store.change_members(index, new)
    with pytest.raises(ConflictError, match="no other voter"):
        await leader.store.transfer_leadership(learner.store.identity)
    states = await leader.store.member_states()
    assert [each.member for each in states] == [view.member, learner.store.identity]
    assert await tend_members(leader.store, [view.member])
    assert leader.store.cluster.membership == alone


async def test_a_lab_does_not_wait_between_its_second_and_third_voter(stores):
    [leader] = await stores.grow(1)
    learners = await stores.grow(2, votes=False)
    members = [host.store.identity for host in (leader, *learners)]
    async with asyncio.timeout(DEADLINE_S):
        while not all(each.is_well for each in await leader.store.member_states()):
            await leader.write("until both learners have answered")
    await tend_for_one_round(leader.store, members)
    assert set(leader.store.cluster.membership.voters) == set(members)


async def test_a_host_that_has_never_answered_gets_no_vote(stores):
    """After ``hostd recover``, the state still lists the lost hosts."""
    [leader] = await stores.grow(1)
    own = leader.store.identity
    while await tend_members(leader.store, [own, "lost-1", "lost-2"]):
        pass
    assert leader.store.cluster.membership == Membership((own,), ("lost-1", "lost-2"))


@pytest.mark.long
async def test_idle_leader_hands_over_once_a_probe_of_its_disk_hangs(stores):
    members = [host.store.identity for host in await stores.grow(3)]
    old = (await stores.leader()).store
    old.note_disk_delay(HUNG_LEADER_S - 1, at_most_s=math.inf)
    assert not await tend_members(old, members)
    old.note_disk_delay(HUNG_LEADER_S, at_most_s=math.inf)
    async with asyncio.timeout(60):
        while old.cluster.is_leader:  # A successor may still have to catch up.
            await tend_members(old, members)
    assert (await stores.leader()).store is not old


@pytest.mark.long
async def test_leader_that_is_cut_off_changes_nothing_and_reads_nothing_stale(stores):
    hosts = await stores.grow(3)
    old = await stores.leader()
    await old.write("key", "old")
    old.cut()
    with pytest.raises(TimeoutError):
        await old.write("key", "by the deposed", timeout_s=0.5)
    new = await stores.leader()
    await new.write("key", "new")
    with pytest.raises(TimeoutError):
        await old.store.barrier(timeout_s=0.5)
    await until(lambda: not old.store.cluster.is_leader)
    old.heal()  # What it had sent to etcd arrives now.
    await old.write("later")
    assert [await host.read("key") for host in hosts] == ["new"] * 3
    assert [await host.written() for host in hosts] == [["key", "key", "later"]] * 3


@pytest.mark.long
async def test_command_waits_for_the_next_leader_and_happens_once(stores):
    hosts = await stores.grow(3)
    old = await stores.leader()
    others = [host for host in hosts if host is not old]
    old.cut()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(old.write("of the deposed"))
        await others[0].write("of a follower")
        old.heal()
    for host in hosts:
        assert await host.written() == ["of a follower", "of the deposed"]


@pytest.mark.long
async def test_host_that_only_votes_leaves_the_lead_to_another(stores):
    hosts = await stores.grow(3)
    old = await stores.leader()
    modest, other = (host for host in hosts if host is not old)
    modest.store.only_vote()
    await other.store.barrier(timeout_s=DEADLINE_S)
    old.cut()
    assert await stores.leader() is other


@pytest.mark.long
async def test_hosts_that_were_away_or_come_late_get_everything(stores):
    first, _, away = await stores.grow(3)
    await away.close()
    count = LOG_ROWS_KEPT + 2 * TRUNCATE_EVERY
    await asyncio.gather(*(first.write(str(number)) for number in range(count)))
    await away.open()
    for host in (away, *await stores.grow(1)):
        await host.store.barrier(timeout_s=DEADLINE_S)
        assert await host.store._reader.rows("SELECT count(*) FROM layers") == [(count,)]


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("way", ["backup", pytest.param("recover", marks=pytest.mark.long)])
async def test_state_goes_on_as_a_new_cluster_of_either_engine(stores, etcd, tmp_path, way, engine):
    [old] = await stores.grow(1)
    [follower] = await stores.grow(1, votes=False)
    await follower.write("kept")
    async with Stores(tmp_path / "new", etcd.config() if engine == "etcd" else None) as moved:
        new = moved.new()
        if way == "backup":
            snapshot.copy_state(follower.path, tmp_path / "copy")
            recovery.restore(tmp_path / "copy", new.path)
        else:
            await follower.close()
            recovery.recover(follower.path)
            new.path = follower.path
        await new.open()
        [joined] = await moved.grow(1, votes=False)
        await joined.write("new")
        await old.write("old")
        assert await new.written() == ["kept", "new"]
        assert await old.written() == ["kept", "old"]
