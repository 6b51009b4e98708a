"""Checks at its submission that a job will find the program which its command names."""

from __future__ import annotations

import difflib
import os
import posixpath
import re
from collections.abc import Mapping, Sequence

from hostd.errors import Error, NotFoundError
from hostd.fs import Node, Tree
from hostd.jobs.causes import NVCC_HINT
from hostd.model.jobs import NewJob
from hostd.runtime.gpu.nvidia_driver import PROGRAMS as DRIVER_PROGRAMS
from hostd.runtime.oci.bundle import DEFAULT_PATH

PACKAGES = {"torchrun": "torch", "jupyter": "nbconvert", "hf": "huggingface_hub"} | {
    name: name for name in ("accelerate", "deepspeed", "pytest", "papermill", "wandb", "uv")
}
"""Well-known programs, and the packages that bring them."""
_MADE_AT_START = ("/run", "/proc", "/dev", "/sys")


def check_program(tree: Tree, image_env: Mapping[str, str], job: NewJob) -> None:
    """Raise NotFoundError unless the image, the job's files or a mount may have the program."""
    program = job.command[0]
    if program in DRIVER_PROGRAMS:
        if job.gpu:
            return
        raise NotFoundError(
            f"a job has {program} only if it has a GPU",
            hint="add --gpus 1 before the command; hostctl gpu shows all GPUs",
            option="command",
        )
    if job.secrets and "PATH" not in job.env and "/" not in program:
        return  # A secret may set PATH.
    path = {**image_env, **job.env}.get("PATH") or DEFAULT_PATH
    folders = [posixpath.join(job.directory, each) for each in path.split(":")]
    places = [posixpath.join(each, program) for each in folders]
    if "/" in program:
        places = [posixpath.join(job.directory, program)]
    if not any(_may_exist(tree, job, place) for place in places):
        where = "in the job's image or files" if "/" in program else "in the job's image"
        raise NotFoundError(
            f"there is no program {program:.200} {where}",
            hint=_hint(tree, job, folders),
            option="command",
        )


def _node(tree: Tree, path: str) -> Node | None:
    try:
        return tree.lookup(tree.resolve(os.fsencode(path)))
    except Error:  # Links in a circle.
        return None


def _may_exist(tree: Tree, job: NewJob, place: str) -> bool:
    if _node(tree, place) is not None or ".." in place.split("/"):
        return True
    try:
        paths = {posixpath.normpath(place), os.fsdecode(tree.resolve(os.fsencode(place)))}
    except Error:
        return False
    unknown = [*_MADE_AT_START, *(each.path for each in job.mounts)]
    unknown += [each.path for each in job.source if each.kind == "symlink"]
    is_unknown = any(f"{path}/".startswith(f"{top}/") for path in paths for top in unknown)
    is_of_driver = bool(job.gpu) and posixpath.basename(place) in DRIVER_PROGRAMS
    return is_unknown or is_of_driver or any(_is_sent(job, path) for path in paths)


def _is_sent(job: NewJob, path: str, kinds: Sequence[str] = ("file", "dir", "symlink")) -> bool:
    """Return whether the job's own files have an entry of one of these kinds at a path."""
    if job.unchanged is not None and job.unchanged.has(path):
        return True
    return any(each.path == path and each.kind in kinds for each in job.source)


def _hint(tree: Tree, job: NewJob, folders: list[str]) -> str:
    program, name = job.command[0], posixpath.basename(job.command[0])
    if program in ("sbatch", "srun"):
        return "hostctl submit --slurm SCRIPT runs a script that was written for Slurm"
    if program in ("sudo", "nohup", "screen", "tmux"):
        return f"leave out {program}: a job runs as its image's user, and goes on without you"
    if program == "time":
        return "leave out time: hostctl job show tells how long a job has run"
    if re.fullmatch(r"(?i)hours?|h|min(?:utes?)?|days?|[MG]i?B?", program):
        return "write an option's unit without a space before it: --time 2h, --memory 16G"
    for meant in (f"{program}.py", f"{program}.sh", f"./{program}"):
        if _is_sent(job, posixpath.normpath(posixpath.join(job.directory, meant)), ("file",)):
            return f"did you mean {meant}?"
    if name == "nvcc":
        return NVCC_HINT
    if name in ("R", "Rscript"):
        return "--apt r-base installs it"
    if name in PACKAGES:
        return f"--pip {PACKAGES[name]} installs it"
    nodes = filter(None, (_node(tree, each) for each in folders))
    names = {os.fsdecode(each) for node in nodes for each in node.children}
    if name in names:
        return f"write {name}: the programs and environments of your own machine do not go along"
    near = difflib.get_close_matches(name, names, n=1, cutoff=0.8)
    advice = "add it with --project, --apt, --pip or --image"
    return f"did you mean {near[0]}? Otherwise {advice}" if near else advice
