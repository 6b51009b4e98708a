"""Three real hosts, of which one has a disk or a mount that hangs or fails."""

import os
import sqlite3
import subprocess
import time
from contextlib import closing

import psutil
import pytest

from hostd.runtime.cgroup import CgroupTree
from hostd.runtime.naming import Names
from hostd.store.location import state_path
from tests.cluster.lab import wait_for
from tests.support.slow_disks import FAILING, FOREVER_S, SlowSyncs, frozen_disk, hung_mount
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]


@pytest.fixture(scope="module")
def started():
    lab = SmallLab(3, disks={3: 1_500})
    lab.syncs = SlowSyncs(lab.work, lab.hosts)
    lab.nas = lab.work / "nas"
    lab.nas.mkdir()
    for host in lab.hosts:
        host.settings["runtime.host_directories"] = f"{lab.shared},{lab.nas}"
    lab.host(2).settings["store.directory"] = lab.work
    with lab:
        lab.wait_safe()
        yield lab


@pytest.fixture
def lab(started):
    wait_for("no host has a condition", lambda: not conditions(started))
    lead_on(started, 1)
    return started


def conditions(lab):
    return lab.api("GET", "/status")["conditions"]


def lead_on(lab, number):
    if lab.leader() is not lab.host(number):
        lab.api("PUT", "/cluster/leader", {"member": member_of(lab, number)})


def member_of(lab, number):
    with closing(
        sqlite3.connect(f"file:{state_path(lab.host(number).data_dir)}?mode=ro", uri=True)
    ) as db:
        return db.execute("SELECT identity FROM meta").fetchone()[0]


def submit(lab, *options):
    return lab.ctl("submit", "--no-files", "--image", "box", *options, "true").strip()


def assert_succeeds(lab, job):
    wait_for("the job's end", lambda: lab.api("GET", f"/jobs/{job}?wait_s=10")["ended_at_us"])
    assert lab.api("GET", f"/jobs/{job}")["state"] == "succeeded", lab.ctl("explain", job)


def wait_for_reason(lab, job, text):
    wait_for(text, lambda: text in lab.api("GET", f"/jobs/{job}?wait_s=1")["reason"])
    assert text in " ".join(lab.try_ctl("explain", job).stdout.split())


def test_leader_whose_disk_hangs_is_replaced_named_and_avoided_until_it_recovers(lab):
    text = f"the data disk {lab.host(3).data_dir} does not answer"
    lab.ctl("workspace", "create", "dev", "--image", "box", "--host", lab.id(3))
    lead_on(lab, 3)
    with frozen_disk(lab.host(3).data_dir):
        lab.ctl("volume", "create", "during")
        assert lab.leader() is not lab.host(3)
        wait_for("the condition", lambda: conditions(lab))
        assert text in lab.try_ctl("status").stdout
        assert text in lab.try_ctl("cluster", "check").stdout
        metrics = ["curl", "-s", "--unix-socket", lab.host(1).socket, "http://hostd/metrics"]
        assert f'path="{lab.host(3).data_dir}"' in subprocess.check_output(metrics, text=True)
        assert "during" in lab.host(3).hostctl("volume", "list").stdout
        pinned = submit(lab, "--host", lab.id(3))
        wait_for_reason(lab, pinned, text)
        assert_succeeds(lab, submit(lab, "--array", "1-4"))
    assert_succeeds(lab, pinned)
    lab.ctl("-y", "workspace", "delete", "dev")


@pytest.mark.long
def test_idle_leader_with_a_hung_disk_does_not_keep_a_build_that_runs_no_step(lab):
    """Every submission asks for its image in this way. A new name makes it write."""
    (lab.work / "context").mkdir()
    (lab.work / "context/Dockerfile").write_text("FROM box\n")
    lab.ctl("build", "context")
    lead_on(lab, 3)
    time.sleep(5)  # A new leader writes at first, and the request has to find it idle.
    with frozen_disk(lab.host(3).data_dir):
        lab.host(1).hostctl("build", "context", "--name", "again", cwd=lab.work, check=True)
        assert "again" in lab.ctl("image", "list")


def test_containers_leave_a_tenth_of_the_memory_to_the_system(lab):
    lab.job(2, "true", "--wait")
    groups = CgroupTree.read().everything(Names.of(lab.host(2).run_dir).cgroup).paths
    files = [each / name for each in groups for name in ("memory.limit_in_bytes", "memory.max")]
    [limit] = [int(each.read_text()) for each in files if each.exists()]
    assert limit / psutil.virtual_memory().total == pytest.approx(0.9, abs=0.001)


def test_host_joins_with_its_state_in_a_directory_of_its_own(lab):
    assert (lab.work / "hostd-state/state.db").exists()
    assert not (lab.host(2).data_dir / "state.db").exists()


def test_hung_mount_bars_only_the_work_that_uses_it(lab):
    with hung_mount(lab.nas):
        assert_succeeds(lab, submit(lab, "--host-dir", f"{lab.shared}:/shared"))
        wait_for("each host's condition", lambda: len({e["host"] for e in conditions(lab)}) == 3)
        user = submit(lab, "--host-dir", f"{lab.nas}:/nas")
        wait_for_reason(lab, user, f"the host directory {lab.nas} does not answer")
    assert_succeeds(lab, user)


def test_daemon_restarts_itself_after_a_failed_sync_and_keeps_its_job(lab):
    def started_at_us():
        return lab.host(3).client().request("GET", "/api/v1/status")["started_at_us"]

    script = "echo start >>/s/starts; until [ -e /s/end ]; do sleep 0.5; done"
    job = lab.job(3, script, "--host-dir", f"{lab.shared}:/s").strip()
    wait_for("the job runs", (lab.shared / "starts").exists)
    before = started_at_us()
    with lab.syncs.taking(FAILING, lab.host(3)):
        lab.ctl("volume", "create", "unsynced")
        wait_for("the event", lambda: "fails (" in str(lab.api("GET", "/events")))
    wait_for("the restart", lambda: started_at_us() != before)
    (lab.shared / "end").touch()
    assert_succeeds(lab, job)
    assert (lab.shared / "starts").read_text() == "start\n"


@pytest.mark.long
def test_tasks_that_went_to_a_host_just_as_it_stalled_run_elsewhere(lab):
    with lab.syncs.taking(FOREVER_S, lab.host(3)):
        sweep = submit(lab, "--array", "1-3", "--cpu", os.cpu_count())
        assert_succeeds(lab, sweep)
    assert "its host is unwell" in str([lab.api("GET", f"/jobs/{sweep}_{n}") for n in (1, 2, 3)])


@pytest.mark.long
def test_lab_that_is_slow_everywhere_keeps_its_leader_and_runs_jobs(lab):
    before = lab.api("GET", "/cluster/leader")
    with lab.syncs.taking(9, *lab.hosts):
        wait_for("each host's condition", lambda: len({e["host"] for e in conditions(lab)}) == 3)
        job = lab.ctl(
            *("submit", "--no-files", "--image", "box", "--host-dir", f"{lab.shared}:/s"),
            *("touch", "/s/ran"),
        )
        wait_for("the job runs", (lab.shared / "ran").exists)
        assert lab.api("GET", "/cluster/leader") == before
    assert_succeeds(lab, job.strip())
