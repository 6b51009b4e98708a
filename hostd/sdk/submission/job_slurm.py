"""Reads a script's ``#SBATCH`` lines as options of ``submit``."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from hostd.errors import InvalidError
from hostd.sdk.submission.job_script import Script
from hostd.slurm import CommandError
from hostd.slurm.arguments import Options
from hostd.slurm.batch_script import TABLE, directives
from hostd.slurm.container import chosen, image_name
from hostd.slurm.job_options import appends, exported, job_of, merged

_FILES = {"input": "stdin", "output": "stdout", "error": "stderr"}
_SWITCHES = {"hold": "--hold", "wait": "--wait", "test-only": "--dry-run"}


def from_sbatch(
    script: Script | None, warn: Callable[[str], None]
) -> tuple[list[str], dict[str, Any]]:
    """The words for ``submit``, and the API's SlurmWishes for the rest.

    Raises:
        InvalidError: an option is malformed, or cannot be honoured in an image.
    """
    if script is None:
        raise InvalidError("--slurm reads a script, and the command names none here")
    try:
        written = directives(script.text, script.path)
    except CommandError as error:  # It names the script and the line.
        raise InvalidError(error.text, hint=error.hint or None) from None
    try:
        options = merged(written)
        launch = {"appends": appends(options)}
        job, warnings = job_of(options, os.path.basename(script.path), launch)
    except CommandError as error:
        raise InvalidError(f"{script.path}: {error.text}", hint=error.hint or None) from None
    _refuse_places(options, script.path)
    others = sorted(set(chosen(options)) - {"container-image"})
    warnings += [f"--{name} is ignored: --host-dir and --volume bring data" for name in others]
    for text in (*TABLE.warnings(options), *warnings):
        warn(text)
    values = {
        **{key: job[key] for key in ("cpu", "nodes", "signal", "array", "dependency", "priority")},
        "name": "job-name" in options and job["name"],
        "begin": options.get("begin"),
        "image": image_name(options.get("container-image", "")),
        "class": job["work_class"],
        "memory": job["memory_mib"],
        "time": job["time_s"] and job["time_text"],
        "gpus": "".join(job["gpu"]).removeprefix("ANY:"),
    }
    words = [f"--{key}={value}" for key, value in values.items() if value]
    words += [f"--notify={each}" for each in job["notify"]]
    words += [word for name, word in _SWITCHES.items() if name in options]
    named = {each.partition("=")[0] for each in options.listed("export")}
    words += [
        f"--env={k}={v}" for k, v in exported(options, dict(os.environ)).items() if k in named
    ]
    return words, {**job["slurm"], **{key: options.get(name, "") for name, key in _FILES.items()}}


def _refuse_places(options: Options, path: str) -> None:
    for name in ("chdir", "wrap"):
        if options.get(name, ".") != ".":
            raise InvalidError(
                f"{path}: --{name} cannot be honoured: the script runs in a copy of this directory"
            )
    for name in ("output", "error"):
        file = os.path.normpath(options.get(name, ""))
        if file != "/dev/null" and file.startswith(("/", "../")):
            raise InvalidError(
                f"{path}: --{name}={file} cannot be honoured: it is not in the job's directory",
                hint="name a relative path, which hostctl job get fetches, or leave it out",
            )
