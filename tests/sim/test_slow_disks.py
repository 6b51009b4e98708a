"""Elections while disks are slow, under virtual time."""

import statistics

import pytest

from tests.sim.world import Mix, World

SECOND = 1_000


def led_world(seed=1):
    """Return a quiet cluster of three connected members with a steady load, and its leader."""
    world = World(seed, Mix(loss=0, twice=0, slow=0))
    for member in world.members.values():
        member.core.connected = frozenset(world.members)
    world.repeat(2, world.submit)
    world.run_until(4 * SECOND)
    [leader] = world.leaders.values()
    return world, world.members[leader]


def seconds_to_next_leader(world, limit_s):
    began = world.now
    assert world.run_until(began + limit_s * SECOND, lambda: len(world.leaders) > 1)
    return (world.now - began) / SECOND


def crash(world, leader):
    leader.stop(is_power_cut=False)
    for member in world.members.values():
        member.core.connected -= {leader.name}


@pytest.mark.parametrize(
    ("who", "sync_s"),
    [("leader", 2), ("leader", 10), ("followers", 10), ("followers", 70), ("all", 2), ("all", 70)],
)
def test_slow_syncs_cause_no_election(who, sync_s):
    world, leader = led_world()
    for member in world.members.values():
        if who in ("all", "leader" if member is leader else "followers"):
            member.sync_ms = sync_s * SECOND
    before = len(world.done)
    world.run_until(world.now + 5 * sync_s * SECOND)
    assert [member.core.leader for member in world.members.values()] == [leader.name] * 3
    assert len(world.leaders) == 1
    assert len(world.done) > before


def test_leader_that_stays_stalled_is_replaced():
    world, leader = led_world()
    leader.sync_ms = 70 * SECOND
    assert 15 < seconds_to_next_leader(world, 60) < 25


def test_busy_followers_acknowledge_nothing():
    world, leader = led_world()
    for member in world.members.values():
        if member is not leader:
            member.sync_ms = 70 * SECOND
    logged = leader.core.log.last
    world.run_until(world.now + 60 * SECOND)
    assert leader.core.commit <= logged < leader.core.log.last


@pytest.mark.parametrize("sync_s", [2, 10])
@pytest.mark.parametrize("seed", range(5))
def test_lab_that_is_slow_everywhere_elects_a_leader(seed, sync_s):
    world, leader = led_world(seed)
    for member in world.members.values():
        member.sync_ms = sync_s * SECOND
    crash(world, leader)
    assert seconds_to_next_leader(world, 600) < 10 * sync_s


@pytest.mark.parametrize(("fault", "least_s", "most_s"), [("crash", 0, 1), ("silence", 3, 5)])
def test_median_time_to_replace_a_leader(fault, least_s, most_s):
    times = []
    for seed in range(9):
        world, leader = led_world(seed)
        if fault == "crash":
            crash(world, leader)
        else:
            leader.is_paused = True
        times.append(seconds_to_next_leader(world, 30))
    assert least_s < statistics.median(times) < most_s


@pytest.mark.parametrize("seed", range(5))
def test_unwell_member_lets_another_lead(seed):
    world, leader = led_world(seed)
    unwell, well = (each for each in world.members.values() if each is not leader)
    unwell.core.is_unwell = True
    assert world.run_until(world.now + 10 * SECOND, world.is_settled)
    crash(world, leader)
    seconds_to_next_leader(world, 30)
    assert list(world.leaders.values())[-1] == well.name
