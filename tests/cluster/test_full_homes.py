"""A workspace's home fills a small disk while a colleague's job runs beside it."""

import os
import re
import subprocess

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, SmallLab

pytestmark = pytest.mark.long
RESERVE_MIB = 16
TICKS = "head -c 90000000 /dev/zero >/tmp/data; while true; do echo tick $((n+=1)); sleep 0.2; done"


@pytest.fixture
def lab():
    with SmallLab(1, disks={1: 220}, settings={"runtime.disk_reserve_mib": RESERVE_MIB}) as lab:
        lab.ctl("workspace", "create", "desk", "--image", "box")
        yield lab


def in_workspace(lab, script):
    container = lab.api("POST", "/workspaces/desk/start")["container_id"]
    return lab.try_ctl("exec", container, "--", "sh", "-c", script)


def job_of(lab, job):
    return lab.api("GET", f"/jobs/{job}")


def wait_for_ticks(lab, job):
    """Return when the job has run for many more checks of the guard, or has ended."""

    def ticks():
        return max(map(int, re.findall(r"tick (\d+)", lab.ctl("logs", job))), default=0)

    wanted = ticks() + 12
    wait_for("the job goes on", lambda: ticks() >= wanted or job_of(lab, job)["state"] == "failed")


def free_bytes(lab):
    disk = os.statvfs(lab.host(1).data_dir)
    return disk.f_bavail * disk.f_frsize


@pytest.mark.parametrize(
    "script",
    [
        "cat /dev/zero >big",
        "while head -c 2000000 /dev/urandom >>big; do sleep 0.05; done",
        "i=0; while true >$i; do i=$((i+1)); done",
    ],
    ids=["at once", "slowly", "inodes"],
)
def test_a_home_that_fills_the_disk_stops_its_workspace_and_not_a_larger_job(lab, script):
    job = lab.job(1, TICKS).strip()
    wait_for_ticks(lab, job)
    in_workspace(lab, f"echo mine >~/notes; mkdir -p ~/.cache/d; cd ~/.cache/d; {script}; sleep 60")
    wait_for("it stops", lambda: lab.api("GET", "/workspaces/desk")["state"] == "stopped")
    assert "its home grew to" in lab.api("GET", "/workspaces/desk")["reason"]
    wait_for_ticks(lab, job)
    assert job_of(lab, job)["state"] == "running"
    lab.host(1).kill9()
    lab.host(1).start()
    wait_for_ticks(lab, job)
    assert job_of(lab, job)["state"] == "running"
    assert in_workspace(lab, "sleep 1; rm -r ~/.cache/d; cat ~/notes").stdout == "mine\n"
    lab.ctl("job", "cancel", job)


def test_a_job_that_fills_the_disk_is_ended_beside_a_larger_home_that_rests(lab):
    in_workspace(lab, "mkdir -p ~/.cache; head -c 100000000 /dev/zero >~/.cache/old")
    lab.host(1).kill9()  # The next daemon measures the home at once.
    lab.host(1).start()
    job = lab.job(1, "sleep 2; cat /dev/zero >/tmp/big; sleep 600").strip()
    wait_for("the job ends", lambda: job_of(lab, job)["state"] == "failed")
    assert lab.api("GET", "/workspaces/desk")["state"] == "running"
    in_workspace(lab, "rm ~/.cache/old")


def test_a_job_waits_while_only_the_reserve_is_free_and_explain_says_so(lab):
    filler = lab.host(1).data_dir / "filler"
    job = lab.job(1, "true", "--hold").strip()
    subprocess.run(["fallocate", "-l", str(free_bytes(lab) - 12 * MIB), filler], check=True)
    try:
        wait_for(
            "the host reports it",
            lambda: (
                lab.api("GET", "/hosts")["items"][0]["usage"]["disk_free_bytes"] < RESERVE_MIB * MIB
            ),
        )
        lab.ctl("job", "release", job)
        wait_for("explain names the disk", lambda: "is full" in lab.ctl("explain", job))
    finally:
        filler.unlink()
    wait_for("the job runs", lambda: job_of(lab, job)["state"] == "succeeded")
