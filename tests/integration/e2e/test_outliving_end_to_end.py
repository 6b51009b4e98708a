"""Running work outlives the daemon: containers, their output and their results."""

import ast
import io
import re
import signal
import subprocess
import sys
import time
import urllib.request

import pytest

import hostd
from hostd.errors import Error
from hostd.runtime.survivors import read_survivors
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.integration.e2e.conftest import PROGRAMS

PROGRAM = PROGRAMS / "training.py"
SECONDS = 8.0
"""Should a busy machine need longer for the restarts, answers wait for the daemon instead."""


def until(condition, what):
    deadline = time.monotonic() + 60
    while not (found := condition()):
        assert time.monotonic() < deadline, what
        time.sleep(0.02)
    return found


def busy(daemon):
    rows = daemon.client().request("GET", "/api/v1/containers")["items"]
    return {row["id"] for row in rows if row["state"] == "busy"}


def begun_at(daemon):
    try:
        return daemon.client().request("GET", "/api/v1/status")["started_at_us"]
    except Error:
        return None


def noted_inputs(daemon):
    """How many the next daemon would find running."""
    found = read_survivors(daemon.run_dir, (daemon.run_dir / "owner").read_text())
    return sum(bool(held.input_id) for each in found for held in each.inputs)


# Each kind of work is a generator: before the kill, while no daemon is there, after the restarts.


def plain_functions(daemon):
    """Whoever called a running function (a client, a spawned call, code in another container) gets
    the result of what ran all the time, and each line once."""
    others = busy(daemon)
    assert daemon.hostctl("deploy", str(PROGRAM)).returncode == 0
    spawned = hostd.Function.from_name("training", "train").spawn(SECONDS)
    run = subprocess.Popen(
        [sys.executable, "-m", "hostd.cli", "run", str(PROGRAM), "--seconds", str(SECONDS)],
        env=daemon.environ, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    )  # fmt: skip
    before = until(lambda: len(found := busy(daemon) - others) == 3 and found, "nothing runs")
    yield
    yield
    out, errors = run.communicate(timeout=90)
    assert run.returncode == 0, errors
    results = [ast.literal_eval(out.partition("result ")[2]), spawned.get(timeout=60)]
    assert {each["container"] for each in results} < before
    assert results[0]["callers"] == 1
    assert [each["runs"] for each in results] == [1, 1]
    steps = [int(step) for step in re.findall(r"^step (\d+)$", out, re.MULTILINE)]
    assert steps == list(range(results[0]["steps"]))
    assert daemon.hostctl("app", "stop", "training").returncode == 0


def other_functions(daemon, gate):
    """With volumes, batches, inputs side by side, web requests and streams."""

    def begun():
        return sorted((gate / "begun").read_text().split())

    def web():
        url = f"http://{daemon.settings['web.listen']}/web/model/"
        with urllib.request.urlopen(url, timeout=60) as answer:
            return answer.read().decode()

    (gate / "begun").touch()
    done = daemon.hostctl("deploy", str(PROGRAMS / "surviving.py"), env={"GATE_DIRECTORY": gate})
    assert done.returncode == 0, done.stderr
    names = ("checkpoint", "die", "double", "stream")
    checkpoint, die, double, stream = (hostd.Function.from_name("surviving", n) for n in names)
    model = hostd.Cls.from_name("surviving", "Model")()
    calls = [checkpoint.spawn(), die.spawn(), double.spawn(1), double.spawn(2)]
    calls += [model.in_thread.spawn(), model.in_task.spawn()]
    values = stream.remote_gen(10**6)
    streamer, server = next(values), web()
    until(lambda: len(begun()) == 5 and noted_inputs(daemon) == len(calls), "not all run")
    volume = hostd.Volume.from_name("surviving")
    with volume.batch_upload(force=True) as batch:
        batch.put_file(io.BytesIO(b"theirs"), "replaced")
    yield
    (gate / "away").touch()
    until(lambda: len(begun()) == 7, "they do not go on without a daemon")
    yield
    assert web() == server
    with pytest.raises(ConnectionError, match="the host was lost"):
        list(values)
    assert list(stream.remote_gen(2)) == [streamer] * 2
    (gate / "open").touch()
    assert [call.get(timeout=60) for call in calls] == ["theirs", None, 2, 4, server, server]
    assert begun() == ["batch", "checkpoint", "die", "dying", "meanwhile", "task", "thread"]
    assert daemon.hostctl("app", "stop", "surviving").returncode == 0
    files = {"last", "meanwhile", "replaced", "will"}
    until(lambda: {each.path for each in volume.listdir("/")} == files, "no last commit")


def test_work_outlives_a_daemon_that_is_killed_and_one_that_is_restarted(monkeypatch, tmp_path):
    settings = {"runtime.host_directories": tmp_path, "web.listen": f"127.0.0.1:{free_port()}"}
    with DaemonProcess(shared_data_dir(), **settings) as daemon:
        monkeypatch.setenv("HOSTD_SOCKET", str(daemon.socket))
        kinds = [other_functions(daemon, tmp_path), plain_functions(daemon)]
        for kind in kinds:
            next(kind)
        daemon.kill9()
        for kind in kinds:
            next(kind)
        daemon.start()
        first = begun_at(daemon)
        daemon.process.send_signal(signal.SIGHUP)
        until(lambda: begun_at(daemon) not in (None, first), "it did not begin anew")
        for kind in kinds:
            next(kind, None)
        assert "Traceback" not in daemon.log()
