"""Submits a job that runs as the caller, in the caller's directory and with their variables."""

from __future__ import annotations

import os
import sys
import time

from hostd.slurm import JOB_VARIABLES, CommandError, warn
from hostd.slurm.job_options import exported, job_of
from hostd.slurm.process import own_environment, own_umask

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.arguments import Options
    from hostd.slurm.client import Client, Record

WAIT_PATIENCE_S = 600.0
"""For hostd to come back, while a command waits for its job."""
_INPUTS = {
    **{"ACCOUNT": "account", "PARTITION": "partition", "QOS": "qos", "TIMELIMIT": "time"},
    **{"CONSTRAINT": "constraint", "EXPORT": "export", "GRES": "gres", "JOB_NAME": "job-name"},
    **{"MEM_PER_NODE": "mem", "MEM_PER_CPU": "mem-per-cpu", "GPUS": "gpus", "SIGNAL": "signal"},
    **{"GPUS_PER_NODE": "gpus-per-node", "GPUS_PER_TASK": "gpus-per-task"},
    **{"MEM_PER_GPU": "mem-per-gpu", "CPUS_PER_GPU": "cpus-per-gpu"},
}
_SBATCH_INPUTS = {
    **{"OUTPUT": "output", "ERROR": "error", "INPUT": "input", "OPEN_MODE": "open-mode"},
    **{"ARRAY_INX": "array", "EXCLUSIVE": "exclusive", "WAIT": "wait", "GPU_BIND": "gpu-bind"},
    **{"REQUEUE": "requeue", "NO_REQUEUE": "no-requeue", "DISTRIBUTION": "distribution"},
    **{"TRES_PER_TASK": "tres-per-task", "GET_USER_ENV": "get-user-env"},
}


def from_variables(prefix: str) -> list[tuple[str, str]]:
    """The options that variables such as ``SBATCH_ACCOUNT`` give."""
    inputs = {**_INPUTS, **_SBATCH_INPUTS} if prefix == "SBATCH" else _INPUTS
    found = ((option, os.environ.get(f"{prefix}_{name}")) for name, option in inputs.items())
    return [(option, value) for option, value in found if value]


def directory_of(options: Options) -> str:
    """The working directory of a job or step."""
    try:
        directory = os.path.realpath(options.get("chdir") or os.getcwd())
    except OSError as error:
        raise CommandError(f"getcwd failed: {error.strerror}") from None
    if not os.path.isdir(directory):
        raise CommandError(f"--chdir: {directory} is no directory")
    return directory


def draft(command: str, options: Options, words: list[str], launch: Record) -> Record:
    """A NewJob record. ``words`` are shown in lists; the first gives the job its name."""
    environ = {k: v for k, v in own_environment().items() if not _is_of_a_job(k)}
    launch = {
        **launch,
        "environ": exported(options, environ),
        "umask": own_umask(),
        "submit_dir": directory_of(type(options)([])),
        "submit_host": os.uname().nodename,
    }
    shown = [word.encode(errors="replace").decode() for word in words]
    job, warnings = job_of(options, os.path.basename(shown[0]), launch)
    warn(command, warnings)
    directory = directory_of(options)
    return {**job, "id": _new_id(), "image_id": "", "command": shown, "directory": directory}


def _new_id() -> str:
    """As ``hostd.ids.new_id``, whose imports would take a fifth of sbatch's time."""
    number = time.time_ns() // 10**6 << 80 | int.from_bytes(os.urandom(10), "big")
    digits = ("0123456789abcdefghjkmnpqrstvwxyz"[number >> 5 * at & 31] for at in range(25, -1, -1))
    return "fc-" + "".join(digits)


def _is_of_a_job(name: str) -> bool:
    """A job that submits another does not hand these on."""
    own = ("SLURM_", "SLURMD_", "CUDA_VISIBLE_DEVICES", "NVIDIA_VISIBLE_DEVICES")
    return name.startswith(own) or name in JOB_VARIABLES


def submit(command: str, client: Client, job: Record, options: Options) -> str:
    """Queue it; its id."""
    answer = client.post("/jobs?dry_run=1" if "test-only" in options else "/jobs", job)
    for note in () if "quiet" in options else answer["notes"]:
        print(f"{command}: {note}", file=sys.stderr)
    return str(answer["id"])


def wait(client: Client, job_id: str, event: str) -> Record:
    """The API's SlurmProgress after the job's ``start`` or ``end``."""
    client.patience_s = WAIT_PATIENCE_S
    while True:
        found = client.get(f"/jobs/{job_id}", {"wait": [event]})
        if found["has_ended"] or (event == "start" and found["nodes"]):
            return found
