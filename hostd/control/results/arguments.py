"""Finds the arguments in which runs differ. Pure."""

from __future__ import annotations

import contextlib
import re
import shlex
from collections.abc import Mapping, Sequence

from hostd.jobs.resuming import line_position

_FLAG = re.compile(r"--?([A-Za-z][\w.-]*)(?:=(.*))?", re.DOTALL)
_ASSIGNMENT = re.compile(r"\+{0,2}([A-Za-z_][\w./-]*)=(.*)", re.DOTALL)
_OPERATOR = re.compile(r"[|&;]|\d?[<>]")
"""In a shell's line, such a word ends the value of the flag before it."""


def arguments_of(command: Sequence[str]) -> dict[str, str]:
    """Return the values of ``--lr 1``, ``--lr=1`` and ``lr=1``. Other words are the ``command``."""
    words = list(command)
    if (position := line_position(words)) is not None:
        with contextlib.suppress(ValueError):
            words[: position + 1] = shlex.split(words[position])
    if words[1:2] == ["-u"]:  # hostctl adds this flag of Python, which takes no value.
        del words[1]
    found: dict[str, list[str]] = {}
    name = "command"
    for word in words:
        named = _FLAG.fullmatch(word) or _ASSIGNMENT.fullmatch(word)
        if position is not None and _OPERATOR.match(word):
            name = "command"
        if named is None:
            found.setdefault(name, []).append(word)
        elif named[2] is None:
            name = named[1]
            found.setdefault(name, [])
        else:
            found.setdefault(named[1], []).append(named[2])
            name = "command"
    return {name: " ".join(values) if values else "yes" for name, values in found.items()}


def differing(runs: Sequence[Mapping[str, str]]) -> list[str]:
    """Return the names whose values are not the same in all runs."""
    names = dict.fromkeys(name for run in runs for name in run)
    return [name for name in names if len({run.get(name) for run in runs}) > 1]
