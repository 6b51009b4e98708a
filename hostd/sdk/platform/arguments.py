"""Finds the arguments of a job that name an uploaded file in a way that Linux does not understand.

Windows writes paths with backslashes and drive letters. The disks of Windows and macOS also find a
file whose name is typed in another letter case, and those of macOS with other accent encodings.
"""

from __future__ import annotations

import os
import posixpath
import re
import shlex
import sys
from functools import cached_property
from typing import TYPE_CHECKING

from hostd.sdk.platform.names import Disk
from hostd.shared.terminal_text import plain

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

_WINDOWS_PATH = r"[A-Za-z]:[\\/](?!/).*|[\w.-]+(?:\\[\w.*-]+)+\\?|[\w.-]+\\"
_ANY_DISK = Disk(ignores_case=True, ignores_accent_form=True)


def split_command(line: str) -> list[str]:
    """Split a line as ``shlex.split`` does. On Windows, a backslash is an ordinary character."""
    lexer = shlex.shlex(line, posix=True)
    lexer.whitespace_split, lexer.commenters = True, ""
    if sys.platform == "win32":
        lexer.escape = ""
    return list(lexer)


def warn_of_windows_paths(words: Collection[str], warn: Callable[[str], None]) -> None:
    """On Windows, warn of each word for the cluster that looks like a path of this system."""
    for word in words:
        PathArguments((), "/", warn).for_linux(word)


class PathArguments:
    """Compares the words of a command with the files that go along."""

    def __init__(self, uploaded: Collection[str], start: str, warn: Callable[[str], None]) -> None:
        """Take the container's paths of the uploaded files and of the current directory."""
        self._uploaded = uploaded
        self._start = start
        self._warn = warn

    def for_linux(self, word: str) -> str:
        """Rewrite ``PATH`` or ``NAME=PATH`` if it is the Windows path of an uploaded file.

        Other words stay as they are, with a warning if the job would not find what they name.
        """
        for value in (word, word.partition("=")[2]):
            is_foreign = sys.platform == "win32" and ("\\" in value or value[1:3] == ":/")
            if is_foreign and (path := self._uploaded_path(value)):
                return word.removesuffix(value) + path
        for piece in dict.fromkeys((word, *re.split(r"""[\s=,;&|<>"']+""", word))):
            if warning := self._warning(piece):
                self._warn(plain(warning))
                break
        return word

    def _warning(self, text: str) -> str:
        is_uploaded = posixpath.normpath(f"{self._start}/{text}") in self._uploaded
        is_doubtful = not is_uploaded and ("\\" in text or os.path.lexists(text))
        if is_doubtful and (path := self._uploaded_path(text)):
            return f"the job runs on Linux, where {text} is not found; write {path}"
        if sys.platform == "win32" and re.fullmatch(_WINDOWS_PATH, text):
            if text[1] == ":":
                return f"{text} is a path of this machine, which the cluster does not have"
            return f"the cluster runs Linux, so write {text} with / if it is a path"
        return ""

    def _uploaded_path(self, text: str) -> str:
        """Return the job's relative path of what a text names, or nothing if it is not uploaded."""
        path = text.replace("\\", "/")
        if os.path.splitdrive(text)[0]:
            try:
                path = os.path.relpath(text).replace("\\", "/")
            except ValueError:  # It is on another drive.
                return ""
        if not path or path.startswith("/"):
            return ""
        if (remote := posixpath.normpath(f"{self._start}/{path}")) in self._uploaded:
            return path
        spelled = self._by_key.get(_ANY_DISK.key(remote)) if os.path.lexists(path) else None
        if spelled is None:
            return ""
        return ("./" if path.startswith("./") else "") + posixpath.relpath(spelled, self._start)

    @cached_property
    def _by_key(self) -> dict[str, str]:
        return {_ANY_DISK.key(each): each for each in self._uploaded}
