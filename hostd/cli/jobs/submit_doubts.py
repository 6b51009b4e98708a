"""Warnings about a job that is valid, but probably not what its owner meant."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator

from hostd.cli.jobs.late_options import KEYS_OF_FLAGS, RESOURCES
from hostd.cli.jobs.launcher_doubts import launcher_doubts
from hostd.cli.jobs.submit_words import stray_operator
from hostd.errors import InvalidError
from hostd.sdk.projects.options import KEYS
from hostd.sdk.submission.job_draft import JobDraft
from hostd.sdk.submission.job_script import Script
from hostd.shared.units import spell_limit

MEMORY_MIB_DOUBTED = 256
"""A smaller number without a unit was probably meant as gigabytes."""
MINUTES_DOUBTED = 96
"""Up to this, a number without a unit may have been meant as hours."""
_IN_EVERY_IMAGE = ("hostd", "pip", "setuptools", "pkg_resources", "wheel", "cloudpickle")


def doubts(job: JobDraft, script: Script | None, *, is_separated: bool) -> Iterator[str]:
    """Yield the warnings; ``is_separated`` says that ``--`` stood before the command."""
    late = (KEYS_OF_FLAGS.get(word.partition("=")[0]) for word in job.command[1:])
    if not is_separated and not _has_gpu(job) and "gpus" in late:
        yield "the command's own --gpus gives the job no GPU; the options of submit go first"
    if "CUDA_VISIBLE_DEVICES" in job.values["env"] and not _has_gpu(job):
        yield "CUDA_VISIBLE_DEVICES gives the job no GPU; --gpus 1 does"
    if operator := stray_operator(job.command):
        yield f"no shell reads the {operator} in this command; put the whole command in quotes"
    if len(job.command) == 1 and re.fullmatch(r"i?python[\d.]*|bash|sh|zsh", job.command[0]):
        yield f"a job has no terminal, so {job.command[0]} ends at once; hostctl shell has one"
    yield from _odd_variables(job)
    yield from _odd_shell_line(job)
    yield from _unexpanded(job)
    yield from _odd_sweep(job, script)
    if job.options["workspace"] or job.options["each"] or job.options["array"]:
        from hostd.cli.workspaces.differences import differences

        yield from differences(job, script)
    if not job.options.get("slurm"):
        yield from _bare_numbers(job)
        yield from _missing_packages(job, script)
        count = (job.values["gpus"] or "").partition(":")[2]
        gpus = int(count) if count.isdecimal() else int(_has_gpu(job))
        nodes, env = job.values["nodes"] or 0, list(job.values["env"])
        yield from launcher_doubts(job.command, script, nodes=nodes, gpus=gpus, env=env)


def _has_gpu(job: JobDraft) -> bool:
    return job.options["gpus"] is not None or job.options["gpu_memory"] is not None


def _odd_variables(job: JobDraft) -> Iterator[str]:
    for name, value in job.values["env"].items():
        if KEYS_OF_FLAGS.get(f"--{name}") in RESOURCES:
            yield f"{name}={value:.40} only sets a variable; the option is --{name} {value:.40}"
        elif re.fullmatch(r"[^,=]*(?:,[A-Z][A-Z0-9_]*=[^,=]+)+", value):
            yield f"all that follows {name}= is its value; each variable needs an --env of its own"


def _odd_shell_line(job: JobDraft) -> Iterator[str]:
    """Warn of a line for ``sh -c`` that lacks its quotes, or the script with which it begins."""
    words = list(job.command)
    if words[1:3] == ["-o", "pipefail"]:
        del words[1:3]
    shell, flag, line, *more = (*words, "", "")[: max(len(words), 3)]
    if shell not in ("sh", "bash") or flag != "-c":
        return
    if more and re.fullmatch(r"[\w./-]+", line):
        yield f"{shell} -c runs only the word {line:.80}; put the whole command in quotes"
    found = re.match(r"(?:python[\d.]*(?: -u)?|bash|sh) +(\w[\w./-]*\.(?:py|sh))\s", line)
    if found and not job.options["no_files"] and not os.path.lexists(found[1]):
        yield f"{found[1]} is not a file in {os.getcwd()}"


def _unexpanded(job: JobDraft) -> Iterator[str]:
    """Warn of words that mean something only to a shell, or only in a workspace."""
    has_shell = any(re.fullmatch(r"-[a-z]*c", word) for word in job.command) and any(
        os.path.basename(word) in ("sh", "bash", "dash", "zsh") for word in job.command
    )
    words = [*job.values["env"].values(), *(() if has_shell else job.command)]
    if found := re.search(r"\$\{?((?:HOSTD|SLURM)_\w+)", " ".join(words)):
        yield (
            f"no shell replaces ${found[1]} here, so the program gets that text; put the whole"
            " command in single quotes, or give each task its values with --each"
        )
    found = re.search(r"[ =](/jobs/([\w.-]+))", " ".join(job.command))
    is_shown = found and "HOSTD_WORKSPACE" in os.environ and os.path.ismount("/jobs")
    if found and is_shown and not job.files.is_mounted(found[1]):
        yield f"a job does not see other jobs at /jobs; add --input {found[2]}:{found[1]}"


def _odd_sweep(job: JobDraft, script: Script | None) -> Iterator[str]:
    sweep = job.values["each"]
    if sweep is None:
        return
    from hostd.sdk.submission.job_sweep import row_of_units

    yield from filter(None, map(row_of_units, job.options["each"]))
    text = " ".join([*job.command, *job.values["env"].values(), *job.values["resume_args"]])
    used = re.findall(r"(?<!\$)\{([^{}]+)\}", text)
    reads_variables = "HOSTD_EACH_" in text + (script.text if script else "")
    for column, name in enumerate(sweep["names"]):
        values = [row[column] for row in sweep["rows"]]
        if name not in used and not reads_variables:
            yield f"the command has no {{{name}}}, so tasks get it only in a variable HOSTD_EACH_…"
        if odd := next((e for e in values if re.fullmatch(r"-?\d+,\d+(?:[eE]-?\d+)?", e)), None):
            yield f"{{{name}}} is replaced by {odd} with its comma; a decimal number needs a point"
    for name in dict.fromkeys(used):
        if name.isidentifier() and name not in sweep["names"]:
            yield f"{{{name}}} stays as it is, because --each has only {', '.join(sweep['names'])}"


def _bare_numbers(job: JobDraft) -> Iterator[str]:
    memory, time, array = (
        str(job.options[key] or "").strip() for key in ("memory", "time", "array")
    )
    if memory.isdecimal() and int(memory) < MEMORY_MIB_DOUBTED:
        yield f"--memory {memory} is {memory} MiB; gigabytes are {memory}G"
    if time.isdecimal() and int(time) <= MINUTES_DOUBTED:
        yield f"--time {time} is in minutes; write {time}m to say so, or {time}h for hours"
    elif re.fullmatch(r"[1-9]\d?:\d\d|0[1-9]:\d\d", time):
        yield f"--time {time} is {spell_limit(job.values['time'])}; hours are {time}:00"
    if array.isdecimal() and int(array) > 1:
        yield f"--array {array} is one task with that index; {array} tasks are 0-{int(array) - 1}"


def _is_in_project(script: Script) -> bool:
    from hostd.sdk.projects.finding import find

    try:
        return find(os.getcwd(), script) is not None
    except InvalidError:  # It has a project's file, and --project will say what is wrong with it.
        return True


def _missing_packages(job: JobDraft, script: Script | None) -> Iterator[str]:
    """Warn of what a script imports in any case, if the job has nothing but Python."""
    standard = getattr(sys, "stdlib_module_names", None)  # Python 3.9 does not have the list.
    adds = (*KEYS, "image", "volume", "host_dir", "workspace")
    if script is None or standard is None or not script.path.endswith(".py"):
        return
    if any(job.options[key] for key in adds) or "PYTHONPATH" in job.values["env"]:
        return
    if re.search(r"sys\.path|\bpip\b", script.text):
        return
    code = re.sub(r"(?s)(\"\"\"|''').*?\1", "", script.text)
    imported = re.findall(r"(?m)^(?:import (\w+)|from (\w+)[\w.]* import )", code)
    beside = {name.partition(".")[0] for name in os.listdir(os.path.dirname(script.path) or ".")}
    known = {*standard, *_IN_EVERY_IMAGE, *beside}
    if missing := [name for name in dict.fromkeys(map("".join, imported)) if name not in known]:
        advice = "--project" if _is_in_project(script) else "--pip PACKAGE"
        yield (
            f"{script.path} imports {', '.join(missing[:5])}, which the default image does not"
            f" have; add {advice}"
        )
