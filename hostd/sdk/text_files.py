"""Reads users' text files and standard input. ``runner/text_decoding.py`` decodes them."""

from __future__ import annotations

import sys

from hostd.errors import InvalidError
from hostd.runner.text_decoding import decode
from hostd.shared.limits import TEXT_FILE_BYTES_MAX


def read_text(path: str) -> str:
    """The text of a file, with LF at the ends of its lines.

    Raises:
        InvalidError: it cannot be read, is too large, or is no text.
    """
    data = read_bytes(path, TEXT_FILE_BYTES_MAX + 1)
    if len(data) > TEXT_FILE_BYTES_MAX:
        raise InvalidError(
            f"{path} is over the limit of {TEXT_FILE_BYTES_MAX >> 20} MiB for a text"
        )
    return with_lf(decode(data, path))


def read_bytes(path: str, size: int = -1) -> bytes:
    """The content of a file, or its first ``size`` bytes; InvalidError."""
    try:
        with open(path, "rb") as file:
            return file.read(size)
    except OSError as error:
        raise InvalidError(f"{path} cannot be read: {error.strerror}") from None


def read_stdin() -> str:
    """All of standard input, with the line ends that it has; InvalidError."""
    return decode(sys.stdin.buffer.read(), "standard input")


def with_lf(text: str) -> str:
    """The text with LF for CRLF and CR, and without the marks that joined files have inside."""
    return text.replace("\r\n", "\n").replace("\r", "\n").replace("\n\ufeff", "\n")
