"""The step to schema 9 completes the rows that earlier releases have left."""

import json
import pickle
import sqlite3
from contextlib import closing

import msgspec
import pytest

from hostd.migrations import commands
from hostd.migrations.state import STEPS
from hostd.model.jobs import JobProgram, JobTerms
from hostd.store import SCHEMA_VERSION, schema
from hostd.store.pipelines.schedule_runs import RecordDueTimes
from tests.support.old_state import OldState


@pytest.fixture
def old():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        yield OldState(db)


def test_a_rented_machine_lists_the_containers_that_run_there(old):
    rental = {"account": "ubuntu", "host_key": "k", "sealed_key": "s"}
    old.add("rented_machines", id="hg-1", content=json.dumps(rental))
    old.add_attempt(1, host_id="hg-1", ended_at_us=5)
    old.add_attempt(2, host_id="hg-1")
    old.add_attempt(3, host_id="hg-2")
    old.add("guest_grants", id="ct-function", host_id="hg-1")
    ((content,),) = old.migrated("SELECT content FROM rented_machines")
    assert json.loads(content) == rental | {"earlier_work": ["ct-2", "ct-function"]}


def test_the_versions_of_a_deleted_volume_fit_their_table(old):
    row = ["vo-1", 1, "im-1", 2, 3, "", 0, 4]
    old.add("deleted_volumes", id="vo-1", versions=json.dumps([row]))
    ((text,),) = old.migrated("SELECT versions FROM deleted_volumes")
    assert json.loads(text) == [[*row, 0, ""]]


def test_the_last_step_leads_to_the_present_schema():
    assert list(STEPS) == list(range(8, SCHEMA_VERSION + 1))


def test_a_step_that_fails_leaves_the_state_as_it_was(old, monkeypatch):
    before = old.rows("SELECT * FROM sqlite_master")
    monkeypatch.setitem(STEPS, SCHEMA_VERSION + 1, lambda db: db.execute("no statement"))
    with pytest.raises(sqlite3.OperationalError):
        schema.migrate(old.db, identity="test")
    assert old.rows("SELECT * FROM sqlite_master") == before
    assert old.rows("PRAGMA user_version") == [(8,)]


def test_a_file_that_has_the_tables_but_not_the_version_gets_all_steps(old):
    old.add("volume_versions", volume_id="vo-1", version=4)
    old.db.execute("PRAGMA user_version = 2")
    assert old.migrated("SELECT * FROM unlimited_versions") == [("vo-1", 4)]


def test_the_dicts_of_the_first_release_get_their_lengths(old):
    for key in (b"a", b"b"):
        old.add("dict_entries", dict_id="di-1", key=key)
    old.db.executescript("DROP TABLE dict_lengths; PRAGMA user_version = 2")
    assert old.migrated("SELECT * FROM dict_lengths") == [("di-1", 2)]


def test_versions_that_were_stored_under_the_limit_are_not_spared(old):
    old.add("volume_versions", volume_id="vo-1", version=4)
    assert old.migrated("SELECT * FROM unlimited_versions") == []


@pytest.mark.parametrize(
    ("status", "fields", "end"),
    [
        ("ok", [b"pickle"], ("succeeded", "succeeded", 0)),
        ("raised", [b"CommandFailed", b"sh ended with exit status 3"], ("failed", "failed", 3)),
        ("failed", [b'{"code": "function_timed_out"}'], ("failed", "timed_out", None)),
    ],
)
@pytest.mark.parametrize("has_open_row", [False, True])
def test_an_ended_call_of_a_job_becomes_an_ended_job(old, has_open_row, status, fields, end):
    old.add_call(ended_at_us=9, failed=int(status != "ok"))
    sizes, result = json.dumps([len(each) for each in fields]), b"".join(fields)
    old.add("call_inputs", call_id="fc-1", position=0, status=status, sizes=sizes, result=result)
    if has_open_row:
        old.add_job('{"function_id": "fu-1"}', state="running")
    found = old.migrated("SELECT state, outcome, exit_status, ended_at_us FROM jobs")
    assert found == [(*end, 9)]


def test_a_cancelled_call_keeps_its_command_and_who_cancelled_it(old):
    problem = {"code": "cancelled", "detail": "the call was cancelled: cancelled by ada"}
    old.add_call(ended_at_us=9, problem=json.dumps(problem))
    arguments = pickle.dumps(((["echo", "echo"], "/work"), {}), protocol=4)
    old.add("call_inputs", call_id="fc-1", position=0, payload=arguments)
    [(terms, program)] = old.migrated("SELECT terms, program FROM jobs")
    assert msgspec.json.decode(terms, type=JobTerms) == JobTerms(
        image_id="im-1", labels=(("a", "b"),), time_s=300.0, function_id="fu-1"
    )
    assert msgspec.json.decode(program, type=JobProgram) == JobProgram(
        command=("echo", "echo"), directory="/work"
    )
    assert old.rows("SELECT code, user FROM job_actions") == [("cancelled", "ada")]


def test_an_open_call_of_a_job_goes_on_without_a_row(old):
    old.add_call()
    old.add_job('{"function_id": "fu-1"}')
    assert old.migrated("SELECT id FROM jobs") == []
    assert old.rows("SELECT id, ended_at_us FROM calls") == [("fc-1", 0)]


def test_a_users_function_named_job_becomes_no_job(old):
    old.add_call({"functions": [{"module": "mine"}]}, ended_at_us=9)
    assert old.migrated("SELECT id FROM jobs") == []


def test_who_cancelled_is_taken_from_the_sentences(old):
    old.add_job(is_cancelled=1, reason="was cancelled by bob")
    old.add(
        "job_tasks", job_id="fc-1", position=2, state="cancelled", reason="was cancelled by ada"
    )
    found = old.migrated("SELECT position, user FROM job_actions ORDER BY rowid")
    assert found == [(2, "ada"), (-1, "bob")]


def test_a_recorded_cancellation_is_not_recorded_again(old):
    old.add_job(is_cancelled=1, reason="was cancelled by bob")
    old.add("job_actions", job_id="fc-1", position=-1, code="cancelled", at_us=5, user="bob")
    assert old.migrated("SELECT at_us FROM job_actions") == [(5,)]


def test_a_move_from_a_failed_gpu_is_taken_from_its_sentence(old):
    old.add_job()
    old.add_attempt(1, stop_reason="was preempted")
    old.add_attempt(2, stop_reason="was interrupted: its GPU has failed: Xid 79")
    assert old.migrated("SELECT code, attempt FROM job_actions") == [("left_failed_gpu", 2)]


@pytest.mark.parametrize(("has_own_row", "kept"), [(False, "ct-2"), (True, "ct-1")])
def test_the_last_files_of_a_task_become_those_of_its_last_attempt(old, has_own_row, kept):
    old.add_job()
    old.add("job_tasks", job_id="fc-1", position=0, attempts=2, files="im-last")
    for number in (1, 2):
        old.add_attempt(number, saved_at_us=number, ended_at_us=number)
    if has_own_row:
        old.add("attempt_files", container_id="ct-1", files="im-last")
    assert old.migrated("SELECT container_id, files FROM attempt_files") == [(kept, "im-last")]


def test_a_volume_without_an_owner_belongs_to_the_user_who_made_it(old):
    old.add("users", id="us-1", name="ada")
    for name in ("old", "given"):
        old.add("objects", id=f"vo-{name}", kind="volume", name=name, owner="us-1")
    old.add("owners", subject="vo-given", owner="bob")
    assert old.migrated("SELECT * FROM owners") == [("vo-given", "bob"), ("vo-old", "ada")]


def test_only_a_sandbox_without_an_attempt_is_ended(old):
    for name in ("sb-old", "sb-runs"):
        old.add("sandboxes", id=name)
    old.add("job_attempts", container_id="sb-runs", job_id="sb-runs")
    assert old.migrated("SELECT id FROM sandboxes WHERE ended_at_us IS NULL") == [("sb-runs",)]


def test_queued_items_lose_their_expiry_and_empty_partitions_keep_it(old):
    old.add("queue_partitions", queue_id="qu-1", partition="a", first=1, next=3, expires_at_us=7)
    old.add("queue_partitions", queue_id="qu-1", partition="b", first=3, next=3, expires_at_us=7)
    assert old.migrated("SELECT * FROM partition_counts") == [("qu-1", 2)]
    sql = "SELECT expires_at_us FROM queue_partitions ORDER BY partition"
    assert old.migrated(sql) == [(2**62,), (7,)]


def test_snapshots_lose_only_the_default_expiry(old):
    day_us = 86_400 * 10**6
    for name, days in (("im-default", 30), ("im-chosen", 10), ("im-of-memory", 30)):
        old.add("images", id=name, created_at_us=5 * 10**6, expires_at_us=days * day_us)
    old.add("memory_snapshots", id="sn-1", snapshot='{"request": {"image_id": "im-of-memory"}}')
    assert old.migrated("SELECT id FROM images WHERE expires_at_us = 1 << 62") == [("im-default",)]


@pytest.mark.parametrize("kind", ["NoteEntryRead", "DropUnusedEntries", "ExpireAttemptFiles"])
def test_a_logged_command_of_an_expiry_that_is_gone_has_no_effect(kind):
    assert commands.translated(msgspec.json.encode({"kind": kind, "at_us": 1})) is None


def test_a_command_that_raised_the_schema_has_no_effect():
    assert commands.translated(b'{"kind":"RaiseSchema","at_us":1,"version":8}') is None


def test_a_command_of_no_release_is_refused():
    with pytest.raises(msgspec.DecodeError, match="FromTheFuture"):
        commands.translated(b'{"kind":"FromTheFuture","at_us":1}')


def test_invited_members_are_untied_from_their_inviter_and_other_tokens_are_not(old):
    for name in ("boss", "ada", "bob", "ci"):
        old.add("users", id=f"us-{name}", name=name, role="admin")

    def add_token(token, user, maker, *, name="laptop", ends_at_us=0):
        old.add("user_tokens", id=token, user_id=f"us-{user}", name=name, hash=token.encode())
        old.add("renewals", token_id=token)
        for each, role in ((f"tk-{maker}", "viewer"), (f"us-{maker}", "admin")) if maker else ():
            old.add("lineage", id=token, maker=each, role=role, ends_at_us=ends_at_us)

    add_token("tk-boss", "boss", "")
    add_token("tk-ada", "ada", "boss")
    add_token("tk-bob", "bob", "ada")
    add_token("tk-ci", "ci", "boss", ends_at_us=9)
    add_token("tk-own", "boss", "boss")
    add_token("tk-second", "ada", "ada", name="script")
    tokens = old.migrated("SELECT id, issuer, inviters FROM user_tokens ORDER BY id")
    assert [row for row in tokens if row[1:] != ("", "[]")] == [
        ("tk-ada", "", '["boss"]'),
        ("tk-bob", "", '["ada", "boss"]'),
        ("tk-ci", "boss", "[]"),
    ]
    tied = old.rows("SELECT DISTINCT id FROM lineage ORDER BY id")
    assert tied == [("tk-ci",), ("tk-own",), ("tk-second",)]


def test_each_fire_of_a_schedule_gets_the_outcome_of_its_call(old):
    old.add("schedules", function_id="fu-1", schedule='{"cron": "0 2 * * *"}', considered_us=9)
    old.add("calls", id="fc-good", ended_at_us=5, problem=None)
    old.add("calls", id="fc-bad", ended_at_us=5, failed=1, problem=None)
    for due, call in enumerate(["fc-gone", "fc-good", "fc-bad", None], 1):
        outcome = "started" if call else "skipped"
        fire = {"due_at_us": due, "at_us": due, "call_id": call, "outcome": outcome}
        old.add("schedule_fires", function_id="fu-1", **fire)
    assert old.migrated("SELECT state, setback FROM schedule_runs") == [
        ("unknown", ""),
        ("succeeded", ""),
        ("failed", "failed"),
        ("skipped", "skipped"),
    ]
    assert old.rows("SELECT created_us, succeeded_us FROM schedules") == [(9, 2)]


def test_a_skipped_fire_that_was_logged_but_not_applied_is_translated():
    fire = {"kind": "RecordFire", "at_us": 2, "function_id": "fu-1", "due_at_us": 1}
    data = commands.translated(msgspec.json.encode(fire | {"call_id": None, "outcome": "skipped"}))
    assert msgspec.json.decode(data, type=RecordDueTimes).due_at_us == (1,)
