"""A run is rescued, traced and repeated while its hosts and the leader change."""

import json

import pytest

from tests.cluster.guests import lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]
TRAIN = """
import os, pathlib, time
pathlib.Path("checkpoint").exists() or pathlib.Path("checkpoint").write_text("half")
print("training", flush=True)
while os.environ["HOSTD_ATTEMPT"] == "1" and not os.path.exists("/tmp/go"):
    time.sleep(0.1)
int(pathlib.Path("checkpoint").read_text())
pathlib.Path("model.pt").write_bytes(pathlib.Path("/data/rows").read_bytes() * 1000)
"""


def test_a_run_is_rescued_traced_and_repeated_across_hosts_and_leaders(tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    (project / "train.py").write_text(TRAIN)

    def run(*words):
        done = entry.hostctl(*map(str, words), cwd=project, timeout_s=600)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def shown(job):
        return entry.client().request("GET", f"/api/v1/jobs/{job}")

    def hosts():
        return entry.client().request("GET", "/api/v1/hosts")["items"]

    def put_rows(text):
        (tmp_path / "rows").write_text(text)
        run("volume", "put", "data", tmp_path / "rows", "--force")

    def model_of(job):
        wait_for("its end", lambda: shown(job)["state"] not in ("queued", "running"))
        assert shown(job)["state"] == "succeeded", shown(job)["reason"]
        run("job", "get", job, "model.pt", "--to", tmp_path / job)
        return tmp_path / job / "model.pt"

    with lab_with_guests("guest", members=3) as lab:
        leader, entry, worker = lab.members
        wait_for("three voters", lambda: [each["vote"] for each in hosts()].count("voter") == 3)
        run("volume", "create", "data")
        put_rows("first rows")
        options = ("--host", host_id_of(worker), "--volume", "data:/data:ro", "--time", "1h")
        job = run("-q", "submit", "--cpu", "0.1", *options, "train.py")
        wait_for("its first line", lambda: "training" in run("logs", job))
        run("job", "update", job, "--time", "5d")

        leader.kill9()
        wait_for("a new leader", lambda: any(e["is_leader"] and e["is_connected"] for e in hosts()))
        assert shown(job)["time_s"] == 5 * 86_400
        run("exec", job, "--", "touch", "/tmp/go")
        wait_for("its failure", lambda: shown(job)["state"] == "failed")
        assert "ValueError: invalid literal" in run("explain", job)

        workspace = json.loads(run("--json", "job", "open", job))["container_id"]
        mend = (
            "grep half checkpoint; echo 7 > checkpoint; sed -i 's/half/7/; /^while/,+1d' train.py"
        )
        run("exec", workspace, "--", "sh", "-ec", mend)
        run("job", "rerun", job, "--host", host_id_of(entry))
        model = model_of(job)
        assert model.read_text() == "first rows" * 1000
        wait_for("the index", lambda: job in run("origin", model))

        leader.start()
        wait_for("all hosts", lambda: all(each["is_connected"] for each in hosts()))
        run("job", "keep", job)
        put_rows("other rows")
        run("--yes", "volume", "prune", "data")
        (project / "train.py").write_text("print('other code')\n")
        assert model_of(run("-q", "job", "replay", job)).read_bytes() == model.read_bytes()
        later = run("-q", "submit", "--cpu", "0.1", *options, "train.py")
        wait_for("its end", lambda: shown(later)["state"] == "succeeded")
        difference = run("job", "diff", job, later)
        assert "+print('other code')" in difference
        assert "rows" in difference
