"""Which files of earlier attempts the state keeps, and when late files become a task's own."""

import asyncio

import pytest

from hostd.store.files.attempt_files import AttemptFiles, SaveLateFiles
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


class Task:
    """Attempt N starts at the time 100 N, and saves the layer im-N."""

    def __init__(self):
        self.lab = JobLab()
        self.lab.apply(LeadJobs(at_us=1))

    def place(self, number, host="ho-a"):
        [epoch] = self.lab.db.execute("SELECT epoch FROM job_epoch").fetchone()
        attempt = NewAttempt(f"ct-{number}", "fc-1", 0, number, host, (), 100 * number)
        task = "fc-1", 0, TaskStatus("running", number)
        self.lab.apply(ChangeJobs(at_us=1, epoch=epoch, tasks=(task,), attempts=(attempt,)))

    def report(self, at_us=1, **news):
        self.lab.apply(ReportJobAttempts(at_us=at_us, **news))

    def run(self, number, duration_us=1):
        self.place(number)
        key, start_us = f"ct-{number}", 100 * number
        end = AttemptEnd(key, start_us + duration_us, "lost")
        self.report(begun=((key, start_us),), files=((key, f"im-{number}"),), ends=(end,))

    def kept(self):
        return {e.number: e.layer for e in asyncio.run(AttemptFiles(self.lab).of("fc-1", 0))}

    def files(self):
        return asyncio.run(JobRecords(self.lab).task("fc-1", 0)).files


def test_the_last_attempts_and_the_longest_keep_their_files():
    task = Task()
    for number in range(1, 10):
        task.run(number, duration_us=50 if number == 2 else 1)
    assert list(task.kept()) == [2, 6, 7, 8, 9]


@pytest.mark.parametrize(
    ("meanwhile", "files"),
    [
        (lambda task: None, "im-late"),
        (lambda task: task.place(2), "im-late"),
        (lambda task: task.place(2, host="ho-b"), "im-1"),
        (lambda task: task.run(2), "im-2"),
    ],
    ids=["nothing", "the next waits on its host", "the next starts elsewhere", "the next has run"],
)
def test_late_files_are_kept_and_replace_nothing_newer(meanwhile, files):
    task = Task()
    task.run(1)
    meanwhile(task)
    task.lab.apply(SaveLateFiles(at_us=1, container_id="ct-1", layer="im-late"))
    assert task.files() == files
    assert task.kept()[1] == "im-late"


def test_only_a_save_with_a_checkpoint_counts_for_the_queue():
    task = Task()
    task.place(1)
    task.report(at_us=110, files=(("ct-1", "im-a"),), checkpoints=("ct-1",))
    task.report(at_us=120, files=(("ct-1", "im-b"),))
    assert asyncio.run(AttemptFiles(task.lab).checkpoint_times()) == {"ct-1": 110}
