"""A runner whose daemon is gone works on and finds the next one."""

from __future__ import annotations

import asyncio
import pickle
import signal
import time

import pytest

from hostd.agent.functions.survivors import write_lease
from hostd.model import RunnerInput
from tests.unit.runner.conftest import RunnerProcess

COUNTER = """
    import time
    calls = []

    def f(path=""):
        calls.append(path)
        print("begun", flush=True)
        while path:
            try:
                open(path)
                break
            except OSError:
                time.sleep(0.01)
        return len(calls)
    """


async def test_a_running_input_is_answered_to_the_next_daemon(runner, tmp_path) -> None:
    await runner.load(COUNTER, wait_s=60)
    token = runner.send(str(tmp_path / "go"))
    await runner.printed(b"begun")
    await runner.lose_daemon()
    runner.next_daemon(token)
    queued = runner.send()
    (tmp_path / "go").touch()
    assert await runner.values(2) == {token: 1, queued: 2}
    assert runner.lost.result() == []


async def test_an_answer_that_was_lost_with_its_daemon_comes_again(runner) -> None:
    await runner.load(COUNTER, wait_s=60)
    assert await runner.call() == 1
    for _ in range(2):
        await runner.lose_daemon()
        runner.next_daemon(1)
        token, status, fields, _ = await runner.output()
        assert (token, status, pickle.loads(fields[0])) == (1, "ok", 1)
    assert await runner.call() == 2


async def test_inputs_that_it_never_began_are_told_as_lost(runner, tmp_path) -> None:
    await runner.load(COUNTER, wait_s=60)
    first = runner.send(str(tmp_path / "go"))
    ahead = runner.send()
    await runner.printed(b"begun")
    await runner.lose_daemon()
    runner.next_daemon(first, ahead)
    (tmp_path / "go").touch()
    async with asyncio.timeout(60):
        assert await runner.lost == [ahead]


@pytest.mark.parametrize("wait_s", [0, 1])
async def test_it_ends_when_no_daemon_comes(runner: RunnerProcess, wait_s: int) -> None:
    await runner.load(COUNTER, wait_s=wait_s)
    await runner.lose_daemon()
    assert await runner.exit_code() == 0


async def test_a_daemon_that_ends_it_is_obeyed(runner: RunnerProcess) -> None:
    await runner.load(COUNTER, wait_s=60)
    await runner.end()
    assert await runner.exit_code() == 0


SIDE_BY_SIDE = {
    "threads": """
        import os, time

        def f(path):
            os.write(1, b"begun\\n")
            while not os.path.exists(path):
                time.sleep(0.01)
            os.write(1, b"done\\n")
            return os.path.basename(path)
        """,
    "tasks": """
        import asyncio, os

        async def f(path):
            print("begun", flush=True)
            while not os.path.exists(path):
                await asyncio.sleep(0.01)
            print("done", flush=True)
            return os.path.basename(path)
        """,
}


@pytest.mark.parametrize("kind", SIDE_BY_SIDE)
async def test_inputs_side_by_side_run_on_without_a_daemon(runner, tmp_path, kind) -> None:
    await runner.load(SIDE_BY_SIDE[kind], wait_s=60, inputs_max=3)
    early, late = (runner.send(str(tmp_path / name)) for name in ("early", "late"))
    for _ in range(2):
        await runner.printed(b"begun")
    await runner.lose_daemon()
    (tmp_path / "early").touch()
    await runner.printed(b"done")
    runner.next_daemon(early, late)
    assert await runner.values(1) == {early: "early"}
    assert await runner.call(str(tmp_path / "early")) == "early"
    (tmp_path / "late").touch()
    assert await runner.values(1) == {late: "late"}
    await runner.end()
    assert await runner.exit_code() == 0


async def test_half_a_batch_is_forgotten(runner) -> None:
    await runner.load("def f(xs): return [xs] * len(xs)", wait_s=60, is_batched=True)
    half = runner.send("old", goes_on=True)
    await runner.lose_daemon()
    runner.next_daemon(half)
    assert await runner.call("new") == ["new"]
    assert runner.lost.result() == [half]


async def test_an_input_that_was_not_noted_and_is_sent_again_runs_once(runner, tmp_path) -> None:
    await runner.load(COUNTER, wait_s=60)
    token = runner.send(str(tmp_path / "go"))
    await runner.printed(b"begun")
    await runner.lose_daemon()
    runner.next_daemon()
    runner.link.send_input(RunnerInput(token, pickle.dumps(((), {}))))
    (tmp_path / "go").touch()
    assert await runner.values(1) == {token: 1}
    assert await runner.call() == 2


DEAF = """
    import os, re, signal

    def f(spins):
        if not spins:
            try:
                return os.wait()
            except ChildProcessError:
                return "no child"
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        print("begun", flush=True)
        re.match("(a*)*b", "a" * 100)  # Holds the interpreter lock for ever.
    """


async def test_a_busy_runner_is_killed_when_its_lease_ends(runner, tmp_path) -> None:
    write_lease(tmp_path, time.monotonic() + 3_600)
    await runner.load(DEAF, wait_s=3_600)
    assert await runner.call(False) == "no child"
    runner.send(True)
    await runner.printed(b"begun")
    await runner.lose_daemon()
    assert runner.process.poll() is None
    write_lease(tmp_path, time.monotonic())
    assert await runner.exit_code() == -signal.SIGKILL
