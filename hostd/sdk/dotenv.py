"""Read ``.env`` files with python-dotenv: ``export``, quotes, comments, ``${NAME}``."""

from __future__ import annotations

import os

from hostd.errors import InvalidError
from hostd.sdk.context import is_modal
from hostd.sdk.modal_names.differences import warn
from hostd.sdk.text_files import read_text
from hostd.shared.dotenv_text import assignments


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
    found: dict[str, str] = {}
    for each in assignments(read_text(path), os.environ):
        if each.problem:
            outcome = "that part is left out" if each.name else "it is left out"
            _refuse(f"{path}, line {each.line}: {each.problem}", outcome, hint=each.hint)
        if each.name:
            found[each.name] = each.value or ""
    return found


def _refuse(problem: str, outcome_as_modal: str, hint: str | None = None) -> None:
    if not is_modal():
        raise InvalidError(problem, hint=hint)
    warn(f"{problem}; {outcome_as_modal}")
