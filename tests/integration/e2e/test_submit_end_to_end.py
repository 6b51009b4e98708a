"""Jobs of ``hostctl submit`` in real containers: their files, mounts, limits and ends."""

import json
import os
import signal
import subprocess
import sys
import time

import pytest

import hostd
from hostd.errors import InvalidError, TimeoutError

pytestmark = pytest.mark.main_path

SETTINGS = {"limits.job_hours_max": "100", "runtime.host_directories": "/usr/share:ro"}


def until(condition):
    deadline = time.monotonic() + 60
    while not (found := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return found


@pytest.fixture
def hostctl(daemon, tmp_path):
    def run(*words, status=0):
        done = daemon.hostctl("-q", "-y", *words, cwd=tmp_path)
        assert done.returncode == status, done.stderr
        return (done.stderr if status else done.stdout).strip()

    return run


def test_files_have_their_times_and_links_and_belong_to_the_images_user(hostctl, tmp_path):
    (tmp_path / "Dockerfile").write_text("FROM debian_slim\nUSER 1000\n")
    (tmp_path / "d").mkdir()
    (tmp_path / "d/in").write_text("x")
    (tmp_path / "d/in").chmod(0o600)
    os.utime(tmp_path / "d/in", ns=(0, 1_700_000_000_000_000_123))
    (tmp_path / "data").symlink_to("/nfs/not/here")
    script = (
        "mkdir out d/out && echo >> Dockerfile\r\nstat -c '%u %a %.9Y' d/in\r\nreadlink data\r\n"
    )
    (tmp_path / "job.sh").write_bytes(f"set -e\r\n{script}ls out\r\n".encode("utf-16"))
    said = hostctl("submit", "--wait", "--image", "Dockerfile", "--time", "3d", "job.sh")
    assert said.splitlines() == ["1000 600 1700000000.000000123", "/nfs/not/here"]


def test_the_administrators_ceiling_is_told_in_the_users_words(hostctl):
    said = hostctl("submit", "--time", "7-00:00:00", "true", status=2)
    assert "--time 7-00:00:00 is more than this cluster allows, 100h" in said


def test_out_of_memory_is_named_with_its_peak(hostctl):
    said = hostctl(
        "submit", "--wait", "--memory", "64M", "python3", "-c", "b'x' * 10**9", status=137
    )
    assert said.count("out of memory at a peak of 6") == 1
    assert "--memory 64M" in said


@pytest.mark.long
def test_volumes_secrets_and_directories_of_the_host(hostctl):
    hostctl("volume", "create", "submit-out")
    hostctl("secret", "create", "submit-key", "KEY=opens")
    try:
        options = "--volume submit-out:/out --secret submit-key --host-dir /usr/share:/s:ro".split()
        hostctl("submit", "--wait", *options, "sh", "-c", "ls /s/* && echo $KEY > /out/key")
        read = ("--volume", "submit-out:/out:ro", "sh", "-c", "cat /out/key; ! touch /out/x")
        assert until(lambda: "key" in hostctl("volume", "ls", "submit-out"))
        assert hostctl("submit", "--wait", *read) == "opens"
    finally:
        hostctl("volume", "delete", "submit-out")
        hostctl("secret", "delete", "submit-key")
    assert "--volume submit-out" in hostctl("submit", "--volume", "submit-out", "true", status=3)


@pytest.mark.long
def test_a_job_without_files_can_write_as_the_images_user(hostctl, tmp_path):
    (tmp_path / "Dockerfile").write_text("FROM debian_slim\nUSER nobody\n")
    command = "mkdir checkpoints && stat -c 'made by %U' checkpoints"
    job = hostctl("submit", "--no-files", "--image", "Dockerfile", "sh", "-c", command)
    assert "made by nobody" in hostctl("attach", job)


@pytest.mark.long
@pytest.mark.parametrize("end", ["time", "id", "name"])
def test_a_child_has_its_grace_and_what_it_saves_is_kept(hostctl, tmp_path, end):
    saves = "trap 'sleep 11; touch $HOSTD_OUTPUT/last.ckpt; exit' TERM"
    (tmp_path / "job.sh").write_text(f"({saves}; printf '\\rstep 1'; sleep 99 & wait)\necho never")
    limit = "00:00:05" if end == "time" else "1h"
    job = hostctl("submit", "--name", f"saves-{end}", "--time", limit, "job.sh")
    until(lambda: "step 1" in hostctl("logs", job))
    if end != "time":
        hostctl("stop", job if end == "id" else f"saves-{end}")
    until(lambda: "last.ckpt" in hostctl("calls", "artifacts", job))
    if end == "time":
        assert "reached its time limit, --time 00:00:05" in hostctl("explain", job)


@pytest.mark.long
def test_lists_show_the_name_and_a_name_of_two_jobs_is_refused(hostctl):
    jobs = [hostctl("submit", "--name", "twin", "sleep", str(n)) for n in (601, 602)]
    try:
        assert hostctl("job", "list").count(" twin ") >= 2
        assert "sleep 601" in hostctl("job", "show", jobs[0])
        commands = "stop,logs,explain,attach,job show,job cancel,job cancel --name"
        for command in commands.split(","):
            said = hostctl(*command.split(), "twin", status=5)
            assert all(each in said for each in ("2 jobs have the name twin", *jobs)), command
    finally:
        cancelled = hostctl("job", "cancel", "--name", "twin", "--mine", "-o", "id")
    assert sorted(cancelled.split()) == jobs


def test_the_sdk_submits_steers_and_fetches(daemon, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "work.py").write_text(
        "# HOSTD --hold --priority 2 --env WHO=script\nimport os, hostd\n"
        "own = hostd.Job.from_id(os.environ['HOSTD_JOB_ID'])\n"
        "print(own.state(), os.environ['WHO'], file=open('said', 'a'))\nprint('done')\n"
    )
    with pytest.raises(InvalidError, match="--array"):
        hostd.Job.submit("work.py", array="5-1", pip=["never-installed"])
    job = hostd.Job.submit("work.py", name="from-sdk", time=90, env={"WHO": "keyword"})
    with pytest.raises(TimeoutError, match="held"):
        job.wait(0.05)
    assert [each.object_id for each in hostd.Job.list(name="from-sdk")] == [job.object_id]
    assert (job.info()["priority"], job.info()["time_s"]) == (2, 90)
    job.set_priority(-1)
    job.release()
    ended = job.wait(60)
    assert (ended["state"], ended["priority"]) == ("succeeded", -1), job.logs.tail()
    assert until(job.logs.tail)[0].text == "done"
    assert [each.path for each in job.files()] == ["said"]
    job.download("out")
    assert (tmp_path / "out/said").read_text() == "running keyword\n"


def test_an_array_after_a_held_job(hostctl, tmp_path):
    first = hostctl("submit", "--hold", "--name", "first", "true")
    (tmp_path / "a.sh").write_text(
        "#HOSTD --array 1-3%2\necho task $HOSTD_ARRAY_INDEX\nexit $(($HOSTD_ARRAY_INDEX % 3))"
    )
    array = hostctl("submit", "--dependency", f"afterok:{first}", "a.sh")
    rows = {line.split()[0]: line for line in hostctl("job", "list", "--mine").splitlines()}
    assert " held " in rows[first]
    assert "bash a.sh" in rows[array]
    hostctl("job", "release", "first")
    hostctl("attach", array, status=2)
    assert sorted(hostctl("logs", array).splitlines()) == [f"[{n}] task {n}" for n in (1, 2, 3)]
    assert hostctl("attach", f"{array}_3") == "task 3"


@pytest.mark.long
@pytest.mark.parametrize(
    "line", ["--array 5-1", "--dependency soon", "--signal LOUD", "--notify x"]
)
def test_what_the_cluster_refuses_is_not_built_and_has_its_line(hostctl, tmp_path, line):
    (tmp_path / "job.sh").write_text(f"#!/bin/sh\n#HOSTD {line}\n")
    for more in (["--dry-run"], ["--pip", "never-installed"]):
        said = hostctl("submit", *more, "job.sh", status=2)
        assert said.startswith(f"error: job.sh, line 2: {line.split()[0]}")


@pytest.mark.long
def test_ctrl_c_leaves_a_job_and_its_ends_have_their_statuses(daemon, hostctl):
    words = "submit --no-files --wait --hold --name left --grace 0 sleep 600".split()
    command = [sys.executable, "-m", "hostd.cli", *words]
    with subprocess.Popen(command, env=daemon.environ, stderr=subprocess.PIPE, text=True) as waits:
        assert any("left waits: " in line for line in waits.stderr)
        waits.send_signal(signal.SIGINT)
        assert "goes on" in waits.stderr.read()
    assert waits.returncode == 130
    hostctl("job", "priority", "left", "-5")
    hostctl("job", "release", "left")
    until(lambda: daemon.hostctl("exec", "left", "--", "true").returncode == 0)
    assert json.loads(hostctl("job", "show", "left", "--json"))["priority"] == -5
    hostctl("job", "cancel", "--name", "left")
    assert "cancelled by" in hostctl("attach", "left", status=11)
    assert "--time 1s" in hostctl("submit", "--wait", "--time", "1s", "sleep", "600", status=7)
    assert "no-such" in hostctl("submit", "--wait", "no-such", status=127)


@pytest.mark.long
def test_a_shell_takes_a_jobs_resources_and_waits_in_its_queue(daemon, hostctl):
    look = "echo $OMP_NUM_THREADS; test -d /s/doc && ! touch /s/x"
    assert hostctl("shell", "--cpu", "1", "--host-dir", "/usr/share:/s:ro", "-c", look) == "1"
    hostctl("shell", "--memory", "64M", "-c", "python3 -c \"b'x' * 10**9\"", status=137)
    assert "--time 1s" in hostctl("shell", "--time", "1s", "-c", "sleep 600", status=125)
    assert "nowhere" in hostctl("shell", "--label", "room=nowhere", "-c", "true", status=125)
    job = hostctl("submit", "--cpu", str(os.cpu_count()), "--name", "large", "sleep", "600")
    until(lambda: hostd.Job.from_id(job).state() == "running")
    command = [sys.executable, "-m", "hostd.cli", "shell", "--cpu", "1", "-c", "exit 3"]
    with subprocess.Popen(command, env=daemon.environ, stderr=subprocess.PIPE, text=True) as shell:
        try:
            assert any("core" in line for line in shell.stderr)
        finally:
            hostctl("stop", job)
    assert shell.returncode == 3
