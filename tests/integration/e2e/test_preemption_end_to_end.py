"""Two users and real jobs: a borrowed core is given back, and usage outlives the daemon."""

import os
import sqlite3
from contextlib import closing

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir

pytestmark = pytest.mark.long

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}", "limits.preempt_after_s": 1}
TRAIN = """
if [ -e /data/checkpoint ]; then echo goes on; exit; fi
trap 'touch /data/checkpoint; exit 1' TERM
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
        preempt_and_restart(daemon)


def preempt_and_restart(daemon):
    first, second = "first-user", "second-user"
    one, other = as_user(daemon, first), as_user(daemon, second)

    def submit(env, *words):
        done = daemon.hostctl(
            "-q", "submit", "--no-files", "--cpu", str(os.cpu_count() / 2), *words, env=env
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def shown(job):
        return daemon.client().request("GET", f"/api/v1/calls/{job}")

    assert daemon.hostctl("volume", "create", "checkpoints").returncode == 0
    older = submit(one, "--", "sleep", "600")
    wait_for("the older job", lambda: shown(older)["state"] == "running")
    newer = submit(one, "--volume", "checkpoints:/data", "--", "sh", "-c", TRAIN)
    wait_for("the newer job", lambda: "begins" in daemon.hostctl("logs", newer).stdout)
    taker = submit(other, "--", "sleep", "3")
    wait_for("both end", lambda: shown(newer)["state"] == shown(taker)["state"] == "succeeded")
    assert "goes on" in daemon.hostctl("logs", newer).stdout
    preempted, last = shown(newer)["attempts"]
    assert (preempted["outcome"], last["outcome"]) == ("interrupted", "succeeded")
    assert f"preempted, as its owner holds more than a share: {second}'s job" in preempted["reason"]
    assert len(shown(older)["attempts"]) == 1

    def recorded():
        with closing(sqlite3.connect(f"file:{daemon.data_dir}/state.db?mode=ro", uri=True)) as db:
            return dict(db.execute("SELECT owner, share FROM usage"))

    before = wait_for("a record of usage", lambda: second in (found := recorded()) and found)
    assert before[first] > before[second] > 0
    daemon.kill9()
    daemon.start()
    after = wait_for("the next record", lambda: (found := recorded()) != before and found)
    assert after[second] == pytest.approx(before[second], rel=0.01)
    assert daemon.hostctl("-y", "stop", older).returncode == 0
