"""The script of a job: which word of the command it is, its ``#HOSTD`` lines, its encoding."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from itertools import takewhile
from typing import NamedTuple

from hostd.errors import InvalidError
from hostd.runner.text_decoding import HINT, decode, encoding_of
from hostd.sdk.text_files import read_bytes, with_lf
from hostd.shared.command_lines import SHELL_SUFFIXES, SUFFIXES

READ_BY_SHELLS = (*SHELL_SUFFIXES, ".env")
SCRIPT_BYTES_MAX = 4 * 2**20
"""A larger one is an installer with an archive inside: only its beginning is text."""

_INTERPRETER = r"(?:python[\d.]*|bash|sh|zsh)"
_PLAIN_FLAGS = r"-[uBOEIsexvl]+"
"""Of interpreters: they take no value, and leave the next word the script."""
_DASHES = "\u2010\u2011\u2012\u2013\u2014\u2212"
_DIRECTIVE = rf"\s*#\s*(?i:HOSTD)(?:[\s:]+(?=[-{_DASHES}]+\w)|(?=--\w))"
_DIRECTIVE += r"|#HOSTD(?:[\s:]+|$)|\s*#\s*HOSTD\s+(?=\w+=|\w+\s+\d)"
"""In any case and spacing when an option follows; ``##HOSTD`` is a line that is switched off.
The last two forms have no option, and are refused."""
_OPTIONS = r"""(?:"(?:\\.|[^"\\])*"|'[^']*'|\\.|(?<=\S)\#|[^\#])*"""
"""What stands before a comment, which begins as in shells: with a word, outside of quotes."""
_HEREDOC = r"""(?<!<)<<-?\s*["'\\]?([A-Za-z_]\w*)"""
_CODING = rb"(?:[^\n]*\n)?[ \t]*#[^\n]*coding[:=](?![ \t]*(?i:utf-?8))"

Warn = Callable[[str], None]


class Script(NamedTuple):
    """A local file that a command runs."""

    position: int
    """Of its word in the command."""
    path: str
    text: str
    converted: bytes | None
    """Its content for Linux; None: it runs as it is."""


def script_position(words: Sequence[str]) -> int | None:
    """Which word would name a script: the first, or the one after ``python`` or a shell."""
    if not re.fullmatch(_INTERPRETER, os.path.basename(words[0])):
        return 0
    for position, word in enumerate(words[1:], 1):
        if not re.fullmatch(_PLAIN_FLAGS, word):
            return None if word.startswith("-") else position
    return None


def find_script(words: Sequence[str]) -> Script | None:
    """The local script that a command runs, if there is one.

    Raises:
        InvalidError: it cannot be read, or is no text.
    """
    position = script_position(words)
    if position is None or not os.path.isfile(path := words[position]):
        return None
    is_known = path.lower().endswith(SUFFIXES)
    if not is_known and os.path.isabs(path) and not is_below(path, "."):
        return None  # A program that the image has too.
    head = _head(path)
    is_compiled = head.startswith(b"PK") or path.endswith(".pyc")
    if not (is_known or has_shebang(head) or (position and not is_compiled)):
        return None
    if os.path.getsize(path) > SCRIPT_BYTES_MAX:
        return Script(position, path, "", None)
    data = read_bytes(path)
    is_own_matter = b"\0" in data and data.startswith(b"#!") and not _is_foreign(data)
    if is_own_matter or (path.endswith(".py") and re.match(_CODING, data)):
        # An archive follows, or Python is told the encoding.
        text = data.partition(b"\0")[0].decode("utf-8", "replace")
        return Script(position, path, with_lf(text), None)
    text = decode(data, path)
    # A lone CR is a line end only in a file without others: printf may be given one.
    text = text.replace("\r\n", "\n") if "\n" in text else with_lf(text)
    return Script(position, path, text, None if text.encode() == data else text.encode())


def is_below(path: str, directory: str) -> bool:
    """Whether a path lies in a directory, once the links on the way to both are followed."""
    parent = os.path.join(os.path.realpath(os.path.dirname(path) or "."), "")
    return parent.startswith(os.path.join(os.path.realpath(directory), ""))


def _head(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read(512)
    except OSError as error:
        raise InvalidError(f"{path} cannot be read: {error.strerror}") from None


def has_shebang(head: bytes) -> bool:
    """Whether content begins with ``#!``, with or without a byte order mark."""
    return head.startswith((b"#!", "\ufeff#!".encode(encoding_of(head))))


def _is_foreign(head: bytes) -> bool:
    """Whether the first line shows a script that was saved for Windows."""
    is_marked = head.startswith("\ufeff".encode(encoding_of(head)))
    return is_marked or head.partition(b"\n")[0].endswith(b"\r")


def converted_helper(path: str, name: str) -> bytes | None:
    """For Linux, a shell's file or a ``#!`` program that was saved for Windows; else None."""
    head = _head(path)
    if not _is_foreign(head) or not (name.endswith(READ_BY_SHELLS) or has_shebang(head)):
        return None
    data = read_bytes(path)
    if name.endswith(".py") and re.match(_CODING, data):
        return data.replace(b"\r\n", b"\n")
    return decode(data, name).replace("\r\n", "\n").encode()


def has_sbatch_lines(script: Script | None) -> bool:
    """Return whether a script has options for sbatch, which reads them up to the first command."""
    lines = script.text.split("\n") if script and "#SBATCH" in script.text else []
    head = takewhile(lambda line: line.strip()[:1] in ("", "#"), lines)
    return any(line.startswith("#SBATCH") for line in head)


def directives(script: Script, warn: Warn) -> Iterator[tuple[str, list[str]]]:
    """Each ``#HOSTD`` line: where it is, for messages, and its words.

    Raises:
        InvalidError: a quotation has no end, or a word processor has changed the line.
    """
    lines = script.text.split("\n")
    found = {
        number: line[match.end() :]
        for number, line in enumerate(lines, 1)
        if "hostd" in line.lower() and (match := re.match(_DIRECTIVE, line))
    }
    if not found:
        return
    quoted = _quoted_lines(script, lines[: max(found)])
    for number, text in found.items():
        where = f"{script.path}, line {number}"
        if number in quoted:
            warn(f"{where}: this #HOSTD line is not read, it is inside a string or here-document")
        elif "\ufffd" in text:  # The script has an archive inside, or declares another encoding.
            raise InvalidError(f"{where}: not UTF-8", hint=HINT)
        else:
            yield where, _words(text, where)


def _words(text: str, where: str) -> list[str]:
    options = re.match(_OPTIONS, text.replace("\xa0", " "))
    assert options is not None
    text = options[0].rstrip().removesuffix("\\")
    if typeset := re.search(f"(?:^|\\s)-?([{_DASHES}])|[\\s=]([\u2018\u201c\u201e])", text):
        plain = "--" if typeset[1] else "plain quotes"
        raise InvalidError(f"{where}: {typeset[1] or typeset[2]} is typeset; write {plain}")
    try:
        return shlex.split(text)
    except ValueError:
        raise InvalidError(f"{where}: a quotation has no end") from None


def _quoted_lines(script: Script, lines: list[str]) -> set[int]:
    """The numbers of those lines that are data to the script, not comments."""
    if all(line.lstrip().startswith("#") or not line.strip() for line in lines):
        return set()
    if script.path.endswith(".py") or re.match(r"#!.*python", lines[0]):
        return _in_python_strings(script.text)
    found: set[int] = set()
    every = [line.strip() for line in script.text.split("\n")]
    end = None
    for number, line in enumerate(every[: len(lines)], 1):
        if end is not None:
            found.add(number)
            end = None if line == end else end
        elif not line.startswith("#") and (opened := re.search(_HEREDOC, line)):
            end = opened[1] if opened[1] in every[number:] else None  # Else: a shift.
    return found


def _in_python_strings(text: str) -> set[int]:
    import io
    import tokenize

    found = set(range(1, text.count("\n") + 2))
    read_until = 0
    try:
        for token in tokenize.generate_tokens(io.StringIO(text).readline):
            read_until = token.end[0]
            if token.type == tokenize.COMMENT:
                found.discard(token.start[0])
    except (tokenize.TokenError, SyntaxError):
        pass  # The image's Python may be newer than this one.
    return {number for number in found if number <= read_until}
