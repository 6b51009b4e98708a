"""A user of submitit. The first argument names what it tries; it prints the outcome as JSON."""

import json
import os
import sys
import time
from pathlib import Path

import submitit


class Training(submitit.helpers.Checkpointable):
    def __init__(self):
        self.progress = "from nothing"

    def __call__(self):
        if self.progress == "from nothing":
            self.progress = "from the checkpoint"
            Path("begun").touch()
            time.sleep(600)
        return self.progress, os.environ.get("SLURM_RESTART_COUNT")


def executor(**parameters):
    made = submitit.AutoExecutor(folder="logs")
    assert made.cluster == "slurm"
    made.update_parameters(**{"timeout_min": 5, "mem_gb": 1, **parameters})
    return made


def last_state(job):
    while (state := job.get_info("force").get("State")) in (None, "PENDING", "RUNNING"):
        time.sleep(0.2)
    return state


def results():
    one = executor().submit(lambda: (os.getuid(), os.getcwd()))
    array = executor(slurm_array_parallelism=2).map_array(pow, [1, 2, 3], [2, 2, 2])
    two = executor(tasks_per_node=2).submit(lambda: submitit.JobEnvironment().global_rank)
    return {
        "one": one.result(),
        "array": [job.result() for job in array],
        "states": [last_state(job) for job in array],
        "ranks": two.results(),
    }


def failure():
    broken = executor().submit(lambda: 1 / 0)
    held = executor(slurm_additional_parameters={"hold": True}).submit(int)
    held.cancel()
    return {"error": str(broken.exception()), "states": [last_state(broken), last_state(held)]}


def resumed(**parameters):
    job = executor(**parameters).submit(Training())
    return {"result": job.result(), "state": last_state(job), "log": job.stderr()}


def timeout():
    return resumed(timeout_min=1)


def preemption():
    return resumed(timeout_min=60, slurm_qos="scavenger", cpus_per_task=int(sys.argv[2]))


if __name__ == "__main__":
    print(json.dumps(globals()[sys.argv[1]]()))
