"""hostd starts on a full disk, its commands free space there, and earlier attempts give way."""

import contextlib
import json
import os
import shutil

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

NO_HOOK = "http://127.0.0.1:7900/api/v1/no-hook"
"""The test's own daemon refuses this address, so it lists its notifications as undelivered."""


def run_attempts(lab, count, mib, *options):
    """Run a job whose attempts each replace a checkpoint, and return its id."""
    script = (
        f"head -c {mib * MIB} /dev/urandom >new && mv new last.pt || exit 9;"
        f" [ $HOSTD_ATTEMPT = {count} ]"
    )
    job = lab.job(1, script, "--retries", count - 1, *options).split()[0]
    wait_for("its end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"], deadline_s=300)
    statuses = [each["exit_status"] for each in lab.api("GET", f"/jobs/{job}")["attempts"]]
    assert statuses == [1] * (count - 1) + [0], lab.ctl("logs", job)
    return job


def has_attempt(lab, job, number):
    return not lab.try_ctl("job", "get", job, "--list", "--attempt", number).returncode


def free_mib(lab, number=1):
    return shutil.disk_usage(lab.host(number).data_dir).free // MIB


def fill(host):
    """Take every block that is left."""
    for size in (MIB, 4096):
        with contextlib.suppress(OSError), (host.data_dir / "filler").open("ab", 0) as file:
            while True:
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)


def test_the_daemon_starts_on_a_full_disk_and_an_owner_frees_it():
    with SmallLab(1, disks={1: 300}) as lab:
        host = lab.host(1)
        job = run_attempts(lab, 2, 40)
        host.stop()
        fill(host)
        host.start()
        assert f"earlier attempts {job}" in lab.ctl("disk")
        lab.ctl("job", "purge", job, "--earlier-attempts")
        wait_for("the space is back", lambda: free_mib(lab) >= 20)
        assert "has purged them" in lab.try_ctl("job", "get", job, "--attempt", 1).stderr
        lab.ctl("job", "get", job, "--to", "last")
        assert (lab.work / "last/last.pt").stat().st_size == 40 * MIB


@pytest.mark.long
def test_a_disk_that_is_filled_again_before_each_start_can_be_mended():
    with SmallLab(1, disks={1: 300}) as lab:
        host = lab.host(1)
        lab.ctl("volume", "create", "data")
        lab.ctl("volume", "put", "data", lab.data_set("set", [40 * MIB, *[2000] * 300]), "/set")
        for end in (host.stop, host.kill9, host.stop):
            fill(host)
            end()
            fill(host)
            host.start()
        assert "data" in lab.ctl("events")
        lab.ctl("volume", "rm", "data", "/set/shard-0000")
        lab.ctl("volume", "prune", "data")

        def is_freed():
            lab.ctl("cas", "gc", "--grace", "1m")
            return free_mib(lab) >= 20

        wait_for("the space is back", is_freed, deadline_s=150)
        run_attempts(lab, 1, 1)


@pytest.mark.long
def test_the_daemon_starts_without_free_inodes():
    with SmallLab(1, disks={1: 100}) as lab:
        host = lab.host(1)
        host.stop()
        for number in range(os.statvfs(host.data_dir).f_favail):
            (host.data_dir / f"filler-{number}").touch()
        host.start()
        assert "are free" in lab.ctl("disk")


@pytest.mark.parametrize("hosts", [1, pytest.param(2, marks=pytest.mark.long)])
def test_only_the_earlier_attempts_of_resumable_jobs_give_way(hosts):
    disks = dict.fromkeys(range(1, hosts + 1), 300)
    with SmallLab(hosts, disks=disks, settings={"api.callback_networks": "127.0.0.1"}) as lab:
        lab.ctl("notify", "set", f"failure={NO_HOOK}")
        plain = run_attempts(lab, 2, 2)
        kept = run_attempts(lab, 2, 2, "--resumable")
        lab.ctl("job", "keep", kept)
        job = run_attempts(lab, 6, 50, "--resumable")
        told = wait_for("the notice", lambda: lab.api("GET", "/notifications")["failures"])
        assert {each["job_id"] for each in told} == {job}
        assert has_attempt(lab, plain, 1)
        assert has_attempt(lab, kept, 1)
        assert "short of disk space" in lab.try_ctl("job", "get", job, "--attempt", 1).stderr
        assert "short of disk space" in lab.ctl("job", "show", job)
        assert "short of disk space" in json.dumps(lab.api("GET", "/events"))
        assert "is kept" in lab.try_ctl("job", "purge", kept, "--earlier-attempts").stderr


@pytest.mark.long
def test_the_oldest_attempts_give_way_to_another_jobs_writes():
    with SmallLab(1, disks={1: 400}) as lab:
        job = run_attempts(lab, 4, 40, "--resumable")
        script = f"for n in $(seq {free_mib(lab) // 2}); do head -c {2 * MIB} /dev/urandom >/tmp/$n"
        lab.job(1, f"{script} || exit 9; sleep 0.3; done; rm /tmp/*", "--wait")
        assert not has_attempt(lab, job, 1)
        assert has_attempt(lab, job, 3)
