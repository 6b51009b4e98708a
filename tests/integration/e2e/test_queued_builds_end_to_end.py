"""A job is in the queue while the leader builds its image, and does not need its client."""

import contextlib
import os
import secrets
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from hostd.errors import InvalidError
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.support.job_users import User
from tests.support.programs import require
from tests.support.projects import write_files

MARK = ("cat", "/opt/mark")


@pytest.fixture(scope="module")
def daemon():
    with DaemonProcess(shared_data_dir(), **{"api.listen": f"127.0.0.1:{free_port()}"}) as process:
        for name in ("ada", "bob"):
            process.client().request("POST", "/api/v1/users", {"name": name, "role": "user"})
        yield process


@pytest.fixture
def ada(daemon, tmp_path):
    return User(daemon, "ada", tmp_path / "ada")


class Gate:
    """A command for a build step, which goes on when the test opens the gate."""

    def __init__(self):
        self.mark = secrets.token_hex(8)
        self._seconds = f"600.{secrets.randbelow(10**9)}"
        self.command = f"echo begun; sleep {self._seconds} || true; echo {self.mark} > /opt/mark"

    def pids(self):
        found = subprocess.run(["pgrep", "-xf", f"sleep {self._seconds}"], capture_output=True)
        return [int(each) for each in found.stdout.split()]

    def reached(self):
        return wait_for("the step runs", self.pids)

    def open(self):
        for pid in self.reached():
            os.kill(pid, signal.SIGTERM)


@contextlib.contextmanager
def submitting(user, *words, env=()):
    """Run ``hostctl submit``, and yield its process with the id of the job that it has queued."""
    process = subprocess.Popen(
        [sys.executable, "-m", "hostd.cli", "submit", "--cpu", "0.1", *words],
        env={**user.daemon.environ, **user.env, **dict(env)},
        cwd=user.directory,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )
    with process:
        try:
            process.note = next(line for line in process.stderr if "is queued while" in line)
            yield process, process.note.split()[1]
        finally:
            process.kill()


def shown(user, job):
    return user.client.request("GET", f"/api/v1/jobs/{job}")


def test_a_job_waits_in_the_queue_and_outlives_its_terminal(ada):
    gate = Gate()
    with submitting(ada, "--setup", gate.command, *MARK) as (client, job):
        gate.reached()
        client.send_signal(signal.SIGHUP)
        assert client.wait(60) == -signal.SIGHUP
    (listed,) = [each for each in ada.json("job", "list")["items"] if each["id"] == job]
    assert (listed["state"], listed["place"]) == ("queued", None)
    assert "its image is being built (bd-" in listed["reason"]
    assert "its image is being built" in ada.run("explain", job).stdout
    wait_for("the build's line", lambda: "begun" in "".join(_both(ada.run("logs", job))))
    for words in (("job", "show"), ("job", "get", "--list"), ("job", "update", "--time", "2h")):
        ada.run(*words[:2], job, *words[2:])
    for verb in ("replay", "open"):
        done = ada.daemon.hostctl("job", verb, job, env=ada.env)
        assert "is still being built" in done.stderr
    with ThreadPoolExecutor(1) as threads:
        keeping = threads.submit(ada.run, "job", "keep", job)
        ada.run("job", "show", job)
        is_early = keeping.done()
        gate.open()
        keeping.result()
    assert not is_early
    assert job in ada.run("job", "keep").stdout
    assert ada.run("attach", job).stdout == f"{gate.mark}\n"
    assert shown(ada, job)["time_s"] == 7_200
    assert "begun" not in "".join(_both(ada.run("logs", job)))
    assert ada.client.request("GET", f"/api/v1/jobs/{job}/provenance")["changes"] == []


def _both(done):
    return done.stdout, done.stderr


@pytest.mark.parametrize("second", ["ada", "bob"])
def test_ctrl_c_cancels_the_job_but_not_another_build_of_the_same_image(ada, tmp_path, second):
    gate, bob = Gate(), User(ada.daemon, second, tmp_path / "second")
    for user in (ada, bob):
        write_files(user.directory, {"Dockerfile": f"FROM debian_slim\nRUN {gate.command}\n"})
    words = "--image", "Dockerfile", *MARK
    with submitting(ada, *words) as (client, job), submitting(bob, "--wait", *words) as (other, _):
        pids = gate.reached()
        if second == "ada":  # Only its owner joins a build, and reads its log.
            next(line for line in other.stderr if "begun" in line)
        client.send_signal(signal.SIGINT)
        assert client.wait(60) == 130
        assert shown(ada, job)["state"] == "cancelled"
        if second == "ada":
            assert gate.pids() == pids
        else:
            next(line for line in other.stderr if "begun" in line)
        gate.open()
        assert other.communicate(timeout=120)[0] == f"{gate.mark}\n"


def test_cancelling_a_job_ends_its_build_and_its_submit(ada):
    gate = Gate()
    with submitting(ada, "--setup", gate.command, *MARK) as (client, job):
        gate.reached()
        ada.run("-y", "job", "cancel", job)
        assert "was cancelled by ada" in client.communicate(timeout=60)[1]
        assert client.returncode != 0
    wait_for("the step has ended", lambda: not gate.pids())


def test_a_failed_build_fails_all_tasks_and_those_who_depend_on_them(ada):
    gate = Gate()
    words = "--array", "0-2", "--setup", f"{gate.command}; echo broken; exit 7", "true"
    with submitting(ada, *words) as (client, job):
        later = ada.run("-q", "submit", "--dependency", f"afterok:{job}", "true").stdout.strip()
        gate.open()
        errors = client.communicate(timeout=120)[1]
    assert client.returncode != 0
    assert "    broken" in errors
    failed = shown(ada, job)
    assert (failed["state"], failed["tasks"]) == ("failed", {"failed": 3})
    assert "its image could not be built" in failed["reason"]
    assert ada.job(later).wait(60)["state"] == "cancelled"
    assert "broken" in "".join(_both(ada.run("logs", job)))
    ada.run("job", "rerun", job)
    gate.reached()
    ada.run("-y", "job", "cancel", job)


def test_a_missing_program_is_reported_after_the_build(ada):
    done = ada.run("submit", "--setup", f": {secrets.token_hex(8)}", "no-such-program", status=127)
    assert "there is no program no-such-program" in done.stderr


def test_a_client_finds_in_the_cache_what_the_leader_has_built(ada):
    salt = secrets.token_hex(8)
    setup = "--setup", f"cat version > /opt/mark # {salt}", "--setup", "cp /opt/mark /opt/copy"
    for version, is_built in (("1", True), ("1", False), ("2", True), ("2", False), ("1", False)):
        write_files(ada.directory, {"version": version})
        done = ada.run("submit", "--wait", *setup, "cat", "/opt/copy")
        assert done.stdout.strip() == version
        assert ("is queued while" in done.stderr) == is_built


def test_a_shared_directory_is_made_after_the_build(ada):
    write_files(ada.directory, {"data": "of the job"})
    words = "--shared-dir", "--setup", f": {secrets.token_hex(8)}", "cat", "data"
    assert ada.run("submit", "--wait", *words).stdout.strip() == "of the job"


def test_a_recipe_that_names_its_image_is_refused(ada):
    request = {"recipe": {"steps": [{"op": "from", "image": "debian_slim"}]}, "name": "taken"}
    body = {"name": "a", "image_id": "", "command": ["true"]}
    body["recipe"] = {"parts": [{"request": request}]}
    with pytest.raises(InvalidError, match="names its image"):
        ada.client.request("POST", "/api/v1/jobs", body)


@pytest.mark.long
@pytest.mark.parametrize("end", [DaemonProcess.stop, DaemonProcess.kill9])
def test_the_next_daemon_builds_on_and_submit_follows_it(ada, end):
    gate = Gate()
    with submitting(ada, "--wait", "--setup", gate.command, *MARK) as (client, _):
        first = gate.reached()
        end(ada.daemon)
        ada.daemon.start()
        wait_for("the step runs again", lambda: set(gate.pids()) - set(first))
        gate.open()
        output, errors = client.communicate(timeout=120)
    assert output == f"{gate.mark}\n", errors


@pytest.mark.long
def test_a_build_that_needs_the_ssh_agent_ends_with_its_submit(ada, tmp_path):
    gate, socket = Gate(), tmp_path / "agent"
    write_files(
        ada.directory, {"Dockerfile": "FROM debian_slim\nRUN ln -sf /bin/true /usr/bin/ssh\n"}
    )
    words = "--image", "Dockerfile", "--build-ssh", "--setup", gate.command, *MARK
    command = [require("ssh-agent"), "-D", "-a", socket]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as agent:
        try:
            wait_for("the agent listens", socket.exists)
            with submitting(ada, *words, env={"SSH_AUTH_SOCK": str(socket)}) as (client, job):
                assert "needs your SSH agent" in client.note
                gate.reached()
                client.send_signal(signal.SIGHUP)
                client.wait(60)
        finally:
            agent.kill()
    assert "needs the SSH agent" in ada.job(job).wait(120)["reason"]
    wait_for("the step has ended", lambda: not gate.pids())
