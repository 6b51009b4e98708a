"""No command's work grows with the size of an object or with the history, and none shows or loses
data while a deletion is under way. Work is counted in steps of SQLite's virtual machine."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

from hostd.clock import SystemClock
from hostd.errors import NotFoundError
from hostd.model import DictEntry, Value
from hostd.store import Store, apps, artifacts, calls, dicts, images, objects, queues, schema, users
from hostd.store.access import grants
from hostd.store.disk import TRUNCATE_BYTES_MAX, Disk
from hostd.store.domains import encode
from hostd.store.engine.deferred_deletions import KINDS, STEP_WEIGHT, has_deferred
from hostd.store.files import purging, retired_versions
from hostd.store.housekeeping import Housekeeper
from hostd.store.lab import shares
from hostd.store.pipelines.schedule_runs import ScheduleRuns
from hostd.store.work import call_purges, call_retries, job_expiry, jobs, purged_tasks
from hostd.store.work.job_actions import Cancellations, JobActions
from hostd.store.work.job_logs import JobLogs
from hostd.store.work.job_records import JobRecords
from hostd.store.work.job_volumes import JobVolumes, KeepJob
from tests.support.counted_state import CountedState

NOW_US = 10**15
LARGE = 3 * STEP_WEIGHT


def create(state, kind, key="ob-1"):
    names = {"environment": "main", "name": key}
    state.apply(objects.CreateObject(at_us=1, id=key, object_kind=kind, **names))


def put(key, request_id="r"):
    entries = (DictEntry(key=key, value=Value(data=b"new")),)
    return dicts.PutEntries(at_us=NOW_US, dict_id="ob-1", entries=entries, request_id=request_id)


def push(partition):
    items = (Value(data=b"new"),)
    return queues.PutItems(
        at_us=NOW_US, queue_id="ob-1", partition=partition, items=items, request_id="r"
    )


def a_dict(state, size):
    create(state, "dict")
    state.fill("dict_entries", size, dict_id="'ob-1'", key="CAST('k' || n AS BLOB)")


def a_queue(state, size, expires_at_us=1 << 62):
    create(state, "queue")
    key = {"queue_id": "'ob-1'", "partition": "'p' || n"}
    state.fill("queue_partitions", size, **key, next="1", expires_at_us=expires_at_us)
    state.fill("queue_items", size, **key)


def an_array(state, size):
    state.fill("jobs", 1, id="'fc-1'", ended_at_us=1)
    task = {"job_id": "'fc-1'", "position": "n"}
    state.fill("job_tasks", size, **task, files="'im-1'")
    state.fill("job_attempts", size, **task, container_id="'ct-' || n", ended_at_us=1, is_settled=1)
    state.fill("job_volumes", size, job_id="'fc-1'", container_id="'ct-' || n")
    state.fill("job_actions", size, **task)


def readers(state, size):
    """Each task of an array has read another version, and every second one is still stored."""
    create(state, "volume")
    state.fill("jobs", 1, id="'fc-1'", ended_at_us=1)
    read = {"volume_id": "'ob-1'", "image_id": "'im-' || n"}
    state.fill("retired_versions", size, **read, version="n", why_released="iif(n % 2, 'x', '')")
    state.fill("job_volumes", size, **read, job_id="'fc-1'", container_id="'ct-' || n")


def kept_readers(state, size):
    readers(state, size)
    state.apply(KEEP)
    state.finish_deletions()
    state.most_steps = 0


def old_images(state, size):
    state.fill("images", size, id="'im-' || n", expires_at_us=1)


def old_jobs(state, size):
    state.fill("jobs", size, id="'fc-' || n", ended_at_us="n", layers="'[\"im-1\"]'")


def a_map(state, size):
    counts = dict.fromkeys(("inputs", "answered", "failed"), size)
    state.fill("calls", 1, id="'fc-1'", ended_at_us=1, is_last=1, **counts)
    key = {"call_id": "'fc-1'", "position": "n - 1"}
    state.fill("call_inputs", size, **key, status="'error'", sizes="'[]'")
    state.fill("failed_inputs", size, **key, payload="CAST(n AS BLOB)")
    state.fill("artifacts", size, call_id="'fc-1'", path="'f' || n", blob="'blake3:1'")
    state.fill("attempts", size, work_id="'fc-1'", position="n", ended_at_us=1)


def old_calls(state, size):
    state.fill("calls", size, id="'fc-' || n", ended_at_us="n")
    state.fill("call_inputs", size, call_id="'fc-' || n")
    state.fill("callbacks", size, call_id="'fc-' || n")


def a_schedule(state, size):
    state.fill("apps", 1, id="'ap-1'", state="'deployed'")
    state.fill("functions", 1, id="'fu-1'", app_id="'ap-1'")
    state.fill("schedule_runs", size, schedule_id="'fu-1'", due_at_us="n", state="'succeeded'")


def a_volume(state, size):
    create(state, "volume")
    state.fill("retired_versions", size, volume_id="'ob-1'", version="n")


def a_colleague(state, size):
    state.fill("users", 1, id="'us-1'", name="'bo'")
    state.fill("grants", size, subject="'fc-' || n", grantee="'us-1'", access="'read'")
    state.fill("owners", size, subject="'fc-' || n")


def a_group(state, size):
    state.apply(shares.ChangeShare(at_us=1, subject="group", name="g", fields={}))
    state.fill("grants", size, subject="'fc-' || n", grantee="'@g'", access="'read'")


def old_replies(state, size):
    create(state, "dict")
    state.fill("replies", size, request_id="'r' || n", at_us="n")


def old_objects(state, size):
    state.fill("objects", size, id="'di-' || n", kind="'dict'", content_id="n", expires_at_us="n")


def many_versions(state, size):
    state.fill("volume_versions", size, volume_id="'vo-' || n", is_draft=1)
    state.fill("job_attempts", 1, container_id="'ct-1'", job_id="'fc-1'")


def many_uploads(state, size):
    state.fill("uploads", size, sha256="n", digest="'blake3:' || n", at_us="n")
    state.fill("upload_requests", size, at_us="n")


CLEAR_DICT = dicts.ClearDict(at_us=NOW_US, dict_id="ob-1")
CLEAR_QUEUE = queues.ClearQueue(at_us=NOW_US, queue_id="ob-1", partition=None)
DELETE = objects.DeleteObject(at_us=NOW_US, id="ob-1")
PURGE_JOB = purging.PurgeJob(at_us=NOW_US, job_id="fc-1")
PURGE_FILES = purged_tasks.PurgeTaskFiles(at_us=NOW_US, job_id="fc-1", position=None, user="ada")
PURGE_CALL = call_purges.PurgeCalls(at_us=NOW_US, ids=("fc-1",))
EXPIRE_CALLS = calls.ExpireCalls(at_us=NOW_US, results_before_us=NOW_US, calls_before_us=NOW_US)
RETRY = call_retries.RetryCall(at_us=2, call="fc-1", ended_at_us=1, app_id="ap", function_id="fu")
STOP_APP = apps.StopApp(at_us=NOW_US, id="ap-1", reason="")
DELETE_USER = users.DeleteUser(at_us=NOW_US, id="us-1")
DELETE_GROUP = shares.DeleteShare(at_us=NOW_US, subject="group", name="g")
END = jobs.ReportJobAttempts(at_us=NOW_US, ends=(jobs.AttemptEnd("ct-1", NOW_US, "succeeded"),))
SOURCES = job_expiry.ExpireJobSources(
    at_us=NOW_US, searched_at_us=NOW_US, images=("im-1",), versions=(("vo-1", 1),), why=""
)
KEEP, UNDO_KEEP = (KeepJob(at_us=NOW_US, id="fc-1", is_kept=each) for each in (True, False))
OF_QUEUES = "queue_items queue_partitions partition_counts"
CASES = {
    "clear a dict": (a_dict, CLEAR_DICT, "dict_entries dict_lengths"),
    "delete a dict": (a_dict, DELETE, "dict_entries dict_lengths"),
    "clear a queue": (a_queue, CLEAR_QUEUE, OF_QUEUES),
    "delete a queue": (a_queue, DELETE, OF_QUEUES),
    "add a partition": (a_queue, push("new"), ""),
    "expire partitions": (
        lambda state, size: a_queue(state, size, expires_at_us=1),
        queues.DropExpiredPartitions(at_us=NOW_US),
        OF_QUEUES,
    ),
    "expire objects": (old_objects, objects.DropExpiredObjects(at_us=NOW_US), "objects"),
    "write after a burst": (old_replies, put(b"k"), ""),
    "purge an array": (an_array, PURGE_JOB, "job_tasks job_attempts job_volumes job_actions"),
    "purge the files of an array": (an_array, PURGE_FILES, ""),
    "keep an array": (readers, KEEP, ""),
    "undo the keeping of an array": (kept_readers, UNDO_KEEP, ""),
    "expire an image": (old_images, images.ExpireImages(at_us=NOW_US, images=("im-1",)), ""),
    "expire jobs": (old_jobs, jobs.ExpireJobs(at_us=NOW_US, before_us=NOW_US), ""),
    "expire images of jobs": (old_jobs, SOURCES, ""),
    "end an attempt": (many_versions, END, ""),
    "purge a map": (a_map, PURGE_CALL, "call_inputs failed_inputs artifacts"),
    "expire a map": (a_map, EXPIRE_CALLS, "calls call_inputs failed_inputs artifacts attempts"),
    "expire calls": (old_calls, EXPIRE_CALLS, "calls call_inputs callbacks"),
    "stop an app": (a_schedule, STOP_APP, "schedule_runs"),
    "delete a volume": (a_volume, DELETE, "retired_versions"),
    "drop unread versions": (
        a_volume,
        retired_versions.DropUnreadVersions(at_us=NOW_US, versions=(("ob-1", 1),)),
        "",
    ),
    "delete a user": (a_colleague, DELETE_USER, "grants"),
    "delete a group": (a_group, DELETE_GROUP, "grants"),
    "forget an upload": (many_uploads, images.ForgetUploads(at_us=1, digests=("blake3:1",)), ""),
}


@pytest.mark.parametrize("name", CASES)
def test_neither_a_command_nor_a_later_step_grows_with_the_size(name):
    make, command, emptied = CASES[name]
    most = []
    for size in (LARGE, 4 * LARGE):
        make(state := CountedState(), size)
        state.apply(command)
        state.finish_deletions()
        most.append(state.most_steps)
        assert [table for table in emptied.split() if state.count(table)] == []
    assert most[1] <= 1.2 * most[0]


@pytest.mark.parametrize("name", [name for name, case in CASES.items() if case[2]])
def test_a_small_deletion_is_finished_by_its_own_command(name):
    make, command, emptied = CASES[name]
    make(state := CountedState(), 3)
    state.apply(command)
    assert [t for t in (*emptied.split(), "deferred_deletions") if state.count(t)] == []


@pytest.mark.parametrize("kind", KINDS)
def test_an_index_gives_the_rows_of_each_step_in_their_order(kind):
    state = CountedState()
    for rows in KINDS[kind]:
        plan = state.db.execute(f"EXPLAIN QUERY PLAN {rows.statement()}", (1, 1))
        assert [row[3] for row in plan if "SCAN" in row[3] or "TEMP B-TREE" in row[3]] == []


def test_a_step_deletes_few_large_values():
    create(state := CountedState(), "dict")
    key = "CAST(n AS BLOB)"
    state.fill("dict_entries", 40, dict_id="'ob-1'", key=key, data="zeroblob(256 * 1024)")
    state.apply(CLEAR_DICT)
    assert state.count("dict_entries") == 32


def started(make, command):
    make(state := CountedState(), LARGE)
    answer = state.apply(command)
    assert has_deferred(state.db)
    return state, answer


async def test_a_cleared_dict_has_only_what_was_written_afterwards():
    state, count = started(a_dict, CLEAR_DICT)
    state.apply(put(last := b"k%d" % LARGE))
    reader = dicts.Dicts(state)
    for _ in range(2):
        page = await reader.page("ob-1", after=0, values=True)
        assert [(each.key, each.value.data) for each in page.entries] == [(last, b"new")]
        assert await reader.length("ob-1") == 1
        assert await reader.value("ob-1", b"k%d" % (LARGE - 1)) is None
        state.finish_deletions()
    assert count == LARGE


async def test_a_cleared_queue_has_only_what_was_put_afterwards():
    state, count = started(a_queue, CLEAR_QUEUE)
    state.apply(push("p999"))
    reader = queues.Queues(state)
    for _ in range(2):
        assert (await reader.items("ob-1", "p999", after=-1, now_us=1)).items == [
            Value(data=b"new")
        ]
        assert await reader.length("ob-1", None, now_us=1) == 1
        assert not await reader.can_take("ob-1", "p998", "other", now_us=1)
        state.finish_deletions()
    assert count == LARGE


async def test_a_dict_that_is_made_again_under_its_id_is_empty_and_keeps_new_entries():
    state, _ = started(a_dict, DELETE)
    create(state, "dict")
    state.apply(put(b"k"))
    assert await dicts.Dicts(state).length("ob-1") == 1
    state.finish_deletions()
    assert await dicts.Dicts(state).length("ob-1") == 1


async def test_the_attempts_and_logs_of_a_purged_array_are_gone_at_once():
    state, _ = started(an_array, PURGE_JOB)
    anywhere = {"position": None, "rank": None, "container_id": ""}
    assert await JobRecords(state).attempt(f"ct-{LARGE}") is None
    assert await JobRecords(state).last_ended(5) == []
    assert await JobLogs(state).places("fc-1", **anywhere) == []


async def test_the_results_and_files_of_a_purged_map_are_gone_at_once():
    state, _ = started(a_map, PURGE_CALL)
    assert await calls.Calls(state).results([("fc-1", 0, LARGE)], limit=5) == []
    assert await calls.Calls(state).runs("fc-1") == []
    with pytest.raises(NotFoundError):
        await artifacts.Artifacts(state).blob("fc-1", "f999")


async def test_an_artifact_that_comes_after_a_purge_stays():
    state, _ = started(a_map, PURGE_CALL)
    state.apply(artifacts.AddArtifacts(at_us=1, call_id="fc-1", files=(("late", "blake3:2", 1),)))
    state.finish_deletions()
    assert [each.path for each in await artifacts.Artifacts(state).of_call("fc-1")] == ["late"]


async def test_the_runs_of_a_stopped_app_are_gone_at_once():
    state, _ = started(a_schedule, STOP_APP)
    assert await ScheduleRuns(state).between("fu-1", 0, NOW_US, limit=5) == []


def test_the_files_of_an_array_are_purged_range_by_range():
    an_array(state := CountedState(), LARGE)
    first = 0
    while first is not None:
        first = state.apply(PURGE_FILES.__replace__(first=first))
    assert state.count("job_tasks WHERE files != ''") == 0
    assert state.count("job_actions WHERE code = 'purged'") == LARGE


async def test_an_array_is_being_protected_until_all_its_stored_versions_are_kept():
    state, _ = started(readers, KEEP)
    assert await JobVolumes(state).is_being_protected("fc-1")
    state.finish_deletions()
    assert not await JobVolumes(state).is_being_protected("fc-1")
    assert state.count("job_volumes WHERE is_kept") == LARGE // 2


@pytest.mark.parametrize(
    ("commands", "kept"), [((UNDO_KEEP, KEEP), LARGE // 2), ((UNDO_KEEP, KEEP, UNDO_KEEP), 0)]
)
def test_the_last_command_decides_whether_an_array_is_kept(commands, kept):
    kept_readers(state := CountedState(), LARGE)
    for command in commands:
        state.apply(command)
    state.finish_deletions()
    assert state.count("job_volumes WHERE is_kept") == kept


async def test_an_image_that_gets_a_name_after_the_search_does_not_expire():
    old_images(state := CountedState(), 2)
    found = await images.Images(state).expired(NOW_US, limit=5)
    state.apply(images.NameImage(at_us=NOW_US, name="wanted", image_id="im-2"))
    state.apply(images.ExpireImages(at_us=NOW_US, images=tuple(found)))
    assert await state.rows("SELECT id FROM images") == [("im-2",)]


async def test_a_map_stays_failed_until_all_its_inputs_are_back():
    a_map(state := CountedState(), LARGE)
    command, reader, steps = RETRY, calls.Calls(state), 1
    while state.apply(command):
        row = await reader.find("fc-1")
        assert (row.ended_at_us, row.problem["code"]) == (1, "cancelled")
        command, steps = RETRY.__replace__(is_continued=True), steps + 1
    row = await reader.find("fc-1")
    assert (steps, row.ended_at_us, row.answered, row.failed, row.problem) == (3, 0, 0, 0, None)
    waiting = await reader.unanswered("fc-1", first=0, limit=LARGE)
    assert [each.data for _, each in waiting] == [b"%d" % n for n in range(1, LARGE + 1)]


def test_a_page_of_tasks_reads_only_the_actions_on_them():
    def steps(size):
        state = CountedState()
        action = {"job_id": "'fc-1'", "code": "'cancelled'", "user": "'user' || n"}
        state.fill("job_actions", size, position="n", **action)
        page = JobActions(state).of(["fc-1"], range(100, 200))
        cancellations = Cancellations(state.counted(asyncio.run, page))
        assert cancellations.user_of("fc-1", 199) == "user199"
        return state.most_steps

    assert steps(10_000) < 1.1 * steps(1_000)


def cached_grants(make, size):
    make(state := CountedState(), size)
    (cache := grants.GrantsCache()).load(state.db)
    return state, cache


def share(subject, grantee):
    return grants.Share(at_us=1, subjects=(subject,), grantees=(grantee,), access="read")


def test_a_change_of_sharing_reads_only_its_own_grants():
    most = []
    for size in (10, LARGE):
        state, cache = cached_grants(a_colleague, size)
        before = cache.current
        state.apply(share("fc-new", "us-1"))
        state.counted(cache.update, state.db)
        most.append(state.most_steps)
        assert [each.access("fc-new", "bo") for each in (before, cache.current)] == ["none", "read"]
        assert cache.current.access("fc-1", "bo") == "read"
    assert most[0] == most[1]


def test_a_namesake_of_a_deleted_user_has_no_grant_at_any_step():
    state, cache = cached_grants(a_colleague, LARGE)
    state.apply(DELETE_USER)
    for finish in (lambda: None, state.finish_deletions):
        finish()
        cache.update(state.db)
        assert not any(cache.current.of(f"fc-{n}") for n in range(LARGE + 1))


def test_a_group_that_is_made_again_has_only_its_new_grants():
    state, cache = cached_grants(a_group, LARGE)
    state.apply(DELETE_GROUP)
    cache.update(state.db)
    state.apply(share("fc-new", "@g"))
    state.finish_deletions()
    cache.update(state.db)
    assert {key: [*cache.current.of(key)] for key in cache.current.by_subject} == {"fc-new": ["@g"]}


async def test_the_next_leader_finishes_a_deletion(tmp_path):
    with closing(sqlite3.connect(path := tmp_path / "state.db", isolation_level=None)) as db:
        db.execute("PRAGMA synchronous = OFF")
        schema.migrate(db, identity="me")
        a_dict(state := CountedState(db), LARGE)
        store = await Store.open(path, clock=SystemClock(), ballast_bytes=0)
        await store.propose(CLEAR_DICT)
        await store.close()
        assert state.count("dict_entries") == LARGE - STEP_WEIGHT
        store = await Store.open(path, clock=SystemClock(), ballast_bytes=0)
        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            working = tasks.create_task(Housekeeper(store, SystemClock()).run())
            while state.count("deferred_deletions"):  # noqa: ASYNC110 - the file has no event
                await asyncio.sleep(0.01)
            working.cancel()
        await store.close()
        assert state.count("dict_entries") == 0


def test_large_commands_leave_the_log_a_few_at_a_time(tmp_path):
    with closing(Disk(tmp_path / "state.db", ballast_bytes=0)) as disk:
        disk.open()
        large, small = (STOP_APP.__replace__(reason="x" * n) for n in (TRUNCATE_BYTES_MAX // 4, 1))
        disk.commit([(each, encode(each)) for each in [large] * 8 + [small] * 1_000])
        disk.keep_from = disk.applied
        disk.commit([(small, encode(small))])
        assert disk.log_first == 5
