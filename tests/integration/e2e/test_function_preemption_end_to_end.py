"""A real sweep of a function gives borrowed cores back to a colleague's job."""

import os

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir

pytestmark = pytest.mark.long

SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}", "limits.preempt_after_s": 1}
SWEEPER, COLLEAGUE = "sweeping-user", "waiting-user"
HALF = (os.cpu_count() or 1) / 2
SWEEP = f"""
import time, hostd
app = hostd.App("preempted-sweep")

@app.function(cpu={HALF}, timeout=3600)
def train(seed):
    print("begins", seed)
    try:
        time.sleep(3000)
    finally:
        raise RuntimeError("the clean-up has failed")

@app.local_entrypoint()
def main():
    print(train.spawn_map(range(2)).object_id)
"""


def as_user(daemon, name):
    daemon.client().request("POST", "/api/v1/users", {"name": name, "role": "user"})
    token = daemon.client().request("POST", "/api/v1/tokens", {"user": name})["token"]
    return {"HOSTD_URL": f"http://{SETTINGS['api.listen']}", "HOSTD_TOKEN": token}


@pytest.fixture
def daemon():
    with DaemonProcess(shared_data_dir(), **SETTINGS) as running:
        try:
            yield running
        finally:
            running.hostctl("-y", "app", "stop", "preempted-sweep")
            for owner in (SWEEPER, COLLEAGUE):
                running.client().request("POST", "/api/v1/jobs/cancel", {"owner": owner})
                running.hostctl("user", "delete", owner)


def test_a_preempted_input_without_retries_runs_again(daemon, tmp_path):
    def hostctl(*words, env=None):
        done = daemon.hostctl(*words, env=env or {})
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    for switch in ("preemption", "function_preemption"):
        hostctl("cluster", "set", switch, "on")
    (tmp_path / "sweep.py").write_text(SWEEP)
    sweeper, colleague = as_user(daemon, SWEEPER), as_user(daemon, COLLEAGUE)
    call = hostctl("-q", "run", "--detach", str(tmp_path / "sweep.py"), env=sweeper).split()[0]
    wait_for("both inputs", lambda: hostctl("logs", call).count("begins") == 2)
    job = hostctl("-q", "submit", "--no-files", "--cpu", str(HALF), "--", "true", env=colleague)
    path = f"/api/v1/jobs/{job}"
    wait_for("the job", lambda: daemon.client().request("GET", path)["state"] == "succeeded")
    wait_for("the next attempt", lambda: hostctl("logs", call).count("begins") == 3)
    assert f"preempted for {COLLEAGUE}'s job" in hostctl("logs", call)
