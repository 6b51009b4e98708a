"""Changed options and earliest starts, on the leader and in a host's saved state."""

from types import SimpleNamespace

from hostd.jobs.saved_state import KeptAttempt
from tests.fakes.job_lab import JobLab, at_once
from tests.fakes.unlike_hosts import host

HOUR_US = 3_600 * 10**6


def test_a_job_starts_at_its_begin_under_any_leader_and_holds_nobody_up():
    lab = JobLab(host("a", cpu=1))
    lab.submit("late", begin_at_us=lab.clock.wall_us() + HOUR_US)
    lab.submit("other")
    lab.end("other")
    lab.new_leader()
    lab.settle(3_000)
    assert lab.states("late", "other") == ["queued", "succeeded"]
    lab.settle(600)
    assert lab.states("late") == ["running"]


def test_a_waiting_job_that_shrinks_starts_in_the_room_that_is_left():
    lab = JobLab(host("a", cpu=2))
    lab.submit("first")
    lab.submit("large", cpu=2)
    assert lab.states("large") == ["queued"]
    lab.update("large", cpu=1)
    assert lab.states("large") == ["running"]


def test_a_new_time_limit_reaches_the_scheduler_the_host_and_the_next_leader():
    lab = JobLab(host("a", cpu=1))
    lab.submit("train", time_s=3_600)
    lab.update("train", time_s=7_200)
    (attempt,) = lab.attempts("train")
    for _ in range(2):
        held = lab.allocator.ledger.allocations[attempt.container_id].held
        assert held.ends_by_us == attempt.started_at_us + 2 * HOUR_US
        assert [each.time_s for each in at_once(lab.records.open_on(attempt.host_id))] == [7_200]
        lab.new_leader()


def test_a_saved_deadline_moves_by_the_difference_and_only_once():
    kept = SimpleNamespace(deadline_s=500.0, time_s=100, is_warned=True, was_warned=False)
    moved = [KeptAttempt.move_deadline(kept, each) for each in (100, 160, 160)]
    assert moved == [False, True, False]
    assert (kept.deadline_s, kept.is_warned, kept.was_warned) == (560, False, True)
