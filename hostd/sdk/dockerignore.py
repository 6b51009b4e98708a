"""Patterns that leave files out: the rules of ``.dockerignore``.

Source: Docker's documentation of the file and the behaviour of its pattern matcher. A pattern is
relative to the directory, whether or not it begins with ``/``; ``*`` and ``?`` stop at ``/``,
``**`` does not; a directory that matches takes everything below it along; of several matches the
last one counts, and ``!`` makes it keep the file.
"""

from __future__ import annotations

import os
import posixpath
import re
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Union

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked_class
from hostd.sdk.text_files import read_text
from hostd.sdk.transfer import globs
from hostd.shared.limits import IGNORE_PATTERNS_MAX

if TYPE_CHECKING:
    from collections.abc import Sequence

PATTERN_LENGTH_MAX = 4096


@checked_class
class FilePatternMatcher:
    """Tells whether a relative path is left out; ``~matcher`` keeps exactly those instead."""

    def __init__(self, *patterns: str) -> None:
        if len(patterns) > IGNORE_PATTERNS_MAX:
            raise InvalidError(
                f"{len(patterns)} ignore patterns, the limit is {IGNORE_PATTERNS_MAX}"
            )
        self.patterns = list(patterns)
        self._rules = [rule for rule in map(_rule, patterns) if rule is not None]
        self._inverted = False

    @classmethod
    def from_file(cls, path: Union[str, Path]) -> FilePatternMatcher:
        """The patterns of a file, one on a line; ``#`` begins a comment."""
        text = read_text(os.fspath(path))
        return cls(*(line for line in text.splitlines() if not line.startswith("#")))

    @property
    def may_prune(self) -> bool:
        """Whether nothing below an ignored directory can be kept."""
        return not self._inverted and not any(keep for keep, _ in self._rules)

    def can_prune_directories(self) -> bool:
        """Modal's name for ``may_prune``."""
        return self.may_prune

    def __call__(self, path: PurePath) -> bool:
        """Whether the file is left out; the path is relative to the directory."""
        text = path.as_posix()
        ignored = False
        for keep, regex in self._rules:
            # A rule that could change nothing is not tried.
            if keep == ignored and regex.fullmatch(text) is not None:
                ignored = not keep
        return ignored != self._inverted

    def __invert__(self) -> FilePatternMatcher:
        twin = FilePatternMatcher()
        twin.patterns, twin._rules = self.patterns, self._rules
        twin._inverted = not self._inverted
        return twin


def matcher_of(patterns: Sequence[str]) -> FilePatternMatcher:
    """The matcher of a list of patterns.

    Raises:
        InvalidError: an element is not a text, or a pattern is malformed.
    """
    for pattern in patterns:
        if not isinstance(pattern, str):
            raise InvalidError(f"ignore pattern is {pattern!r:.80}, expected a text")
    return FilePatternMatcher(*patterns)


def _rule(pattern: str) -> tuple[bool, re.Pattern[str]] | None:
    """Whether the pattern keeps, and the expression of the paths it is about; None for nothing."""
    if len(pattern) > PATTERN_LENGTH_MAX:
        raise InvalidError(
            f"ignore pattern {pattern!r:.80} has over {PATTERN_LENGTH_MAX} characters"
        )
    pattern = pattern.strip()
    keep = pattern.startswith("!")
    if keep:
        pattern = pattern[1:].strip()
        if not pattern:
            raise InvalidError('ignore pattern "!" names no file')
    if not pattern:
        return None
    cleaned = posixpath.normpath(pattern.replace(os.sep, "/")).lstrip("/")
    if cleaned in ("", "."):
        return None
    try:
        return keep, re.compile(f"{globs.expression(cleaned, globs.DOCKER)}(?:/.*)?", re.DOTALL)
    except re.error as error:
        raise InvalidError(f"ignore pattern {pattern!r:.80}: {error}") from None


NON_PYTHON_FILES = ~FilePatternMatcher("**/*.py")
