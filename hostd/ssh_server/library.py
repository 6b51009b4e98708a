"""Imports asyncssh so that it suits a server inside somebody else's image."""

from __future__ import annotations

import asyncio
import ctypes.util

# While it is imported, asyncssh runs ldconfig and gcc to find two optional C libraries. Those
# would be the image's, and the search takes a quarter of the server's start.
_find_library, ctypes.util.find_library = ctypes.util.find_library, lambda name: None
import asyncssh  # noqa: E402
from asyncssh.forward import SSHForwarder  # noqa: E402

ctypes.util.find_library = _find_library
_pass_on_eof = SSHForwarder.eof_received


def _close_at_second_eof(forwarder: SSHForwarder) -> bool:
    """Close a forwarded connection whose two directions have ended. asyncssh leaves it open."""
    if not (stays_open := _pass_on_eof(forwarder)):
        asyncio.get_running_loop().call_soon(forwarder.close)
    return stays_open


SSHForwarder.eof_received = _close_at_second_eof  # type: ignore[method-assign, assignment]

__all__ = ["asyncssh"]
