"""The queries behind ``origin`` cost the same however many jobs have ended."""

import asyncio

from hostd.model.jobs import JobProgram, JobTerms
from hostd.store.work.job_outputs import JobOutputs
from hostd.store.work.jobs import AddJob, JobStatus
from tests.fakes.job_lab import JobLab


def lab_with_ended_jobs(count):
    lab = JobLab()
    fixed = {"name": "train", "owner": "ada", "environment": "main", "layers": ()}
    fixed |= {"at_us": 1, "terms": JobTerms(), "program": JobProgram()}
    for number in range(1, count + 1):
        status = JobStatus("succeeded", ended_at_us=number)
        lab.apply(AddJob(id=f"fc-{number}", status=status, **fixed))
    return lab


def steps_of_a_question(count):
    """Return how many instructions SQLite needs to find the one job that has ended last."""
    lab, steps = lab_with_ended_jobs(count), []
    outputs = JobOutputs(lab)

    async def ask():
        _, before_last = await outputs.of_ended((0, 0), count - 1)
        lab.db.set_progress_handler(lambda: steps.append(1), 1)
        await outputs.in_volumes(with_drafts=True)
        await outputs.of_open()
        _, cursor = await outputs.of_ended(before_last, 500)
        assert cursor[0] == count

    asyncio.run(ask())
    return len(steps)


def test_catching_up_does_not_walk_the_jobs_that_ended_earlier():
    assert steps_of_a_question(500) == steps_of_a_question(10)
