"""Real jobs that are too slow for their limit or hang, and what their owner learns of that."""

import json
import re

import pytest

from tests.cluster.lab import wait_for
from tests.fakes.webhook import webhook

SETTINGS = {"limits.job_stall_s": "3", "api.callback_networks": "127.0.0.0/8"}

TRAINER = """\
import os, time, hostd  # A warm job needs an installed package.
def wait_for_rank():
    while True: sum(range(100_000)); time.sleep(0.01)
for step in range(1, 100_001):
    print(f"step {step}/100000 loss 0.5")
    time.sleep(0.2)
    if os.path.exists("/tmp/hang"): wait_for_rank()
"""
LOSES_WORKER = """\
import os, time
if os.fork() == 0: b"x" * 2**30
time.sleep(600)
"""


@pytest.fixture
def hostctl(daemon, tmp_path):
    jobs = []

    def run(*words, status=0):
        done = daemon.hostctl(*words, cwd=tmp_path)
        assert done.returncode == status, done.stderr
        if words[0] == "submit":
            jobs.append(done.stdout.strip())
        return (done.stderr if status else done.stdout).strip()

    (tmp_path / "train.py").write_text(TRAINER)
    yield run
    daemon.hostctl("job", "cancel", *jobs)


def test_a_slow_run_shows_its_steps_its_stack_and_a_limit_that_fits(hostctl):
    job = hostctl("submit", "--cpu", "0.2", "--time", "10m", "train.py")
    advice = r"step \d+ of 100,000.* will miss the time limit of 10m.* --time (\w+) raises"
    found = wait_for("advice", lambda: re.search(advice, hostctl("job", "list")))
    wait_for("no stall", lambda: "stalled" not in hostctl("job", "show", job))
    explained = hostctl("explain", "--stacks", job)
    assert "cores with --cpu 0.2" in explained
    assert "<module> (train.py:" in explained
    hostctl("job", "update", job, "--time", found[1])
    assert "limit of 10m" not in hostctl("job", "show", job)


CAP_SYS_PTRACE = 19
SHOW_CAPABILITIES = "cat /proc/[0-9]*/status /proc/self/status 2>/dev/null | grep ^Cap"


@pytest.mark.parametrize("options", [(), ("--warm",)], ids=["plain", "forked"])
def test_neither_a_job_nor_its_commands_get_the_right_that_reads_its_stacks(hostctl, options):
    job = hostctl("submit", "--cpu", "0.2", *options, "python", "train.py")
    wait_for("its first step", lambda: "step 1/" in hostctl("logs", job))
    assert ("python" in hostctl("exec", job, "--", "readlink", "/proc/1/exe")) == bool(options)
    assert "<module> (train.py:" in hostctl("explain", "--stacks", job)

    lines = hostctl("exec", job, "--", "sh", "-c", SHOW_CAPABILITIES).splitlines()

    assert len(lines) >= 3 * 5, "the init, the job and the command have five sets each"
    assert [each for each in lines if int(each.split()[1], 16) >> CAP_SYS_PTRACE & 1] == []


def test_a_process_that_has_changed_its_user_shows_its_stack(hostctl):
    code = "import os, time; os.setuid(1000); print('changed', flush=True); time.sleep(600)"
    job = hostctl("submit", "--cpu", "0.2", "python", "-c", code)
    wait_for("its change", lambda: "changed" in hostctl("logs", job))
    assert "<module> (<string>:1)" in hostctl("explain", "--stacks", job)


KILLED_IN_PIPE = "python -c 'b\"x\" * 2**30' | cat"


def test_a_job_that_succeeds_after_a_kill_for_memory_has_a_warning(daemon, tmp_path):
    options = ("--wait", "--name", "piped", "--cpu", "0.2", "--memory", "128M")
    done = daemon.hostctl("submit", *options, "sh", "-c", KILLED_IN_PIPE, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    shown = daemon.hostctl("job", "show", "piped")
    warning = r"counts as succeeded, but .* killed 1 of its processes for lack of memory"
    assert re.search(warning, shown.stdout + shown.stderr)


def test_a_submitted_batch_script_fails_after_a_kill_for_memory(daemon, tmp_path):
    (tmp_path / "job.sh").write_text(f"#!/bin/sh\n#SBATCH --mem=128M -o out\n{KILLED_IN_PIPE}\n")
    options = ("--wait", "--name", "batch", "--slurm")
    done = daemon.hostctl("submit", *options, "job.sh", cwd=tmp_path)
    assert done.returncode != 0
    assert "ran out of memory" in done.stderr
    daemon.hostctl("job", "get", "batch", cwd=tmp_path)
    assert "Detected 1 oom-kill event(s)" in (tmp_path / "out").read_text()


def test_a_child_that_the_kernel_has_killed_is_named(hostctl):
    job = hostctl("submit", "--cpu", "0.2", "--memory", "128M", "python", "-c", LOSES_WORKER)
    wait_for("the cause", lambda: "killed for lack of memory" in hostctl("job", "show", job))
    assert "SIGKILL has killed 1 of its child processes" in hostctl("explain", job)


@pytest.mark.long
def test_the_owner_is_notified_once_of_each_and_the_job_goes_on(daemon, hostctl):
    with webhook() as (url, posts):
        job = hostctl("submit", "--cpu", "0.2", "--time", "10m", "--notify", url, "train.py")
        wait_for("the first message", lambda: posts)
        assert f"hostctl job update {job} --time" in posts[0]["text"]
        hostctl("exec", job, "--", "touch", "/tmp/hang")
        wait_for("the second message", lambda: posts[1:])
        assert "wait_for_rank (train.py:3)" in hostctl("explain", "--stacks", job)
        wait_for("a line in the log", lambda: "stopped stepping" in hostctl("logs", job))
        assert json.loads(hostctl("job", "show", "--json", job))["state"] == "running"
        assert [each["event"] for each in posts] == ["late", "stuck"]
