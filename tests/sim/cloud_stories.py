"""Random stories of a lab with pools, each of which ends with its demand or with the lab."""

import contextlib
import math

from msgspec.structs import replace

from hostd import errors
from hostd.model.cloud import LaunchRequest
from hostd.scheduler.request import VolumeUse
from hostd.store.cloud.cloud_spending import DAY_US
from hostd.store.cloud.cloud_state import ChangePool
from tests.sim.cloud_world import NOON_US, World, offers_of, pool_of, require

TICK_S = 15.0
EVENTS = 8
CLEAN_WITHIN_S = 3_000
"""Spare room is kept for 30 min; a launch may take 10, and its absence 5 to prove."""
NEW_MONTH_US = 20_819 * DAY_US
VOLUMES = {"small": 2 << 30, "large": 200 << 30}
MOUNTS = [(), (), (VolumeUse("small"),), (), (VolumeUse("large"),)]
"""The jobs take these in turn."""


def play(seed, *, kill_at=0):
    """One story; raises ViolationError. ``kill_at``: the step at which the leader dies."""
    begin_us = NEW_MONTH_US - 600 * 1_000_000 if seed % 3 == 0 else NOON_US
    world = World(seed, tick_s=TICK_S, begin_us=begin_us, is_like_gce=seed % 2 == 0)
    world.kill_at, world.volumes = kill_at, VOLUMES
    return world.run(_story)


async def _story(world):
    chance = world.chance
    world.faults, world.kills = chance.choice([0.3, 1, 1]), chance.choice([0, 0.005, 0.03])
    world.boot_s = lambda: chance.uniform(20, 280 if chance.random() < 0.1 else 60)
    for name in "pq"[: 1 + (chance.random() < 0.2)]:
        world.put(_pool(chance, name))
    pause_s = chance.choice([60, 120, 120, 300])
    for _ in range(EVENTS):
        _event(world, chance)
        await world.wait(chance.uniform(0, pause_s))
        world.check_money()
    await (_lab_is_gone if chance.random() < 0.4 else _demand_ends)(world)
    world.check_money()


def _pool(chance, name):
    choice = chance.choice
    budget = choice(["budget_day", "budget_month"])
    return pool_of(
        name,
        choice([("small", "gpu"), ("gpu", "large", "small"), ("gpu4", "gpu")]),
        is_spot=chance.random() < 0.3,
        max=choice([1, 2, 3]),
        min=choice([0, 0, 0, 1]),
        spare=choice([0, 0, 0, 1]),
        idle_s=choice([0.0, 60.0, 120.0]),
        lifetime_s=choice([900.0, 3_600.0, 86_400.0]),
        users=choice([(), (), (), ("ada",)]),
        **{"budget_day": None, budget: choice([0.06, 0.27, 0.3, 0.35, 0.6, 2.0, 100.0])},
        **{f"user_{budget}": choice([None, None, None, 0.27, 1.0])},
    )


def _event(world, chance):
    region, pool = world.region, chance.choice(list(world.pools.values()))
    machine = chance.choice(region.running() or [None])
    region.is_down = region.refuses_terminate = False
    kind = chance.choices(list(_WEIGHTS), list(_WEIGHTS.values()))[0]
    try:
        if kind == "jobs" or not world.jobs:
            for _ in range(chance.randint(1, 4)):
                world.submit(
                    chance.choice([20, 200, 2_000]),
                    cpu=chance.choice([1.0, 4.0]),
                    gpus=chance.choice([0, 1, 1]),
                    cloud=chance.choice(["auto", "auto", "only", "never"]),
                    owner=chance.choice(["ada", "bob"]),
                    time_limit_s=chance.choice([2_400.0, 86_400.0]),
                    volumes=MOUNTS[len(world.jobs) % len(MOUNTS)],
                )
        elif kind == "stray":
            stray = region.make(_stray(pool, len(region.machines)))
            stray.is_stray, stray.listed_s = True, 0
        elif kind == "outage":
            setattr(region, chance.choice(["is_down", "refuses_terminate"]), True)
        elif kind == "cut" and machine is not None:
            machine.is_cut_off = not machine.is_cut_off
        elif kind == "pause":
            world.operate(ChangePool, name=pool.name, is_paused=chance.random() < 0.4)
        elif kind == "max":
            world.put(replace(pool, max=chance.choice([0, 1, 3]), min=0))
        elif kind == "remove":
            world.operate(ChangePool, name=pool.name, is_removed=True)
    except (errors.NotFoundError, errors.ConflictError):
        pass  # The pool is removed.


_WEIGHTS = {
    "jobs": 8,
    "none": 6,
    "stray": 1,
    "outage": 2,
    "cut": 1,
    "pause": 1,
    "max": 1,
    "remove": 0.3,
}


def _stray(pool, number):
    """As after a restored backup."""
    fields = {"cluster": "cl-sim", "disk_gib": 100, "firewall": "", "lifetime_s": 900}
    offer = offers_of(pool)[0]
    return LaunchRequest(
        id=f"vm-{number}", pool=pool.name, offer=offer, user_data="- 600", **fields
    )


async def _demand_ends(world):
    world.region.is_down = world.region.refuses_terminate = False
    world.kills = 0
    world.cancel_all()
    for pool in list(world.pools.values()):
        if pool.min or (pool.spare and world.chance.random() < 0.8):
            with contextlib.suppress(errors.NotFoundError, errors.ConflictError):  # It is removed.
                world.put(replace(pool, min=0, spare=0))
    require(await world.wait(CLEAN_WITHIN_S, world.is_clean), "none is left when demand ends")


async def _lab_is_gone(world):
    """Each instance powers off within what was paid for it; an idle one within its short lease."""
    world.is_lab_gone = True
    world.kill_leader(0)
    now_us, rows = world.loop.wall_us(), {each.id: each for each in world.launches()}
    world.cancel_all()
    world.tick_s = 86_400
    await world.wait(2 * 86_400)
    for each in world.region.machines:
        require(each.ending_s < math.inf, "none is left when the lab is gone")
        if (row := rows.get(each.request.id)) is not None:
            off_us = world.begin_us + each.off_s * 1e6
            require(off_us <= max(row.paid_until_us, now_us) + 1, "a lease is paid for")
