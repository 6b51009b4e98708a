"""Live volumes through NFS between two installed hosts. The volume lies on the second one."""

import json
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from functools import partial

import pytest

from tests.cluster import lab
from tests.support.shared_files import CHECKS, Side, run_check
from tests.vm.pair import IMAGE, LIMIT_S, Pair

pytestmark = [pytest.mark.root, pytest.mark.vm]
SITE_NFS = """mkdir -p /export /site; echo theirs > /export/f
echo '/export 127.0.0.1(ro,no_subtree_check)' > /etc/exports; systemctl restart nfs-server"""
HOLDER = """
import fcntl, itertools, os, sys, time
with open(sys.argv[1], "ab", 0) as log:
    fcntl.flock(log, fcntl.LOCK_EX)
    print("ready")
    for number in itertools.count():
        log.write(b"%d " % number)
        os.fsync(log)
        if os.path.exists(sys.argv[1] + ".end"):
            break
        time.sleep(1)
"""
DIRTY = "exec 3> dirty-$HOSTD_JOB_ID; echo ready; while sleep 1; do echo unsynced >&3; done"
HOSTCTL_WITH_THE_GUESTS_IMAGE = """
import sys, hostd
from hostd.cli import main
from hostd.cli.trials.trial import Trial
def submit(*arguments, volumes, real=Trial.submit, **options):
    volumes = volumes | {"/usr": hostd.HostDirectory("/usr", read_only=True)}
    return real(*arguments, image="links", volumes=volumes, **options)
Trial.submit = submit
sys.exit(main())
"""
"""The guests cannot build the default image, which the jobs of the acceptance test use."""


def wait_for(what, is_true):
    lab.wait_for(what, lambda: is_true() or time.sleep(3), deadline_s=LIMIT_S / 2)


def set_up(pair):
    pair.install()
    pair.second.sh(SITE_NFS)
    create = partial(pair.run, "volume", "create", "runs", "--live", "--host", "vm2")
    wait_for("the second host has joined", lambda: not create().returncode)
    pair.import_image()


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    pair = Pair(tmp_path_factory.mktemp("pair"))
    try:
        set_up(pair)
        yield pair
    finally:
        for each in pair.machines:
            each.cut_power()


def submit(pair, host, script, *options):
    place = ("--no-files", "--cpu=0.1", "--grace=2s", "--volume=runs:/runs", f"--host={host}")
    return pair.ctl("submit", *IMAGE, *place, *options, "--", "sh", "-ec", f"cd /runs; {script}")


def wait_said(pair, job, text):
    def has_said():
        done = pair.run("logs", job)
        return text in done.stdout + done.stderr

    wait_for(f"{job} says {text}", has_said)


def shown(pair, job):
    return json.loads(pair.ctl("job", "show", job, "-o", "json"))


@contextmanager
def running(pair, host, script="echo ready; exec sleep 9000", *options):
    job = submit(pair, host, script, *options)
    try:
        wait_said(pair, job, "ready")
        yield job
    finally:
        pair.run("job", "cancel", job)


@contextmanager
def holding_a_lock(pair, name):
    """A job keeps its lock through the block, sees no error, and loses no line."""
    with running(pair, "vm1", f'exec python3 -c "$CODE" {name}', "--env", f"CODE={HOLDER}") as job:
        yield job
        rival = f"flock -n 3 3>>{name} || echo taken; touch {name}.end"
        assert submit(pair, "vm2", rival, "--wait") == "taken"
        pair.ctl("attach", job)
    numbers = list(map(int, pair.ctl("volume", "get", "runs", name, "-").split()))
    assert numbers == list(range(max(numbers) + 1))


def test_containers_on_two_hosts_have_one_directory_and_are_warned_of_wal(pair):
    def side(job):
        return closing(
            Side([*pair.hostctl, "exec", job, "--", "python3"], "/runs", env=pair.environ)
        )

    with running(pair, "vm1") as one, running(pair, "vm2") as two, side(one) as a, side(two) as b:
        for name in CHECKS:
            run_check(name, a, b)
        a(
            "db = sqlite3.connect(TOP + '/wal.db')",
            "db.execute('PRAGMA journal_mode=WAL')",
            "db.close()",
        )
        assert "wal.db" in pair.ctl("volume", "ls", "runs")
        wait_said(pair, two, "wal.db is an SQLite database in WAL mode")
        pair.ctl("volume", "rm", "runs", "wal.db")
        assert not b("P(TOP, 'wal.db').exists()")


def test_the_acceptance_test_shares_a_live_volume_between_the_hosts(pair, tmp_path):
    command = [sys.executable, "-c", HOSTCTL_WITH_THE_GUESTS_IMAGE, "doctor", "--lab", "--json"]
    command += ["--yes", "--only=live-volume", "--time-limit=15m", f"--report={tmp_path}/report"]
    done = subprocess.run(
        command, env=pair.environ, capture_output=True, text=True, timeout=LIMIT_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(done.stdout)["steps"] == {"live-volume": "passed"}, done.stdout
    assert "2 jobs on vm1, vm2 share files" in done.stdout
    assert "doctor" not in pair.ctl("volume", "list")


def test_the_sites_own_nfs_server_is_not_disturbed(pair):
    with running(pair, "vm1"):
        assert "live-volumes" not in pair.second.sh("cat /proc/fs/nfsd/exports")
        read = "mount -o vers=3,retry=0 127.0.0.1:/export /site; cat /site/f; umount /site"
        assert pair.second.sh(read).endswith("theirs")


def test_a_workspace_follows_a_gang_with_a_shared_directory(pair):
    meet = "touch rank-$NODE_RANK; until [ -e rank-0 -a -e rank-1 ]; do sleep 1; done"
    meet += "; echo met >> /runs/$NODE_RANK.log"
    mount = ("--volume", "runs:/runs")
    pair.ctl("workspace", "create", "reader", *IMAGE, "--host", "vm1", *mount)
    pair.ctl("workspace", "start", "reader")
    options = ("--no-files", "--cpu", "0.1", "--nodes", "2", "--spread", *mount)
    job = pair.ctl("submit", *IMAGE, *options, meet)
    follow = "cd /runs; touch 0.log 1.log; timeout 900 tail -qf 0.log 1.log | head -2"
    assert pair.ctl("exec", "reader", "--", "bash", "-c", follow).split() == ["met", "met"]
    pair.ctl("workspace", "delete", "reader")
    pair.ctl("attach", job)
    listed = json.loads(pair.ctl("job", "get", "--list", job, "-o", "json"))["items"]
    assert [each["path"] for each in listed] == ["rank-0", "rank-1"]


def test_a_lock_outlives_killed_daemons_for_longer_than_a_lease(pair):
    size = "stat -c %s /var/lib/hostd/live-volumes/*/files/killed"
    with holding_a_lock(pair, "killed"):
        for each in pair.machines:
            each.sh("systemctl kill --kill-whom=main -s KILL hostd; systemctl stop hostd")
        time.sleep(100)
        before = pair.second.sh(size)
        wait_for("the job writes without any daemon", lambda: pair.second.sh(size) != before)
        for wait in [each.begin("systemctl start hostd") for each in pair.machines]:
            wait()


def test_a_large_write_on_the_volumes_own_host_ends_under_memory_pressure(pair):
    hog = "$(awk '/MemAvailable/ {print $2 - 300000}' /proc/meminfo)k"
    pair.second.sh(f"mkdir /hog; mount -t tmpfs -o size=100% hog /hog; fallocate -l {hog} /hog/f")
    try:
        write = "dd if=/dev/zero of=large bs=1M count=1024 status=none; stat -c %s large; rm large"
        assert submit(pair, "vm2", write, "--wait") == str(2**30)
    finally:
        pair.second.sh("umount /hog; rmdir /hog")


def test_users_wait_for_a_reboot_and_one_is_cancelled_meanwhile(pair):
    with holding_a_lock(pair, "rebooted") as holder, running(pair, "vm1", DIRTY) as cancelled:
        pair.second.sh("sync")
        pair.second.cut_power()
        try:
            wait_said(pair, holder, "wait for its host vm2, which is away")
            wait_for("the reason", lambda: "which is away" in pair.run("explain", holder).stdout)
            pair.ctl("job", "cancel", cancelled)
            wait_for("the job's end", lambda: shown(pair, cancelled)["state"] == "cancelled")
            assert pair.first.sh("grep -c /nfs.nfs4 /proc/mounts") == "1"
        finally:
            pair.second.boot()
        wait_said(pair, holder, "host vm2 is back")


def test_a_host_shuts_down_while_the_volumes_host_is_away(pair):
    job = submit(pair, "vm1", DIRTY)
    wait_said(pair, job, "ready")
    pair.second.cut_power()
    wait_said(pair, job, "which is away")
    pair.first.begin("systemctl log-target kmsg; dmesg -n 7; systemctl poweroff")
    assert pair.first.qemu.wait(LIMIT_S) == 0
    console = (pair.first.directory / "console.log").read_text(errors="replace")
    assert "Power down" in console
    assert [each for each in ("timed out. ", "Waiting for process") if each in console] == []
