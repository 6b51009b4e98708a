"""Real PyTorch with gloo on two hosts: its launchers as typed, and trainings that lose a host.

The ranks share their directory if the kernel has NFS. Otherwise they have directories of their own,
and the checkpoints fit together only by the gang's saves.
"""

import json
import random
import re
import shutil
import time
from functools import cache, partial
from pathlib import Path

import pytest

from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab
from tests.support.training_libraries import training_environment, training_options

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1_800)]

wait_long = partial(wait_for, deadline_s=600)
FOR_ONE_MACHINE = (
    "distributed_type: MULTI_GPU\nnum_machines: 1\nmachine_rank: 0\nnum_processes: 8\n"
)


@pytest.fixture(scope="module")
def lab():
    made = SmallLab(2, disks={2: 2_000}, has_base_image=True)
    for host in made.hosts:
        host.time_scale = 0.1
        host.settings["runtime.host_directories"] = f"{made.shared},{training_environment()}:ro"
    with made:
        code = shutil.copytree(Path(__file__).parent / "programs/gang_training", made.work / "code")
        (code / "run.sh").write_text("accelerate launch joins.py accelerate\n")
        (code / "one.yaml").write_text(FOR_ONE_MACHINE)
        yield made


def submit(lab, name, command, *options, nodes=2):
    options += ("--nodes=2", "--spread") if nodes == 2 else ()
    options += (f"--name={name}", "--cpu=0.2", f"--host-dir={lab.shared}:/s", *training_options())
    done = lab.host(1).hostctl("submit", *options, *command.split(), cwd=lab.work / "code")
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def log_of(lab, job):
    done = lab.try_ctl("logs", job)
    return done.stdout + done.stderr


def ended(lab, job, state="succeeded"):
    wait_long("its end", lambda: lab.api("GET", f"/jobs/{job}")["ended_at_us"])
    shown = lab.api("GET", f"/jobs/{job}")
    assert shown["state"] == state, log_of(lab, job)
    return shown


def weights_of(lab, job):
    ended(lab, job)
    lab.ctl("job", "get", job, "weights.json", "--to", lab.work / job)
    return json.loads((lab.work / job / "weights.json").read_text())


@cache
def undisturbed(lab, script):
    (lab.shared / "calm-may-end").touch()
    return weights_of(lab, submit(lab, "calm", f"torchrun {script}"))


def starts_of(lab, job):
    """Return the step from which each attempt has gone on."""
    return list(map(int, (lab.shared / f"{job}-starts").read_text().split()))


def wait_for_progress(lab, job, attempt, volume):
    """Return when an attempt runs, and three of its checkpoints have begun to be saved."""

    def starts():
        shown = lab.api("GET", f"/jobs/{job}")
        assert not shown["ended_at_us"], log_of(lab, job)
        return starts_of(lab, job)[attempt - 1 :]

    def saved_step():
        listed = saved_in(lab, job, volume)
        return max(map(int, re.findall(r"checkpoint-(\d+)", listed)), default=0)

    start = wait_long("the attempt's start", starts)[0]
    wait_long("its saved checkpoints", lambda: starts() and saved_step() >= start + 12)


def saved_in(lab, job, volume):
    if volume:
        return lab.try_ctl("volume", "ls", volume, "/").stdout
    return lab.ctl("job", "get", job, "--list")


@pytest.mark.parametrize("place", ["directory", "volume"])
@pytest.mark.parametrize(
    "command",
    ["torchrun with_trainer.py", "accelerate launch with_trainer.py", "torchrun with_fsdp.py"],
    ids=["trainer-torchrun", "trainer-accelerate", "fsdp"],
)
def test_a_training_loses_each_host_and_ends_with_the_same_weights(lab, request, command, place):
    name, wanted = request.node.callspec.id, undisturbed(lab, command.split()[-1])
    options, volume = ("--resumable", "--grace=5s", "--retries=2"), ""
    if place == "volume":
        lab.ctl("volume", "create", volume := name)
        options += (f"--volume={volume}:/runs", "--env=OUT=/runs")
    job = submit(lab, name, command, *options)
    for attempt, number in enumerate(random.sample((1, 2), 2), 1):
        wait_for_progress(lab, job, attempt, volume)
        time.sleep(pause_s := random.uniform(0, 6))
        print(f"host {number} is lost {pause_s:.2f} s after a save")
        with lab.switched_off(number, is_power_cut=number in lab.disks):
            pass
    (lab.shared / f"{name}-may-end").touch()
    assert weights_of(lab, job) == wanted
    first, second, third = starts_of(lab, job)
    assert 0 == first < second < third


@pytest.mark.parametrize(
    "command",
    [
        "accelerate launch --cpu joins.py accelerate",
        "accelerate launch --config_file one.yaml joins.py accelerate",
        "accelerate launch --use_deepspeed joins.py",
        "bash run.sh",
        "deepspeed joins.py",
        "python with_lightning.py",
        "fabric run joins.py fabric",
    ],
)
def test_a_launcher_joins_the_ranks_as_typed(lab, command):
    job = submit(lab, "joins", command, "--time=10m")
    assert ended(lab, job)["warnings"] == []
    for rank in (0, 1):
        assert f"[rank {rank}] process {rank} of 2 has the sum 3" in log_of(lab, job)


@pytest.mark.parametrize("launcher", ["torchrun", "deepspeed"])
def test_a_workers_signal_is_the_first_cause(lab, launcher):
    reason = ended(lab, submit(lab, "crashes", f"{launcher} crashes.py"), "failed")["reason"]
    assert re.search(r"worker.* was killed by SIGSEGV .*\(rank 1\)", reason), reason


def test_the_signal_and_the_grace_period_reach_the_workers(lab):
    launchers = ("torchrun", "accelerate launch", "deepspeed --num_gpus 1")
    options = ("--time=1h", "--signal=USR1@3000", "--grace=5m")
    jobs = [submit(lab, "slow", f"{each} saves_slowly.py", *options, nodes=1) for each in launchers]
    for job in jobs:
        wait_long("the worker", lambda job=job: "ready" in log_of(lab, job))
        lab.ctl("job", "update", job, "--time=3001s")
        wait_for("its signal", lambda job=job: "warned" in log_of(lab, job))
        lab.api("POST", f"/jobs/{job}/cancel")
    for job in jobs:
        ended(lab, job, "cancelled")
        assert "saved" in log_of(lab, job).split()
