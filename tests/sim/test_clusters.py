"""Whole clusters under virtual time, hundreds of stories; ``make sim`` plays thousands."""

from __future__ import annotations

import os

import pytest

from tests.sim.mutants import MUTANTS, Mutant
from tests.sim.world import Mix, ViolationError, World
from tests.support.seeds import first_seed

SEEDS = int(os.environ.get("HOSTD_SIM_SEEDS", "300"))
FIRST = first_seed("HOSTD_SIM_FIRST")
PARTS = 10

QUICKLY_CAUGHT = {
    "log is not synced",
    "votes for a shorter log",
    "a repeated message is taken again",
    "sends again what may still happen",
    "forgets commands of a lost leader",
}
"""Bugs that the first seeds show: they prove in every run that the checks can fail."""


@pytest.mark.slow
@pytest.mark.parametrize(
    "part", [n if n < 2 else pytest.param(n, marks=pytest.mark.long) for n in range(PARTS)]
)
def test_no_story_breaks_an_invariant(part: int) -> None:
    seeds = range(FIRST + part, FIRST + SEEDS, PARTS)
    commands = 0
    for seed in seeds:
        try:
            commands += len(World(seed).run().done)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error
    assert commands > 10 * len(seeds), "these stories were too quiet to prove anything"


def test_same_seed_tells_the_same_story() -> None:
    first, second = World(7).run(), World(7).run()
    assert (first.chosen, first.leaders, first.now) == (second.chosen, second.leaders, second.now)


def test_quiet_cluster_keeps_its_first_leader() -> None:
    quiet = Mix(
        loss=0, twice=0, slow=0, cuts=0, pauses=0, crashes=0, power_cuts=0, changes=0, transfers=0
    )
    world = World(1, quiet).run()
    assert len(world.leaders) == 1
    assert len(world.done) == len([each for each in world.chosen if each.proposal])


@pytest.mark.parametrize(
    "mutant", [each for each in MUTANTS if each.name in QUICKLY_CAUGHT], ids=lambda each: each.name
)
def test_deliberate_bug_is_caught(mutant: Mutant) -> None:
    with mutant.in_force(), pytest.raises((ViolationError, AssertionError)):
        for seed in range(40):
            World(seed, fault=mutant.fault).run()
