"""The step that runs a CUDA kernel through each way to start work.

These ways hand a GPU to a container by different code, so one can fail where a job succeeds.
"""

from __future__ import annotations

import inspect
import re
import shlex
import shutil
import time
from collections.abc import Callable
from functools import partial

from hostd.cli.trials import gpu_trial_program
from hostd.cli.trials.lab import Lab
from hostd.cli.trials.trial import FailedError, SkippedError, Steps, Trial, python_command
from hostd.slurm import stubs

FIX = (
    "if the step gpus fails too, check nvidia-smi and dmesg on the host; otherwise report a bug of"
    " hostd, with this run's report"
)
RELEASE_S = 10.0
"""A host reports within seconds that the previous check has given its GPU back."""
_ORDINARY = "starts the ordinary way: (.*)"
_APP = """\
import hostd

app = hostd.App({name!r})
image = hostd.Image.debian_slim(){steps}

@app.function(image=image, gpu="any", cpu=0.1, cloud="never", enable_memory_snapshot={is_forked})
def main():
    exec({source!r}, names := {{"__name__": "kernel"}})
    try:
        names["main"](1, 0)
    except SystemExit as error:
        raise RuntimeError(str(error)) from None
"""
_BUILD_STEPS = (
    '.add_local_file("kernel.py", "/kernel.py", copy=True)'
    '.run_commands("python3 /kernel.py 1 0", gpu="any", force_build=True)'
)


def _kernel() -> list[str]:
    return python_command(gpu_trial_program, 1, 0)


def _limits(trial: Trial) -> list[str]:
    return ["--gpus", "1", "--time", f"{round(trial.timer.limit_s)}s"]


def _job(_lab: Lab, trial: Trial, *, is_warm: bool = False) -> Steps:
    command = _kernel()
    if is_warm:  # Only the import of an installed package makes a template.
        command[2] = f"import pip\nexec({command[2]!r})"
    job = yield from trial.submit("start", command, gpu=1, warm=is_warm, cloud="never")
    yield from trial.results(job)


def _slurm_script(lab: Lab, trial: Trial) -> Steps:
    files = {
        "kernel.py": inspect.getsource(gpu_trial_program),
        "job.sh": "#!/bin/sh\n#SBATCH --gres=gpu:1\nsrun python3 kernel.py 1 0\n",
    }
    options = ["--name", lab.name, "--class", "scavenger", "--cloud", "never", "--notify", "none"]
    options += ["--no-workspace", *_limits(trial)[2:]]
    trial.afterwards_run(f"job {lab.name}", "job", "cancel", "--mine", "--name", lab.name)
    yield from trial.hostctl("submit", "--slurm", "--wait", *options, "job.sh", files=files)


def _srun(lab: Lab, trial: Trial) -> Steps:
    srun = shutil.which("srun")
    if srun is None or not stubs.is_ours(srun) or lab.settings.client().url:
        raise SkippedError("it needs a run on a host, with the commands of hostctl slurm install")
    minutes = round(trial.timer.limit_s / 60) + 1
    options = [f"--job-name={lab.name}", "--gres=gpu:1", f"--time={minutes}", "--chdir=/usr"]
    yield from trial.command([srun, *options, stubs.interpreter(), *_kernel()[1:]], {})


def _app(lab: Lab, trial: Trial, *, verb: str = "run", is_forked: bool = False) -> Steps:
    source, steps = inspect.getsource(gpu_trial_program), _BUILD_STEPS if verb == "build" else ""
    text = _APP.format(name=lab.name, steps=steps, is_forked=is_forked, source=source)
    yield from trial.hostctl(verb, "doctor.py", files={"doctor.py": text, "kernel.py": source})


def _sandbox(lab: Lab, trial: Trial) -> Steps:
    name = f"{lab.name}-sandbox"
    trial.afterwards_run(f"sandbox {name}", "stop", name)
    yield from trial.hostctl("sandbox", "create", "--name", name, *_limits(trial))
    yield from trial.hostctl("exec", name, "--", *_kernel())


def _shell(_lab: Lab, trial: Trial) -> Steps:
    yield from trial.hostctl("shell", "--cloud=never", *_limits(trial), "-c", shlex.join(_kernel()))


def _workspace(lab: Lab, trial: Trial) -> Steps:
    name, host = f"{lab.name}-workspace", lab.free_gpu()["host_id"]
    # The default image of workspaces would have to be downloaded and built.
    job = yield from trial.submit("start", ["true"], hosts=[host])
    image = trial.details(job)["image_id"]
    trial.jobs.clear()
    for verb in ("purge", "delete"):
        trial.afterwards_run(f"workspace {name}", "workspace", verb, name)
    yield from trial.hostctl("workspace", "create", name, "--image", image, "--host", host)
    yield from trial.hostctl(
        "exec", name, "--", "hostctl", "gpu", "run", *_limits(trial), *_kernel()
    )


WAYS: dict[str, Callable[[Lab, Trial], Steps]] = {
    "job": _job,
    "warm job": partial(_job, is_warm=True),
    "submit --slurm": _slurm_script,
    "srun": _srun,
    "function": _app,
    "memory snapshot": partial(_app, is_forked=True),
    "build step": partial(_app, verb="build"),
    "sandbox": _sandbox,
    "shell": _shell,
    "gpu run in a workspace": _workspace,
}


def check_starts(lab: Lab) -> Steps:
    """Try the ways one after the other, so that one free GPU is enough."""
    lab.free_gpu()
    for name, start in WAYS.items():
        trial, count = lab.trial(name), len(lab.free_gpus())
        yield from trial.attempt(_check(lab, trial, start), FIX)
        give_up_s = time.monotonic() + RELEASE_S
        while len(lab.free_gpus()) < count and time.monotonic() < give_up_s:
            yield None


def _check(lab: Lab, trial: Trial, start: Callable[[Lab, Trial], Steps]) -> Steps:
    if trial.timer.elapsed_s > trial.timer.limit_s:
        raise SkippedError("the step's time limit ended before its turn")
    lab.free_gpu()
    yield from start(lab, trial)
    if not any(each.rstrip().endswith(gpu_trial_program.DONE) for each in trial.log):
        raise FailedError("it ended without the kernel's result")
    if ordinary := re.search(_ORDINARY, "\n".join(trial.log)):
        raise SkippedError(f"it was not forked from a template: {ordinary[1]}")
    yield trial.say("ok", "a CUDA kernel computes the right results")
