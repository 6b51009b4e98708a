"""The totals by which jobs are listed include the jobs that an earlier release has stored."""

from tests.support.databases import in_memory
from tests.support.old_state import OldState


def test_the_ended_jobs_of_an_earlier_release_are_counted():
    old = OldState(in_memory(isolation_level=None))
    jobs = [("train", "failed", 5), ("train", "failed", 7), ("eval", "failed", 6)]
    for number, (name, state, end_us) in enumerate([*jobs, ("train", "queued", 0)]):
        job = {"name": name, "owner": "ada", "state": state, "ended_at_us": end_us}
        old.add("jobs", id=f"fc-{number}", terms="{}", **job)
    assert old.migrated("SELECT * FROM ended_jobs_by_owner") == [("ada", "failed", 3, 7)]
    assert old.rows("SELECT name, jobs, last_end_us FROM ended_jobs_by_name") == [
        ("eval", 1, 6),
        ("train", 2, 7),
    ]


def test_each_job_that_has_read_a_version_is_counted_once():
    old = OldState(in_memory(isolation_level=None))
    for number, job in enumerate(("fc-1", "fc-1", "fc-2")):
        read = {"volume_id": "vo-1", "image_id": "im-1"}
        old.add("job_volumes", container_id=f"ct-{number}", job_id=job, **read)
    assert old.migrated("SELECT * FROM version_readers") == [("vo-1", "im-1", 2)]
