"""Turns a typed line into the words that a job executes, for ``hostctl submit`` and the web UI."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable

from hostd.errors import InvalidError
from hostd.shared.unawaited import refuse_unawaited_workers

ASSIGNMENT = r"[A-Za-z_][A-Za-z0-9_]*=.*"
BUILTINS = ("cd", "source", ".", "export", "set", "ulimit", "exec", "for", "if", "while")
SHELL_SUFFIXES = (".sh", ".bash", ".sbatch", ".slurm")
SUFFIXES = (".py", *SHELL_SUFFIXES)
_SHELL_SYNTAX = r"[|&;<>()$`*?~#\n]|\{.*\}"


def split_line(line: str, split: Callable[[str], list[str]] = shlex.split) -> list[str]:
    """Return the words of a line. Raises InvalidError if a quotation has no end."""
    try:
        return split(line)
    except ValueError:
        raise InvalidError(f"a quotation in {line!r:.80} has no end") from None


def shell_for(line: str, words: list[str]) -> list[str]:
    """Return the shell to which a line goes with ``-c``, or nothing if its words can be executed.

    Raises:
        InvalidError: the line would end before the work that it starts.
    """
    if not (re.search(_SHELL_SYNTAX, line) or words[0] in BUILTINS):
        return []
    refuse_unawaited_workers("the line", line)
    if "|" in line.replace("||", ""):  # The host prefers bash for it (jobs/pipelines.py).
        return ["sh", "-o", "pipefail"]
    # sh lacks "source", and only some images lack bash.
    return ["bash" if "source" in words else "sh"]


def read_line(
    line: str, split: Callable[[str], list[str]] = shlex.split
) -> tuple[list[str], dict[str, str]]:
    """Return the words that run a line, and the variables that it sets in front of its command.

    Raises:
        InvalidError: the line is malformed, or has no command.
    """
    line = line.strip()
    words, variables = split_line(line, split), {}
    if words and (shell := shell_for(line, words)):
        return [*shell, "-c", line], {}
    while words and re.fullmatch(ASSIGNMENT, words[0]):
        name, _, value = words.pop(0).partition("=")
        variables[name] = value
    if not words:
        raise InvalidError("there is no command to run")
    return words, variables


def interpreter_of(script: str) -> tuple[str, ...]:
    """Return the words that run a script of the job's own, or none for an unknown kind of file."""
    if not script.lower().endswith(SUFFIXES):
        return ()
    return ("bash",) if script.lower().endswith(SHELL_SUFFIXES) else ("python3", "-u")
