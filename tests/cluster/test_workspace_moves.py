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
FILES = "cat ~/note /opt/tool; sha256sum ~/big"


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
        return self.sh(name, FILES)


@pytest.fixture(scope="module")
def lab():
    with lab_with_guests("guest", members=3, with_api=True) as made:
        lab = Lab(made.members)
        recipe = {"steps": [{"op": "from", "image": "debian_slim"}]}
        *_, last = lab.entry.client().lines("POST", "/api/v1/builds", {"recipe": recipe})
        lab.image = last["image_id"]
        yield lab


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """The lab ends the daemons, and what they started."""


def test_a_workspace_that_comes_back_to_a_host_has_its_latest_files(lab):
    before = lab.create("travels")
    lab.workspace("move", "travels", host_id_of(lab.second))
    assert lab.sh("travels", FILES) == before
    assert lab.workspace("show", "travels")["host_id"] == host_id_of(lab.second)
    later = lab.sh("travels", f"echo 2 > ~/note; echo 3 > /opt/tool; echo 4 >> ~/big; {FILES}")
    lab.workspace("move", "travels", host_id_of(lab.first))
    assert lab.sh("travels", FILES) == later != before


def test_a_move_from_a_lost_host_needs_leave_to_give_up_what_was_not_saved(lab):
    lab.create("stranded")
    lab.workspace("stop", "stranded")
    saved = lab.sh("stranded", FILES)
    lab.first.process.send_signal(signal.SIGSTOP)
    try:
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
    directory = lab.first.data_dir / "workspaces" / f"{lab.workspace('show', 'stranded')['id']}.0"
    wait_for("the old host's notice of the move", (directory / "orphaned").exists)
    assert (directory / "home/note").read_text() == "1\n"
    assert lab.workspace("show", "stranded")["saved_at_us"] == copy_at_us
    assert lab.sh("stranded", FILES) == later
