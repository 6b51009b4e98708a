"""How the command of a job that runs as a call is ended, and how its ends are named."""

import pickle
import subprocess
import sys

import pytest

from hostd.sdk import job

RUNNER = """
import signal, sys
from hostd.sdk import job
job.GRACE_S = float(sys.argv[2])
def cancel(*_): raise KeyboardInterrupt
signal.signal(signal.SIGUSR1, cancel)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
try:
    job.run(["sh", "-c", sys.argv[1]], ".")
except KeyboardInterrupt:
    print("cancelled")
"""


def stopped(script, grace_s):
    """The output of a script that gets the runner's pid as RUNNER, and asks for its own end."""
    command = [sys.executable, "-c", RUNNER, f"export RUNNER=$PPID; {script}", str(grace_s)]
    return subprocess.run(command, capture_output=True, text=True, timeout=50, check=True)


def test_a_child_has_the_grace_although_its_shell_has_ended_and_a_second_request_comes():
    saves = "trap 'kill $RUNNER; sleep 0.3; echo saved >&2; exit' TERM"
    done = stopped(f"(exec 2>&1; {saves}; kill -USR1 $RUNNER; while :; do :; done); echo never", 20)
    assert done.stdout.split() == ["saved", "cancelled"]


def test_what_outlasts_the_grace_is_killed():
    done = stopped("trap '' TERM; sleep 100 & kill -USR1 $RUNNER; wait", 0.1)
    assert "after SIGTERM and 0.1 s" in done.stderr


def test_python_is_unbuffered_and_a_signal_is_named(tmp_path, capfd, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    monkeypatch.setattr(job, "CGROUP", str(tmp_path))
    with pytest.raises(job.CommandFailed, match="143: killed by SIGTERM") as caught:
        job.run([sys.executable, "-c", "import os; print('seen'); os.kill(os.getpid(), 15)"], ".")
    assert capfd.readouterr().out == "seen\n"
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)


def test_out_of_memory_in_version_2_of_cgroups(tmp_path, monkeypatch):
    files = {"events": "max 9\noom 1\noom_kill 1\n", "peak": 127 * 2**20, "max": 128 * 2**20}
    for name, content in files.items():
        (tmp_path / f"memory.{name}").write_text(str(content))
    monkeypatch.setattr(job, "CGROUP", str(tmp_path))
    with pytest.raises(job.CommandFailed, match="peak of 127 MiB, with --memory 128M"):
        job.run(["false"], ".")
