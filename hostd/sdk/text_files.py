"""Users' text files as their editors and shells save them: UTF-8, UTF-16 or Windows-1252."""

from __future__ import annotations

import codecs
import sys

from hostd.errors import InvalidError

_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8-sig"),
)
_HINT = "save it as UTF-8"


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


def wide_encoding(data: bytes) -> str | None:
    """The codec of UTF-16 or UTF-32 for content that begins so, else None."""
    for mark, codec in _MARKS[:-1]:
        if data.startswith(mark):
            return codec
    zeros = [byte == 0 for byte in data[:4]]
    if zeros == [False, True, False, True]:
        return "utf-16-le"
    return "utf-16-be" if zeros == [True, False, True, False] else None


def decode(data: bytes, name: str) -> str:
    """Bytes as text, without a byte order mark. Windows-1252 is a guess, so a warning names it.

    Raises:
        InvalidError: they are no text, or mix encodings.
    """
    codec = wide_encoding(data) or "utf-8-sig"
    try:
        text = data.decode(codec)
    except UnicodeDecodeError as error:
        if codec != "utf-8-sig":
            raise InvalidError(f"{name} is damaged {codec[:6].upper()}", hint=_HINT) from None
        text = _as_windows_1252(data, name, error.object.count(b"\n", 0, error.start) + 1)
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise InvalidError(
            f"{name}, line {line}: a NUL byte; it is no text, or has a part in UTF-16", hint=_HINT
        )
    return text


def _as_windows_1252(data: bytes, name: str, line: int) -> str:
    problem = InvalidError(
        f"{name}, line {line}: not UTF-8, and the whole is not Windows-1252 either", hint=_HINT
    )
    if not data.decode("utf-8", "ignore").isascii():  # Other parts are UTF-8.
        raise problem
    try:
        text = data.decode("cp1252")
    except UnicodeDecodeError:
        raise problem from None
    if "\0" not in text:
        sys.stderr.write(f"warning: {name}, line {line}: not UTF-8; it is read as Windows-1252\n")
    return text
