"""Whose content fills two real hosts, and what their quotas do. People talk to the follower."""

import itertools
import json
import os
import subprocess
import sys

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT
from tests.support.small_lab import MIB, SmallLab

pytestmark = pytest.mark.long
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def lab():
    with SmallLab(2) as lab:
        lab.ctl("image", "share", "box")
        yield lab


class User:
    """A new user with a volume of the same name."""

    def __init__(self, lab):
        self.lab, self.name = lab, f"user{next(NUMBERS)}"
        lab.api("POST", "/users", {"name": self.name})
        token = lab.api("POST", "/tokens", {"user": self.name})["token"]
        self.access = lab.access() | {
            "HOSTD_TOKEN": token,
            "HOSTD_URL": f"https://{lab.address(2)}:7900",
        }
        self.ctl("volume", "create", self.name)

    def run(self, *words):
        command = [*self.lab.outside, sys.executable, "-m", "hostd.cli", *map(str, words)]
        environ = os.environ | self.access | {"PYTHONPATH": str(ROOT)}
        return subprocess.run(
            command,
            env=environ,
            cwd=self.lab.work,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )

    def ctl(self, *words):
        done = self.run("-q", *words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    def put(self, sizes, *, volume=None):
        self.sent = self.lab.data_set(f"set{next(NUMBERS)}", sizes)
        return self.run("volume", "put", "--force", volume or self.name, self.sent, "d")

    def taken(self):
        """Return how many files of the last put lie on a host."""
        return sum(bool(self.lab.holders(each.read_bytes())) for each in self.sent.iterdir())

    def job(self, script, *options):
        return self.ctl(
            "submit",
            "--no-files",
            "--image",
            "box",
            "--cpu",
            "0.1",
            *options,
            "--",
            "sh",
            "-c",
            script,
        )

    def ended(self, job):
        wait_for("the job ends", lambda: self.lab.api("GET", f"/jobs/{job}")["ended_at_us"])
        return self.lab.api("GET", f"/jobs/{job}")

    def sh(self, script):
        started = json.loads(self.run("--json", "workspace", "start", "desk").stdout)
        self.workspace = started
        return self.run("exec", started["container_id"], "--", "sh", "-c", script).stdout

    def mib(self, path="/cluster/disk"):
        own = (each for each in self.lab.api("GET", path)["items"] if each["owner"] == self.name)
        return {
            each["kind"]: each["bytes"] // MIB
            for each in own
            if each["bytes"] >= MIB and each["kind"] != "image"
        }


@pytest.fixture
def ada(lab):
    return User(lab)


def random_into(path, mib):
    return f"head -c {mib * MIB} /dev/urandom >{path}"


def test_everything_counts_for_its_owner_until_they_free_it(lab, ada):
    ada.put([3 * MIB])
    ada.put([2 * MIB])
    ada.ended(job := ada.job(random_into("result", 4)))
    ada.ctl("workspace", "create", "desk", "--image", "box", "--host", lab.id(2))
    ada.sh(random_into("~/data", 5))
    ada.ctl("workspace", "stop", "desk")
    ada.run("volume", "put", ada.name, lab.data_set("clash", [MIB]), "d")
    expected = {
        "volume": 2,
        "old versions": 3,
        "jobs' files and logs": 4,
        "home": 5,
        "unused uploads": 1,
    }
    wait_for("the home is measured", lambda: ada.mib().get("home") == 5)
    assert ada.mib() == expected
    for manifest in (lab.host(2).data_dir / "images").glob("*.json"):
        manifest.unlink()  # In a larger lab, few of them would be here.
    assert ada.mib(f"/hosts/{lab.id(2)}/disk") == expected | {"saved home": 5}
    assert "old versions" in ada.run("disk", "--lab").stdout
    bob = User(lab)
    assert json.loads(bob.run("--json", "disk", "--lab").stdout)["items"] == []
    assert "belongs to" in bob.run("job", "purge", job).stderr

    lab.ctl("user", "quota", ada.name, "1")
    ada.ctl("volume", "prune", ada.name)
    ada.ctl("job", "purge", job)
    ada.ctl("volume", "delete", ada.name)
    ada.ctl("workspace", "delete", "desk")
    assert ada.mib() == {"deleted volume": 2, "deleted workspace": 5, "unused uploads": 1}
    ada.ctl("volume", "purge", ada.name)
    ada.ctl("workspace", "purge", "desk")
    assert ada.mib() == {"unused uploads": 1}
    ada.ctl("cas", "discard-uploads")
    assert ada.mib() == {}
    wait_for("the home goes", lambda: ada.mib(f"/hosts/{lab.id(2)}/disk") == {})
    wait_for("its directory goes", lambda: not [*lab.host(2).data_dir.glob("workspaces/ws-*")])
    wait_for(
        "the content goes",
        lambda: (
            lab.ctl("cas", "gc", "--grace", "1m"),
            lab.stored_bytes(1) + lab.stored_bytes(2) < 6 * MIB,
        )[1],
    )


@pytest.mark.parametrize("kind", ["volume", "user"])
def test_an_upload_over_a_quota_takes_no_byte_and_one_within_it_passes(lab, ada, kind):
    lab.ctl(kind, "quota", f"{ada.name}/{ada.name}" if kind == "volume" else ada.name, "5M")
    assert "the quota is 5,242,880" in ada.put([2 * MIB] * 3).stderr
    assert ada.taken() == 0
    assert ada.put([2 * MIB] * 2).returncode == 0


def test_files_that_are_replaced_make_room_in_a_volumes_quota(lab, ada):
    lab.ctl("volume", "quota", f"{ada.name}/{ada.name}", "5M")
    assert [ada.put([2 * MIB] * 2).returncode for _ in range(2)] == [0, 0]


def test_old_versions_fill_a_users_quota_until_they_are_pruned(lab, ada):
    lab.ctl("user", "quota", ada.name, "5M")
    assert [ada.put([2 * MIB]).returncode for _ in range(3)] == [0, 0, 8]
    ada.ctl("volume", "prune", ada.name)
    assert ada.put([2 * MIB]).returncode == 0


def test_a_job_over_the_quota_keeps_its_files_and_the_next_one_waits_for_room(lab, ada):
    lab.ctl("user", "quota", ada.name, "2M")
    script = f"{random_into('result', 3)}; {random_into('/v/more', 3)}"
    ada.ended(first := ada.job(script, "--volume", f"{ada.name}:/v"))
    assert ada.mib() == {"jobs' files and logs": 3, "conflicts": 3}
    assert "quota" in ada.run("job", "show", first).stdout
    dry = ("submit", "--dry-run", "--no-files", "--image", "box", "true")
    wait_for("submit warns", lambda: "over the quota" in str(ada.run(*dry)), deadline_s=60)
    second = ada.job("true")
    wait_for("explain says why", lambda: "over the quota" in ada.ctl("explain", second))
    assert "has not ended" in ada.run("job", "purge", second).stderr
    ada.ctl("job", "purge", first)
    assert ada.ended(second)["state"] == "succeeded"


def test_a_home_that_grows_on_over_the_quota_stops_and_can_be_tidied(lab, ada):
    lab.ctl("user", "quota", ada.name, "2M")
    ada.ctl("workspace", "create", "desk", "--image", "box")
    ada.sh(
        "echo mine >notes; for i in $(seq 200); do head -c 300000 /dev/zero >>big; sleep 0.5; done"
    )
    path = f"/workspaces/{ada.workspace['id']}"
    wait_for("it stops", lambda: lab.api("GET", path)["state"] == "stopped", deadline_s=60)
    assert "over the quota" in lab.api("GET", path)["reason"]
    assert ada.sh("sleep 2; rm big; cat notes") == "mine\n"
    wait_for("there is room again", lambda: ada.put([MIB]).returncode == 0)
    ada.ctl("workspace", "stop", "desk")


def test_cas_gc_cleans_all_hosts_or_the_chosen_one(lab):
    def cleaned(*options):
        return {
            e["id"]
            for e in json.loads(lab.try_ctl("--json", "cas", "gc", *options).stdout)["hosts"]
        }

    assert cleaned() == {lab.id(1), lab.id(2)}
    assert cleaned("--host", lab.id(2)) == {lab.id(2)}
    assert "nowhere" in lab.try_ctl("cas", "gc", "--host", "nowhere").stderr
