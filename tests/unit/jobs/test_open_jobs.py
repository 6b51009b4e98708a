"""What follows from each event in a job's life, as the store has it afterwards."""

import pytest

from hostd.jobs import decisions, waiting
from hostd.jobs.job import LOSSES_MAX
from hostd.store.change import Reject
from hostd.store.work.job_actions import Cancellations
from hostd.store.work.jobs import ChangeJobs, ExpireJobs, ReportJobAttempts
from tests.fakes.job_lab import JobLab, at_once
from tests.fakes.unlike_hosts import host


@pytest.fixture
def lab():
    return JobLab(host("one", cpu=4))


@pytest.mark.parametrize("failure", ["failed", "timed_out", "out_of_memory"])
def test_failures_use_retries_and_other_ends_do_not(lab, failure):
    lab.submit("a", retries=1)
    for outcome in (failure, "preempted", "interrupted", "lost"):
        lab.end("a", outcome)
        lab.settle(5)
        assert lab.running("a") == [0], outcome

    lab.end("a", failure)

    assert (lab.status("a").state, lab.status("a").outcome) == ("failed", failure)
    assert [each.number for each in lab.attempts("a")] == [1, 2, 3, 4, 5]
    assert lab.notices() == [("a", "preempted"), ("a", "failed")]


def test_losses_in_a_row_end_a_job_unless_it_ran_long_between_them(lab):
    lab.submit("long")
    lab.submit("short")
    for _ in range(LOSSES_MAX):
        lab.end("short", "interrupted")
        lab.settle(700)
        lab.end("long", "interrupted")
        lab.settle(5)

    assert lab.states("long", "short") == ["running", "failed"]
    assert lab.status("short").reason.endswith(f"{LOSSES_MAX} such attempts in a row")


def test_a_job_without_cpu_holds_one_core(lab):
    lab.submit("a", array="0-9")
    assert lab.running("a") == [0, 1, 2, 3]


def test_tasks_of_an_array_fail_and_are_cancelled_singly(lab):
    lab.submit("a", array="1-9:2%2")
    lab.cancel("a", 5)
    lab.end("a", "failed", 1)
    assert lab.running("a") == [3, 7]
    lab.end("a")
    lab.end("a")

    status = lab.status("a")
    assert status.counts == {"succeeded": 3, "failed": 1, "cancelled": 1}
    assert (status.reason, status.exit_status) == ("failed in 1 of 5 tasks; task 1 failed", 3)
    lab.rerun("a")
    assert lab.running("a") == [1, 5]


def test_a_cancelled_job_runs_until_its_host_has_ended_it(lab):
    lab.submit("a", array="0-99999%2", retries=5)
    lab.cancel("a")
    assert [(each.stop, each.stop_reason) for each in lab.attempts("a")] == [
        ("cancelled", "was cancelled by bo")
    ] * 2
    assert lab.states("a") == ["running"]

    lab.end("a", "failed")  # Before it heard of the stop.

    assert lab.status("a").counts == {"cancelled": 100_000}
    assert lab.status("a").reason == "was cancelled by bo"
    assert len(at_once(lab.records.tasks([lab.ids["a"]]))) == 2


def test_one_task_of_a_cancelled_array_runs_again_alone(lab):
    lab.submit("full", cpu=4)
    lab.submit("a", array="0-2")
    lab.cancel("a")
    lab.end("full")

    lab.rerun("a", 1)

    assert lab.status("a").counts == {"running": 1, "cancelled": 2}


def test_priority_and_hold_order_one_owners_jobs(lab):
    for name in "abcd":
        lab.submit(name, cpu=4)
    lab.change("d", lambda job: job.set_priority(1))
    lab.change("b", lambda job: job.hold("was put on hold"))
    lab.end("a")
    assert lab.states("b", "c", "d") == ["held", "queued", "running"]

    lab.change("b", lambda job: job.unhold(lab.clock.wall_us()))
    lab.end("d")

    assert lab.states("b", "c") == ["queued", "running"]


@pytest.mark.parametrize(
    ("outcome", "started"),
    [
        ("succeeded", {"after", "afterany", "afterok"}),
        ("failed", {"after", "afterany", "afternotok"}),
        ("cancelled", {"after", "afterany", "afternotok"}),
    ],
)
@pytest.mark.parametrize("is_late", [False, True])
def test_each_kind_of_dependency(lab, outcome, started, is_late):
    kinds = ("after", "afterany", "afterok", "afternotok")
    lab.submit("a")
    if is_late:
        lab.end("a", outcome)
    for kind in kinds:
        lab.submit(kind, dependency=kind + ":{a}")
    if not is_late:
        lab.end("a", "preempted")
        lab.new_leader()
        assert lab.states(*kinds) == ["running", "queued", "queued", "queued"]
        lab.end("a", outcome)

    assert lab.states(*kinds) == ["running" if kind in started else "cancelled" for kind in kinds]


def test_what_can_never_start_is_cancelled_with_all_after_it(lab, monkeypatch):
    monkeypatch.setattr(decisions, "ROWS_PER_COMMAND", 100)
    lab.submit("0")
    for n in range(1, 1_500):
        lab.add(str(n), dependency=f"afterok:{lab.ids[str(n - 1)]}")
    lab.settle()

    lab.end("0", "failed")

    assert lab.status("1499").reason == (
        f'was cancelled: its --dependency cannot be met, {lab.ids["1498"]} "1498" did not succeed'
    )
    assert (len(lab.notices()), lab.open.jobs) == (1_500, {})


def test_all_and_any(lab):
    lab.submit("a")
    lab.submit("b")
    lab.submit("all", dependency="afterok:{a},afterok:{b}")
    lab.submit("any", dependency="afterok:{a}?afterok:{b}")
    lab.end("a", "failed")
    assert lab.states("all", "any") == ["cancelled", "queued"]
    lab.end("b")
    assert lab.states("any") == ["running"]


def test_after_with_minutes(lab):
    lab.submit("a")
    lab.submit("b", dependency="after:{a}+10")
    lab.settle(590)
    assert lab.states("b") == ["queued"]
    lab.settle(10)
    assert lab.states("b") == ["running"]


def test_aftercorr_follows_task_by_task(lab):
    lab.submit("a", array="0-2%2")
    lab.submit("b", array="0-2", dependency="aftercorr:{a}")
    lab.end("a", index=1)
    lab.end("a", "failed", 0)
    assert (lab.running("b"), lab.status("b").counts["cancelled"]) == ([1], 1)
    lab.new_leader()
    lab.end("a")
    assert lab.running("b") == [1, 2]


def test_singletons_of_one_owner_and_name_run_one_after_the_other(lab):
    lab.submit("plain", shown_as="x")
    for name in "abc":
        lab.submit(name, shown_as="x", dependency="singleton")
    lab.submit("other", shown_as="x", dependency="singleton", owner="bo")
    lab.cancel("a")
    assert lab.states("b", "c", "other") == ["queued", "queued", "running"]
    lab.end("plain")
    assert lab.states("b", "c") == ["running", "queued"]


def silence(lab, name):
    lab.away.add(name)
    lab.hosts.change(name, closed="not connected", is_reachable=False)
    lab.settle()


def test_an_attempt_on_a_silent_host_is_waited_for_as_long_as_it_has_run():
    lab = JobLab(host("one"))
    lab.submit("a")
    lab.allocator.set_host(host("two"))
    lab.settle(300)
    silence(lab, "one")
    lab.settle(290)
    assert len(lab.attempts("a")) == 1

    lab.settle(20)

    first, second = lab.attempts("a")
    assert (first.outcome, first.reason) == ("lost", "was lost: its host one did not answer")
    assert (second.host_id, second.outcome) == ("two", "running")
    late = ReportJobAttempts(at_us=1, files=((first.container_id, "im-stale"),))
    lab.apply(late)
    lab.report(first, "succeeded")
    lab.settle()
    assert lab.states("a") == ["running"]
    assert at_once(lab.records.task(lab.ids["a"], 0)).files is None


def test_an_overdue_attempt_goes_on_if_nothing_had_room_for_it(lab):
    lab.submit("a")
    silence(lab, "one")
    lab.settle(3_600)

    lab.away.clear()
    lab.hosts.change("one", closed="", is_reachable=True)
    lab.settle()

    assert [each.outcome for each in lab.attempts("a")] == ["running"]


def test_removed_and_drained_hosts_are_not_waited_for():
    lab = JobLab(host("one", cpu=1), host("two", cpu=1))
    lab.submit("a", hosts=("one",))
    lab.submit("b", hosts=("two",))
    lab.removed.add("one")
    lab.drained.add("two")
    lab.settle()
    assert lab.attempts("a")[0].reason == "was lost: its host was removed from the cluster"
    assert lab.attempts("b")[0].stop == "interrupted"


def test_the_scheduler_knows_only_the_head_of_each_line_and_all_have_places(lab, monkeypatch):
    monkeypatch.setattr(waiting, "WINDOW", 3)
    lab.submit("full", cpu=4, owner="cy")
    for n in range(10):
        lab.add(f"ada{n}", cpu=4)
    for n in range(5):
        lab.add(f"bo{n}", cpu=4, owner="bo")
    lab.settle()
    lab.change("ada9", lambda job: job.set_priority(1))
    lab.cancel("ada0")

    order = [job for job in lab.open.waiting.in_order(None) if job.name != "full"]
    known = lab.allocator.places()
    places = [known.get(job.id) or lab.open.waiting.beyond(job)[0] for job in order]
    assert (len(lab.allocator.queue), places) == (6, list(range(1, 15)))
    own = [job.name for job in lab.open.waiting.in_order("ada")]
    assert own == [f"ada{n}" for n in (9, *range(1, 9))]


def test_a_deposed_leader_changes_nothing(lab):
    epoch = lab.epoch
    lab.new_leader()
    with pytest.raises(Reject):
        lab.apply(ChangeJobs(at_us=1, epoch=epoch))


def test_ended_jobs_expire_unless_somebody_waits_for_them(lab):
    for name in ("old", "named", "open"):
        lab.submit(name)
    lab.submit("waits", dependency="afterok:{named},afterok:{open}")
    lab.end("old")
    lab.end("named")
    kept = tuple(lab.open.dependencies.target_ids)

    assert lab.apply(ExpireJobs(at_us=1, before_us=lab.clock.wall_us(), kept=kept)) == 1

    assert (lab.attempts("old"), at_once(lab.records.get(lab.ids["old"]))) == ([], None)
    lab.new_leader()
    lab.end("open")
    assert lab.states("waits") == ["running"]


def test_who_cancelled_a_task_is_recorded_until_it_is_rerun_or_its_job_expires(lab):
    def users():
        job_id = lab.ids["a"]
        pages = [at_once(lab.actions.of([job_id], range(at, at + 1))) for at in range(3)]
        return [Cancellations(page).user_of(job_id, at) for at, page in enumerate(pages)]

    lab.submit("full", cpu=4)
    lab.submit("a", array="0-2")
    lab.cancel("a", 0, user="ada")
    assert users() == ["ada", None, None]
    lab.cancel("a", user="bo")
    assert users() == ["ada", "bo", "bo"]
    lab.rerun("a", 1)
    assert users() == ["ada", None, "bo"]
    lab.cancel("a", user="cy")
    assert users() == ["ada", "cy", "bo"]
    lab.apply(ExpireJobs(at_us=0, before_us=lab.clock.wall_us() + 1))
    assert users() == [None] * 3
