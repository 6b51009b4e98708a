"""Optuna and PyTorch, unchanged, on a live volume and in a shared directory."""

import os
import shutil
from pathlib import Path

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.ml_libraries import ml_libraries

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(2_400)]


@pytest.fixture(scope="module")
def ctl(tmp_path_factory):
    code = tmp_path_factory.mktemp("code")
    for name in ("optuna_sweep.py", "sharded_checkpoint.py"):
        shutil.copy(Path(__file__).with_name("programs") / name, code)
    settings = {"runtime.host_directories": ml_libraries().resolve()}
    with DaemonProcess(shared_data_dir(), **settings) as host:

        def ctl(*words):
            done = host.hostctl("-q", *words, cwd=code, timeout_s=900)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout.strip()

        ctl("volume", "create", "runs", "--live")
        yield ctl


@pytest.mark.parametrize("place", ["/runs/study.db", "/runs/study.log"], ids=["sqlite", "journal"])
def test_an_optuna_array_keeps_all_its_trials(ctl, place):
    submit = ("submit", "--wait", "--cpu", "0.1", "--pip", "optuna", "--volume", "runs:/runs")
    assert ctl(*submit, "optuna_sweep.py", place, "0") == "0"
    ctl(*submit, "--array", "1-4", "optuna_sweep.py", place, "10")
    assert ctl(*submit, "optuna_sweep.py", place, "0") == "40"


def test_two_ranks_save_a_checkpoint_are_preempted_and_resume(ctl):
    torch = ("--host-dir", f"{ml_libraries().resolve()}:/ml:ro", "--env", "PYTHONPATH=/ml/lib")
    gang = ("--nodes", "2", "--cpu", "1", "--class", "scavenger")
    job = ctl(
        "submit", *gang, *torch, "python", "-m", "torch.distributed.run", "sharded_checkpoint.py"
    )
    wait_for("the checkpoint", lambda: ctl("logs", job).count("saved") == 2, deadline_s=600)
    ctl("submit", "--no-files", "--wait", "--cpu", str(len(os.sched_getaffinity(0))), "true")
    ctl("attach", job)
    assert "preempted" in ctl("job", "show", job, "-o", "json")
    assert ctl("logs", job).count("resumed with [1.0, 2.0]") == 2
    assert "checkpoint/__1_0.distcp" in ctl("job", "get", "--list", job)
