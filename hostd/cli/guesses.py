"""What somebody probably meant by a command or an option that hostctl does not have.

People guess the words of Slurm, Docker and Kubernetes more often than they misspell ours, so the
tables come first and similar spellings last. This module is loaded only after a mistake.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Sequence

import click

from hostd.errors import InvalidError

SIMILARITY_MIN = 0.72
"""Below this, difflib takes "cancel" for "call" and "help" for "shell"."""


def _table(words_by_meaning: dict[str, str]) -> dict[str, str]:
    return {word: key for key, words in words_by_meaning.items() for word in words.split()}


COMMANDS = _table(
    {
        "submit": "sbatch qsub bsub batch train start launch enqueue add create new",
        "job list": "list ls squeue qstat bjobs sacct history q",
        "job cancel": "kill scancel qdel bkill abort terminate rm delete remove down",
        "job show": "describe inspect details scontrol seff",
        "status": "info overview health",
        "job get": "download output outputs results artifacts files checkpoints",
        "job rerun": "restart retry resubmit requeue resume",
        "job hold": "pause suspend",
        "job update": "extend edit change modify",
        "logs": "log tail cat stdout",
        "attach": "wait follow watch",
        "shell": "srun salloc interactive bash sh debug",
        "ssh": "connect enter",
        "gpu": "nvidia-smi nvtop smi gpustat resources",
        "host list": "nodes node sinfo machines servers partitions",
        "volume put": "upload cp copy scp rsync sync push",
        "volume list": "data dataset datasets storage mount",
        "image pull": "pull",
        "jupyter": "notebook lab jupyterlab",
        "workspace": "code vscode dev",
        "share list": "quota quotas limits sshare fairshare",
        "forward": "port-forward tunnel",
        "login": "init setup config configure auth signin",
    }
)
"""Guesses in the place of a command, and the command that does it."""
VERBS = {
    word: meanings.split()
    for words, meanings in {
        "ps all queue free available": "list",
        "status describe info details view": "show list",
        "get": "show list",
        "stop kill abort terminate cancel": "cancel stop",
        "rm del delete remove destroy": "delete remove revoke cancel stop",
        "new add make create": "create add",
        "download fetch pull output results files cp": "get",
        "upload push": "put",
        "restart retry resubmit requeue resume": "rerun",
        "pause suspend": "hold",
        "extend edit change modify set": "update set change",
    }.items()
    for word in words.split()
}
"""Guesses inside a group, and what they mean: the first of those that the group has."""
TAKE_ANY_ID = ("logs", "attach", "explain", "exec", "ssh", "forward", "stop", "top", "usage")
"""Commands that people look for below the kind of their object, as in ``job logs``."""
OPTIONS = _table(
    {
        "--memory": "--mem --ram --mem-per-cpu -m",
        "--gpu-memory": "--vram --gpu-mem --mem-per-gpu",
        "--cpu": "--cpus --cores --cpus-per-task --ncpus --num-cpus --threads -c",
        "--gpus": "--gres --gpus-per-node --gpu-type --num-gpus --ngpus --gpu-count -G -g",
        "--time": "--walltime --time-limit --duration --hours --max-time -t",
        "--name": "--job-name -J -n",
        "--nodes": "--num-nodes --nnodes -N",
        "--host": "--nodelist --node -w",
        "--label": "--partition --constraint --queue -p -C",
        "--class": "--qos",
        "--array": "-a",
        "--dependency": "--after --depends-on -d",
        "--requirements": "--requirement --conda --conda-env --venv -r",
        "--pip": "--install --packages --package",
        "--image": "--docker --container --container-image --dockerfile",
        "--volume": "--mount --data --dataset --bind",
        "--env": "--export --setenv",
        "--notify": "--mail-user --mail-type --email --mail",
        "--retries": "--retry --requeue --restart",
        "--wait": "--follow --attach -f",
        "--follow": "--watch",
        "--mine": "--me",
        "--user": "--owner -u",
        "--to": "--dir --dest --out",
        "--tail": "--lines",
    }
)
"""Guessed options, and ours with the same purpose."""
OUTPUT_HINT = (
    "a job's output is kept: hostctl logs JOB prints it, and hostctl job get JOB fetches its files"
)
_OF_JOBS = ("--gpus", "--gpu", "--cpu", "--memory", "--time", "--gpu-memory", "--pip", "--image")


def unknown_command(group: click.Group, context: click.Context, words: Sequence[str]) -> Exception:
    """Return the error for words whose first is not a command of this group."""
    name, text = words[0], f"{words[0]!r:.80} is not a command"
    is_root = context.parent is None
    if is_root and (name.startswith(("python", "./", "torchrun")) or _is_file(name)):
        return InvalidError(text, hint=f"to run it as a job: hostctl submit {' '.join(words)}")
    if meant := _elsewhere(group, context, name):
        place = "" if is_root else f" of {context.command_path}"
        return InvalidError(
            f"{text}{place}; did you mean hostctl {meant}?",
            hint=f"hostctl {meant} --help",
        )
    names = group.list_commands(context)
    near = [each for each in VERBS.get(name, ()) if each in names and not is_root]
    near += [each for each in names if len(name) > 2 and each.startswith(name.lower())]
    near += difflib.get_close_matches(name.lower(), names, n=1, cutoff=SIMILARITY_MIN)
    if near:
        return click.UsageError(f"{text}; did you mean {near[0]}?", ctx=context)
    if not is_root and "show" in names and len(words) == 1:
        return InvalidError(
            text, hint=f"{context.command_path} show {name:.80}, or {context.command_path} --help"
        )
    return click.UsageError(text, ctx=context)


def _is_file(name: str) -> bool:
    return name.endswith((".py", ".sh", ".sbatch", ".slurm", ".ipynb")) or os.path.isfile(name)


def _elsewhere(group: click.Group, context: click.Context, name: str) -> str:
    """Return the whole command that a word means, if that is not in this group."""
    if context.parent is None:
        jobs = group.get_command(context, "job")
        assert isinstance(jobs, click.Group)
        return f"job {name}" if name in jobs.list_commands(context) else COMMANDS.get(name, "")
    if context.info_name == "queue" and name in ("show", "status", "jobs"):
        return "job list"
    if any(each in group.list_commands(context) for each in VERBS.get(name, ())):
        return ""
    if name in ("origin", "tensorboard", "shell", "jupyter"):
        return name
    meant = {"why": "explain", "run": "submit"}.get(name) or COMMANDS.get(name, name)
    is_of_jobs = meant == "submit" and context.info_name in ("job", "jobs", "queue")
    return meant if meant in TAKE_ANY_ID or is_of_jobs else ""


def usage_advice(error: click.UsageError) -> tuple[str, str] | None:
    """Return a better message and hint for a usage error than those of click, if there are any."""
    context = error.ctx
    if context is None:
        return None
    flags = [flag for each in context.command.params for flag in each.opts if flag[0] == "-"]
    path, is_submit = context.command_path, context.info_name == "submit"
    if isinstance(error, click.NoSuchOption):
        return _for_option(error.option_name, flags, context)
    if is_submit and isinstance(error, click.MissingParameter):
        return "there is no command to run", f"{path} [OPTIONS] SCRIPT, as in --gpus 1 train.py"
    arguments = [each for each in context.command.params if isinstance(each, click.Argument)]
    if isinstance(error, click.MissingParameter) and error.param in arguments[1:]:
        return error.format_message(), _usage(context)
    if isinstance(error, click.BadParameter) and error.param is not None:
        return _for_value(error, context)
    if found := re.search(r"extra arguments? \((\S+).*\)", error.message):
        return error.message, _for_extra_word(found[1][:80], context)
    return None


def _usage(context: click.Context) -> str:
    pieces = " ".join(context.command.collect_usage_pieces(context))
    return f"write {context.command_path} {pieces}; --help says more"


def _for_extra_word(word: str, context: click.Context) -> str:
    path = context.command_path
    if context.info_name == "shell":
        return f"to run a command there: {path} -c 'COMMAND'"
    if path == "hostctl status":
        return f"for one job: hostctl job show {word}"
    if path == "hostctl volume list":
        return f"for the files of a volume: hostctl volume ls {word}"
    if path == "hostctl job list":
        from hostd.cli.jobs.job import STATES

        return f"{path} {'--state' if word in STATES else '--name'} {word}"
    return _usage(context)


def _for_option(given: str, flags: list[str], context: click.Context) -> tuple[str, str]:
    text, path = f"no such option {given}", context.command_path
    meant = OPTIONS.get(given, given)
    if context.info_name == "run" and meant in _OF_JOBS:
        return text, (
            f"a function has its resources in its decorator; for a script: hostctl submit {meant} …"
        )
    if context.parent is None and meant in (*_OF_JOBS, *OPTIONS.values()):
        return text, f"the options of a command go after its name: hostctl submit {meant} …"
    if context.info_name == "submit" and given in ("--error", "--log", "--out", "--stdout"):
        return text, OUTPUT_HINT
    if context.info_name == "submit" and given in ("-i", "-it", "--pty", "--interactive"):
        return text, "a job has no terminal; hostctl shell --gpus 1 has one"
    near = [meant] if meant in flags else []
    if given.startswith("--"):
        near += difflib.get_close_matches(given.lower(), flags, n=1, cutoff=0.8)
        near += [each for each in flags if each.startswith(given)]
    hint = f"{path} --help"
    if context.info_name == "submit" and given in ("--partition", "--gres", "--qos", "--account"):
        hint = "hostctl submit --slurm SCRIPT reads the #SBATCH lines of a script for Slurm"
    elif context.info_name == "submit" and not near:
        hint = f"the script's own options go after its name; {hint}"
    return (f"{text}; did you mean {near[0]}?" if near else text), hint


def _for_value(error: click.BadParameter, context: click.Context) -> tuple[str, str] | None:
    assert error.param is not None
    flag = error.param.opts[-1]
    if flag == "--output" and context.info_name == "submit":
        return "-o and --output choose the form of hostctl's own output, not a file", OUTPUT_HINT
    if flag == "--output" and context.info_name == "get":
        return "-o and --output choose the form of hostctl's own output", "--to DIR names a place"
    if found := re.fullmatch(r"(.+) is not a valid (float|integer)(?: range)?\.?", error.message):
        number = "a number" if found[2] == "float" else "a whole number"
        return f"{flag} is {found[1]}, expected {number}", f"{context.command_path} --help"
    if found := re.fullmatch(r"(\S+) is not in the range (.+?)\.?", error.message):
        text = f"{flag} is {found[1]}, expected {_range_in_words(found[2])}"
        return text, f"{context.command_path} --help"
    return None


def _range_in_words(formula: str) -> str:
    """Spell a range of click, such as ``1<=x<=9`` or ``x>0``."""
    if found := re.fullmatch(r"(.+)<=x<=(.+)", formula):
        return f"{found[1]} to {found[2]}"
    words = {"<=": "at most", "<": "less than", ">=": "at least", ">": "more than"}
    lower, _, upper = formula.partition("x")
    bounds = [re.sub(r"(.+)<(=?)", r">\2\1", lower), upper]
    return " and ".join(re.sub("[<>]=?", lambda e: f"{words[e[0]]} ", b) for b in bounds if b)
