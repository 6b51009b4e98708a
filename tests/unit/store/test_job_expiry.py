"""Old jobs that are not kept let go of their images and of the volume versions that they read."""

import sqlite3
from contextlib import closing

import pytest

from hostd.store.work import job_expiry
from tests.support.counted_state import CountedState
from tests.support.old_state import OldState


@pytest.mark.parametrize(
    ("ended_at_us", "is_kept", "is_released"),
    [(5, False, True), (5, True, False), (50, False, False), (0, False, False)],
)
async def test_all_jobs_that_have_used_them_must_be_old_and_not_kept(
    ended_at_us, is_kept, is_released
):
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        state = OldState(db)
        state.migrated("SELECT 1")
        for job, end_us in (("fc-1", 1), ("fc-2", ended_at_us)):
            state.add("jobs", id=job, ended_at_us=end_us, layers='["im-code", "im-base"]')
            read = {"volume_id": "vo-1", "image_id": "im-version"}
            state.add("job_volumes", container_id=job, job_id=job, **read)
        state.add("retired_versions", version=1, **read)
        state.add("kept_jobs", job_id="fc-2" if is_kept else "fc-3")

        reader = job_expiry.JobExpiry(CountedState(db))
        for command in await reader.commands(10, why="old", now_us=1 << 60):
            job_expiry.DOMAIN.commands[type(command)](db, 1, command)

        assert state.rows("SELECT * FROM expired_job_images") == [("im-base",)] * is_released
        assert state.rows("SELECT why_released FROM retired_versions") == [("old" * is_released,)]
        state.add("images", id="im-base")
        assert state.rows("SELECT * FROM expired_job_images") == []


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE jobs SET ended_at_us = 0",
        "UPDATE jobs SET ended_at_us = 1 << 60",
        "INSERT INTO kept_jobs VALUES ('fc-1')",
    ],
)
async def test_a_job_that_is_rerun_or_kept_during_the_search_loses_nothing(change):
    state, read = CountedState(), {"volume_id": "'vo-1'", "image_id": "'im-version'"}
    state.fill("jobs", 1, id="'fc-1'", ended_at_us=1, layers="json_array('im-base')")
    state.fill("job_volumes", 1, job_id="'fc-1'", **read)
    state.fill("retired_versions", 1, **read)
    [command] = await job_expiry.JobExpiry(state).commands(10, why="old", now_us=1 << 60)
    state.db.execute(change)
    state.apply(command)
    assert state.count("expired_job_images") == 0
    assert state.count("retired_versions WHERE why_released = ''") == 1
