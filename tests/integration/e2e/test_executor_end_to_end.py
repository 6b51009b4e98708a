"""``hostd.Executor`` keeps the promises of ``concurrent.futures``, with real containers."""

import concurrent.futures
import itertools
import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest

import hostd
from hostd.errors import SerializationError
from tests.cluster.lab import wait_for

pytestmark = pytest.mark.takes_turns


@pytest.fixture
def pool(daemon):
    made = hostd.Executor(1)
    yield made
    made.terminate_workers()


@pytest.fixture
def gate(daemon):
    """A task that reports its start and its end, and waits in between until it is let through."""
    with hostd.Queue.ephemeral() as passes, hostd.Dict.ephemeral() as states:

        def task(number):
            states[number] = "started"
            passes.get(timeout=120)
            states[number] = "finished"
            return number

        yield SimpleNamespace(
            task=task,
            open=lambda: passes.put_many([1] * 50),
            states=lambda: dict(states.items()),
        )


def wait_for_queued(daemon, pool, count):
    path = f"/api/v1/functions/{pool._target.function_id}/stats"
    wait_for(f"{count} queued", lambda: daemon.client().request("GET", path)["backlog"] == count)


def test_calls_run_although_nobody_reads_their_results(pool, gate):
    gate.open()
    with pool:
        pool.map(gate.task, range(5))
    assert gate.states() == dict.fromkeys(range(5), "finished")


@pytest.mark.parametrize("count", [0, 12_000])
def test_results_can_be_read_after_the_block(pool, count):
    numbers = list(range(count))
    with pool:
        results = pool.map(abs, numbers)
        numbers.clear()
    assert list(results) == list(range(count))


@pytest.mark.parametrize(
    ("bad", "error"), [("x", TypeError), (threading.Lock(), SerializationError)]
)
def test_a_failure_is_raised_in_its_turn(pool, bad, error):
    with pool:
        results = pool.map(abs, [-1, bad, -3])
    assert next(results) == 1
    with pytest.raises(error):
        next(results)


def test_map_itself_raises_the_error_of_its_inputs(pool):
    with pool, pytest.raises(ZeroDivisionError):
        pool.map(abs, (1 / each for each in (1, 0)))


def test_a_timeout_cancels_only_the_queued_calls_of_its_own_map(daemon, pool, gate):
    with pool:
        results = pool.map(gate.task, range(20), timeout=0)
        wait_for("the first call", gate.states)
        others = pool.map(abs, [-1, -2])
        wait_for_queued(daemon, pool, 21)
        with pytest.raises(concurrent.futures.TimeoutError):
            next(results)
        wait_for_queued(daemon, pool, 2)
        gate.open()
    assert gate.states() == {0: "finished"}
    assert list(others) == [1, 2]


def test_cancel_futures_lets_the_running_call_finish(daemon, pool, gate):
    results = pool.map(gate.task, range(20))
    wait_for("the first call", gate.states)
    sent, future = pool.submit(abs, 1), pool.submit(abs, 2)
    wait_for_queued(daemon, pool, 20)
    pool.shutdown(wait=False, cancel_futures=True)
    wait_for_queued(daemon, pool, 1)
    gate.open()
    assert sent.result() == 1
    assert next(results) == 0
    with pytest.raises(concurrent.futures.CancelledError):
        next(results)
    with pytest.raises(concurrent.futures.CancelledError):
        future.result()


def test_a_shutdown_that_does_not_wait_loses_no_call(pool, gate):
    results, future = pool.map(gate.task, range(3)), pool.submit(gate.task, 3)
    pool.shutdown(wait=False)
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.map(abs, [1])
    gate.open()
    assert [*results, future.result()] == [0, 1, 2, 3]


def test_ctrl_c_does_not_wait_for_the_calls(pool, gate):
    pool.map(gate.task, range(3))
    wait_for("the first call", gate.states)
    with pytest.raises(KeyboardInterrupt), pool:
        raise KeyboardInterrupt
    assert gate.states() == {0: "started"}


def test_buffersize_allows_endless_inputs(pool):
    results = pool.map(abs, itertools.count(), buffersize=2)
    assert list(itertools.islice(results, 5)) == [0, 1, 2, 3, 4]


def test_a_future_that_waits_for_a_worker_can_be_cancelled(pool, gate):
    with pool:
        _, second = pool.submit(gate.task, 0), pool.submit(gate.task, 1)
        was_cancelled = second.cancel()
        gate.open()
    assert was_cancelled
    assert gate.states() == {0: "finished"}


SCRIPT = """
import functools, hostd, steps
base, seen = None, []
def load(number):
    global base
    base = number
    seen.append("loaded")
def task(number):
    from tools import late
    seen.append(number)
    return base + steps.cube(number) + late.ONE, len(seen)
with hostd.Executor(1, initializer=load, initargs=(100,)) as pool:
    print(pool.submit(functools.partial(task, 2)).result(), *pool.map(task, [3]))
"""


def test_tasks_have_the_modules_beside_the_script_and_the_initializers_globals(daemon, tmp_path):
    (tmp_path / "tools").mkdir()
    files = {
        "main.py": SCRIPT,
        "steps.py": "def cube(n): return n**3",
        "tools/__init__.py": "",
        "tools/late.py": "ONE = 1",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    done = subprocess.run(
        [sys.executable, tmp_path / "main.py"], env=daemon.environ, capture_output=True, text=True
    )
    assert done.stdout == "(109, 2) (128, 3)\n", done.stderr


def test_an_initializer_that_fails_breaks_the_pool(daemon):
    with hostd.Executor(1, initializer=int, initargs=("x",)) as pool:
        with pytest.raises(concurrent.futures.BrokenExecutor, match="invalid literal"):
            pool.submit(abs, 1).result()
        with pytest.raises(concurrent.futures.BrokenExecutor):
            pool.submit(abs, 1)
