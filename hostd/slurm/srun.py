"""srun: run tasks in the job that it is in, or in a new one."""

from __future__ import annotations

import os
import sys
from json import loads

from hostd.slurm import JOB_DIRECTORY, CommandError, container, job_list, link, submission, warn
from hostd.slurm.allocation import Allocation
from hostd.slurm.arguments import USAGE_STATUS, Table
from hostd.slurm.job_options import (
    FILES,
    SHARED,
    chosen_hosts,
    exported,
    gpus_of,
    heterogeneous,
    invalid,
    merged,
    nodes_of,
    step_warnings,
)
from hostd.slurm.notation import minutes_of
from hostd.slurm.other_options import OF_SRUN
from hostd.slurm.process import own_environment
from hostd.slurm.step import Step

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.arguments import Options
    from hostd.slurm.client import Client, Record

TABLE = Table(
    "srun",
    "[OPTIONS] COMMAND",
    SHARED
    + FILES
    + OF_SRUN
    + container.OPTIONS
    + """jobid - ID | in this job of yours
label l | begin each line with its task's number
pty - | give task 0 a terminal
kill-on-bad-exit K [0|1] | kill all tasks when one fails
overlap - | do not wait for the cores and GPUs of other steps
wait W SECONDS | kill the other tasks so long after the first has ended; 0: never
immediate I [SECONDS] | give up if it must wait
relative r N | begin with this node of the job
preserve-env E | keep SLURM_NTASKS and SLURM_NNODES as they are
multi-prog - | COMMAND is a file that names the program of each task
prolog - PROGRAM | run it here before the step
epilog - PROGRAM | run it here after the step
task-prolog - PROGRAM | run it before each task; it may print export, unset and print lines
task-epilog - PROGRAM | run it after each task
test-only - | check the job, and submit nothing
mpi - TYPE | there is no PMI: start programs that use MPI with mpirun
disable-status X | has no effect: an interrupt goes to the tasks
quit-on-interrupt - | the same
external-launcher - | as --overlap, for mpirun
unbuffered u | has no effect: output is never held back
exact - | has no effect: a step takes only what it asks for
whole - | has no effect: a step is bound to no cores
""",
    status=USAGE_STATUS,
)
_OF_JOBS = ("signal", "dependency", "hold", "nice", "mail-type", "constraint", "begin")
"""Not for a step."""
_STEP_INPUTS = {
    **{"SRUN_CPUS_PER_TASK": "cpus-per-task", "SLURM_GPU_BIND": "gpu-bind", "SLURM_WAIT": "wait"},
    **{"SLURM_DISTRIBUTION": "distribution", "SLURM_KILL_BAD_EXIT": "kill-on-bad-exit"},
    **{"SLURM_OVERCOMMIT": "overcommit", "SLURM_OVERLAP": "overlap", "SLURM_LABELIO": "label"},
}


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    given, command = TABLE.parse(words, stops=True)
    if given.get("mpi") == "list":
        print("MPI plugin types are...\n\tnone")
        return 0
    if not command:
        raise CommandError("No command given to execute.")
    if any(word == ":" and after.startswith("-") for word, after in zip(command, command[1:])):
        raise heterogeneous()
    warn("srun", TABLE.warnings(given))
    job_id = given.get("jobid") or os.environ.get("SLURM_JOB_ID") or os.environ.get("SLURM_JOBID")
    if "test-only" in given:
        job = submission.draft("srun", merged(given.pairs), command, {})
        submission.submit("srun", client, job, given)
        print("srun: the job would be accepted", file=sys.stderr)
        return 0
    if job_id:
        unused = [
            f"--{e} is ignored: it is for jobs, not for steps" for e in _OF_JOBS if e in given
        ]
        warn("srun", unused + step_warnings(given))
        inherited = [(name, os.environ[k]) for k, name in _STEP_INPUTS.items() if k in os.environ]
        return _step(
            client, _running(client, job_id), job_id, merged(inherited, given.pairs), command
        )
    options = merged(submission.from_variables("SLURM"), given.pairs)
    held, status = Allocation("srun", client, options, command), 1
    try:
        status = _step(client, {**held.job, "is_new": True}, held.id, options, command)
    finally:
        held.end(status)
    return status


def _running(client: Client, job_id: str) -> Record:
    """With its key and nodes. In the job itself no daemon is asked, so none need run."""
    try:
        with open(f"{JOB_DIRECTORY}/job.json", "rb") as file:
            own: Record = loads(file.read())
        if own["variables"]["SLURM_JOB_ID"] == job_id:
            return own
    except FileNotFoundError:
        pass
    (job_id,) = job_list.references([job_id])[:1]
    job = client.get(f"/jobs/{job_id}")
    if not job["key"]:
        why = "it is not yours, or sbatch did not make it" if job["nodes"] else "it does not run"
        raise CommandError(f"Unable to confirm allocation for job {job_id}: {why}")
    return job


def _step(client: Client, job: Record, job_id: str, options: Options, command: list[str]) -> int:
    per_node = max(gpus_of(options, name)[1] for name in ("gres", "gpus-per-node"))
    wish: Record = {
        **{"tasks": options.number("ntasks"), "tasks_per_node": options.number("ntasks-per-node")},
        **{"nodes": nodes_of(options), "cpus_per_task": options.number("cpus-per-task")},
        **{"gpus": gpus_of(options, "gpus")[1], "gpus_per_node": per_node},
        **chosen_hosts(options),
        **{"gpu_bind": options.get("gpu-bind", ""), "order": options.get("distribution", "")},
        **{
            "overlaps": "overlap" in options or "external-launcher" in options,
            "overcommits": "overcommit" in options,
        },
        "gpus_per_task": gpus_of(options, "gpus-per-task")[1],
        "tasks_per_gpu": options.number("ntasks-per-gpu"),
    }
    if job.get("is_new"):  # They have chosen the job's hosts.
        wish |= {"nodelist": [], "exclude": []}
    wish["container"] = container.chosen(options)
    wish["exclude"] += [name for name, _ in job["nodes"][: options.number("relative", 0)]]
    minutes = 0 if job.get("is_new") else minutes_of(options.get("time", "0"))
    if minutes is None:
        raise invalid("time")
    reservation = link.connect(job, 0)
    try:
        reservation.send({"op": "reserve", **wish})
        while "waits" in (answer := reservation.receive()[0]):
            if "immediate" in options:
                answer = {"error": "Requested nodes are busy"}
                break
            text = "step creation temporarily disabled, retrying (Requested nodes are busy)"
            print(f"srun: Job {job_id} {text}", file=sys.stderr)
    except OSError as error:
        answer = {"error": str(error)}
    if "error" in answer:
        raise CommandError(f"Unable to create step for job {job_id}: {answer['error']}")
    environ = {**exported(options, own_environment()), **answer["variables"]}
    tasks = [task for part in answer["tasks"] for task in part]
    if len(tasks) > 1 and options.get("mpi", "none") != "none":
        _check_without_mpi(command[0], options["mpi"])
    for task in tasks if "preserve-env" in options else ():
        task.update({k: os.environ[k] for k in ("SLURM_NTASKS", "SLURM_NNODES") if k in os.environ})
    answer["container"] = container.describe(client, job_id, answer.get("container", {}))
    _run_here(options.get("prolog", "none"), command)
    status = Step(job, answer, options, limit_s=minutes * 60).run(command, environ)
    _run_here(options.get("epilog", "none"), command)
    reservation.close()
    return status


def _check_without_mpi(program: str, kind: str) -> None:
    """Refuse a program that is linked with MPI: each task would believe that it is the only one."""
    import shutil

    try:
        with open(shutil.which(program) or program, "rb") as file:
            head = file.read(2**20)
    except OSError:
        head = b""
    if head.startswith(b"\x7fELF") and b"libmpi" in head:
        raise invalid("mpi", f"hostd has no PMI; start {program} with mpirun in the script")
    warn("srun", [f"--mpi={kind} is ignored: there is no PMI; programs that use MPI need mpirun"])


def _run_here(program: str, command: list[str]) -> None:
    if program != "none" and (status := os.spawnvp(os.P_WAIT, program, [program, *command])):  # noqa: S606
        warn("srun", [f"{program} has ended with status {status}"])
