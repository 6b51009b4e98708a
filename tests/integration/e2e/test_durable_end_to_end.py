"""Deployed apps and spawned calls: what was acknowledged survives kill -9 of the daemon."""

import json
import shutil
import signal
import subprocess
import sys
import time

import durable
import pytest

import hostd
from hostd.sdk.calling import Target
from hostd.sdk.shared import shared_stream
from tests.daemon_process import ROOT
from tests.integration.e2e.conftest import PROGRAMS

PROGRAM = PROGRAMS / "durable.py"


def until(condition, timeout_s=60):
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, "it did not happen in time"
        time.sleep(0.05)


@pytest.fixture(scope="module")
def deployed(daemon):
    """The program, deployed; tests that publish versions leave the functions as they were."""
    done = daemon.hostctl("deploy", str(PROGRAM))
    assert done.returncode == 0, done.stderr
    assert "version" in done.stdout
    yield daemon
    daemon.hostctl("app", "stop", "durable")


def function(name, app="durable"):
    return hostd.Function.from_name(app, name)


@pytest.fixture(scope="module")
def survivors(deployed):
    """Calls that were acknowledged before the daemon was killed; it runs again now."""
    many = function("double").spawn_map(range(3_000))
    slow = function("slow").spawn(21, 0.5)
    deployed.kill9()
    deployed.start()
    return many, slow


def test_unchanged_deploy_is_skipped_and_says_so(deployed):
    assert "is unchanged" in deployed.hostctl("deploy", str(PROGRAM)).stdout


def test_acknowledged_calls_and_deployed_apps_survive_kill_9(survivors):
    """Also: exactly one result per input, and nothing is asked of the client."""
    many, slow = survivors
    assert slow.get(timeout=120) == 42
    assert list(many.iter()) == [2 * x for x in range(3_000)]
    assert many.num_inputs() == 3_000
    assert function("double").remote(4) == 8


def test_results_failures_and_keys_of_spawned_calls(deployed):
    double = function("double")
    calls = [double.spawn(x) for x in range(20)]
    assert hostd.FunctionCall.gather(*calls) == [2 * x for x in range(20)]
    assert hostd.FunctionCall.from_id(calls[3].object_id).get() == 6
    with pytest.raises(ValueError, match="on purpose"):
        function("fail").spawn("on purpose").get()
    first = double.spawn.once("today", 1)
    assert double.spawn.once("today", 2).object_id == first.object_id
    assert first.get() == 2


def test_logs_of_calls_and_apps_are_read_from_anywhere(deployed):
    call = function("slow").spawn(7, 0.0)
    call.get(timeout=60)
    until(lambda: [line.text for line in call.logs.tail()] == ["slow 7 begins"])
    app = hostd.App.lookup("durable")
    assert ("slow 7 begins", "stdout") in [line[:2] for line in app.logs.fetch()]
    assert len(app.logs.tail(1)) == 1


def test_code_in_containers_spawns_calls_that_the_graph_shows(deployed):
    call = function("plan").spawn(3)
    assert call.get(timeout=120) == 6
    [node] = call.get_call_graph()
    assert (node["function"], node["state"]) == ("plan", "succeeded")
    assert [child["function"] for child in node["children"]] == ["double"] * 3


def test_large_results_of_spawned_calls_come_back_whole(deployed):
    value = bytes(range(256)) * 8_000
    assert function("echo").spawn(value).get() == value


def test_spawned_call_can_be_cancelled_and_waited_for_with_a_limit(deployed):
    call = function("slow").spawn(1, 300.0)
    with pytest.raises(TimeoutError, match="no result"):
        call.get(timeout=0)
    call.cancel()
    with pytest.raises(hostd.exception.CancelledError):
        call.get(timeout=60)


def test_new_version_answers_and_rollback_brings_the_old_one_back(deployed, tmp_path):
    copy = tmp_path / "durable.py"
    shutil.copy(PROGRAM, copy)
    copy.write_text(copy.read_text().replace("return 2 * x\n", "return 3 * x\n", 1))
    double = function("double")
    assert double.remote(5) == 10
    assert deployed.hostctl("deploy", str(copy), "--tag", "triple").returncode == 0
    assert double.remote(5) == 15
    history = deployed.hostctl("app", "history", "-o", "jsonl", "durable").stdout
    newest, before = (json.loads(line) for line in history.splitlines()[:2])
    assert newest["tag"] == "triple"
    pinned = hostd.Function.from_name("durable", "plan", version=before["version"])
    assert pinned.remote(4) == 12, "what it calls is of its version, too"
    assert double.remote(5) == 15
    assert deployed.hostctl("app", "rollback", "durable").returncode == 0
    assert double.remote(5) == 10


def test_apps_of_one_name_live_side_by_side_in_environments(deployed):
    assert deployed.hostctl("environment", "create", "test").returncode == 0
    missing = deployed.hostctl("deploy", str(PROGRAM), "-e", "tset")
    assert missing.returncode == 3
    assert deployed.hostctl("deploy", str(PROGRAM), "-e", "test").returncode == 0
    there = hostd.Function.from_name("durable", "double", environment_name="test")
    assert there.remote(1) == 2
    refused = deployed.hostctl("environment", "delete", "test")
    assert refused.returncode == 5
    assert deployed.hostctl("app", "stop", "-e", "test", "durable").returncode == 0
    assert deployed.hostctl("environment", "delete", "test").returncode == 0


def test_names_that_are_not_deployed_are_told(deployed):
    with pytest.raises(hostd.exception.NotFoundError, match="durable in environment main has no"):
        function("nothing").remote()
    with pytest.raises(hostd.exception.NotFoundError, match="app nowhere is not deployed"):
        function("double", app="nowhere").remote(1)


def test_detached_run_goes_on_alone_and_ends_by_itself(daemon):
    done = daemon.hostctl("run", "--detach", f"{PROGRAM}::slow", "--x", "3", "--seconds", "0.5")
    assert done.returncode == 0, done.stderr
    call_id = done.stdout.strip()
    attached = daemon.hostctl("attach", call_id)
    assert attached.returncode == 0, attached.stderr
    assert attached.stdout.splitlines() == ["slow 3 begins", "6"]
    app_id = daemon.client().request("GET", f"/api/v1/calls/{call_id}")["app_id"]
    until(lambda: daemon.client().request("GET", f"/api/v1/apps/{app_id}")["state"] == "stopped")


def test_submitted_job_has_the_directory_its_log_and_its_exit_status(daemon, tmp_path):
    (tmp_path / "data.txt").write_text("seven\n")
    script = tmp_path / "job.sh"
    script.write_text(
        "#!/bin/bash\n#HOSTD --env GREETING=hello\necho $GREETING $(cat data.txt)\nexit 7\n"
    )
    done = daemon.hostctl("submit", "job.sh", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    script.write_text("echo changed after it was submitted\n")
    followed = daemon.hostctl("attach", done.stdout.strip())
    assert (followed.returncode, followed.stdout) == (7, "hello seven\n"), followed.stderr


TICKER = """
import hostd

app = hostd.App("ticker")

@app.function(schedule=hostd.Period(seconds=1), scaledown_window=5)
def tick():
    return "tock"
"""


def test_scheduled_function_runs_by_itself_until_it_is_paused(daemon, program):
    path = program(TICKER, "ticker.py")
    done = daemon.hostctl("deploy", str(path))
    assert done.returncode == 0, done.stderr

    def fires():
        listed = daemon.hostctl("schedule", "history", "ticker.tick", "--json")
        return json.loads(listed.stdout)["items"]

    until(lambda: any(each["id"] for each in fires()))
    call_id = next(each["id"] for each in fires() if each["id"])
    assert hostd.FunctionCall.from_id(call_id).get(timeout=60) == "tock"
    assert daemon.hostctl("schedule", "pause", "ticker.tick").returncode == 0
    assert "paused" in daemon.hostctl("schedule", "list").stdout
    by_hand = daemon.hostctl("schedule", "run", "ticker.tick", "-o", "id").stdout.strip()
    assert hostd.FunctionCall.from_id(by_hand).get(timeout=60) == "tock"
    assert daemon.hostctl("app", "stop", "ticker").returncode == 0


def test_cron_expression_that_never_comes_is_refused_when_it_is_deployed(daemon, program):
    text = TICKER.replace("Period(seconds=1)", 'Cron("0 0 31 2 *")')
    done = daemon.hostctl("deploy", str(program(text, "never.py")))
    assert done.returncode == 2
    assert "31 2" in done.stderr


SERVED = """
import hostd

app = hostd.App("served")

@app.function(min_containers=1)
def version():
    return "one"
"""


def test_saved_file_is_live_and_a_broken_one_leaves_the_last_version(daemon, program):
    path = program(SERVED, "served.py")
    said = path.parent / "said"
    with said.open("w") as output:
        process = subprocess.Popen(
            [sys.executable, "-m", "hostd.cli", "serve", str(path)],
            env=daemon.environ, stdout=output, stderr=output,
        )  # fmt: skip

    def count(text):
        assert process.poll() is None, said.read_text()
        return said.read_text().count(text)

    def answer():
        apps = daemon.client().request("GET", "/api/v1/apps")["items"]
        [app] = [each for each in apps if each["name"] == "served" and each["state"] == "running"]
        version = hostd.Function(lambda: None, app=hostd.App("served"), name="version")
        version.target = Target(shared_stream(), app["functions"][0]["id"])
        return version.remote()

    try:
        until(lambda: count("is live"))
        assert answer() == "one"
        # This version saves the next one while it is loaded, as a person does during a build.
        second = SERVED.replace("one", "two")
        path.write_text(f"{SERVED}\nif hostd.is_local(): open(__file__, 'w').write({second!r})\n")
        until(lambda: count("is live") >= 3)
        until(lambda: answer() == "two")
        path.write_text("def broken(:\n")
        until(lambda: count("SyntaxError"))
        assert answer() == "two"
    finally:
        process.send_signal(signal.SIGINT)
        process.wait(30)
    apps = daemon.client().request("GET", "/api/v1/apps")["items"]
    assert {each["state"] for each in apps if each["name"] == "served"} == {"stopped"}


def test_arrays_come_back_writable_from_a_call_and_from_a_kept_result(deployed):
    value = durable.Big(bytearray(bytes(range(256)) * 8_000))
    echo = function("echo")
    for returned in (echo.remote(value), echo.spawn(value).get()):
        assert bytes(returned.data) == bytes(value.data)
        returned.data[0] = 7


def test_example_of_a_nightly_report_runs_when_it_is_told_to(daemon):
    done = daemon.hostctl("deploy", str(ROOT / "examples" / "nightly_report.py"))
    assert done.returncode == 0, done.stderr
    call_id = daemon.hostctl("schedule", "run", "nightly.report", "-o", "id").stdout.strip()
    assert "mean over all stations" in hostd.FunctionCall.from_id(call_id).get(timeout=120)
    assert daemon.hostctl("app", "stop", "nightly").returncode == 0


LEAVER = """
import datetime, hostd

app = hostd.App("leaver")

@app.function()
def load(day, parent):
    hostd.FunctionCall.from_id(parent).get()
    assert day.day != 2

@app.function(schedule=hostd.Cron("0 3 1,2 1 *"))
def start(due: datetime.date):
    load.spawn(due, hostd.current_function_call_id())
"""


def test_a_backfill_waits_for_the_calls_that_its_runs_have_spawned(daemon, program):
    daemon.hostctl("deploy", str(program(LEAVER, "leaver.py")), check=True)
    done = daemon.hostctl("schedule", "run", "leaver.start", "--from=2026-01-01", "--to=2026-12-31")
    assert "1 of 2 due times succeeded; 1 failed" in done.stderr
    assert "its spawned call fc-" in done.stdout
    daemon.hostctl("app", "stop", "leaver", check=True)
