"""Read ``.env`` files with python-dotenv: ``export``, quotes, comments, ``${NAME}``."""

from __future__ import annotations

import io
import os
from collections import ChainMap

from hostd.errors import InvalidError
from hostd.runner import libraries
from hostd.sdk.context import is_modal
from hostd.sdk.modal_names.differences import warn
from hostd.sdk.text_files import read_text

_UNSET_HINT = "write ${NAME:-} for a variable that may be unset, and ${:-$}{ for a literal ${"


def find(start: str, filename: str) -> str:
    """The nearest file of this name, from a directory (or the directory of a file) upwards.

    Raises:
        InvalidError: there is none.
    """
    directory = os.path.abspath(start)
    if os.path.isfile(directory):
        directory = os.path.dirname(directory)
    while True:
        path = os.path.join(directory, filename)
        if os.path.isfile(path):
            return path
        above = os.path.dirname(directory)
        if above == directory:
            raise InvalidError(f"there is no {filename} in {start} or above it")
        directory = above


def read(path: str) -> dict[str, str]:
    """The variables of a file; ``${NAME}`` is that of a line before, else of the environment.

    Raises:
        InvalidError: it is no text, a line is no assignment, or it refers to a variable that is
            not set. Under the name ``modal`` the last two are warnings.
    """
    # dotenv_values() would only log a wrong line, and put nothing in place of an unknown variable.
    parser, variables = libraries.load("dotenv.parser"), libraries.load("dotenv.variables")
    found: dict[str, str] = {}
    for binding in parser.parse_stream(io.StringIO(read_text(path))):
        source, name = binding.original.string, binding.key
        number = binding.original.line + source.count("\n") - source.lstrip().count("\n")
        place = f"{path}, line {number}"
        if name is None and not binding.error:
            continue  # A comment.
        if binding.error or not (name.isidentifier() and name.isascii()):
            _refuse(f"{place}: expected NAME=value, with all quotes closed", "it is left out")
            continue
        known = ChainMap(found, os.environ)
        atoms = list(variables.parse_variables(binding.value or ""))
        references = (atom for atom in atoms if isinstance(atom, variables.Variable))
        if any(each.default is None and each.name not in known for each in references):
            # The message does not quote the reference, which may be a part of a password.
            problem = f"{place}: {name} has a ${{...}} that names no variable"
            _refuse(problem, "that part is left out", hint=_UNSET_HINT)
        found[name] = "".join(atom.resolve(known) for atom in atoms)
    return found


def _refuse(problem: str, outcome_as_modal: str, hint: str | None = None) -> None:
    if not is_modal():
        raise InvalidError(problem, hint=hint)
    warn(f"{problem}; {outcome_as_modal}")
