"""Laws of the queue, the ledger and ``plan`` over unlike hosts and any order of events.

Nothing is given twice; the ledger balances; a gang is whole or absent; the same state gives the
same plan; nobody waits without a reason; every request that can fit starts in the end, however
much younger work keeps arriving.
"""

import itertools
from collections import Counter
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from hostd.errors import NoCapacityError
from hostd.scheduler import feasible
from hostd.scheduler.forecast import Future
from hostd.scheduler.plan import plan
from hostd.scheduler.reclaim import Stage
from hostd.scheduler.request import SLOTS, Constraints, Tier
from hostd.scheduler.rules import Rules
from tests.fakes.unlike_hosts import A100, H100, UnlikeHosts, host

pytestmark = pytest.mark.slow

sizes = st.fixed_dictionaries(
    {
        "models": st.lists(st.sampled_from([A100, H100]), max_size=4),
        "cpu": st.sampled_from([2.0, 8.0]),
        "memory_mib": st.sampled_from([1_000, 8_000]),
        "slots": st.integers(1, 5),
        "labels": st.sampled_from([{}, {"rack": "a"}]),
    }
)
labs = st.lists(sizes, min_size=1, max_size=4).map(
    lambda found: [
        host(f"h{n}", *each["models"], **{k: v for k, v in each.items() if k != "models"})
        for n, each in enumerate(found)
    ]
)
wishes = st.fixed_dictionaries(
    {
        "kind": st.sampled_from(sorted(SLOTS)),
        "cpu": st.sampled_from([0.0, 0.1, 1.0, 2.0, 8.0]),
        "memory_mib": st.sampled_from([0, 0, 600, 8_000]),
        "gpu": st.sampled_from([(), (), ("ANY:1",), ("A100:2",), ("H100:2", "ANY:1")]),
        "constraints": st.sampled_from(
            [Constraints()] * 3 + [Constraints(hosts=("h0",)), Constraints(labels=(("rack", "a"),))]
        ),
        "owner": st.sampled_from(["ada", "bo", "cy"]),
        "count": st.sampled_from([1, 1, 1, 2, 3]),
        "time_limit_s": st.sampled_from([None, 60, 86_400]),
    }
)
any_number = st.integers(0, 1_000)


def submit_if_possible(lab, name, **fields):
    with suppress(NoCapacityError):
        lab.allocator.check_possible(lab.request(name, **fields))
        lab.submit(name, **fields)
        return True
    return False


def check_nothing_is_given_twice(lab):
    """From the allocations alone, without the ledger's sums."""
    gpus = Counter(gpu for each in lab.ledger.allocations.values() for gpu in each.held.gpus)
    assert set(gpus.values()) <= {1}
    for host_id, account in lab.ledger.accounts.items():
        capacity = account.host.capacity
        held = [each.held for each in lab.ledger.allocations.values() if each.host_id == host_id]
        assert sum(each.cpu for each in held) <= capacity.cpu + 1e-9
        assert sum(each.memory_mib for each in held) <= capacity.memory_mib
        assert {gpu for each in held for gpu in each.gpus} <= {gpu.id for gpu in capacity.gpus}
        for slot, count in Counter(SLOTS[each.kind] for each in held).items():
            assert count <= getattr(capacity, slot)


class PlanLaws(RuleBasedStateMachine):
    @initialize(hosts=labs)
    def begin(self, hosts):
        self.lab = UnlikeHosts(*hosts)
        self.lab.allocator.set_rules(Rules(preempt_after_s=0))
        self.names = (f"r{number}" for number in itertools.count())
        self.wanted = {}
        self.checked = 0

    def pick(self, number, among):
        among = list(among)
        return among[number % len(among)] if among else None

    @rule(
        fields=wishes,
        copies=st.sampled_from([1, 1, 3]),
        tier=st.sampled_from([Tier.NESTED, Tier.FIRST, Tier.FURTHER]),
        work_class=st.sampled_from(["normal", "normal", "scavenger", "nonpreemptible", "urgent"]),
    )
    def work_arrives(self, fields, copies, tier, work_class):
        name = next(self.names)
        if fields["kind"] == "sandbox":
            copies = 1  # Each sandbox has a request of its own.
        if fields["kind"] == "job" and tier is Tier.FIRST:
            fields = {**fields, "is_preemptible": True, "work_class": work_class}
        if submit_if_possible(self.lab, name, **fields, copies=copies, tier=tier):
            self.wanted[name] = copies

    @rule(number=any_number)
    def container_ends(self, number):
        if key := self.pick(number, self.lab.ledger.allocations):
            self.lab.end(key)

    @rule(number=any_number, stage=st.sampled_from([Stage.IDLE, Stage.BUSY]))
    def container_may_make_way(self, number, stage):
        lab = self.lab
        key = self.pick(number, lab.ledger.allocations)
        is_job = key and lab.ledger.allocations[key].request.is_preemptible
        if key and not is_job and lab.stages.get(key) not in (Stage.STOPPING, Stage.DRAINING):
            lab.stages[key] = stage
            lab.allocator.reclaimable_changed()
            lab.settle()

    @rule(number=any_number)
    def request_is_withdrawn(self, number):
        if name := self.pick(number, self.lab.waiting):
            self.lab.allocator.withdraw(name)
            del self.wanted[name]
            self.lab.settle()

    @rule(number=any_number, closed=st.sampled_from(["", "cordoned"]))
    def host_is_cordoned_or_opened(self, number, closed):
        self.lab.change(self.pick(number, self.lab.ledger.accounts), closed=closed)

    @invariant()
    def the_ledger_balances_and_nothing_is_given_twice(self):
        self.lab.allocator.check()
        check_nothing_is_given_twice(self.lab)

    @invariant()
    def what_starts_is_whole_and_as_asked(self):
        for start in self.lab.starts[self.checked :]:
            request = start.request
            assert len(start.placements) == request.count
            for placement in start.placements:
                there = self.lab.ledger.accounts[placement.host_id].host
                assert not there.closed
                assert feasible.matches(request.constraints, there)
                counts = [int(wish.partition(":")[2]) for wish in request.demand.gpu] or [0]
                assert len(placement.gpus) in counts
        self.checked = len(self.lab.starts)

    @invariant()
    def the_same_state_gives_the_same_plan_and_no_wake_up_is_missed(self):
        lab = self.lab
        before = {key: each.free for key, each in lab.ledger.accounts.items()}, lab.waiting
        first, second = (
            plan(
                lab.allocator.queue,
                lab.ledger,
                lab.allocator.history,
                lab.reclaimable,
                now_us=lab.clock.wall_us(),
                rules=lab.allocator.rules,
            )
            for _ in range(2)
        )
        assert first == second
        assert before == (
            {key: each.free for key, each in lab.ledger.accounts.items()},
            lab.waiting,
        )
        # A preemption may wait for the next tick.
        assert first.heirs() or (first.starts, first.reclaims) == ([], [])

    @invariant()
    def everybody_who_waits_has_a_place_and_a_reason(self):
        waiting = self.lab.allocator.first_waiting(1_000)
        assert [each.place for each in waiting] == list(range(1, len(waiting) + 1))
        assert not any("next pass" in each.reason for each in waiting)

    def teardown(self):
        if not hasattr(self, "lab"):
            return
        lab, passes = self.lab, itertools.count()
        told = Future(lab.allocator.snapshot()).run(lambda: next(passes) < 5)
        assert told.keys() == set(lab.waiting)
        for each in (one.range for one in told.values()):
            assert each.cause
            assert lab.clock.wall_us() <= each.earliest_us <= (each.latest_us or each.earliest_us)
        for host_id in lab.ledger.accounts:
            lab.change(host_id, closed="")
        while lab.waiting:
            assert lab.ledger.allocations, f"{lab.waiting} wait on an empty cluster"
            lab.end(next(iter(lab.ledger.allocations)))
        started = Counter(start.request.id for start in lab.starts)
        assert {name: started[name] for name in self.wanted} == self.wanted


PlanLaws.TestCase.settings = settings(max_examples=80, stateful_step_count=40, deadline=None)
test_plan_keeps_its_laws = PlanLaws.TestCase


def test_a_start_that_moves_a_reservation_brings_another_pass():
    laws = PlanLaws()
    laws.begin(
        [host("h0", A100, A100, cpu=2, memory_mib=1_000, slots=2), host("h1", A100, A100, slots=3)]
    )
    sweep = {"cpu": 0.1, "memory_mib": 8_000, "owner": "bo", "time_limit_s": 60}
    gangs = {"gpu": ("H100:2", "ANY:1"), "count": 2, "time_limit_s": 86_400}
    for fields in (sweep, gangs):
        laws.work_arrives({"kind": "job", **fields}, 3, Tier.FIRST, "normal")
    laws.the_same_state_gives_the_same_plan_and_no_wake_up_is_missed()


@settings(max_examples=150, deadline=None)
@given(hosts=labs, large=wishes, stream=st.lists(wishes, min_size=1, max_size=3))
def test_no_stream_of_younger_work_starves_a_request(hosts, large, stream):
    """Whenever the oldest container ends, more work has arrived than its room could take."""
    lab = UnlikeHosts(*hosts)
    names = (f"r{number}" for number in itertools.count())

    def arrive():
        for fields in stream:
            if len(lab.waiting) < 12:
                submit_if_possible(lab, next(names), **fields)

    for _ in range(8):
        arrive()
    for name in lab.waiting:
        lab.allocator.withdraw(name)
    if not submit_if_possible(lab, "large", **large):
        return
    # Twice what all hosts can hold: everything that ran at its arrival has ended by then.
    for _ in range(2 * sum(each.capacity.slots for each in hosts)):
        if "large" not in lab.waiting:
            break
        arrive()
        lab.end(next(iter(lab.ledger.allocations)))
        check_nothing_is_given_twice(lab)
    assert "large" not in lab.waiting
