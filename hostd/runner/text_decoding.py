"""The one way to turn a user's text file into text, on laptops, on hosts and in containers.

A byte order mark says which encoding a file has, and a file without one is UTF-8. Nothing is
guessed, because the bytes of one code page are valid in most others, and mean other letters there.
"""

from __future__ import annotations

import codecs

from hostd.errors import InvalidError

HINT = "save it as UTF-8"
# The mark of UTF-32-LE begins with that of UTF-16-LE, so it must come first.
_ENCODING_BY_MARK = {
    codecs.BOM_UTF32_LE: "utf-32-le",
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}


def encoding_of(head: bytes) -> str:
    """Return the encoding of a file that begins with these bytes, of which four are enough."""
    marked = (name for mark, name in _ENCODING_BY_MARK.items() if head.startswith(mark))
    return next(marked, "utf-8")


def decode(data: bytes, name: str, *, head: bytes = b"", first_line: int = 1) -> str:
    """Return the text of a file, without its byte order mark.

    Args:
        data: the whole file, or some whole lines of it.
        name: what an error calls the file.
        head: the beginning of the file, if ``data`` is a later part.
        first_line: the number of the line with which ``data`` begins.

    Raises:
        InvalidError: a line is not valid in the file's encoding, or is not text.
    """
    encoding = encoding_of(head or data)
    problem = ""
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        text, problem = data[: error.start].decode(encoding), f"not {encoding.upper()}"
    if "\0" in text:
        text = text.partition("\0")[0]
        problem = "a NUL byte; it is not text, or is UTF-16 without a byte order mark"
    if problem:
        raise InvalidError(f"{name}, line {first_line + _line_ends(text)}: {problem}", hint=HINT)
    return text[1:] if text.startswith("\ufeff") else text


def _line_ends(text: str) -> int:
    return text.count("\n") + text.count("\r") - text.count("\r\n")
