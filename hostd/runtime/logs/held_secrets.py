"""Keeps a container's secrets for the next daemon, which must go on hiding them in its output.

They lie in a file in memory that the shim holds. The state would not do, because a secret may have
been changed since the start, nor would the environment of PID 1, which may have ended meanwhile.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from hostd.linux import libc
from hostd.runtime.shim import HELD_SECRETS, Shim


def hold_secrets(shim: Shim, container_id: str, secrets: Mapping[str, str]) -> None:
    """Give the shim the variables of a container that may outlive this daemon."""
    with open(libc.memfd_create("hostd-secrets"), "wb") as file:
        file.write(msgspec.msgpack.encode(dict(secrets)))
        file.flush()
        shim.hold(HELD_SECRETS + container_id, [file.fileno()])


def held_secrets(shim: Shim, container_id: str) -> dict[str, str]:
    """Return the variables that an earlier daemon has given to the shim, which keeps them."""
    if (held := shim.found.pop(HELD_SECRETS + container_id, None)) is None:
        return {}
    with open(held.fds[0], "rb") as file:
        file.seek(0)
        return msgspec.msgpack.decode(file.read(), type=dict[str, str])
