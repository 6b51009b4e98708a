"""Takes a job's command apart into the interpreter, its options, the program and the arguments."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from typing import Literal, NamedTuple

from hostd.agent.functions.blueprint import UnfitError

_PYTHON = re.compile(r"python(3(\.\d+t?)?)?")
_OPTION = re.compile(r"-([ubBOqs]*)(?:([WXmc])(.*))?", re.DOTALL)
"""Those that change neither how the interpreter finds modules nor how it runs its program."""


class PythonCommand(NamedTuple):
    """A command that runs Python."""

    words: tuple[str, ...]
    """From the interpreter to the program."""
    kind: Literal["script", "module", "code"]
    program: str
    """The script's path as it was given, the module's name, or the code."""
    arguments: tuple[str, ...]


def is_python(program: str) -> bool:
    """Return whether a program is named as Python's interpreter is."""
    return bool(_PYTHON.fullmatch(posixpath.basename(program)))


def interpreter_in(first_line: bytes) -> list[str]:
    """Return the words of a script's ``#!`` line if they run Python, without ``env``."""
    words = first_line[2:].decode(errors="replace").split() if first_line[:2] == b"#!" else []
    if len(words) > 2:  # The kernel passes all but the first as one argument.
        return []
    if words and posixpath.basename(words[0]) == "env":
        del words[0]
    return words if words and is_python(words[0]) else []


def parse_command(command: Sequence[str]) -> PythonCommand:
    """Parse a command.

    Raises:
        UnfitError: it does not run a Python program in a way that a template can.
    """
    if not is_python(command[0]):
        raise UnfitError(f"its command is {command[0][:80]}, not python or a Python script")
    at = 1
    while at < len(command):
        word, at = command[at], at + 1
        if not word.startswith("-"):
            return PythonCommand(tuple(command[:at]), "script", word, tuple(command[at:]))
        if word == "-" or (found := _OPTION.fullmatch(word)) is None:
            raise UnfitError(f"a template cannot run python {word[:80]}")
        letter, value = found[2], found[3]
        if letter and not value and at < len(command):
            value, at = command[at], at + 1
        if letter in ("m", "c") and value:
            kind: Literal["module", "code"] = "module" if letter == "m" else "code"
            return PythonCommand(tuple(command[:at]), kind, value, tuple(command[at:]))
    raise UnfitError("its command names no script")
