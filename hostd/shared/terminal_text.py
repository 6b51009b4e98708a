"""Makes other people's text harmless at a terminal, which would obey its escape sequences."""

from __future__ import annotations

import re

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
