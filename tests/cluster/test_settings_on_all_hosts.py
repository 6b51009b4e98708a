"""The lab's settings hold on every host, whoever leads and whenever a host has joined."""

import json
import re
import sqlite3
import subprocess
import sys
import tomllib
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.takes_turns]

GUIDE = (ROOT / "docs/admin/set-up-a-lab.md").read_text()
DAY_US = 86_400 * 10**6


def block_with(words):
    return next(code for code in re.findall(r"```\w+\n(.*?)```", GUIDE, re.DOTALL) if words in code)


class Laptop:
    """An admin's machine outside the hosts, which knows the lab only by its login."""

    def __init__(self, lab, home):
        self._lab, self._home = lab, home
        lab.api("POST", "/users", {"name": "alice", "role": "admin"})
        token, access = lab.api("POST", "/tokens", {"user": "alice"})["token"], lab.access()
        self.run(f"echo {token} | hostctl login {access['HOSTD_URL']} --ca {access['HOSTD_CA']}")

    def run(self, script, *, fails=False):
        done = subprocess.run(
            [*self._lab.outside, "/bin/sh", "-ec", script],
            env={"HOME": str(self._home), "PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin"},
            cwd=self._home,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stderr if fails else done.stdout


@contextmanager
def mail_server(lab, mailbox):
    address = f"{lab.address(254)}:2525"
    command = [*lab.outside, sys.executable, "-u", "-m", "aiosmtpd", "-n", "-d", "-l", address]
    with mailbox.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as server:
        try:
            wait_for("the mail server listens", lambda: "listening" in mailbox.read_text())
            yield address
        finally:
            server.kill()


def findings(lab):
    return [e["found"] for e in lab.api("GET", "/cluster/check")["items"] if e["id"] == "settings"]


def check_rules(lab, laptop, mailbox, recipient):
    submit = "hostctl submit --no-files --image box --time 30d -- true"
    assert "allows, 3d" in laptop.run(submit, fails=True)
    settings = json.loads(laptop.run("hostctl cluster settings -o json"))["items"]
    in_effect = {e["id"]: e["in_effect"] for e in settings if e["changed_by"] == "alice"}
    assert in_effect["limits.job_days"] == "90"
    assert in_effect["web.domain"] == "apps.lab.example"
    laptop.run(f"hostctl notify test {recipient}")
    assert f"To: {recipient}" in mailbox.read_text()
    assert findings(lab) == ["the same on all hosts"]


@pytest.mark.long
@pytest.mark.timeout(900)
def test_rules_from_a_laptop_hold_on_a_fourth_host_and_after_the_leaders_death(tmp_path):
    sections = tomllib.loads(block_with("[api]"))
    opened = {f"{name}.listen": each["listen"] for name, each in sections.items()}
    lab, mailbox = SmallLab(4, settings=opened), tmp_path / "mail"
    fourth = lab.hosts.pop()
    with lab, mail_server(lab, mailbox) as smtp:
        lab.wait_safe()
        laptop = Laptop(lab, tmp_path)
        laptop.run(block_with("cluster set limits").replace("smtp.uni.example:587", smtp))
        laptop.run("hostctl cluster set mail.security none; hostctl cluster set peer.replicas 3")
        wait_for("three copies", lambda: lab.api("GET", "/cluster/copies?fresh=1")["copies"] == 3)
        laptop.run("hostctl cluster set web.domain apps.lab.example")
        for host in lab.hosts:
            assert "after a restart" in wait_for("an answer", lambda: findings(lab))[0]
            host.stop()
            host.start()
        lab.hosts.append(fourth)
        lab.join(fourth)
        wait_for("all hosts agree", lambda: findings(lab) == ["the same on all hosts"])
        wait_for("all hosts are members", lambda: all(map(lab.is_whole, lab.hosts)))
        check_rules(lab, laptop, mailbox, "first@lab.example")

        dead = lab.leader()
        dead.kill9()
        wait_for("another host leads", lambda: lab.leader() is not dead)
        check_rules(lab, laptop, mailbox, "second@lab.example")

        lab.api("DELETE", f"/hosts/{lab.id(lab.hosts.index(dead) + 1)}?force=1")
        for number, host in enumerate(lab.hosts, 1):
            if host is not dead:
                hand_over(lab, number)
                check_rules(lab, laptop, mailbox, f"host{number}@lab.example")


def state_of(host):
    return closing(sqlite3.connect(host.data_dir / "state.db", isolation_level=None))


def hand_over(lab, number):
    with state_of(lab.host(number)) as db:
        [(member,)] = db.execute("SELECT member FROM hosts WHERE id = ?", (lab.id(number),))

    def leads():
        if lab.leader() is not lab.host(number):
            lab.api("PUT", "/cluster/leader", {"member": member})
        return lab.leader() is lab.host(number)

    wait_for(f"host {number} leads", leads)


def test_leader_deletes_nothing_that_a_stopped_host_would_keep():
    lab = SmallLab(2)
    leader, other = lab.hosts
    leader.settings["limits.job_days"] = 30
    other.settings["limits.job_days"] = 365
    with lab:
        jobs = {days: lab.job(1, "true").strip() for days in (100, 400)}
        wait_for("both jobs have ended", lambda: not lab.api("GET", "/jobs")["items"])
        found = wait_for("a warning", lambda: [e for e in findings(lab) if "differs" in e])
        assert re.search(r"365 for \S+ \(command line\)", found[0])
        other.stop()
        leader.stop()
        with state_of(leader) as db:
            for days, job in jobs.items():
                older = "UPDATE jobs SET ended_at_us = ended_at_us - ? WHERE id = ?"
                db.execute(older, (days * DAY_US, job))
        leader.start()

        def kept():
            with state_of(leader) as db:
                return [job for (job,) in db.execute("SELECT id FROM jobs")]

        wait_for("the oldest job expires", lambda: jobs[400] not in kept())
        assert kept() == [jobs[100]]
