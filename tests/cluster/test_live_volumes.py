"""Where live volumes and their work are placed, and what moves and lost hosts do to them.

These tests need no NFS. Those with NFS between whole hosts are in tests/vm.
"""

import subprocess

import pytest

from hostd.runtime.volumes.live.nfs_support import why_no_nfs
from tests.cluster.lab import wait_for
from tests.support.backups import back_up, restored
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]


@pytest.fixture(scope="module")
def lab():
    # The leader must not give up the job of a killed host, however long a test keeps that away.
    with SmallLab(3, disks={3: 200}, settings={"runtime.patience_min_s": 1800}) as lab:
        yield lab


def submission(volume, script, *options):
    place = ("--no-files", "--image", "box", "--cpu", "0.1", "--volume", f"{volume}:/runs")
    return "submit", *place, *options, "--", "sh", "-ec", f"cd /runs; {script}"


def create(lab, name, number, kind="--one-host"):
    return lab.ctl("volume", "create", name, kind, "--host", lab.id(number), "-o", "id").strip()


def directories(lab, number, volume_id):
    return list(lab.host(number).data_dir.glob(f"live-volumes/{volume_id}.*/files"))


def running(lab, volume, script):
    job = lab.ctl(*submission(volume, f"{script}; echo ready; exec sleep 900")).strip()
    wait_for("the job runs", lambda: "ready" in lab.ctl("logs", job))
    return job


def test_without_nfs_work_runs_on_the_volumes_host_and_is_told_why(lab):
    lack = why_no_nfs(lab.host(2).data_dir)
    create(lab, "placed", 2, "--live" if lack else "--one-host")
    why, job = "has no NFS" if lack else "--one-host", running(lab, "placed", "true")
    assert why in lab.try_ctl("explain", job).stdout
    assert why in lab.try_ctl(*submission("placed", "true", "--host", lab.id(1))).stderr
    assert "is mounted by" in lab.try_ctl("volume", "move", "placed", lab.id(1)).stderr
    lab.ctl("job", "cancel", job)


def test_a_move_takes_everything_along(lab):
    volume_id, listing = create(lab, "moved", 2), "stat -c '%n %a %h %s %Y' d/*; md5sum d/*"
    script = "mkdir d; head -c 3000000 /dev/urandom > d/w; ln d/w d/h; ln -s w d/s; chmod 640 d/w"
    before = lab.ctl(*submission("moved", f"{script}; {listing}", "--wait"))
    lab.ctl("volume", "move", "moved", lab.id(1))
    assert lab.ctl(*submission("moved", listing, "--wait", "--host", lab.id(1))) == before
    wait_for("the old directory is gone", lambda: not directories(lab, 2, volume_id))


def test_a_volume_that_fills_its_disk_ends_its_writer_alone_and_can_be_emptied(lab):
    volume_id = create(lab, "filling", 3)
    other = lab.job(
        3, "head -c 4000000 /dev/urandom > /tmp/own; echo ready; exec sleep 900"
    ).strip()
    wait_for("the colleague's job runs", lambda: "ready" in lab.ctl("logs", other))
    fill = (
        "mkdir d; for n in $(seq 900); do head -c 3000000 /dev/urandom > d/$n || :; sleep 0.1; done"
    )
    done = lab.try_ctl(*submission("filling", fill, "--wait"))
    assert "ran out of disk space while live volume filling grew" in done.stderr
    assert lab.api("GET", f"/jobs/{other}")["state"] == "running"
    lab.ctl("job", "cancel", other)
    lab.ctl("volume", "rm", "-r", "filling", "d")
    assert [list(each.iterdir()) for each in directories(lab, 3, volume_id)] == [[]]
    # Its saved versions would not fit on the small disk when a later test lets a host leave.
    lab.ctl("-y", "volume", "delete", "filling")
    lab.ctl("-y", "volume", "purge", "filling")


def test_users_wait_for_a_lost_host_until_a_forced_move(lab):
    volume_id = create(lab, "lost", 2)
    old = running(lab, "lost", "echo saved > early")
    assert lab.ctl("volume", "get", "lost", "early", "-") == "saved\n"
    lab.host(2).kill9()
    (left,) = directories(lab, 2, volume_id)
    (left / "late").write_text("unsaved")
    try:
        wait_for(
            "it is missed",
            lambda: lab.api("GET", f"/volumes/{volume_id}/kind")["live"]["is_host_away"],
        )
        job = lab.ctl(*submission("lost", "ls")).strip()
        wait_for("the reason", lambda: "which is away" in lab.try_ctl("explain", job).stdout)
        assert " old: " in lab.try_ctl("volume", "ls", "lost").stderr
        assert "which is away" in lab.try_ctl("volume", "rm", "lost", "early").stderr
        assert "saved copy is" in lab.try_ctl("host", "remove", lab.id(2)).stderr
        assert "--force" in lab.try_ctl("volume", "move", "lost", lab.id(1)).stderr
        moved = lab.try_ctl("volume", "move", "lost", lab.id(1), "--force")
        assert "went on from a copy that was" in moved.stderr
        lab.ctl("attach", job)
        assert lab.ctl("logs", job).split()[-1] == "early"
    finally:
        lab.host(2).start()
    wait_for("the old job's end", lambda: "was moved" in lab.api("GET", f"/jobs/{old}")["reason"])
    wait_for("the host has noticed", left.with_name("orphaned").exists)
    assert (left / "late").read_text() == "unsaved"
    assert "late" not in lab.ctl("volume", "ls", "lost")


def test_a_backup_has_the_present_files_and_restores_without_their_host(lab, tmp_path):
    create(lab, "backed-up", 2)
    job = running(lab, "backed-up", "[ $HOSTD_ATTEMPT != 1 ] || echo present > f")
    (tmp_path / "passphrase").write_text("a long passphrase")
    back_up(lab.host(1), tmp_path, "full")
    lab.ctl("job", "cancel", job)
    with restored(tmp_path, "full") as host:
        assert host.hostctl(*submission("backed-up", "cat f", "--wait")).stdout == "present\n"


def test_a_host_that_leaves_hands_its_volumes_over(lab):
    create(lab, "handed", 2)
    lab.ctl(*submission("handed", "echo last > line", "--wait"))
    host = lab.host(2)
    places = ("--data-dir", host.data_dir, "--run-dir", host.run_dir)
    subprocess.run([*host.prefix, *host.program, "leave", *places], check=True, timeout=280)
    assert lab.ctl(*submission("handed", "cat line", "--wait")) == "last\n"
