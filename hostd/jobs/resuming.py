"""Adds the words of ``--resume-args`` to a job's command. Pure.

They follow the command's last word. A shell would drop such words after the line of its ``-c``,
unless the line passes them on with ``"$@"``. So a line with one program gets them at its own end,
and any other line is refused at submission.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Sequence

from hostd.errors import InvalidError
from hostd.model.jobs import JobProgram, JobSignal

_SHELLS = ("sh", "bash", "dash", "ash", "ksh", "zsh")
_ALL_ARGUMENTS = re.compile(r"\$\{?[@*]")
_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|\$\([^()]*\)|\$\{[^{}]*\}""", re.DOTALL)
_PREPARATION = re.compile(
    r"\s*(?:(?:cd|source|\.|export|unset|set|ulimit|umask|mkdir|echo)\s.*|(?:\w+=\S*\s*)?)"
)
"""These commands may stand before the program, because nobody means the arguments for them."""


def resumed_command(program: JobProgram) -> tuple[str, ...]:
    """Return the command of an attempt that continues from a checkpoint.

    Raises:
        InvalidError: the arguments have no clear place. A stored job has passed this check.
    """
    if not program.resume_args:
        return program.command
    return _with_arguments(program.command, program.resume_args)


def check_resume_args(program: JobProgram) -> None:
    """Raise InvalidError if the arguments would not reach the job's program."""
    if program.resume_args and program.slurm is not None and program.slurm.user is not None:
        raise InvalidError(
            "a job from sbatch takes no --resume-args",
            hint="give --requeue, and let the script look at $SLURM_RESTART_COUNT",
        )
    resumed_command(program)


def _with_arguments(command: Sequence[str], arguments: Sequence[str]) -> tuple[str, ...]:
    position = line_position(command)
    if position is None:
        return (*command, *arguments)
    shell = command[:position]
    line = command[position]
    rest = command[position + 1 :]
    if _ALL_ARGUMENTS.search(line):
        # The first word after the line is $0. Behind an ENTRYPOINT, another shell may follow.
        return (*shell, line, *_with_arguments(rest or ["sh"], arguments))
    line = line.rstrip()
    if not _ends_with_only_program(line):
        raise InvalidError(
            f"--resume-args has no clear place in the shell line {line!r:.200}",
            hint="""write "$@" where they belong, as in 'python train.py "$@" | tee log'""",
            option="resume-args",
        )
    return (*shell, f"{line} {shlex.join(arguments)}", *rest)


def line_position(command: Sequence[str]) -> int | None:
    """Return the position of the first word that a shell runs because of its ``-c``."""
    is_in_options = False
    has_flag = False
    for position, word in enumerate(command):
        if is_in_options:
            is_value = re.fullmatch(r"[-+][a-z]*[oO]", command[position - 1])  # -o pipefail
            if is_value or word.startswith(("-", "+")):
                has_flag = has_flag or bool(re.fullmatch(r"-[a-z]*c[a-z]*", word))
                continue
            if has_flag:
                return position
        is_in_options = posixpath.basename(word) in _SHELLS
    return None


def outliving_signal(command: Sequence[str], warning: JobSignal) -> tuple[str, ...]:
    """Return a command whose shell leaves a signal to its program, if it has nothing else to do.

    A shell with further commands must die of it, since its program may leave with half a result.
    """
    at, name = line_position(command), warning.name
    if at is None or warning.is_for_script or name in ("SIGTERM", "SIGINT"):
        return tuple(command)
    if (last := _last_command(command[at])) is None or re.search(r"&|\|\|", last):
        return tuple(command)
    return (*command[:at], f"trap : {name.removeprefix('SIG')}; {command[at]}", *command[at + 1 :])


def _ends_with_only_program(line: str) -> bool:
    """Return whether words at the end of a shell line reach the one program that it runs."""
    last = _last_command(line)
    if last is None or re.search(r"[|&()`#\\]|<<", last):
        return False
    return line_position(last.split()) is None


def _last_command(line: str) -> str | None:
    """Return a line's last command without its quotations, if all others only prepare for it."""
    plain = re.sub(r">&|&>", ">", _QUOTED.sub("_", line))
    *earlier, last = re.split(r"&&|;|\n", plain)
    return last if last.strip() and all(_PREPARATION.fullmatch(each) for each in earlier) else None
