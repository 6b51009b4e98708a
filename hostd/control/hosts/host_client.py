"""The daemon as an HTTP client of another host's API."""

from __future__ import annotations

from typing import Any

import aiohttp
import msgspec

from hostd.errors import Error
from hostd.ids import HostId
from hostd.peer import Cluster

HERE = "Hostd-Here"
HEARTBEAT = "Hostd-Heartbeat"
"""Asks for an interim response every so many seconds (``api/heartbeats.py``)."""


def host_session(cluster: Cluster, host_id: HostId, *, timeout_s: float) -> aiohttp.ClientSession:
    """A client for this daemon's own questions to another host about itself."""
    relay = cluster.relay
    assert relay is not None, "who has peers has a relay"
    return aiohttp.ClientSession(
        connector=aiohttp.UnixConnector(str(relay.path(host_id, "api")), force_close=True),
        timeout=aiohttp.ClientTimeout(total=timeout_s),
        headers={HERE: "1"},
        raise_for_status=True,
    )


async def get_from[R](
    cluster: Cluster, host_id: HostId, path: str, kind: type[R], *, timeout_s: float
) -> R | None:
    """Return another host's reply to a GET below ``/api/v1``; None if it fails or refuses."""
    try:
        async with (
            host_session(cluster, host_id, timeout_s=timeout_s) as session,
            session.get(f"http://localhost/api/v1{path}") as reply,
        ):
            return msgspec.json.decode(await reply.read(), type=kind)
    except aiohttp.ClientError, OSError, Error, msgspec.MsgspecError:
        return None


async def post_to(
    cluster: Cluster, host_id: HostId, path: str, body: object, *, timeout_s: float
) -> Any:
    """Return another host's JSON reply to a POST below ``/api/v1``; None if it fails or refuses.

    ``timeout_s`` limits the host's silence, so a route whose work grows may take longer.
    """
    url, headers = f"http://localhost/api/v1{path}", {HEARTBEAT: f"{timeout_s / 4:g}"}
    silence = aiohttp.ClientTimeout(sock_connect=timeout_s, sock_read=timeout_s)
    try:
        async with (
            host_session(cluster, host_id, timeout_s=timeout_s) as session,
            session.post(url, json=body, headers=headers, timeout=silence) as reply,
        ):
            return await reply.json()
    except aiohttp.ClientError, OSError, Error:
        return None
