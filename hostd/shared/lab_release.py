"""Refuses a client that is newer than its lab, which may lack the routes and fields that it uses.

The client states its version in each request, so the daemon refuses before anything has happened.
The daemon states its own in each reply, from which the client makes the error that the user sees.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from hostd import __version__
from hostd.errors import Error, VersionMismatchError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


INSTALL_HINT = (
    "use the hostctl of a host, or install the lab's client with the line from your invitation"
)
_WAIT_HINT = "if the lab is being upgraded, wait until hostctl upgrade status shows that it is done"


def release_of(version: str) -> tuple[int, ...]:
    """Return the major and the minor number of a version. A patch does not change the API."""
    parts = version.split(".")[:2]
    return tuple(int(part) for part in parts if part.isdecimal() and len(part) < 10)


def is_newer(client_version: str, lab_version: str) -> bool:
    """Return whether a client is of a later release than a lab whose version can be read."""
    return () < release_of(lab_version) < release_of(client_version)


def mismatch(client_version: str, lab_version: str, hint: str) -> VersionMismatchError:
    """Return the error with which a newer client is refused."""
    text = f"this client is hostd {client_version}, which is newer than the lab's {lab_version}"
    return VersionMismatchError(text, hint=hint)


def refusal(lab_version: str, ask_lab: Callable[[], Mapping[str, str]]) -> VersionMismatchError:
    """Return the error for this client, with the line that installs the lab's own.

    Args:
        ask_lab: returns the lab's ``ClientCommand`` record.
    """
    try:
        line = ask_lab().get("windows_command" if sys.platform == "win32" else "command")
    except Error:  # The caller is not signed in, or the host listens on its socket only.
        line = None
    if line and line.isprintable():
        advice = f"install the lab's client with: {line}"
    else:
        advice = INSTALL_HINT
    return mismatch(__version__, lab_version, f"{_WAIT_HINT}; otherwise {advice}")
