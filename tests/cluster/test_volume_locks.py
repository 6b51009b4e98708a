"""Locks on a versioned volume, with real programs on two hosts and while those fail."""

import shutil
import time
from pathlib import Path

import pytest

from tests.cluster.guests import lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for
from tests.ml_libraries import optuna_library
from tests.support.slow_disks import frozen_disk
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1_800)]

SWEEP = Path(__file__).parents[1] / "integration/e2e/programs/optuna_sweep.py"
COUNTS = """
import os, sqlite3, time
db = sqlite3.connect("/v/s.db", timeout=60)
db.execute("create table if not exists t(n integer unique)")
rows = 0
while not os.path.exists("/s/enough"):
    db.execute("insert into t select count(*) from t")
    db.commit()
    rows += 1
    with open("/s/rows-" + os.environ["NAME"], "a") as mark:
        mark.write(".")
    time.sleep(0.05)
print(rows)
"""
CHECKS = """
import sqlite3
db = sqlite3.connect("/v/s.db")
print(*db.execute("select count(*) from t").fetchone(), *db.execute("pragma integrity_check").fetchone())
"""


@pytest.fixture(autouse=True)
def _leaves_nothing():
    """The lab ends all daemons, and what they started."""


@pytest.fixture(scope="module")
def lab():
    with SmallLab(3, disks={3: 3_000}, has_base_image=True) as lab:
        (lab.work / ".hostdignore").write_text("disk-*\n")
        lab.wait_safe()
        yield lab


def submit(lab, host, volume, *words):
    place = ("--cpu", "0.1", "--host", lab.id(host), "--volume", f"{volume}:/v")
    return lab.ctl("submit", *place, "--host-dir", f"{lab.shared}:/s", *words).strip()


def output(lab, job):
    lab.ctl("attach", job)
    return lab.ctl("logs", job).strip().splitlines()[-1]


class Writers:
    """Jobs that add rows to one database, each on its host, until they are told to end."""

    def __init__(self, lab, volume, **hosts):
        self.lab, self.volume = lab, volume
        lab.ctl("volume", "create", volume)
        (lab.shared / "enough").unlink(missing_ok=True)
        self.jobs = {
            name: submit(lab, host, volume, "--env", f"NAME={name}", "--", "python", "-c", COUNTS)
            for name, host in hosts.items()
        }
        self.all_go_on()

    def counts(self):
        marks = (self.lab.shared / f"rows-{name}" for name in self.jobs)
        return [each.stat().st_size if each.exists() else 0 for each in marks]

    def all_go_on(self):
        before = self.counts()
        try:
            wait_for(
                "more rows",
                lambda: all(n > m + 5 for n, m in zip(self.counts(), before, strict=True)),
                deadline_s=300,
            )
        except AssertionError:
            print(before, self.counts())
            for job in self.jobs.values():
                done = self.lab.try_ctl("logs", job)
                print(done.stdout, done.stderr)
            raise

    def end(self):
        """Return the rows that the jobs' last attempts have reported, and those in the database."""
        (self.lab.shared / "enough").touch()
        reported = sum(int(output(self.lab, job)) for job in self.jobs.values())
        checks = submit(self.lab, 2, self.volume, "--", "python", "-c", CHECKS)
        rows, integrity = output(self.lab, checks).split()
        assert integrity == "ok"
        return reported, int(rows)


def test_sqlite_keeps_all_rows_while_each_daemon_is_killed(lab):
    writers = Writers(lab, "rows", a=1, b=2, c=2)
    for host in (lab.leader(), lab.host(2), lab.host(1)) * 3:
        host.kill9()
        host.start()
        writers.all_go_on()
    reported, rows = writers.end()
    assert rows == reported


def test_sqlite_keeps_all_rows_while_a_writers_disk_stalls(lab):
    writers = Writers(lab, "stalled", d=1, e=3)
    with frozen_disk(lab.host(3).data_dir):
        time.sleep(15)
    writers.all_go_on()
    reported, rows = writers.end()
    assert rows == reported


def test_sqlite_stays_whole_through_a_writers_power_cut(lab):
    writers = Writers(lab, "cut", f=1, g=3)
    lab.wait_safe()
    with lab.switched_off(3):
        pass
    writers.all_go_on()
    reported, rows = writers.end()
    # The lost attempt's rows are there as far as it had committed them to the volume.
    assert reported < rows <= sum(writers.counts()) + 1


def test_a_holder_that_is_lost_with_its_host_blocks_nobody_for_ever(lab):
    lab.ctl("volume", "create", "lost")
    hold = "flock /v/lock sh -c 'touch /s/held; sleep 3000'"
    holder = submit(lab, 3, "lost", "--", "sh", "-c", hold)
    wait_for("the lock", (lab.shared / "held").exists)
    # Work that has not started would wait in the queue for the silent host's last files.
    waiter = submit(lab, 1, "lost", "--", "sh", "-c", "touch /s/asks; flock /v/lock echo mine")
    wait_for("the waiter's start", (lab.shared / "asks").exists)
    with lab.switched_off(3, is_power_cut=False):
        assert output(lab, waiter) == "mine"
    lab.try_ctl("-y", "job", "cancel", holder)


def test_an_optuna_study_keeps_the_trials_of_two_hosts(lab):
    lab.ctl("volume", "create", "study")
    shutil.copy(SWEEP, lab.work)
    shutil.copytree(optuna_library(), lab.shared / "lib")
    sweep = ("--env", "PYTHONPATH=/s/lib", SWEEP.name, "/v/study.db")
    assert output(lab, submit(lab, 1, "study", *sweep, "0")) == "0"
    for job in [submit(lab, host, "study", *sweep, "10") for host in (1, 2, 1, 2)]:
        output(lab, job)
    assert output(lab, submit(lab, 2, "study", *sweep, "0")) == "40"


def test_a_guest_and_a_member_share_a_table():
    script = """echo ready; until [ -e /tmp/go ]; do sleep 0.02; done
for n in 1 2 3 4 5; do flock /v/lock sh -c "[ -e /v/t ] || echo head >/v/t; echo row >>/v/t"; done"""
    with lab_with_guests("real") as lab:
        lab.hostctl("volume", "create", "table")
        options = ("-q", "submit", "--no-files", "--cpu", "0.1", "--volume", "table:/v")
        jobs = [
            lab.hostctl(*options, *place, "--", "sh", "-c", script).strip()
            for place in (("--label", "place=real"), ("--host", host_id_of(lab.members[0]))) * 2
        ]
        wait_for("their starts", lambda: all("ready" in lab.hostctl("logs", e) for e in jobs))
        for job in jobs:
            lab.members[0].hostctl("exec", job, "touch", "/tmp/go")
        for job in jobs:
            lab.hostctl("attach", job)
        assert lab.hostctl("volume", "get", "table", "t", "-").split() == ["head"] + ["row"] * 20
