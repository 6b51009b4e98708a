"""Reads the stacks that a runner prints shortly before a timeout, for the error's text. Pure.

They arrive among the container's lines of standard error, in the format of ``faulthandler``.
"""

from __future__ import annotations

import re
from typing import Final

STACKS_SHOWN_MAX: Final = 5
FRAMES_SHOWN_MAX: Final = 30
STACKS_MAX: Final = 200
FRAMES_MAX: Final = 100
_HEADER: Final = re.compile(rb"(Current thread|Thread|Task) 0x[0-9a-f]+ .*call first\):$")
_FRAME: Final = re.compile(rb'  File "(.{1,500})", line (\d{1,9}|\?\?\?) in (.{1,200})')
_FILLERS: Final = (b"", b"  ...", b"...", b"  <no Python frame>", b"  Garbage-collecting")
_RUNNER: Final = "/hostd/runner/"
_MACHINERY: Final = re.compile(r"/python[\d.]+/(asyncio/|concurrent/|(threading|selectors)\.py)")

_Frame = tuple[str, str, str]
"""The file, the line and the function."""


class StackDump:
    """The answer of one container, as far as it has arrived."""

    def __init__(self, asked_us: int) -> None:
        self.asked_us = asked_us
        self._stacks: list[list[_Frame]] = []
        """Each thread and task has a stack, whose innermost frame comes first."""
        self._is_inside = False

    def take(self, line: bytes) -> bool:
        """Keep a line of standard error if it belongs to the dump; return whether it does."""
        # The header may follow a line that the user's code has not ended, such as a progress bar.
        if len(self._stacks) < STACKS_MAX and (header := _HEADER.search(line[-200:])):
            self._stacks.append([])
            self._is_inside = True
            return header[0] == line
        if not self._stacks:
            return False
        if frame := _FRAME.fullmatch(line):
            if len(self._stacks[-1]) < FRAMES_MAX:
                file, number, name = (each.decode(errors="replace") for each in frame.groups())
                self._stacks[-1].append((file, number, name))
            return True
        self._is_inside = self._is_inside and line in _FILLERS
        return self._is_inside

    def text(self) -> str:
        """Return the stacks of the user's code as a traceback has them; empty if there are none."""
        # The main thread is printed last.
        stacks = dict.fromkeys(filter(None, map(_shown, reversed(self._stacks))))
        shown = list(stacks)[:STACKS_SHOWN_MAX]
        return "\nand in another thread or task:\n".join(shown)


def _shown(frames: list[_Frame]) -> str:
    """Return a stack from its first frame of the user's, outermost first."""
    own = [each for each in reversed(frames) if _RUNNER not in each[0]]
    while own and _MACHINERY.search(own[0][0]):
        del own[0]
    lines = (f'  File "{file}", line {line}, in {name}' for file, line, name in own)
    return "\n".join(list(lines)[-FRAMES_SHOWN_MAX:])
