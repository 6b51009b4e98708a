"""No instance is leaked and no budget exceeded, in random stories; ``make sim-cloud`` plays more."""

import itertools
import math
import os
from unittest import mock

import pytest
from msgspec.structs import replace

from hostd.cloud.controller import cloud_controller, cloud_launches, cloud_leases, cloud_listing
from hostd.scheduler.burst import Burst
from hostd.store.cloud import cloud_state as cloud
from tests.sim.cloud_stories import play
from tests.sim.cloud_world import ViolationError
from tests.support.seeds import first_seed

SEEDS = int(os.environ.get("HOSTD_SIM_SEEDS", "300"))
FIRST = first_seed("HOSTD_SIM_FIRST")
PARTS = 6
KILLED = int(os.environ.get("HOSTD_SIM_KILLED", "1"))
"""Stories that are played once for each of their steps."""


def long_but_first(count):
    return [pytest.param(n, marks=[pytest.mark.long] if n else []) for n in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("part", long_but_first(PARTS))
def test_no_story_breaks_a_law(part):
    seeds, instances = range(FIRST + part * SEEDS // PARTS, FIRST + (part + 1) * SEEDS // PARTS), 0
    for seed in seeds:
        try:
            instances += len(play(seed).region.machines)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error
    assert instances > len(seeds), "these stories were too quiet to prove anything"


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("number", range(KILLED))
def test_no_law_breaks_whichever_step_of_a_story_kills_the_leader(number):
    worlds = ((seed, play(seed)) for seed in range(FIRST + 20 * number, FIRST + 20 * number + 20))
    seed, world = next(each for each in worlds if len(each[1].region.machines) > 1)
    for step in range(1, world.steps + 1):
        try:
            play(seed, kill_at=step)
        except Exception as error:
            raise AssertionError(f"seed {seed}, step {step}: {error}") from error


_zones = itertools.count()


def _in_another_zone(request, **fields):
    return replace(request, offer=replace(request.offer, zone=f"z{next(_zones)}"), **fields)


_refused = cloud_launches.Launches._refused


async def _nothing(*_):
    pass


BUGS = {
    "a repetition goes to another zone": (cloud_launches, "replace", _in_another_zone),
    "a refused repetition proves that nothing was made": (
        cloud_launches.Launches,
        "_refused",
        lambda self, row, error: _refused(self, replace(row, open_calls=0), error),
    ),
    "not listed yet is taken for gone": (cloud_listing, "UNLISTED_US", 0),
    "instances without a row are left": (cloud_listing.Listings, "_collect", _nothing),
    "terminating is tried once": (cloud_controller, "TERMINATE_S", math.inf),
    "budgets are not checked for leases": (
        cloud,
        "affordable_until_us",
        lambda *given: given[-1][1],
    ),
    "a lease is longer than what was reserved": (cloud_leases, "MARGIN_US", -60_000_000),
    "the boot is not reserved": (cloud_launches, "POWER_ON_S", 0),
    "idle instances stay": (Burst, "_drain_idle", lambda *_: None),
}


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS)
def test_the_laws_catch_a_deliberate_bug(bug):
    with mock.patch.object(*BUGS[bug]), pytest.raises(ViolationError):
        for seed in range(1_000):
            play(seed)
