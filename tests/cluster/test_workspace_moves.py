"""A workspace's files follow it to another host, and come back from a backup."""

import json
import signal
import subprocess
import sys

import pytest

from tests.cluster.guests import lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]
FILES = "cat ~/note /opt/tool; sha256sum ~/big; cd; stat -c '%n %u %h %s %b %y' a b sparse"


class Lab:
    def __init__(self, members):
        self.entry, self.first, self.second = members

    def run(self, *words):
        command = [sys.executable, "-m", "hostd.cli", *words]
        return subprocess.run(
            command, env=self.entry.environ, capture_output=True, text=True, timeout=600
        )

    def workspace(self, *words):
        done = self.run("--json", "workspace", *words)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def sh(self, name, line):
        done = self.run("exec", self.workspace("start", name)["container_id"], "sh", "-ec", line)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def create(self, name):
        self.workspace("create", name, "--image", self.image, "--host", host_id_of(self.first))
        self.sh(name, "echo 1 | tee ~/note /opt/tool; head -c 30M /dev/urandom > ~/big")
        self.sh(name, "cd; seq 999 > a; ln a b; chown 999 a; truncate -s 200M sparse")
        return self.sh(name, FILES)


@pytest.fixture(scope="module")
def lab():
    with lab_with_guests("guest", members=3, with_api=True) as made:
        lab = Lab(made.members)
        recipe = {"steps": [{"op": "from", "image": "debian_slim"}]}
        *_, last = lab.entry.client().lines("POST", "/api/v1/builds", {"recipe": recipe})
        lab.image = last["image_id"]
        yield lab


def test_a_job_on_another_host_and_a_download_get_the_present_files(lab, tmp_path):
    lab.create("lends")
    look = "cd; cat note /opt/tool; sha256sum big; stat -c '%n %u %s' a b sparse"
    submit = (
        "submit",
        "--wait",
        "--no-files",
        "--workspace=lends",
        f"--host={host_id_of(lab.second)}",
    )
    for edit in ("true", "echo 2 > ~/note; echo 3 > /opt/tool; echo 4 >> ~/big"):
        expected = lab.sh("lends", f"{edit}; {look}")
        done = lab.run(*submit, "sh", "-c", look)
        assert done.stdout == expected, done.stderr
    lab.sh("lends", "echo 5 > ~/note")
    lab.workspace("get", "lends", "note", "--to", str(tmp_path))
    assert (tmp_path / "note").read_text() == "5\n"
    lab.workspace("delete", "lends")


def test_a_workspace_that_comes_back_to_a_host_has_its_latest_files(lab):
    before = lab.create("travels")
    lab.workspace("move", "travels", host_id_of(lab.second))
    assert lab.sh("travels", FILES) == before
    assert lab.workspace("show", "travels")["host_id"] == host_id_of(lab.second)
    later = lab.sh("travels", f"echo 2 > ~/note; echo 3 > /opt/tool; echo 4 >> ~/big; {FILES}")
    lab.workspace("move", "travels", host_id_of(lab.first))
    assert lab.sh("travels", FILES) == later != before
    left = lab.first.data_dir / "workspaces" / f"{lab.workspace('show', 'travels')['id']}.0"
    wait_for("the old host's notice of the move", (left / "orphaned").exists)
    assert lab.workspace("show", "travels")["warnings"] == []
    for host in (lab.entry, lab.first, lab.second):
        blobs = (each.stat() for each in (host.data_dir / "cas/objects").glob("*/*"))
        assert sum(each.st_blocks for each in blobs if each.st_size == 200 << 20) < 20_000


def test_a_workspace_starts_without_a_live_volume_whose_host_is_away(lab):
    lab.create("alone")
    lab.workspace("stop", "alone")
    away = host_id_of(lab.second)
    done = lab.run("volume", "create", "runs", "--live", "--host", away)
    assert done.returncode == 0, done.stderr
    lab.workspace("update", "alone", "--volume", "runs")
    lab.workspace("create", "witness", "--image", lab.image, "--host", away)
    lab.second.process.send_signal(signal.SIGSTOP)
    try:
        wait_for("its absence", lambda: lab.workspace("show", "witness")["state"] == "unreachable")
        assert "without /mnt/runs" in lab.workspace("start", "alone")["warnings"][0]
    finally:
        lab.second.process.send_signal(signal.SIGCONT)
    wait_for("its return", lambda: lab.workspace("show", "witness")["state"] != "unreachable")
    for name in ("alone", "witness"):
        lab.workspace("delete", name)


def test_a_move_from_a_lost_host_needs_leave_to_give_up_what_was_not_saved(lab):
    lab.create("stranded")
    lab.workspace("stop", "stranded")
    saved = lab.sh("stranded", FILES)
    directory = lab.first.data_dir / "workspaces" / f"{lab.workspace('show', 'stranded')['id']}.0"
    lab.first.process.send_signal(signal.SIGSTOP)
    try:
        (directory / "home/thesis").write_text("written while the host was cut off")
        wait_for("its state", lambda: lab.workspace("show", "stranded")["state"] == "unreachable")
        assert (
            "hostctl workspace move stranded HOST"
            in lab.run("workspace", "start", "stranded").stderr
        )
        target = host_id_of(lab.second)
        assert "--force" in lab.run("workspace", "move", "stranded", target).stderr
        lab.workspace("move", "stranded", target, "--force")
        assert lab.sh("stranded", FILES) == saved
        later = lab.sh("stranded", f"echo 5 > /opt/tool; {FILES}")
        copy_at_us = lab.workspace("stop", "stranded")["saved_at_us"]
    finally:
        lab.first.process.send_signal(signal.SIGCONT)
    wait_for("the old host's notice of the move", (directory / "orphaned").exists)
    assert (directory / "home/note").read_text() == "1\n"
    (warning,) = lab.workspace("show", "stranded")["warnings"]
    assert f"in ~/thesis; an admin can copy from {directory}/home" in warning
    assert lab.workspace("show", "stranded")["saved_at_us"] == copy_at_us
    assert lab.sh("stranded", FILES) == later


def test_a_conflict_between_a_cloud_instance_and_a_workspace_is_kept_in_the_lab(lab):
    lab.run("volume", "create", "shared")
    options = ("--volume", "shared:/data", "--cpu", "0.1")
    lab.workspace(
        "create", "desk", "--image", lab.image, "--host", host_id_of(lab.second), *options
    )
    script = "until [ -e /tmp/go ]; do sleep 0.1; done; seq 2000 > /data/table"
    job = lab.run("-q", "submit", "--no-files", "--host", "guest", *options, script).stdout.strip()
    wait_for("the job", lambda: not lab.run("exec", job, "true").returncode)
    lab.sh("desk", "seq 1000 > /data/table; hostctl volume ls shared")
    lab.run("exec", job, "touch", "/tmp/go")
    assert lab.sh("desk", f"hostctl attach {job} || tail -n 1 /data/table") == "1000\n"
    assert lab.run("volume", "conflicts", "shared", "--get", "-").stdout.split()[-1] == "2000"
