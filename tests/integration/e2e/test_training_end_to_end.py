"""Three users share three simulated GPUs; preempted PyTorch trainings end like an unbroken one."""

import json
import shutil

import pytest

import hostd
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes.nvidia_host import with_driver
from tests.integration.e2e.conftest import PROGRAMS

# Debian's build has no CUDA: far smaller than PyPI's.
DOCKERFILE = """FROM debian_slim
RUN apt-get update && apt-get install -y --no-install-recommends python3-torch
"""


@pytest.mark.long
def test_a_preempted_training_gives_the_weights_of_an_unbroken_one(tmp_path):
    address, project = f"127.0.0.1:{free_port()}", tmp_path / "project"
    project.mkdir()
    (project / "Dockerfile").write_text(DOCKERFILE)
    shutil.copy(PROGRAMS / "torch_training.py", project / "train.py")
    settings = {"api.listen": address, "limits.preempt_after_s": 1}
    daemon = DaemonProcess(shared_data_dir(), **settings)
    daemon.prefix = with_driver(tmp_path, ["NVIDIA L4"] * 3)

    def user(name):
        daemon.client().request("POST", "/api/v1/users", {"name": name, "role": "user"})
        token = daemon.client().request("POST", "/api/v1/tokens", {"user": name})["token"]
        env = {"HOSTD_URL": f"http://{address}", "HOSTD_TOKEN": token}

        def hostctl(*words, status=0):
            done = daemon.hostctl("-q", *words, env=env, cwd=project, timeout_s=900)
            assert done.returncode == status, done.stderr
            return done.stdout.strip()

        return hostctl

    def shown(job):
        return daemon.client().request("GET", f"/api/v1/jobs/{job}")

    with daemon:
        daemon.client().request(
            "PATCH", "/api/v1/cluster/policy", {"preemption": True, "ownership": True}
        )
        ada, bo, cy = map(user, ("ada", "bo", "cy"))
        python = ("--image", "Dockerfile", "--array", "0-2", "/usr/bin/python3", "train.py")
        training = ada("submit", *python)
        logs = hostd.Job.from_id(training, daemon.client()).logs
        wait_for("all train", lambda: str(logs.tail()).count("half way") == 3, deadline_s=300)

        short = ("submit", "--no-files", "--gpus", "1", "--cpu", "0.25", "sleep", "600")
        others = bo(*short), cy(*short)
        wait_for("each has a GPU", lambda: all(shown(job)["state"] == "running" for job in others))
        queue = json.loads(cy("job", "list", "--json"))["items"]
        assert sorted(job["owner"] for job in queue) == ["ada", "bo", "cy"]
        assert {state: n for state, n in shown(training)["tasks"].items() if n} == {
            "running": 1,
            "queued": 2,
        }
        ada("job", "cancel", others[0], status=4)

        ada("exec", training, "--", "touch", "/tmp/go-on")
        bo("job", "cancel", "--mine")
        cy("job", "cancel", "--mine")
        log = ada("attach", training)
        assert log.count("begins at step 0 with 1 GPU") == 3
        assert log.count("begins at step 200 with 1 GPU") == 2
        outcomes = sorted(each["outcome"] for each in shown(training)["attempts"])
        assert outcomes == ["preempted"] * 2 + ["succeeded"] * 3
        ada("job", "get", training, "--to", "results")

    models = [json.loads((project / f"results/{n}/model.json").read_text()) for n in range(3)]
    assert len(list(project.glob("results/*/checkpoint.pt"))) == 2
    assert models[0] == models[1] == models[2]
    assert models[0]["unexplained"] < 0.2
