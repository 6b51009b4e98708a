"""Read ``.env`` files as python-dotenv does: ``export``, quotes, comments, ``${NAME}``."""

from __future__ import annotations

import os
import re

from hostd.errors import InvalidError
from hostd.sdk.context import is_modal
from hostd.sdk.modal_names.differences import warn
from hostd.sdk.text_files import read_text

_ESCAPES = {
    '"': dict(zip("abfnrtv\\'\"", "\a\b\f\n\r\t\v\\'\"")),
    "'": {"\\": "\\", "'": "'"},
}
"""By quotation mark: what a letter after a backslash means."""
_SKIPPED = re.compile(r"(?:\s|#.*)*")
_STATEMENT = re.compile(
    r"""(?:export[^\S\n]+)? (?: '(?P<quoted_name>[^']+)' | (?P<name>[^\s=\#']+) ) [^\S\n]*
    (?: = [^\S\n]* (?: (?P<mark>['"]) (?P<quoted> (?: \\[\s\S] | (?!(?P=mark)) [^\\] )* ) (?P=mark)
                     | (?P<bare> [^\s'"] .* ) )? )?
    [^\S\n]* (?:\#.*)? (?:\n|\Z)""",
    re.VERBOSE,
)
_REFERENCE = re.compile(r"\$\{([^:}]*)(?::-([^}]*))?}")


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
        InvalidError: it is no text, or a line is no assignment. Under the name ``modal`` such a
            line is left out with a warning.
    """
    text = read_text(path)
    found: dict[str, str] = {}

    def expand(reference: re.Match[str]) -> str:
        return found.get(reference[1], os.environ.get(reference[1], reference[2] or ""))

    position = 0
    while (skipped := _SKIPPED.match(text, position)) and skipped.end() < len(text):
        statement = _STATEMENT.match(text, skipped.end())
        name = (statement["name"] or statement["quoted_name"]) if statement else ""
        if statement and name.isidentifier() and name.isascii():
            found[name] = _REFERENCE.sub(expand, _value(statement))
        else:
            number = text.count("\n", 0, skipped.end()) + 1
            problem = f"{path}, line {number}: expected NAME=value, with all quotes closed"
            if not is_modal():
                raise InvalidError(problem)
            warn(f"{problem}; it is left out")
        position = statement.end() if statement else text.find("\n", skipped.end()) + 1 or len(text)
    return found


def _value(statement: re.Match[str]) -> str:
    if statement["mark"]:
        escapes = _ESCAPES[statement["mark"]]
        return re.sub(r"\\(.)", lambda pair: escapes.get(pair[1], pair[0]), statement["quoted"])
    bare = statement["bare"] or ""
    return re.split(r"\s#", bare, maxsplit=1)[0].rstrip()
