"""Read ``.env`` files: ``NAME=value`` lines, ``export``, quotes, comments."""

from __future__ import annotations

import os

from hostd.errors import InvalidError
from hostd.sdk.text_files import read_text

_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", '"': '"', "\\": "\\", "$": "$"}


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
    """The variables of a file.

    Raises:
        InvalidError: it is no text, a line is no assignment, or a quotation has no end.
    """
    text = read_text(path)
    found = {}
    position, number = 0, 0
    while position < len(text):
        number = text.count("\n", 0, position) + 1
        end = text.find("\n", position)
        end = len(text) if end < 0 else end
        line = text[position:end].strip()
        if not line or line.startswith("#"):
            position = end + 1
            continue
        name, equals, _ = line.partition("=")
        name = name.removeprefix("export ").strip() if equals else ""
        if not (name.isidentifier() and name.isascii()):
            raise InvalidError(f"{path}, line {number}: expected NAME=value")
        begin = text.index("=", position) + 1
        while text[begin : begin + 1] in (" ", "\t"):
            begin += 1
        if text[begin : begin + 1] in ("'", '"'):
            value, position = _quoted(text, begin, f"{path}, line {number}")
        else:
            value, position = text[begin:end].partition(" #")[0].strip(), end + 1
        found[name] = value
    return found


def _quoted(text: str, begin: int, where: str) -> tuple[str, int]:
    """A value in quotes, which may have several lines, and where the next line begins."""
    quote, value, at = text[begin], [], begin + 1
    while at < len(text) and text[at] != quote:
        if text[at] == "\\" and quote == '"' and text[at + 1 : at + 2] in _ESCAPES:
            at += 1
            value.append(_ESCAPES[text[at]])
        else:
            value.append(text[at])
        at += 1
    if at >= len(text):
        raise InvalidError(f"{where}: a quotation has no end")
    end = text.find("\n", at)
    return "".join(value), len(text) if end < 0 else end + 1
