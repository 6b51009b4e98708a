"""A submission behind many different requests costs no more, and starts what a pass would start."""

import random
import sys

import pytest

from hostd.scheduler import loop
from tests.fakes.unlike_hosts import A100, UnlikeHosts, host


def lab_with_queue(count):
    """Return a host whose GPU is taken, and for which so many requests of different sizes wait."""
    lab = UnlikeHosts(host("one", A100))
    lab.submit("first", cpu=4, gpu=["ANY:1"], time_limit_s=3_600)
    for number in range(count):
        owner, size = f"user{number % 3}", {"memory_mib": number + 1, "gpu": ["ANY:1"]}
        lab.allocator.submit(lab.request(f"old{number}", owner=owner, **size), lab.take)
    lab.timers.advance(5)
    return lab


def calls_of_a_submission(lab, name, memory_mib):
    """Count the function calls for the notes, the queueing and the answer of one submission."""
    calls = []
    request = lab.request(name, owner="user0", memory_mib=memory_mib, gpu=["ANY:1"])
    sys.setprofile(lambda *_: calls.append(0))
    try:
        lab.allocator.submission_notes(request)
        lab.allocator.submit(request, lab.take)
        waiting = lab.allocator.waiting(name)
        lab.timers.advance(5)
    finally:
        sys.setprofile(None)
    assert "0 of 1 GPUs free" in lab.reason(waiting.id)
    return len(calls)


def test_a_submission_costs_no_more_behind_many_sizes():
    counts = []
    for size in (10, 2_000):
        calls_of_a_submission(lab := lab_with_queue(size), "warm", 7_000)
        counts.append(calls_of_a_submission(lab, "new", 7_001))
    assert counts[1] <= counts[0]


def test_a_newcomer_is_told_the_place_that_equal_turns_give():
    lab = lab_with_queue(300)
    lab.submit("last", owner="user0", memory_mib=7_000, gpu=["ANY:1"])
    assert lab.allocator.waiting("last").place == 301


def test_what_fits_starts_behind_many_that_do_not():
    lab = lab_with_queue(100)
    lab.submit("small", cpu=1)
    assert lab.containers("small")


def test_passes_over_many_lines_leave_time_between_them():
    lab = lab_with_queue(500)
    before = lab.allocator.passes
    for number in range(50):
        lab.allocator.withdraw(f"old{number}")
        lab.timers.advance(0.01)
    assert 9 <= lab.allocator.passes - before <= 12


@pytest.mark.parametrize("seed", range(3))
def test_trials_give_the_starts_and_reservations_of_full_passes(monkeypatch, seed):
    stories, passes = [], []
    for few_lines_max in (0, 10**6):
        monkeypatch.setattr(loop, "FEW_LINES_MAX", few_lines_max)
        lab, chance, story = (
            UnlikeHosts(host("one", A100, A100), host("two")),
            random.Random(seed),
            [],
        )
        for number in range(80):
            if lab.ledger.allocations and chance.random() < 0.15:
                lab.end(chance.choice(sorted(lab.ledger.allocations)))
            lab.submit(
                f"job{number}",
                owner=chance.choice(["ada", "bo", "cy"]),
                cpu=chance.choice([1, 2, 3, 5, 8]),
                gpu=chance.choice([[], ["ANY:1"], ["ANY:2"]]),
                priority=chance.choice([0, 0, 0, 1]),
                time_limit_s=chance.choice([60, 3_600, 86_400]),
            )
            next_in_line = [key for key in lab.waiting if "next in line" in lab.reason(key)]
            story.append((sorted(lab.ledger.allocations), next_in_line))
        stories.append(story)
        passes.append(lab.allocator.passes)
    assert stories[0] == stories[1]
    assert passes[0] < passes[1]
