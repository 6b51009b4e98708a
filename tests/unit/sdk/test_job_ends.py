"""How a job's command is ended, and how its ends are named."""

import pickle
import subprocess
import sys

import msgspec
import pytest

from hostd.cli import job_files
from hostd.control import job_setup
from hostd.functions.adoption import is_same
from hostd.model import FunctionDefinition, FunctionSpec
from hostd.runtime import job_spec
from hostd.sdk import job

RUNNER = """
import signal, sys
from hostd.sdk.job import run
def cancel(*_): raise KeyboardInterrupt
signal.signal(signal.SIGUSR1, cancel)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
try:
    run(["sh", "-c", sys.argv[1]], ".")
except KeyboardInterrupt:
    print("cancelled")
"""


def stopped(script, grace_s):
    """The output of a script that gets the runner's pid as RUNNER, and asks for its own end."""
    command = [sys.executable, "-c", RUNNER, f"export RUNNER=$PPID; {script}"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(job.GRACE_VARIABLE, str(grace_s))
        return subprocess.run(command, capture_output=True, text=True, timeout=50, check=True)


def test_a_child_has_the_grace_although_its_shell_has_ended_and_a_second_request_comes():
    saves = "trap 'kill $RUNNER; sleep 0.3; echo saved >&2; exit' TERM"
    done = stopped(f"(exec 2>&1; {saves}; kill -USR1 $RUNNER; while :; do :; done); echo never", 20)
    assert done.stdout.split() == ["saved", "cancelled"]


def test_what_outlasts_the_grace_is_killed():
    done = stopped("trap '' TERM; sleep 100 & kill -USR1 $RUNNER; wait", 0.1)
    assert "--grace 0.1s" in done.stderr


def test_python_is_unbuffered_and_a_signal_is_named(tmp_path, capfd, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    monkeypatch.setattr(job, "CGROUP", str(tmp_path))
    with pytest.raises(job.CommandFailed, match="143: killed by SIGTERM") as caught:
        job.run([sys.executable, "-c", "import os; print('seen'); os.kill(os.getpid(), 15)"], ".")
    assert capfd.readouterr().out == "seen\n"
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    assert len(caught.value.args) == 2, "clients of 0.1.0 make it with two"


def test_out_of_memory_in_version_2_of_cgroups(tmp_path, monkeypatch):
    files = {"events": "max 9\noom 1\noom_kill 1\n", "peak": 127 * 2**20, "max": 128 * 2**20}
    for name, content in files.items():
        (tmp_path / f"memory.{name}").write_text(str(content))
    monkeypatch.setattr(job, "CGROUP", str(tmp_path))
    with pytest.raises(job.CommandFailed, match="peak of 127 MiB, with --memory 128M"):
        job.run(["false"], ".")


def test_client_and_daemon_agree():
    for name in ("TIME_VARIABLE", "GRACE_VARIABLE", "GRACE_S", "GRACE_S_MAX"):
        assert getattr(job, name) == getattr(job_spec, name)
    assert job_files.TIMES_PATH == job_setup.TIMES_PATH


def test_a_job_is_adopted_whatever_layer_an_earlier_leader_made_of_its_files():
    spec = FunctionSpec(name="job", image_id="i", module=job.__name__)
    before, now = (
        FunctionDefinition(
            id="fu-1", app_id="ap-1", environment="main", spec=spec, layers=(top, "i")
        )
        for top in ("of root", "of the image's user")
    )
    assert is_same(before, now)


def test_only_jobs_have_more_than_a_day_and_a_grace_of_their_own():
    fields = {"name": "f", "image_id": "i", "env": {job.GRACE_VARIABLE: "100"}}
    assert job_spec.end_within_s(msgspec.convert(fields, FunctionSpec)) == 0
    with pytest.raises(msgspec.ValidationError, match="at most 86400"):
        msgspec.convert({**fields, "timeout_s": 86_401}, FunctionSpec)
    spec = msgspec.convert({**fields, "timeout_s": 86_401, "module": job.__name__}, FunctionSpec)
    assert job_spec.end_within_s(spec) > 100
