"""Tools that were written for Slurm, unchanged, as a Unix user who is not root."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.lab import wait_for
from tests.kept import kept
from tests.slurm_site import ADA, BOB, one_host

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

TOOLS = (
    "submitit==1.5.4",
    "hydra-submitit-launcher==1.2.0",
    "dask-jobqueue==0.9.0",
    "snakemake>=9,<10",
    "snakemake-executor-plugin-slurm==2.8.0",
)
PROGRAMS = Path(__file__).parent / "programs" / "slurm"


def install(into: Path) -> None:
    """On the system's Python, which every user and job has."""
    subprocess.run(["/usr/bin/python3", "-m", "venv", "--without-pip", into], check=True)
    pip = [sys.executable, "-m", "pip", "--python", into / "bin/python", "install", "-q"]
    subprocess.run([*pip, *TOOLS], check=True, env={**os.environ, "PYTHONPATH": ""}, umask=0o022)


@pytest.fixture(scope="module")
def site():
    tools = kept("slurm-tools", TOOLS, install)
    with one_host(f"{tools}:ro", **{"limits.preempt_after_s": 1}) as made:
        made.python = tools / "bin/python"
        yield made


@pytest.fixture
def work(site):
    directory = site.directory()
    for path in filter(Path.is_file, PROGRAMS.iterdir()):
        shutil.copyfile(path, directory / path.name)
    return directory


def result_of(site, work, words):
    """What a program prints last."""
    output = site.run(f"{site.python} {words}", cwd=work, timeout_s=400)
    return json.loads(output.splitlines()[-1])


def test_submitit_gives_results_of_a_job_an_array_and_two_tasks(site, work):
    assert result_of(site, work, "with_submitit.py results") == {
        "one": [ADA, str(work)],
        "array": [1, 4, 9],
        "states": ["COMPLETED"] * 3,
        "ranks": [0, 1],
    }


def test_submitit_tells_of_a_failure_and_cancels(site, work):
    found = result_of(site, work, "with_submitit.py failure")
    assert "ZeroDivisionError" in found["error"]
    assert found["states"] == ["FAILED", f"CANCELLED by {ADA}"]


def test_submitit_goes_on_from_a_checkpoint_after_a_timeout(site, work):
    found = result_of(site, work, "with_submitit.py timeout")
    assert (found["result"], found["state"]) == (["from the checkpoint", "1"], "COMPLETED")
    assert "this job is timed-out" in found["log"]


def test_submitit_goes_on_from_a_checkpoint_after_a_preemption(site, work):
    with site.begin(f"{site.python} with_submitit.py preemption {os.cpu_count()}", cwd=work) as ada:
        try:
            wait_for(
                "the job",
                lambda: (work / "begun").exists() or ada.poll() is not None,
                deadline_s=180,
            )
            site.run("srun true", uid=BOB)
            output, errors = ada.communicate(timeout=300)
        finally:
            ada.kill()
    assert ada.returncode == 0, errors
    found = json.loads(output.splitlines()[-1])
    assert (found["result"], found["state"]) == (["from the checkpoint", "1"], "COMPLETED")
    assert "this job is preempted" in found["log"]
    assert "DUE TO PREEMPTION" in found["log"]


def test_hydra_launches_a_sweep(site, work):
    sweep = "--multirun hydra/launcher=submitit_slurm hydra.sweep.dir=sweep +rate=1,2,3"
    site.run(f"{site.python} with_hydra.py {sweep}", cwd=work, timeout_s=400)
    found = [(work / f"sweep/{n}/result").read_text() for n in range(3)]
    assert found == [f"rate {n + 1} in task {n}" for n in range(3)]


def test_dask_computes_on_two_workers_that_reach_each_other(site, work):
    assert result_of(site, work, "with_dask.py") == {"jobs": 2, "sum": 499_500 + 1_999_000}
    wait_for("the workers' end", lambda: not site.run("squeue -h --name dask-worker"))


SNAKEMAKE = (
    "-m snakemake --executor slurm --jobs 2 --latency-wait 5 --seconds-between-status-checks 1"
    " --slurm-init-seconds-before-status-checks 1 --default-resources mem_mb=600 runtime=10"
)


def test_snakemake_runs_a_workflow_and_sees_a_failure(site, work):
    site.put_in_group(str(ADA), "vision")
    try:
        line = (
            f"{site.python} {SNAKEMAKE} slurm_account=vision --keep-going -- joined.txt broken.txt"
        )
        done = site.attempt(line, cwd=work, timeout_s=600)
    finally:
        site.daemon.hostctl("share", "unset", "@vision")
    assert (work / "joined.txt").exists(), done.stderr
    assert (work / "joined.txt").read_text() == f"a {ADA} vision 0\nb {ADA} vision 0\n"
    assert done.returncode == 1
    assert "SLURM status is: 'FAILED'" in done.stderr


def test_submit_runs_a_script_of_two_nodes_once(site, tmp_path):
    script = (
        "#!/bin/sh\n#SBATCH --nodes=2\necho once; srun sh -c 'echo $NODE_RANK $(hostname)' | sort\n"
    )
    (tmp_path / "job.sh").write_text(script)
    done = site.daemon.hostctl("submit", "--slurm", "--wait", "job.sh", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    lines = [line.partition("] ")[2] for line in done.stdout.splitlines()]
    assert lines == ["once", "0 rank0", "1 rank1"]


def test_submit_reads_sbatch_lines_and_gives_the_script_srun(site, tmp_path):
    (tmp_path / "job.sh").write_text(
        "#!/bin/bash\n#SBATCH -J sweep --array=3-4 -n 2 --mem=200M -t 5\n#SBATCH -o logs/%x-%a.txt\n"
        "srun sh -c 'echo $SLURM_ARRAY_TASK_ID $SLURM_PROCID'\n"
    )
    done = site.daemon.hostctl(
        "submit", "--slurm", "--wait", "--memory=300M", "job.sh", cwd=tmp_path
    )
    assert done.returncode == 0, done.stderr
    assert sorted(done.stdout.splitlines()) == ["[3] 3 0", "[3] 3 1", "[4] 4 0", "[4] 4 1"]
    job = site.daemon.client().request("GET", "/api/v1/jobs/sweep")
    assert (job["cpu"], job["memory_mib"], job["time_s"]) == (2, 300, 300)
    site.daemon.hostctl("job", "get", "sweep", "--to", "got", cwd=tmp_path, check=True)
    assert sorted((tmp_path / "got/4/logs/sweep-4.txt").read_text().splitlines()) == ["4 0", "4 1"]
