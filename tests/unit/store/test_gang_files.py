"""The files of a gang's task are those of one moment, whatever its single ranks report."""

import asyncio

import pytest

from hostd.model.gangs import Gang, Member
from hostd.store.files.attempt_files import AttemptFiles, SaveLateFiles
from hostd.store.files.gang_files import GangFiles, NoteLastSave, SaveGang
from hostd.store.work.job_records import JobRecords
from hostd.store.work.jobs import (
    AttemptEnd,
    ChangeJobs,
    LeadJobs,
    NewAttempt,
    ReportJobAttempts,
    TaskStatus,
)
from tests.fakes.job_lab import JobLab

MOMENT, LAST = ["im-0-moment", "im-1-moment"], ["im-0-last", "im-1-last"]


class Task:
    """A gang of two ranks, which has saved one moment. Its containers are ct-ATTEMPT-RANK."""

    def __init__(self, hosts=("ho-a", "ho-b")):
        self.lab, self.hosts = JobLab(), hosts
        self.lab.apply(LeadJobs(at_us=1))
        self.start(1)
        self.save(*MOMENT)

    def change(self, **news):
        [epoch] = self.lab.db.execute("SELECT epoch FROM job_epoch").fetchone()
        self.lab.apply(ChangeJobs(at_us=1, epoch=epoch, **news))

    def start(self, number):
        members = tuple(Member(f"ct-{number}-{n}", host, "") for n, host in enumerate(self.hosts))
        gang = Gang(f"cu-{number}", members)
        attempts = tuple(
            NewAttempt(each.container_id, "fc-1", 0, number, each.host_id, (), number, rank, gang)
            for rank, each in enumerate(members)
        )
        self.change(tasks=(("fc-1", 0, TaskStatus("running", number)),), attempts=attempts)

    def save(self, *layers):
        named = tuple((f"ct-1-{rank}", layer) for rank, layer in enumerate(layers))
        self.lab.apply(SaveGang(at_us=2, layers=named))

    def report(self, rank, layer, outcome=None, **end):
        key = f"ct-1-{rank}"
        ends = (AttemptEnd(key, 5, outcome, **end),) if outcome else ()
        self.lab.apply(ReportJobAttempts(at_us=3, files=((key, layer),), ends=ends))

    def lose(self, rank):
        self.change(ends=(AttemptEnd(f"ct-1-{rank}", 5, "lost"),))

    def settle(self, state):
        self.change(tasks=(("fc-1", 0, TaskStatus(state, 1)),), settled=("ct-1-0", "ct-1-1"))

    def save_late(self, rank, *, is_recovered):
        late = {"at_us": 6, "container_id": f"ct-1-{rank}", "is_recovered": is_recovered}
        self.lab.apply(SaveLateFiles(layer=LAST[rank], **late))
        self.lab.apply(NoteLastSave(**late))

    def files(self):
        return list(asyncio.run(JobRecords(self.lab).files_by_rank("fc-1", 0)).values())

    def kept(self):
        return [each.layer for each in asyncio.run(AttemptFiles(self.lab).of("fc-1", 0))]

    def newer(self):
        return [each.number for each in asyncio.run(GangFiles(self.lab).newer(["fc-1"]))]


def test_one_ranks_save_does_not_change_the_tasks_files():
    task = Task()
    task.report(0, "im-newer")
    assert task.files() == MOMENT


@pytest.mark.parametrize("outcome", ["succeeded", "failed", "preempted"])
def test_the_last_files_count_when_all_ranks_have_brought_theirs(outcome):
    task = Task()
    task.report(0, LAST[0], outcome)
    assert task.files() == MOMENT
    task.report(1, LAST[1], "stopped")
    task.settle("queued")
    assert task.files() == LAST
    assert task.newer() == []


@pytest.mark.parametrize("lost", [0, 1])
def test_a_survivors_newer_files_stay_with_its_attempt(lost):
    task = Task()
    task.lose(lost)
    task.report(1 - lost, "im-newer", "failed")
    task.settle("queued")
    assert task.files() == MOMENT
    assert task.kept() == ["im-newer"]
    assert task.newer() == [1]


def test_a_rank_that_lacks_files_keeps_the_moment_until_they_arrive():
    task = Task()
    task.report(0, LAST[0], "stopped")
    task.report(1, "im-partial", "failed", lacks_files=True)
    assert task.files() == MOMENT
    task.save_late(1, is_recovered=False)
    assert task.files() == LAST


def test_late_files_do_not_change_what_the_next_attempt_starts_from():
    task = Task()
    task.report(0, LAST[0], "stopped")
    task.lose(1)
    task.start(2)
    task.save_late(1, is_recovered=False)
    assert task.files() == MOMENT


@pytest.mark.parametrize(("second", "wanted"), [("ho-a", LAST), ("ho-b", MOMENT)])
def test_files_from_after_a_power_cut_count_only_if_they_lay_on_one_disk(second, wanted):
    task = Task(hosts=("ho-a", second))
    for rank in (0, 1):
        task.save_late(rank, is_recovered=True)
    assert task.files() == wanted


def test_a_rank_that_has_ended_joins_later_moments_with_its_last_files():
    task = Task()
    task.report(1, LAST[1], "succeeded")
    task.save("im-0-later")
    assert task.files() == ["im-0-later", LAST[1]]


def test_no_moment_leaves_out_a_rank_that_was_lost():
    task = Task()
    task.lose(1)
    task.save("im-0-later")
    assert task.files() == MOMENT


def test_a_delayed_moment_does_not_replace_the_last_files():
    task = Task()
    for rank in (0, 1):
        task.report(rank, LAST[rank], "succeeded")
    task.save(*MOMENT)
    assert task.files() == LAST


def test_a_task_that_succeeds_with_rank_0_has_its_results_although_a_helper_was_lost():
    task = Task()
    task.report(0, LAST[0], "succeeded")
    task.lose(1)
    task.settle("succeeded")
    assert task.files() == [LAST[0], MOMENT[1]]
