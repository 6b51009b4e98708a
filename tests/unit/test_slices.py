"""The slice of the long tests that CI runs."""

import pytest

from tests.daemon_process import ROOT
from tests.support.slices import BUDGET_S, POOL, TAKING_TURNS, resting, slice_of

COMMITS = [f"{number:040x}" for number in range(200)]


def test_commit_always_gets_the_same_slice():
    assert [slice_of(each) for each in COMMITS] == [slice_of(each) for each in COMMITS]


def test_every_slice_fits_into_the_budget():
    for commit in COMMITS:
        assert 0 < sum(POOL[module] for module in slice_of(commit)) <= BUDGET_S


def test_every_module_gets_its_turn():
    assert {module for commit in COMMITS for module in slice_of(commit)} == set(POOL)


@pytest.mark.parametrize("module", POOL)
def test_module_of_the_pool_has_long_tests(module):
    assert "mark.long" in (ROOT / module).read_text()


def test_no_module_rests_on_every_commit():
    assert set.intersection(*(set(resting(commit)) for commit in COMMITS)) == set()


def test_modules_that_take_turns_exist():
    assert [module for module in TAKING_TURNS if not (ROOT / module).exists()] == []
