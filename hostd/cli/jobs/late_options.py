"""Refuses the options of ``submit`` that stand after the command, unless they are its own."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import Any

from hostd.errors import InvalidError
from hostd.sdk.submission.job_options import OPTIONS
from hostd.sdk.submission.job_script import Script, find_script

KEYS_OF_FLAGS = {f"--{each.flag}": each.key for each in OPTIONS} | {
    "--gpu": "gpus",
    "--gres": "gpus",
    "--mem": "memory",
    "--cpus": "cpu",
    "--wait": "",
    "--dry-run": "",
    "--slurm": "",
}
RESOURCES = ("gpus", "gpu_memory", "cpu", "memory", "time", "nodes", "array")


def refuse_late_options(
    command: Sequence[str], script: Script | None, options: Mapping[str, Any]
) -> None:
    """Raise InvalidError if the job would run without an option that was probably meant for it."""
    if script is None:  # A launcher such as torchrun stands before it.
        named = (each for each in command if each.endswith(".py") and os.path.isfile(each))
        script = next((find_script([each]) for each in named), None)
    late = []
    for flag in dict.fromkeys(word.partition("=")[0] for word in command[1:]):
        key = KEYS_OF_FLAGS.get(flag)
        if key is None or (key and options[key] not in (None, False, [])):
            continue
        # Programs have options such as --name and --host of their own, and scripts pass them on.
        may_be_own = key not in RESOURCES and (script is None or "$@" in script.text)
        if not (may_be_own or (script is not None and flag in script.text)):
            late.append(flag)
    if late:
        verb = "stands" if len(late) == 1 else "stand"
        raise InvalidError(
            f"{', '.join(late)} {verb} after the command, where submit reads no options",
            hint="put them first; if they are the command's own, write -- before the command",
        )
