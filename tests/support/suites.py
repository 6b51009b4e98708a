"""Decides by measured durations in which order modules run, and which of them CI runs.

Run this module to take the durations from the recorded results. docs/internals/long-tests.md
describes the suites.
"""

import json
import random
from collections import Counter
from functools import cache

from tests.daemon_process import ROOT
from tests.support.resume.content import DURATIONS
from tests.support.resume.journal import Journal

QUICK_MODULE_S = 12
"""``make test`` leaves slower modules of unit tests to ``make test-extended``."""
SLICE_BUDGETS_S = {"long": 350, "takes_turns": 400}
"""CI runs tests with each of these marks for this long in total, divided among its workers."""
ORDINARY = "ordinary"


def kind_of(item):
    marks = (name for name in ("vm", *SLICE_BUDGETS_S) if item.get_closest_marker(name))
    return next(marks, ORDINARY)


@cache
def durations():
    """Return the seconds of each module's tests, for each kind of test."""
    return json.loads((ROOT / DURATIONS).read_text())


@cache
def is_extended(module):
    """Return whether ``make test`` leaves a module out. This does not import the module."""
    if module.startswith("tests/unit/"):
        return durations()[ORDINARY].get(module, 0) > QUICK_MODULE_S
    return (ROOT / module).is_file() and "mark.main_path" not in (ROOT / module).read_text()


def slice_of(digest, seconds, budget_s):
    """Return modules that fit into the budget together. A digest always gets the same ones."""
    modules = sorted(seconds)
    random.Random(digest).shuffle(modules)
    chosen = set()
    for module in modules:
        if seconds[module] <= budget_s:
            chosen.add(module)
            budget_s -= seconds[module]
    return chosen


@cache
def is_resting(module, kind, digest):
    """Return whether CI leaves out a module's tests of one kind, on the product with this digest."""
    if kind not in SLICE_BUDGETS_S:
        return kind != ORDINARY
    seconds = durations()[kind]
    if module not in seconds:
        return kind == "long"  # A long test that nobody has timed might take an hour.
    return module not in slice_of(digest, seconds, SLICE_BUDGETS_S[kind])


def seconds_of_modules(items):
    """Return the duration of each module's selected kinds of tests."""
    seconds = Counter()
    for module, kind in {(module_of(item), kind_of(item)) for item in items}:
        unknown_s = 1 if kind == ORDINARY else 600
        seconds[module] += durations().get(kind, {}).get(module, unknown_s)
    return seconds


def longest_first(items):
    seconds = seconds_of_modules(items)
    items.sort(key=lambda item: (-seconds[module_of(item)], module_of(item)))


def module_of(item):
    return item.nodeid.partition("::")[0]


def with_results(known, results):
    """Return the durations, with those of the modules that have results replaced."""
    measured = {kind: Counter() for kind in known}
    for result in results:
        if result.get("kind") in measured:
            measured[result["kind"]][result["test"].partition("::")[0]] += result["seconds"]
    return {
        kind: {
            module: max(1, round(seconds))
            for module, seconds in sorted({**known[kind], **measured[kind]}.items())
            if (ROOT / module).exists()
        }
        for kind in known
    }


if __name__ == "__main__":
    updated = with_results(durations(), Journal(ROOT).latest_passes().values())
    (ROOT / DURATIONS).write_text(json.dumps(updated, indent=1) + "\n")
