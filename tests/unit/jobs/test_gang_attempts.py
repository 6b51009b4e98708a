"""Gangs on the leader: they start, end and are preempted as a whole."""

import pytest

from hostd.errors import NoCapacityError
from hostd.jobs.waiting import request_for
from hostd.model.allocations import ExitedAttempt
from tests.fakes.job_lab import JobLab
from tests.fakes.unlike_hosts import host


@pytest.fixture
def lab():
    return JobLab(*(host(name, cpu=2) for name in ("one", "two", "three")))


def running(lab, name):
    return [each for each in lab.attempts(name) if not each.ended_at_us]


def end(lab, name, outcomes):
    """Its hosts report these ends, by rank, one after the other."""
    for rank, outcome in outcomes.items():
        lab.report(next(each for each in running(lab, name) if each.rank == rank), outcome)
        lab.settle()


def exit_rank(lab, name, rank, outcome, *, host_id=None):
    """A host says that a rank's processes have ended, and goes on saving its files."""
    row = next(each for each in running(lab, name) if each.rank == rank)
    lab.open.note_exit(host_id or row.host_id, ExitedAttempt(row.container_id, outcome, outcome))
    lab.settle()


def test_a_failed_rank_stops_the_others_before_its_files_are_saved(lab):
    lab.submit("gang", nodes=3, cpu=2)
    exit_rank(lab, "gang", 1, "failed")
    assert [each.stop for each in running(lab, "gang")] == ["stopped", None, "stopped"]
    end(lab, "gang", {0: "stopped", 2: "stopped"})
    assert lab.states("gang") == ["running"]
    end(lab, "gang", {1: "failed"})
    assert lab.status("gang").reason == "failed (rank 1)"


def test_a_rank_that_has_succeeded_makes_room_and_stops_nobody(lab):
    lab.submit("gang", nodes=3, cpu=2)
    lab.submit("next", cpu=2)
    exit_rank(lab, "gang", 1, "succeeded")
    assert lab.states("gang", "next") == ["running", "running"]
    assert [each.stop for each in running(lab, "gang")] == [None] * 3


def test_only_its_own_host_can_say_that_a_rank_has_exited(lab):
    lab.submit("gang", nodes=3, cpu=2)
    exit_rank(lab, "gang", 1, "failed", host_id=running(lab, "gang")[0].host_id)
    assert len(lab.allocator.ledger.allocations) == 3


def test_preempted_ranks_make_room_at_once_and_start_again_only_after_their_files(lab):
    lab.submit("gang", nodes=3, cpu=2, work_class="scavenger")
    lab.submit("taker", cpu=2, owner="bo")
    assert {each.stop for each in running(lab, "gang")} == {"preempted"}
    for rank in range(3):
        exit_rank(lab, "gang", rank, "preempted")
    lab.end("taker")
    lab.settle(5)
    assert {each.number for each in lab.attempts("gang")} == {1}
    end(lab, "gang", dict.fromkeys(range(3), "preempted"))
    assert {each.number for each in running(lab, "gang")} == {2}


def test_all_ranks_start_or_none(lab):
    lab.submit("single", cpu=2)
    lab.submit("gang", nodes=3, cpu=2)
    assert lab.attempts("gang") == []
    lab.end("single")
    ranks = running(lab, "gang")
    assert [(each.number, each.rank) for each in ranks] == [(1, 0), (1, 1), (1, 2)]
    assert {each.gang for each in ranks} == {ranks[0].gang}
    assert [(each.container_id, each.host_id) for each in ranks[0].gang.members] == [
        (each.container_id, each.host_id) for each in ranks
    ]
    assert lab.allocator.ledger.held["ada"] == pytest.approx(1)


def test_ranks_of_a_host_follow_each_other_and_spread_ones_share_none(lab):
    lab.submit("packed", nodes=6, cpu=0.5)
    hosts = [each.host_id for each in running(lab, "packed")]
    assert hosts == sorted(hosts, key=hosts.index)
    lab.end("packed")
    lab.submit("blocker", cpu=2)
    lab.submit("spread", nodes=3, spread=True, cpu=0.5)
    assert lab.attempts("spread") == []
    lab.end("blocker")
    assert len({each.host_id for each in running(lab, "spread")}) == 3


@pytest.mark.parametrize(
    ("terms", "text"),
    [
        ({"nodes": 7}, "no room for 7 such containers"),
        ({"nodes": 4, "spread": True}, "each on its own"),
        ({"network": "host"}, "no host has runtime.host_network"),
    ],
)
def test_what_never_fits_is_refused(lab, terms, text):
    lab.submit("a", **terms)
    with pytest.raises(NoCapacityError, match=text):
        lab.allocator.check_possible(request_for(lab.job("a")))


@pytest.mark.parametrize("changes_leader", [False, True])
def test_a_failure_stops_the_others_and_uses_one_retry(lab, changes_leader):
    lab.submit("a", nodes=3, retries=1)
    for number in (1, 2):
        assert {each.number for each in running(lab, "a")} == {number}
        end(lab, "a", {1: "failed"})
        if changes_leader:
            lab.new_leader()
        assert [each.stop for each in running(lab, "a")] == ["stopped"] * 2
        end(lab, "a", {0: "failed"})
        assert lab.states("a") == ["running"]
        end(lab, "a", {2: "stopped"})
        lab.settle(5)
    status = lab.status("a")
    assert (status.state, status.reason, status.exit_status) == ("failed", "failed (rank 1)", 3)
    assert not lab.allocator.ledger.allocations


@pytest.mark.parametrize(
    ("ends_with", "outcomes", "state"),
    [
        ("all", {0: "succeeded", 1: "succeeded"}, "succeeded"),
        ("all", {0: "succeeded", 1: "failed"}, "failed"),
        ("rank0", {0: "succeeded", 1: "stopped"}, "succeeded"),
        ("rank0", {0: "succeeded", 1: "failed"}, "succeeded"),
        ("rank0", {1: "succeeded", 0: "failed"}, "failed"),
        ("rank0", {1: "failed", 0: "stopped"}, "failed"),
        ("all", {0: "failed", 1: "lost"}, "queued"),
        ("all", {0: "interrupted", 1: "failed"}, "failed"),  # It had waited for rank 1 to start.
    ],
)
def test_the_ends_of_the_ranks_make_that_of_the_job(lab, ends_with, outcomes, state):
    lab.submit("a", nodes=2, ends_with=ends_with)
    (rank, outcome), last = outcomes.items()
    end(lab, "a", {rank: outcome})
    goes_on = outcome == "succeeded" and (ends_with == "all" or rank)
    assert [each.stop for each in running(lab, "a")] == [None if goes_on else "stopped"]
    end(lab, "a", dict([last]))
    assert lab.states("a") == [state]


def test_one_task_of_an_array_of_gangs_is_preempted_whole_and_uses_no_retry(lab):
    lab.submit("a", nodes=3, array="0-1", work_class="scavenger")
    lab.new_leader()
    lab.submit("taker", owner="bo")
    stopped = [each for each in running(lab, "a") if each.stop == "preempted"]
    assert [each.rank for each in stopped] == [0, 1, 2]
    assert len({each.position for each in stopped}) == 1
    for each, outcome in zip(stopped, ("preempted", "failed", "succeeded"), strict=True):
        lab.report(each, outcome)
    lab.settle()
    assert lab.status("a").counts == {"running": 1, "queued": 1}
    assert lab.notices() == [("a", "preempted")]
    assert lab.states("taker") == ["running"]


def test_a_silent_host_is_waited_for_and_then_takes_the_gang_along(lab):
    lab.submit("a", nodes=3, spread=True)
    lab.away.add(running(lab, "a")[1].host_id)
    lab.settle()
    lab.settle(30)
    assert [each.stop for each in running(lab, "a")] == [None] * 3
    lab.settle(60)
    assert [(each.rank, each.stop) for each in running(lab, "a")] == [
        (0, "stopped"),
        (2, "stopped"),
    ]
    lab.end("a", "stopped")
    assert lab.job("a").task(0).failures == 0
    assert lab.states("a") == ["queued"]
