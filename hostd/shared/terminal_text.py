"""Makes other people's text harmless at a terminal, which would obey its escape sequences."""

from __future__ import annotations

import re
import sys

TYPE_CHECKING = False  # Slurm's commands start faster without the module typing.
if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import Any, TextIO

_CONTROLS = r"\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]"
"""A control sequence, or one control character other than a tab or the end of a line."""


def plain(text: object) -> str:
    """Text on one line, with control characters made visible: names come from users."""
    text = str(text)
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else repr(c)[1:-1] for c in text)


def harmless_output(text: str, *, may_move_up: bool = False) -> str:
    """Return a program's output with its colours and progress bars, and no other commands.

    Other control sequences are left out, and other control characters are made visible.

    Args:
        may_move_up: keep the sequence with which several progress bars redraw themselves.
    """
    kept = r"\x08|\x1b\[[0-9;:]*[mKA]" if may_move_up else r"\x08|\x1b\[[0-9;:]*[mK]"

    def replace(found: re.Match[str]) -> str:
        if re.fullmatch(kept, found[0]):
            return found[0]
        return plain(found[0]) if len(found[0]) == 1 else ""

    return re.sub(_CONTROLS, replace, text)


class _GuardedTerminal:
    """A text stream to a terminal, which passes on only what ``harmless_output`` keeps."""

    def __init__(self, stream: TextIO) -> None:
        self.unguarded = stream

    def write(self, text: str) -> int:
        self.unguarded.write(harmless_output(text))
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.unguarded, name)


def guard_terminal() -> None:
    """Filter all text that this program prints at a terminal, whichever message it stands in."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is not None and stream.isatty():
            setattr(sys, name, _GuardedTerminal(unguarded(stream)))


def release_terminal() -> None:
    """End ``guard_terminal``, as before the user's own code runs."""
    for name in ("stdout", "stderr"):
        if isinstance(stream := getattr(sys, name), _GuardedTerminal):
            setattr(sys, name, stream.unguarded)


def unguarded(stream: TextIO | _GuardedTerminal) -> TextIO:
    """Return the terminal behind a stream, for control sequences that the caller vouches for."""
    return stream.unguarded if isinstance(stream, _GuardedTerminal) else stream
