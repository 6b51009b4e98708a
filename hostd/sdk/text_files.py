"""Reads users' text files and standard input. ``runner/text_decoding.py`` decodes them."""

from __future__ import annotations

import sys

from hostd.errors import InvalidError
from hostd.runner.text_decoding import decode


def read_text(path: str) -> str:
    """The text of a file, with LF at the ends of its lines.

    Raises:
        InvalidError: it cannot be read, or is no text.
    """
    return with_lf(decode(read_bytes(path), path))


def read_bytes(path: str) -> bytes:
    """The content of a file; InvalidError."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        raise InvalidError(f"{path} cannot be read: {error.strerror}") from None


def read_stdin() -> str:
    """All of standard input, with the line ends that it has; InvalidError."""
    return decode(sys.stdin.buffer.read(), "standard input")


def with_lf(text: str) -> str:
    """The text with LF for CRLF and CR, and without the marks that joined files have inside."""
    return text.replace("\r\n", "\n").replace("\r", "\n").replace("\n\ufeff", "\n")
