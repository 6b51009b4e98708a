"""srun: run tasks in the job that it is in, or in a new one."""

from __future__ import annotations

import os
import sys

from hostd.slurm import JOB_DIRECTORY, CommandError, job_list, link, submission
from hostd.slurm.allocation import Allocation
from hostd.slurm.arguments import USAGE_STATUS, Table
from hostd.slurm.job_options import FILES, SHARED, exported, gpus_of, invalid, merged, nodes_of
from hostd.slurm.notation import hosts_of
from hostd.slurm.process import own_environment
from hostd.slurm.quick_json import loads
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
    + """jobid - ID | in this job of yours
label l | begin each line with its task's number
pty - | give task 0 a terminal
kill-on-bad-exit K [0|1] | kill all tasks when one fails
overlap - | do not wait for the cores and GPUs of other steps
overcommit O | more tasks than cores
mpi - none | there is no PMI
unbuffered u | has no effect: output is never held back
exact - | has no effect: a step takes only what it asks for
cpu_bind - TYPE | has no effect
""",
    status=USAGE_STATUS,
)
_OF_JOBS = ("time", "signal", "dependency", "hold", "nice", "mail-type", "constraint")
"""Not for a step."""


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    given, command = TABLE.parse(words, stops=True)
    if not command:
        raise CommandError("No command given to execute.")
    if given.get("mpi", "none") != "none":
        raise invalid("mpi", "hostd has no PMI; start mpirun in the script")
    options = merged(given.pairs)
    job_id = options.get("jobid") or os.environ.get("SLURM_JOB_ID") or os.environ.get("SLURM_JOBID")
    if job_id:
        if refused := [name for name in _OF_JOBS if name in options]:
            raise CommandError(f"--{refused[0]} is not supported by hostd for a step of a job")
        return _step(_running(client, job_id), job_id, options, command)
    options = merged(submission.from_variables("SLURM"), given.pairs)
    held, status = Allocation("srun", client, options, command), 1
    try:
        status = _step({**held.job, "is_new": True}, held.id, options, command)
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


def _step(job: Record, job_id: str, options: Options, command: list[str]) -> int:
    per_node = max(gpus_of(options, name)[1] for name in ("gres", "gpus-per-node"))
    wish = {
        **{"tasks": options.number("ntasks"), "tasks_per_node": options.number("ntasks-per-node")},
        **{"nodes": nodes_of(options), "cpus_per_task": options.number("cpus-per-task")},
        **{"gpus": gpus_of(options, "gpus")[1], "gpus_per_node": per_node},
        **{key: hosts_of(options.get(key, "")) for key in ("nodelist", "exclude")},
        **{"overlaps": "overlap" in options, "overcommits": "overcommit" in options},
        "gpus_per_task": gpus_of(options, "gpus-per-task")[1],
        "tasks_per_gpu": options.number("ntasks-per-gpu"),
    }
    if job.get("is_new"):  # They have chosen the job's hosts.
        wish |= {"nodelist": [], "exclude": []}
    reservation = link.connect(job, 0)
    try:
        reservation.send({"op": "reserve", **wish})
        while "waits" in (answer := reservation.receive()[0]):
            text = "step creation temporarily disabled, retrying (Requested nodes are busy)"
            print(f"srun: Job {job_id} {text}", file=sys.stderr)
    except OSError as error:
        answer = {"error": str(error)}
    if "error" in answer:
        raise CommandError(f"Unable to create step for job {job_id}: {answer['error']}")
    environ = {**exported(options, own_environment()), **answer["variables"]}
    status = Step(job, answer, options).run(command, environ)
    reservation.close()
    return status
