"""PyTorch, Ray and Dask as gangs on three hosts in namespaces: the programs of examples/gangs.

These hosts reach no registry, so a directory of theirs takes the place of ``--pip``.
"""

from __future__ import annotations

import json
import os
import subprocess

import pytest

from hostd.shared.default_image import DEBIAN_PYTHON
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import CACHE, ROOT, free_port
from tests.kept import kept
from tests.support.pythons import python_of_default_image

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

EXAMPLES = ROOT / "examples/gangs"
PACKAGES = {
    "torch": "torch==2.13.0",
    "ray": "ray[client]==2.61.0",
    "dask": "distributed==2026.11.0",
}
DEADLINE_S = 400
TOKEN = {"RAY_AUTH_TOKEN": "5e" * 32}
PATIENT = {
    "RAY_raylet_start_wait_time_s": 300,
    "RAY_agent_register_timeout_ms": 300_000,
    "RAY_gcs_server_request_timeout_seconds": 300,
    "RAY_health_check_failure_threshold": 100,
    "RAY_worker_register_timeout_seconds": 300,
    "RAY_CLIENT_SERVER_CHECK_CHANNEL_TIMEOUT_S": 300,
    "RES_OPTIONS": "timeout:1 attempts:1",
}
"""Three nodes share this machine with other tests, and have no name server."""
READ_BY_ALL = "rank0 read 3 MiB, rank1 read 3 MiB, rank2 read 3 MiB"


def installed(name):
    def install(directory):
        pip = [python_of_default_image(), "-m", "pip", "install", "-q", "--target", directory]
        subprocess.run([*pip, PACKAGES[name]], check=True, timeout=1_800)
        for program in (directory / "bin").iterdir():
            program.write_bytes(
                program.read_bytes().replace(
                    os.fsencode(python_of_default_image()), b"/usr/bin/env python3", 1
                )
            )

    return kept(name, (PACKAGES[name], DEBIAN_PYTHON), install)


@pytest.fixture(scope="module")
def lab():
    made = Lab(3)
    (CACHE / "kept").mkdir(exist_ok=True)
    for host in made.hosts:
        host.settings["runtime.host_directories"] = f"{CACHE / 'kept'}:ro"
    with made:
        made.join_all()
        yield made


def submit(lab, name, *words):
    options = ["--nodes=3", "--spread", "--cpu=0.5", f"--host-dir={installed(name)}:/packages:ro"]
    options += ["--env=PYTHONPATH=/packages", "--env=PATH=/packages/bin:/usr/local/bin:/usr/bin"]
    options += [f"--env={key}={value}" for key, value in PATIENT.items()]
    done = lab.hosts[0].hostctl("submit", *options, *words, cwd=EXAMPLES, env=TOKEN)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def output_of(lab, job):
    done = lab.hosts[0].hostctl("attach", job, timeout_s=DEADLINE_S)
    assert done.returncode == 0, done.stdout + done.stderr
    attempts = lab.hosts[0].client().request("GET", f"/api/v1/jobs/{job}")["attempts"]
    assert len({each["host_id"] for each in attempts}) == len(attempts) == 3
    return done.stdout


def run_here(name, script, directory, **env):
    env = {"PYTHONPATH": str(installed(name)), "HOME": str(directory), **TOKEN, **env}
    command = [python_of_default_image(), EXAMPLES / script]
    return subprocess.check_output(command, cwd=directory, env=env, text=True, timeout=DEADLINE_S)


def test_ddp_with_gloo_comes_to_the_weights_of_one_process(lab, tmp_path):
    job = submit(lab, "torch", "torchrun", "train_ddp.py")
    output = output_of(lab, job)
    for rank in range(3):
        assert f"[rank {rank}] process {rank} of 3: loss 0." in output
    got = lab.hosts[1].hostctl("job", "get", job, "weights.json", "--to", str(tmp_path / "gang"))
    assert got.returncode == 0, got.stderr
    assert "process 0 of 1" in run_here("torch", "train_ddp.py", tmp_path)
    alone, together = (
        json.loads((p / "weights.json").read_text()) for p in (tmp_path, tmp_path / "gang")
    )
    assert len(alone) == 97
    assert together == pytest.approx(alone, rel=0, abs=1e-12)  # Sums in another order.


@pytest.mark.parametrize("name", ["ray", "dask"])
def test_a_cluster_runs_its_client_and_ends_with_it(lab, name):
    job = submit(lab, name, f"{name}_cluster.sh", "python3", f"{name}_client.py")
    assert f"[rank 0] {READ_BY_ALL}" in output_of(lab, job)


@pytest.mark.parametrize(
    ("name", "port", "variable", "scheme"),
    [("ray", 10_001, "RAY_ADDRESS", "ray"), ("dask", 8_786, "DASK_SCHEDULER_ADDRESS", "tcp")],
)
def test_a_client_on_a_laptop_uses_the_cluster(lab, tmp_path, name, port, variable, scheme):
    host, local = lab.hosts[0], free_port()
    job = submit(lab, name, f"{name}_cluster.sh")

    def is_ready():
        shown = host.client().request("GET", f"/api/v1/jobs/{job}")
        lines = [
            each["text"] for each in host.client().lines("GET", f"/api/v1/logs/{job}?tail=999")
        ]
        assert not shown["ended_at_us"], "\n".join([*lines, shown["reason"]])
        return "the cluster is ready" in lines

    wait_for("the cluster", is_ready, deadline_s=DEADLINE_S)
    command = [
        python_of_default_image(),
        "-m",
        "hostd.cli",
        "forward",
        job,
        str(port),
        f"--local-port={local}",
    ]
    with subprocess.Popen(command, env=host.environ, stdout=subprocess.PIPE, text=True) as forward:
        try:
            address = {variable: f"{scheme}://{forward.stdout.readline().strip()}"}
            assert READ_BY_ALL in run_here(name, f"{name}_client.py", tmp_path, **address)
        finally:
            forward.terminate()
            host.hostctl("job", "cancel", job)
            host.hostctl("attach", job, timeout_s=DEADLINE_S)  # Hosts stop once it has ended.
