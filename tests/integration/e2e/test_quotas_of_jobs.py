"""What of a job counts toward its owner's quota, and when the queue learns of it."""

import tempfile
from pathlib import Path

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, DaemonProcess, free_port
from tests.support.small_lab import MIB, busybox_root
from tests.unix_accounts import person

pytestmark = pytest.mark.root
TWO_ATTEMPTS = f"head -c {4 * MIB} /dev/urandom >last.pt; [ $HOSTD_ATTEMPT = 2 ]"


@pytest.fixture(scope="module")
def host():
    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        daemon = DaemonProcess(Path(top, "data"), **{"api.listen": f"127.0.0.1:{free_port()}"})
        daemon.time_scale = 1  # Quicker loops would hide what the queue learns late.
        with daemon:
            root = busybox_root(Path(top, "box"))
            daemon.hostctl("image", "import", str(root), "--name", "box").check_returncode()
            daemon.hostctl("image", "share", "box").check_returncode()
            yield daemon


def submit(who, script, *options):
    done = who.run("submit", "--no-files", "--image", "box", *options, "--", "sh", "-c", script)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()[0]


def wait_success(who, job):
    wait_for("its success", lambda: who.ask("GET", f"/jobs/{job}")["state"] == "succeeded")
    return job


def counted_mib(who):
    return who.ask("GET", "/cluster/disk")["users"][0]["charged_bytes"] // MIB


def test_earlier_attempts_of_a_resumable_job_count_only_while_it_is_kept(host):
    with person(host, "ada") as ada:
        job = wait_success(ada, submit(ada, TWO_ATTEMPTS, "--retries", 1, "--resumable"))
        assert f"earlier attempts (resumed) {job}" in ada.run("disk", "--lab").stdout
        assert counted_mib(ada) == 4
        ada.run("job", "keep", job).check_returncode()
        assert counted_mib(ada) == 8


def test_the_next_job_waits_at_the_quota_until_its_owner_purges_earlier_attempts(host):
    with person(host, "bob") as bob, person(host, "eve") as eve:
        host.hostctl("user", "quota", "bob", "7M").check_returncode()
        first = wait_success(bob, submit(bob, TWO_ATTEMPTS, "--retries", 1))
        second = submit(bob, "true")
        wait_for(
            "it waits", lambda: "over the quota" in bob.ask("GET", f"/jobs/{second}")["reason"]
        )
        assert eve.run("job", "purge", first, "--earlier-attempts").returncode
        assert counted_mib(bob) == 8
        bob.run("job", "purge", first, "--earlier-attempts").check_returncode()
        assert counted_mib(bob) == 4
        wait_success(bob, second)
