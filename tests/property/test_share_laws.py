"""Laws of shares: who is preempted, weights in the long run, backfill, and caps."""

import itertools
from collections import Counter
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hostd.model.shares import ShareRule
from tests.fakes.unlike_hosts import A100, UnlikeHosts, host

pytestmark = pytest.mark.slow

HOUR = 3_600
OWNERS = ["ada", "bo", "cy"]
sizes = st.lists(st.sampled_from([2, 4]), min_size=1, max_size=3)
jobs = st.fixed_dictionaries(
    {
        "owner": st.sampled_from(OWNERS),
        "gpu": st.sampled_from([["ANY:1"], ["ANY:1"], ["ANY:2"]]),
        "copies": st.sampled_from([1, 2, 6]),
        "priority": st.sampled_from([0, 0, 1]),
        "work_class": st.sampled_from(["normal"] * 4 + ["scavenger", "nonpreemptible", "urgent"]),
    }
)
events = st.lists(jobs | st.integers(0, 100), min_size=3, max_size=16)


def lab_of(gpus, **rules):
    lab = UnlikeHosts(*(host(f"h{n}", *[A100] * count) for n, count in enumerate(gpus)))
    lab.allocator.set_rules(replace(lab.allocator.rules, **rules))
    return lab


def wait(lab, seconds):
    lab.timers.advance(seconds)
    lab.allocator.tick()
    lab.settle()


def play(lab, happenings):
    """Submit jobs and end some; yields after each event, and when the preempted have ended."""
    for number, event in enumerate(happenings):
        if isinstance(event, dict):
            lab.submit(f"r{number}", is_preemptible=True, **event)
        elif running := list(lab.ledger.allocations):
            lab.end(running[event % len(running)])
        yield
        wait(lab, 600)
        for _ in range(100):
            if not lab.ledger.stopping:
                break
            victim = lab.ledger.allocations[key := min(lab.ledger.stopping)].request
            again = lab.request(f"again-{key}", gpu=victim.demand.gpu, is_preemptible=True)
            again = replace(again, owner=victim.owner, work_class=victim.work_class)
            lab.allocator.submit(again, lab.take)
            lab.end(key)
        assert not lab.ledger.stopping, "preemption swings"
        yield


def share_by_bisection(total, wanted, weights, owner):
    low, high = 0.0, float(total)
    for _ in range(40):
        level = (low + high) / 2
        given_out = sum(min(number, level * weights[each]) for each, number in wanted.items())
        low, high = (level, high) if given_out < total else (low, level)
    return min(wanted[owner], high * weights[owner])


@settings(max_examples=40, deadline=None)
@given(gpus=sizes, happenings=events, weights=st.tuples(*[st.sampled_from([1, 1, 3])] * 3))
def test_nobody_within_their_share_is_preempted(gpus, happenings, weights):
    weights = dict(zip(OWNERS, weights, strict=True))
    lab = lab_of(gpus, users={name: ShareRule(weight=each) for name, each in weights.items()})

    def preempt(key, _taker):
        victim = lab.ledger.allocations[key]
        assert victim.request.work_class in ("normal", "scavenger")
        if victim.is_scavenger:
            return
        held, wanted = Counter(), Counter()
        for each in lab.ledger.allocations.values():
            count = 0 if each.is_scavenger else len(each.held.gpus)
            wanted[each.held.owner] += count
            held[each.held.owner] += count * (each is victim or not each.is_stopping)
        for each in lab.allocator.queue:
            if each.work_class != "scavenger":
                wanted[each.owner] += each.copies * int(each.demand.gpu[0][-1])
        owner = victim.held.owner
        assert held[owner] > share_by_bisection(sum(gpus), wanted, weights, owner) + 1e-6

    lab.allocator.on_preempt = preempt
    for _ in play(lab, happenings):
        lab.allocator.check()


@settings(max_examples=25, deadline=None)
@given(gpus=sizes, happenings=events, caps=st.tuples(st.integers(0, 4), st.integers(0, 6)))
def test_caps_hold(gpus, happenings, caps):
    users = {"ada": ShareRule(group="g", gpus_max=caps[0]), "bo": ShareRule(group="g")}
    lab = lab_of(gpus, users=users, groups={"g": ShareRule(gpus_max=caps[1])})
    for _ in play(lab, happenings):
        held = Counter(e.held.owner for e in lab.ledger.allocations.values() for _ in e.held.gpus)
        assert held["ada"] <= caps[0]
        assert held["ada"] + held["bo"] <= caps[1]


@settings(max_examples=8, deadline=None)
@given(weights=st.tuples(st.integers(1, 4), st.integers(1, 4)), preempts=st.booleans())
def test_two_users_who_always_want_more_converge_to_their_weights(weights, preempts):
    users = {name: ShareRule(weight=each) for name, each in zip(OWNERS, weights, strict=False)}
    lab, held = lab_of([4, 4], users=users, preempts=preempts), Counter()
    for owner in users:
        lab.submit(owner, owner=owner, gpu=["ANY:1"], copies=10_000, is_preemptible=True)
    for step in range(120):
        wait(lab, 12 * HOUR)
        lab.end(*lab.ledger.stopping)
        held.update(lab.ledger.gpus_held if step >= 60 else {})
        lab.end(next(iter(lab.ledger.allocations)))
    # Within half a GPU.
    assert held["ada"] / held.total() == pytest.approx(weights[0] / sum(weights), abs=1 / 16)


timed = st.tuples(st.sampled_from([1, 1, 2]), st.integers(1, 9))


@settings(max_examples=30, deadline=None)
@given(gpus=sizes, before=st.lists(timed, max_size=6), later=st.lists(timed, max_size=8))
def test_with_exact_durations_backfill_never_delays_the_reservation(gpus, before, later):
    def hours_until_large_starts(others):
        lab, names = lab_of(gpus), (f"r{number}" for number in itertools.count())
        for count, hours in before:
            lab.submit(next(names), gpu=[f"ANY:{count}"], time_limit_s=hours * HOUR)
        for name in lab.waiting:
            lab.allocator.withdraw(name)
        lab.submit("large", gpu=[f"ANY:{max(gpus)}"])
        for count, hours in others:
            lab.submit(next(names), gpu=[f"ANY:{count}"], time_limit_s=hours * HOUR)
        for hour in itertools.count():
            if "large" not in lab.waiting:
                return hour
            lab.timers.advance(HOUR)
            running, now_us = lab.ledger.allocations.items(), lab.clock.wall_us()
            lab.end(*[key for key, each in running if each.held.ends_by_us <= now_us])

    assert hours_until_large_starts(later) == hours_until_large_starts([])
