"""Two users and real jobs: borrowed cores are given back, caps hold, and the daemon remembers."""

import os
import sqlite3
from contextlib import closing

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir

pytestmark = pytest.mark.long

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}", "limits.preempt_after_s": 1}
FIRST, SECOND = "first-user", "second-user"
TRAIN = """
if [ -e checkpoint ]; then echo goes on; exit; fi
trap 'echo 1 >checkpoint; exit 1' TERM
echo begins
while sleep 0.1; do :; done
"""


def as_user(daemon, name):
    """The environment in which hostctl is this new user."""
    daemon.client().request("POST", "/api/v1/users", {"name": name, "role": "user"})
    token = daemon.client().request("POST", "/api/v1/tokens", {"user": name})["token"]
    return {"HOSTD_URL": f"http://{SETTINGS['api.listen']}", "HOSTD_TOKEN": token}


def test_a_preempted_job_goes_on_from_its_checkpoint():
    with DaemonProcess(shared_data_dir(), **SETTINGS) as daemon:
        try:
            preempt_and_restart(daemon)
        finally:
            daemon.hostctl("share", "unset", "@lab")
            for owner in (FIRST, SECOND):
                daemon.client().request("POST", "/api/v1/jobs/cancel", {"owner": owner})
                daemon.hostctl("share", "unset", owner)
                daemon.hostctl("user", "delete", owner)


def preempt_and_restart(daemon):
    one, other = as_user(daemon, FIRST), as_user(daemon, SECOND)
    half = ("submit", "--no-files", "--cpu", str(os.cpu_count() / 2))

    def hostctl(*words, env=None):
        done = daemon.hostctl(*words, env=env or {})
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def shown(job):
        return daemon.client().request("GET", f"/api/v1/jobs/{job}")

    hostctl("cluster", "set", "preemption", "off")
    older = hostctl("-q", *half, "--", "sleep", "600", env=one)
    wait_for("the older job", lambda: shown(older)["state"] == "running")
    newer = hostctl("-q", *half, "--", "sh", "-c", TRAIN, env=one)
    wait_for("the newer job", lambda: "begins" in daemon.hostctl("logs", newer).stdout)
    taker = hostctl("-q", *half, "--", "sleep", "1", env=other)
    waits = wait_for("a forecast", lambda: (job := shown(taker))["start"]["latest_us"] and job)
    assert (waits["state"], waits["place"]) == ("queued", 1)
    assert f"after {FIRST}'s job" in waits["start"]["cause"]
    hostctl("cluster", "set", "preemption", "on")
    wait_for("both end", lambda: shown(newer)["state"] == shown(taker)["state"] == "succeeded")
    assert "goes on" in hostctl("logs", newer)
    preempted, last = shown(newer)["attempts"]
    assert (preempted["outcome"], last["outcome"]) == ("preempted", "succeeded")
    assert f"{SECOND}'s job" in preempted["reason"]
    assert len(shown(older)["attempts"]) == 1

    def recorded():
        with closing(sqlite3.connect(f"file:{daemon.data_dir}/state.db?mode=ro", uri=True)) as db:
            return dict(db.execute("SELECT owner, share FROM usage"))

    assert "role operator" in daemon.hostctl("share", "set", FIRST, "--weight", "9", env=one).stderr
    assert "share set @lab" in daemon.hostctl("share", "set", FIRST, "--group", "lab").stderr
    hostctl("share", "set", "@lab", "--max-jobs", "1", "--weight", "2.5")
    for owner in (FIRST, SECOND):
        hostctl("share", "set", owner, "--group", "lab")
    before = wait_for("a record of usage", lambda: SECOND in (found := recorded()) and found)
    assert before[FIRST] > before[SECOND] > 0
    daemon.kill9()
    daemon.start()
    after = wait_for("the next record", lambda: (found := recorded()) != before and found)
    assert after[SECOND] == pytest.approx(before[SECOND], rel=0.01)
    assert "group lab has 1 jobs" in daemon.hostctl(*half, "--", "true", env=other).stderr
    assert hostctl("share", "list").splitlines()[1].split()[:3] == ["@lab", "-", "2.5"]
    hostctl("share", "unset", "@lab", "max-jobs")
    # Durations are relearned: by its time limit alone it would be told a day.
    whole = hostctl("-q", *half[:-1], str(os.cpu_count()), "--", "true", env=other)
    start = wait_for("a forecast", lambda: (told := shown(whole)["start"])["latest_us"] and told)
    assert start["latest_us"] - shown(whole)["submitted_at_us"] < 3_600e6
