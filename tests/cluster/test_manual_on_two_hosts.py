"""An admin follows the manual: two hosts get a backup, lose one host, then the other, and recover."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pexpect
import pytest

from tests.cluster.lab import DEADLINE_S, Lab, wait_for
from tests.support.manual_examples import blocks_of, pages_of

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

ANSWERS = {r"(?i)(passphrase|confirmation): $": "correct horse battery\n", r"\[y/N\]:? $": "y\n"}


class Admin:
    """Types the manual's blocks at a terminal of a host, with this lab's names and directories."""

    def __init__(self, home):
        self._home = home
        self.stand_ins = {
            "sudo ": "",
            "/mnt/backup/hostd": f"{home}/backups",
            "/srv/rescued": f"{home}/rescued",
        }
        blocks = (block for page in pages_of("admin") for block in blocks_of(page))
        self.untried = [each.code for each in blocks if each.needs_two_hosts]

    def follow(self, host, words, **names):
        """Run the first untried block that has these words, and return what it printed."""
        code = next(each for each in self.untried if words in each)
        self.untried.remove(code)
        for shown, real in (self.stand_ins | names).items():
            code = code.replace(shown, real)
        return "".join(self._type(host, line) for line in code.splitlines())

    def _type(self, host, line):
        if service := re.fullmatch(r"systemctl (start|stop) hostd", line):
            getattr(host, service[1])()
            return ""
        environ = host.environ | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOSTD_DATA_DIR": str(host.data_dir),
            "HOSTD_RUN_DIR": str(host.run_dir),
            "HOSTD_PEER_ADVERTISE": host.settings["peer.advertise"],
        }
        command = shlex.join([*host.netns, "sh", "-ec", line])
        said, status = pexpect.run(
            command, 2 * DEADLINE_S, True, ANSWERS, cwd=self._home, env=environ, encoding="utf-8"
        )
        only_reports = line.partition("#")[0].strip() == "hostd recover"
        assert status == (1 if only_reports else 0), f"{line}\n{said}"
        return said


def name_of(host, lab):
    hosts = lab.leader().client().request("GET", "/api/v1/hosts")["items"]
    own = host.client().request("GET", "/api/v1/status")["host_id"]
    return next(each["name"] for each in hosts if each["id"] == own)


def train_as_ada(lab):
    api = lab.leader().client()
    api.request("POST", "/api/v1/users", {"name": "ada", "role": "user"})
    token = api.request("POST", "/api/v1/tokens", {"user": "ada"})["token"]
    words = ["submit", "--wait", "--no-files", "--name", "train", "echo w >model.pt"]
    subprocess.run(
        [*lab.outside, sys.executable, "-m", "hostd.cli", *words],
        env=os.environ | lab.access() | {"HOSTD_TOKEN": token},
        check=True,
        timeout=2 * DEADLINE_S,
    )


def misses_a_host(host):
    hosts = host.client().request("GET", "/api/v1/hosts")["items"]
    return not all(each["is_connected"] for each in hosts)


def model_on(host, place):
    host.hostctl("job", "get", "ada/train", "--to", str(place), check=True)
    return (place / "model.pt").read_text()


def test_a_lab_of_two_hosts_keeps_its_result_through_each_recipe(tmp_path):
    admin = Admin(tmp_path)
    with Lab(2) as lab:
        lab.join_all()
        voter, other = lab.hosts
        train_as_ada(lab)
        lab.wait_for_copies()

        admin.follow(voter, "backup set /mnt")
        voter.hostctl("backup", "create", check=True)
        admin.follow(voter, "hostd export")
        assert [each.read_text() for each in tmp_path.glob("rescued/**/model.pt")] == ["w\n"]
        assert "draining" in admin.follow(voter, "host drain", gpu2=name_of(other, lab))

        lost = name_of(voter, lab)
        voter.kill9()
        admin.follow(other, "systemctl stop hostd")
        admin.follow(other, "--i-lost-the-others")
        admin.follow(other, "host remove --force", gpu1=lost)
        assert model_on(other, tmp_path / "recovered") == "w\n"

        voter.start()
        wait_for("the old voter is fenced", lambda: "fenced" in voter.hostctl("job", "list").stderr)
        token = other.client().request("POST", "/api/v1/host-tokens", {})["token"]
        admin.follow(voter, "hostd join", ADDRESS=other.settings["peer.advertise"], TOKEN=token)
        wait_for("it has joined", lambda: lab.is_whole(voter))
        lab.wait_for_copies()

        lost = name_of(voter, lab)
        voter.kill9()
        wait_for("it is missed", lambda: misses_a_host(other))
        admin.follow(other, "host lost", gpu03=lost)
        admin.follow(other, "host remove gpu03", gpu03=lost)
        assert model_on(other, tmp_path / "alone") == "w\n"

    with Lab(1) as lab:
        (new,) = lab.hosts
        admin.follow(new, "hostd restore")
        new.wait_ready()
        assert model_on(new, tmp_path / "restored") == "w\n"
    assert admin.untried == []
