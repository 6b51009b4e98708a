"""The interface between a client's terminal and a command, wherever that command runs."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Protocol

NOTICE = "notice"
"""The stream of hostd's own lines. They are not counted in a ``ShellPosition``."""
STARTED = "started"
"""The stream of one empty piece, from which on the client may resume a shell."""


class Session(Protocol):
    """A running command: ``hostd.runtime.ExecProcess``, or a shell's."""

    async def read(self) -> tuple[str, bytes] | None:
        """The next piece of output and its stream; None at the end."""

    async def write(self, data: bytes) -> bool:
        """Give it input."""

    async def write_eof(self) -> None:
        """End its input."""

    def resize(self, rows: int, columns: int) -> Awaitable[None] | None:
        """Set the size of its terminal. The caller awaits the result, if there is one."""

    async def wait(self) -> int:
        """Its exit status."""
