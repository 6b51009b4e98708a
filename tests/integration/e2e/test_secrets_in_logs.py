"""No log, reason or error has a secret's value, while results keep every byte."""

import json
import secrets
from contextlib import suppress
from pathlib import Path

import pytest

import hostd
from tests.cluster.lab import wait_for
from tests.support.job_logs import gated, go_on, log_of

KEY = f"tk-{secrets.token_hex(10)}"
IN_TWO_WRITES = 'printf "got %.9s" "$KEY"; sleep 0.3; echo "${KEY#?????????} back"'
APP = """
import os
import hostd

app = hostd.App("leaking", secrets=[hostd.Secret.from_name(os.environ.get("NAME", "unused"))])

@app.function()
def fails():
    print("using", os.environ["KEY"])
    raise ValueError("401 for " + os.environ["KEY"])

@app.function()
def returns():
    return os.environ["KEY"]

@app.local_entrypoint()
def main():
    call = fails.spawn()
    try:
        call.get()
    except ValueError as error:
        open("error", "w").write(str(error))
    open("call", "w").write(call.object_id)
    open("result", "w").write(returns.remote())
"""


@pytest.fixture
def secret(daemon):
    name = f"key-{secrets.token_hex(4)}"
    daemon.hostctl("secret", "create", name, f"KEY={KEY}", "DEBUG=1", check=True)
    return name


def submit(daemon, secret, script):
    words = "-q", "submit", "--cpu", "0.1", "--no-files", "--secret", secret, script
    return daemon.hostctl(*words, check=True).stdout.strip()


def wait_ended(daemon, job):
    hostd.Job.from_id(job, daemon.client()).wait(120)


def wait_line(daemon, job, line):
    wait_for(line, lambda: line in log_of(daemon, job))


@pytest.fixture
def failed(daemon, secret):
    script = f"""{IN_TWO_WRITES}; for n in 1 2 3; do echo "step $n loss 0.$n"; done; set -x
        python3 -c 'import sys; raise OSError(sys.argv[1:])' "$KEY" https://ada:pw-of-ada@git"""
    job = submit(daemon, secret, script.replace("pw-of-ada", "pw-${HOSTD_ATTEMPT}of-ada"))
    wait_ended(daemon, job)
    return job


def test_a_job_shows_neither_its_key_nor_a_password(daemon, failed):
    commands = ("logs", failed), ("job", "show", failed), ("job", "list", "--all"), ("events",)
    shown = [daemon.hostctl("--json", *each, check=True).stdout for each in commands]
    assert "got (hidden) back" in shown[0]
    assert "https://ada:(hidden)@git" in shown[1]
    assert [each for each in shown if KEY[9:] in each or "pw-1of-ada" in each] == []


def test_a_trivial_value_leaves_the_lines_alone(daemon, failed):
    assert "step 1 loss 0.1" in log_of(daemon, failed)


def test_a_function_hides_its_key_in_errors_but_not_in_results(daemon, secret, program, tmp_path):
    done = daemon.hostctl("run", str(program(APP)), cwd=tmp_path, env={"NAME": secret}, check=True)
    call = (tmp_path / "call").read_text()
    log = "\n".join(log_of(daemon, call))
    record = json.dumps(daemon.client().request("GET", f"/api/v1/calls/{call}"))
    assert "using (hidden)" in log
    assert "401 for (hidden)" in log
    assert KEY not in log + record + done.stdout + done.stderr
    assert (tmp_path / "error").read_text() == "401 for " + "*" * len(KEY)
    assert (tmp_path / "result").read_text() == KEY


def test_a_sandbox_hides_its_key_in_its_log_but_not_in_its_streams(daemon, secret):
    given = [hostd.Secret.from_name(secret, client=daemon.client())]
    command = "sh", "-c", f"{IN_TWO_WRITES}; sleep 99"
    with hostd.Sandbox.create(*command, secrets=given, client=daemon.client()) as sandbox:
        assert next(iter(sandbox.stdout)) == f"got {KEY} back\n"
        assert sandbox.exec("printenv", "KEY").stdout.read() == f"{KEY}\n"
        wait_line(daemon, sandbox.object_id, "got (hidden) back")


def test_the_next_daemons_hide_the_value_that_the_job_began_with(daemon, secret):
    job = submit(daemon, secret, gated('printf "ready\\ngot %.9s" $KEY', 'echo "${KEY#?????????}"'))
    wait_line(daemon, job, "ready")
    hostd.Secret.from_name(secret, client=daemon.client()).update({"KEY": "another-value"})
    for _ in range(2):
        daemon.kill9()
        daemon.start()
        wait_for("its adoption", lambda: daemon.hostctl("exec", job, "true").returncode == 0)
    go_on(daemon, job)
    wait_ended(daemon, job)
    assert "got (hidden)" in log_of(daemon, job)


def test_the_last_lines_of_a_job_that_ended_without_a_daemon_are_masked(daemon, secret):
    job = submit(daemon, secret, 'echo ready; sleep 2; echo "last $KEY"')
    wait_line(daemon, job, "ready")
    daemon.kill9()
    wait_for("its end", lambda: not _runs(job))
    daemon.start()
    wait_ended(daemon, job)
    assert "last (hidden)" in log_of(daemon, job)


def _runs(job):
    for path in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            if f"HOSTD_JOB_ID={job}".encode() in path.read_bytes():
                return True
    return False
