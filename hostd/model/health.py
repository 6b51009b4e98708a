"""Conditions: what is wrong with a disk or a mount of a host that is otherwise running."""

from __future__ import annotations

import errno
from typing import Final, Literal

import msgspec

from hostd.model.base import Reply

Part = Literal["data", "state", "added_disk", "host_directory"]

BROKEN_MOUNT: Final = (errno.EIO, errno.ESTALE, errno.ENOTCONN, errno.EHOSTDOWN, errno.ETIMEDOUT)
"""The errors by which a mount shows that its server or disk fails."""
_NAMES: Final = {
    "data": "data disk",
    "state": "disk of the state",
    "added_disk": "added disk",
    "host_directory": "host directory",
}


class Condition(msgspec.Struct, frozen=True, kw_only=True):
    """A disk or a mount that does not answer, or that answers with errors."""

    part: Part
    path: str
    since_us: int
    error: str = ""
    """The system's message if the probe fails. It is empty if the probe gets no answer."""
    is_inner_mount: bool = False
    """The mount lies below a host directory, and the settings do not list it themselves."""

    @property
    def affects_host(self) -> bool:
        """Return whether all work on the host needs this part, which makes the host unwell."""
        return self.part in ("data", "state")

    @property
    def text(self) -> str:
        """Return a clause for people that names the disk."""
        problem = f"fails ({self.error})" if self.error else "does not answer"
        return f"the {_NAMES[self.part]} {self.path} {problem}"


class ConditionInfo(Reply, frozen=True, kw_only=True):
    """A condition as the API shows it."""

    host_id: str
    host: str
    part: Part
    path: str
    since_us: int
    error: str
    """It is empty if the disk or mount does not answer."""
    text: str
