"""No number of automatic commits displaces the versions that people have made."""

import sqlite3
from contextlib import closing

import pytest

from hostd.store import schema
from hostd.store.files.retired_versions import UNREAD_DRAFTS_MAX
from hostd.store.volumes import VERSIONS_MAX, CommitVolume, append_version, keep_last_drafts
from tests.support.old_state import OldState

DAY_S = 86_400


class History:
    """The versions of one volume, in a state of their own."""

    def __init__(self, db):
        self.db, self.state, self.newest, self.now_s = db, OldState(db), 0, 0
        schema.migrate(db, identity="test")

    def commit(self, writer="", *, is_draft=False, after_s=1):
        self.newest += 1
        self.now_s += after_s
        command = CommitVolume(
            at_us=self.now_s * 1_000_000,
            volume_id="vo-1",
            version=self.newest,
            image_id=f"im-{self.newest}",
            entries=1,
            size_bytes=1,
            writer=writer,
            is_draft=is_draft,
        )
        return append_version(self.db, command)

    def interleave_drafts(self, count):
        for number in range(count):
            self.commit(f"ct-{number % 8}", is_draft=True)

    def versions(self, table="volume_versions", where="true"):
        return {row[0] for row in self.db.execute(f"SELECT version FROM {table} WHERE {where}")}


@pytest.fixture
def history():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        yield History(db)


def test_drafts_displace_neither_uploads_nor_commits(history):
    made = {history.commit(writer) for writer in ("", "ct-job") * VERSIONS_MAX}
    history.interleave_drafts(3 * VERSIONS_MAX)
    assert made < history.versions()


def test_the_ends_of_many_jobs_displace_no_upload(history):
    made = {history.commit() for _ in range(VERSIONS_MAX)}
    for number in range(3 * VERSIONS_MAX):
        history.commit(f"ct-{number}", after_s=DAY_S)
    assert made < history.versions()


@pytest.mark.parametrize(("writer", "pause_s"), [("", 1), ("ct-loop", DAY_S)])
def test_a_series_leaves_the_versions_before_it_and_keeps_its_newest(history, writer, pause_s):
    made = {history.commit(writer and f"ct-{number}") for number in range(40)}
    series = [history.commit(writer, after_s=pause_s) for _ in range(3 * VERSIONS_MAX)]
    assert made | set(series[-50:]) < history.versions()


@pytest.mark.parametrize("writer", ["", "live"])
def test_of_nightly_versions_the_last_ones_stay(history, writer):
    made = [history.commit(writer, after_s=DAY_S) for _ in range(VERSIONS_MAX + 30)]
    assert history.versions() == set(made[30:])


def test_the_last_draft_of_work_that_has_ended_counts_as_a_commit(history):
    history.state.add("volume_writers", container_id="ct-job", volume_id="vo-1")
    history.interleave_drafts(VERSIONS_MAX)
    result = history.commit("ct-job", is_draft=True)
    history.interleave_drafts(1)
    keep_last_drafts(history.db, ["ct-job"])
    history.interleave_drafts(VERSIONS_MAX)
    assert result in history.versions()


def test_drafts_do_not_pile_up_in_the_state(history):
    history.state.add("job_volumes", container_id="ct-job", volume_id="vo-1", image_id="im-70")
    history.interleave_drafts(10 * UNREAD_DRAFTS_MAX - 1)
    assert len(history.versions()) == VERSIONS_MAX
    assert len(history.versions("retired_versions")) < 2 * UNREAD_DRAFTS_MAX
    assert 70 in history.versions("retired_versions")


def test_a_draft_keeps_its_row_while_a_job_that_may_have_mounted_it_starts(history):
    history.state.add_attempt(1, started_at_us=1, began_at_us=0, ended_at_us=0, is_settled=0)
    history.interleave_drafts(3 * UNREAD_DRAFTS_MAX)
    assert 70 in history.versions("retired_versions")


def test_a_version_whose_base_is_gone_is_marked_so_that_origins_stay_true(history):
    history.commit("ct-job", is_draft=True)
    history.commit("ct-job")
    assert history.versions(where="follows_gap") == set()
    history.interleave_drafts(2 * VERSIONS_MAX)
    stored = history.versions()
    after_gap = {each for each in stored if each > 2 and each - 1 not in stored}
    assert len(after_gap) == 1
    assert history.versions(where="follows_gap") == after_gap
