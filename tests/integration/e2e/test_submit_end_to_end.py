"""Jobs of ``hostctl submit`` in real containers: their files, mounts, limits and ends."""

import os
import time

import pytest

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
    assert "out of memory at a peak of 6" in said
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
    hostctl("submit", "--wait", "--no-files", "--image", "Dockerfile", "mkdir", "checkpoints")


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
        assert hostctl("calls", "list").count(" twin ") >= 2
        assert "sleep 601" in hostctl("calls", "show", jobs[0])
        for command in ("stop", "app stop", "logs", "explain"):
            assert "2 jobs have the name twin" in hostctl(*command.split(), "twin", status=5)
    finally:
        hostctl("stop", *jobs)
