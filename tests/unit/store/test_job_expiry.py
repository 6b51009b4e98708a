"""Old jobs that are not kept let go of their images and of the volume versions that they read."""

import sqlite3
from contextlib import closing

import pytest

from hostd.store.work import job_expiry
from tests.support.old_state import OldState


@pytest.mark.parametrize(
    ("ended_at_us", "is_kept", "is_released"),
    [(5, False, True), (5, True, False), (50, False, False), (0, False, False)],
)
def test_all_jobs_that_have_used_them_must_be_old_and_not_kept(ended_at_us, is_kept, is_released):
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        state = OldState(db)
        state.migrated("SELECT 1")
        for job, end_us in (("fc-1", 1), ("fc-2", ended_at_us)):
            state.add("jobs", id=job, ended_at_us=end_us, layers='["im-code", "im-base"]')
            read = {"volume_id": "vo-1", "image_id": "im-version"}
            state.add("job_volumes", container_id=job, job_id=job, **read)
        state.add("retired_versions", version=1, **read)
        state.add("kept_jobs", job_id="fc-2" if is_kept else "fc-3")

        command = job_expiry.ExpireJobSources(at_us=99, before_us=10, why="old")
        job_expiry.DOMAIN.commands[type(command)](db, 1, command)

        assert state.rows("SELECT * FROM expired_job_images") == [("im-base",)] * is_released
        assert state.rows("SELECT why_released FROM retired_versions") == [("old" * is_released,)]
        state.add("images", id="im-base")
        assert state.rows("SELECT * FROM expired_job_images") == []
