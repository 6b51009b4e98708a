"""The durations of tests decide their order, and which of them make test and CI run."""

from types import SimpleNamespace

import pytest

from tests.daemon_process import ROOT
from tests.support import suites

DIGESTS = [f"{number:016x}" for number in range(1_000)]
THIS = "tests/unit/test_suites.py"


@pytest.mark.parametrize(("kind", "budget_s"), suites.SLICE_BUDGETS_S.items())
def test_slices_fit_their_budget_and_give_each_module_that_fits_a_turn(kind, budget_s):
    seconds = suites.durations()[kind]
    slices = [suites.slice_of(digest, seconds, budget_s) for digest in DIGESTS]
    assert all(0 < sum(seconds[module] for module in each) <= budget_s for each in slices)
    assert set.union(*slices) >= {module for module in seconds if seconds[module] <= budget_s / 2}
    assert suites.slice_of(DIGESTS[0], seconds, budget_s) == slices[0]


def test_no_module_that_takes_turns_is_too_slow_for_a_turn():
    assert max(suites.durations()["takes_turns"].values()) <= suites.SLICE_BUDGETS_S["takes_turns"]


@pytest.mark.parametrize(
    ("kind", "rests"), [("ordinary", False), ("takes_turns", False), ("long", True), ("vm", True)]
)
def test_ci_runs_a_new_module_unless_it_is_long(kind, rests):
    assert suites.is_resting("tests/cluster/test_new.py", kind, DIGESTS[0]) == rests


def test_make_test_has_the_quick_unit_tests_and_the_main_paths():
    assert not suites.is_extended("tests/unit/test_new.py")
    assert not suites.is_extended("tests/integration/e2e/test_sandboxes_end_to_end.py")
    assert suites.is_extended("tests/cluster/test_nemesis.py")


def test_every_timed_module_exists():
    modules = {module for seconds in suites.durations().values() for module in seconds}
    assert [each for each in modules if not (ROOT / each).exists()] == [], "run make durations"


def test_the_longest_module_comes_first_and_keeps_its_order(monkeypatch):
    monkeypatch.setattr(suites, "durations", lambda: {"ordinary": {"a": 2, "b": 9}})
    names = ["a::one", "b::two", "b::one", "new::one"]
    items = [SimpleNamespace(nodeid=name, get_closest_marker=lambda _: None) for name in names]
    suites.longest_first(items)
    assert [item.nodeid for item in items] == ["b::two", "b::one", "a::one", "new::one"]


def test_results_replace_only_the_durations_of_their_module_and_kind():
    known = {"ordinary": {THIS: 50, "tests/test_deleted.py": 3}, "long": {THIS: 70}}
    results = [{"test": f"{THIS}::{name}", "kind": "ordinary", "seconds": 2.1} for name in "ab"]
    assert suites.with_results(known, results) == {"ordinary": {THIS: 4}, "long": {THIS: 70}}
