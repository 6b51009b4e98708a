"""Names the container that a request comes from, between two servers of one daemon.

The header carries a secret of this process, so that no client can name another's container.
"""

from __future__ import annotations

import hmac
import secrets
from typing import Final

from aiohttp import web

HEADER: Final = "Hostd-Caller"
_SECRET: Final = secrets.token_hex(16)


def naming(container_id: str) -> str:
    """Return the value of the header for a container."""
    return f"{_SECRET} {container_id}"


def container_of(request: web.BaseRequest) -> str:
    """Return the container that this daemon has named for a request; empty if it has named none."""
    secret, _, container_id = request.headers.get(HEADER, "").partition(" ")
    return container_id if secret.isascii() and hmac.compare_digest(secret, _SECRET) else ""
