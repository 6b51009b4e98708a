"""What a container's debugger (``debugger.py``) and ``hostctl run`` have agreed on."""

from __future__ import annotations

import json

VARIABLE = "HOSTD_DEBUGGER"
"""The functions of an app have this variable if its client sits at a terminal."""
WANTS_LINE = b"\0"
"""In the debugger's output: it waits for a line. The client reads the keyboard at no other time."""
_WAITS = "hostd: breakpoint() waits for the debugger "


def announcement(command: list[str]) -> str:
    """Return the log line that asks the client to run a command in the container."""
    return _WAITS + json.dumps(command)


def announced_command(line: str) -> list[str] | None:
    """Return the command that a log line announces, if it is such a line."""
    if _WAITS not in line:
        return None
    try:
        command = json.loads(line.rpartition(_WAITS)[2])
    except ValueError:
        return None
    is_command = isinstance(command, list) and all(isinstance(each, str) for each in command)
    return command if is_command and command else None
