"""The laws of the store hold in random stories of 50 hosts, and a bug in any rule breaks them."""

import inspect
import os
from collections import Counter

import pytest

from hostd.fs.reclaim import rules
from tests.sim.storage_world import World
from tests.support.seeds import first_seed

FIRST = first_seed("HOSTD_SIM_FIRST")
SEEDS = range(FIRST, FIRST + int(os.environ.get("HOSTD_SIM_SEEDS", "200")))
BUGS = {
    "confirms what it is dropping": ("name not in self._leaving and name not", "name not"),
    "relies on a borrowed copy": ("self._borrowed.update(names)", "pass"),
    "drops what it has just taken on": ("name in self._leaving and confirmed", "confirmed"),
    "is content with one copy too few": (
        "confirmed >= required",
        "confirmed >= max(required - 1, 1)",
    ),
    "drops the last borrowed copy": ("required = 1 if", "required = 0 if"),
    "takes every copy for borrowed": (
        "is_last_resort and name in self._borrowed",
        "is_last_resort",
    ),
    "drops a borrowed copy without need": ("is_last_resort and name in", "name in"),
    "collects what is needed": ("if is_needed:", "if False:"),
    "gives no grace period": ("run.began_s - run.grace_s", "run.began_s"),
    "ignores another writer": (" and not is_held", ""),
    "releases the holds of all writers": (".pop(writer, None)", ".clear()"),
    "believes a state from before the replacement": (" < run.began_s and not", " and not"),
    "forgets holds too early": (
        "default=-math.inf) > now_s - HOLD_S",
        "default=-math.inf) > now_s",
    ),
    "never collects": ("            return True\n", "            return False\n"),
}


def tell(seeds, rules_class=rules.DeletionRules):
    events = Counter()
    for seed in seeds:
        try:
            found = World(seed, rules=rules_class).tell()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error
        events.update({key: count for key, count in found.items() if isinstance(key, str)})
    return events


def test_the_laws_hold():
    events = tell(SEEDS)
    print(dict(events))
    kinds = ("evicted", "collected", "repaired", "died in a repair")
    for kind in (*kinds, "acknowledged by others", "passed on"):
        assert events[kind], f"no story has {kind}"


@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_breaks_a_law(bug):
    source, (right, wrong) = inspect.getsource(rules.DeletionRules), BUGS[bug]
    assert source.count(right) == 1
    namespace = dict(vars(rules))
    exec(source.replace(right, wrong), namespace)
    with pytest.raises(AssertionError, match="seed"):
        tell(range(2_000), namespace["DeletionRules"])
