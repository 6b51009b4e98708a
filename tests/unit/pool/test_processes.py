"""The pool with real processes, which are killed, hang, and lose their daemon."""

import asyncio
import os
import subprocess
import sys
from functools import partial

import psutil
import pytest

from hostd.errors import StorageFullError
from hostd.pool.processes import SPARE_PROCESSES, Pool
from hostd.pool.tasks import Lane, TaskLostError, TaskMemoryError
from hostd.pool.worker import NICENESS
from tests.cluster.lab import wait_for
from tests.support import pool_tasks

LANE = Lane("testing", "a")
DAEMON = """
import functools, os, sys
from hostd.pool.processes import POOL, Lane
from tests.support.pool_tasks import hang
POOL.submit(functools.partial(hang, sys.argv[1]), Lane("testing"))
input()
os.execvp("cat", ["cat"])
"""


@pytest.fixture
def pool():
    return Pool(1, idle_s=0.2)


@pytest.fixture
def hang(pool, tmp_path):
    tasks = []

    def submit(lane):
        tasks.append(pool.submit(partial(pool_tasks.hang, f"{tmp_path}/{len(tasks)}"), lane))
        return tasks[-1]

    yield submit
    for task in reversed(tasks):
        pool.cancel(task)


def pid_at(mark):
    return wait_for("the task runs", lambda: int(os.readlink(mark)))


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_a_task_runs_below_the_priority_of_the_daemon(pool):
    assert pool.submit(partial(os.nice, 0), LANE).result() == min(os.nice(0) + NICENESS, 19)


def test_large_arguments_and_results_arrive_whole(pool):
    data = os.urandom(3 << 20)
    assert pool.submit(partial(bytes, data), LANE).result() == data


def test_an_idle_process_ends_and_the_next_task_gets_a_new_one(pool):
    pid = pool.submit(os.getpid, LANE).result()
    wait_for("the process has gone", lambda: not psutil.pid_exists(pid))
    assert pool.submit(os.getpid, LANE).result() != pid


def test_an_error_keeps_its_type_and_hint(pool):
    with pytest.raises(StorageFullError) as caught:
        pool.submit(partial(pool_tasks.fail, StorageFullError("full", hint="free")), LANE).result()
    assert caught.value.hint == "free"


def test_a_killed_task_is_repeated_with_its_descriptors(pool, tmp_path):
    (tmp_path / "file").write_bytes(b"content")
    call = partial(pool_tasks.read_after_one_death, str(tmp_path / "mark"))
    with (tmp_path / "file").open() as file:
        task = pool.submit(call, LANE, descriptors=[file.fileno()])
    assert task.result() == b"content"


def test_a_task_that_always_dies_fails_alone(pool):
    dying = pool.submit(pool_tasks.die, LANE)
    assert pool.submit(partial(abs, -1), LANE).result() == 1
    with pytest.raises(TaskLostError, match="for testing was lost 3 times"):
        dying.result()


def test_a_computation_needs_no_process_if_none_can_start(pool, monkeypatch):
    monkeypatch.setattr(sys, "executable", "/no/such/python")
    assert pool.compute(os.getpid, LANE) == os.getpid()


def test_a_hung_task_is_given_up(pool, tmp_path):
    with pytest.raises(TaskLostError, match="no progress"):
        pool.submit(partial(pool_tasks.hang, str(tmp_path / "mark")), LANE, stall_s=0.2).result()


async def test_a_cancelled_caller_returns_after_its_process_has_ended(pool, tmp_path):
    caller = asyncio.create_task(pool.run(partial(pool_tasks.hang, str(tmp_path / "mark")), LANE))
    pid = await asyncio.to_thread(pid_at, tmp_path / "mark")
    caller.cancel()
    with pytest.raises(asyncio.CancelledError):
        await caller
    assert has_ended(pid)


def test_a_cancelled_task_leaves_the_queue(pool, hang):
    hang(LANE)
    waiting = hang(LANE)
    pool.cancel(waiting)
    assert isinstance(waiting.outcome.exception(0), TaskLostError)


def test_the_flood_of_one_user_holds_up_no_other(pool, hang, tmp_path):
    for _ in range(20):
        hang(LANE)
    pid_at(tmp_path / "0")
    assert pool.submit(partial(abs, -1), Lane("testing", "b")).result() == 1
    assert os.listdir(tmp_path) == ["0"]


def test_a_disk_that_hangs_for_all_users_holds_up_no_other_kind_of_work(pool, hang, tmp_path):
    for user in range(20):
        hang(Lane("testing", str(user)))
    assert pool.submit(partial(abs, -1), Lane("other work")).result() == 1
    assert len(os.listdir(tmp_path)) <= pool.cores + SPARE_PROCESSES


@pytest.mark.parametrize("end", ["kill", "exec"])
def test_a_busy_process_ends_with_its_daemon(tmp_path, pytestconfig, end):
    command = [sys.executable, "-c", DAEMON, tmp_path / "mark"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, cwd=pytestconfig.rootpath) as daemon:
        pid = pid_at(tmp_path / "mark")
        if end == "kill":
            daemon.kill()
        else:
            os.write(daemon.stdin.fileno(), b"\n")
        wait_for("the process has ended", lambda: has_ended(pid))


def test_a_task_that_passes_its_limit_on_memory_fails_alone(pool):
    greedy = pool.submit(pool_tasks.fill_memory, LANE, memory_bytes=100 << 20)
    bystander = pool.submit(partial(pool_tasks.use_memory, 150 << 20), LANE)
    with pytest.raises(TaskMemoryError, match="testing needs more memory than the limit of 100 M"):
        greedy.result()
    assert bystander.result() == 150 << 20


def test_the_daemon_does_not_run_a_task_that_was_too_large_for_the_pool(pool, monkeypatch):
    monkeypatch.setattr("hostd.pool.tasks.task_bytes_max", lambda: 100 << 20)
    with pytest.raises(TaskMemoryError):
        pool.compute(partial(pool_tasks.use_memory, 150 << 20), LANE)


def test_a_process_that_keeps_much_memory_is_replaced(pool):
    first = pool.submit(os.getpid, LANE).result()
    pool.submit(partial(pool_tasks.use_memory, 150 << 20, is_kept=True), LANE).result()
    assert pool.submit(os.getpid, LANE).result() != first
