"""The judges of tests/cluster accept what can happen and nothing else."""

from __future__ import annotations

import contextlib
import itertools
import math
import random

import pytest

from tests.cluster.history import Event, ImpossibleError, entry_step, why_no_order, why_no_queue


def event(op, start, end, *, value=None, answer=None):
    return Event(subject="x", op=op, value=value, start=start, end=end, answer=answer)


@pytest.mark.parametrize(
    ("events", "is_possible"),
    [
        ([("put", 0, 1, "a", None), ("get", 2, 3, None, "a")], True),
        ([("put", 0, 1, "a", None), ("get", 2, 3, None, None)], False),
        ([("put", 0, 5, "a", None), ("get", 1, 2, None, "a"), ("get", 3, 4, None, None)], False),
        ([("put", 0, None, "a", None), ("get", 2, 3, None, None), ("get", 4, 5, None, "a")], True),
        ([("add", 0, 3, "a", True), ("add", 1, 2, "b", False)], True),
        ([("add", 0, 3, "a", True), ("add", 1, 2, "b", True)], False),
        ([("add", 0, 1, "a", True), ("pop", 2, 3, None, "a"), ("add", 4, 5, "b", True)], True),
        ([("add", 0, 1, "a", True), ("pop", 2, 9, None, "a"), ("pop", 3, 4, None, "a")], False),
        ([("add", 0, 1, "a", True), ("pop", 2, None, None, None), ("pop", 3, 4, None, "")], True),
        ([("add", 0, None, "a", None), ("add", 2, 3, "b", False)], True),
    ],
)
def test_an_entry_of_a_dict(events, is_possible):
    history = [event(op, start, end, value=v, answer=a) for op, start, end, v, a in events]
    assert (why_no_order(history) is None) == is_possible


def has_order(left, step, state):
    """By trying every one."""
    bound = min((each.until for each in left), default=math.inf)
    if bound == math.inf:
        return True
    for each in left:
        with contextlib.suppress(ImpossibleError):
            others = [other for other in left if other is not each]
            if each.start <= bound and has_order(others, step, step(state, each)):
                return True
    return False


def test_putting_off_unanswered_writes_loses_no_order_and_adds_none():
    chance = random.Random(5)
    verdicts = []
    for _ in range(1_500):
        history = []
        for value in "abcdefg":
            op, start = chance.choice(("get", "put", "add", "add", "pop")), chance.uniform(0, 20)
            written = value if op in ("put", "add") else None
            if op != "get" and chance.random() < 0.6:
                history.append(event(op, start, None, value=written))
                continue
            known = [None, *(each.value for each in history)]
            answer = chance.choice({"put": [None], "add": [True, False]}.get(op, known))
            end = start + chance.uniform(0, 6)
            history.append(event(op, start, end, value=written, answer=answer))
        verdicts.append(why_no_order(history) is None)
        assert verdicts[-1] == has_order(history, entry_step, None), history
    assert 300 < sum(verdicts) < 1_200


@pytest.mark.parametrize("has_two_holders", [False, True])
def test_a_lease_with_hundreds_of_unanswered_writes_is_judged(has_two_holders):
    history = []
    for turn in range(200):
        at = 10 * turn
        history += [
            event("add", at, None, value=f"lost {turn}"),
            event("add", at + 1, at + 2, value=f"{turn}", answer=True),
            event("add", at + 3, at + 4, value=f"late {turn}", answer=False),
            event("pop", at + 5, None),
            event("pop", at + 6, at + 7, answer=""),
        ]
    if has_two_holders:
        history += [event("add", at, at + 1, value=f"x{at}", answer=True) for at in (5000, 5002)]
    assert (why_no_order(history) is None) != has_two_holders


def queue_step(state, event):
    if event.op == "put":
        return (*state, event.value)
    if event.end is not None and event.answer != (state[0] if state else None):
        raise ImpossibleError
    return state[1:]


def test_the_rules_for_queues_say_what_a_search_says():
    chance = random.Random(4)
    verdicts = []
    for _ in range(200):
        moments = iter(chance.sample(range(100), 12))
        history, values = [], itertools.count()
        for _ in range(6):
            start, end = sorted((next(moments), next(moments)))
            if chance.random() < 0.5:
                history.append(event("put", start, end, value=next(values)))
            elif chance.random() < 0.2:
                history.append(event("take", start, None))
            else:
                history.append(event("take", start, end, answer=chance.choice([None, 0, 1, 2])))
        verdict = why_no_queue(history) is None
        assert verdict == has_order(history, queue_step, ()), history
        verdicts.append(verdict)
    assert 10 < sum(verdicts) < 190
