"""The daemon as an HTTP client of another host's API."""

from __future__ import annotations

from typing import TYPE_CHECKING

import aiohttp

from hostd.ids import HostId

if TYPE_CHECKING:
    from hostd.control.services import Services

HERE = "Hostd-Here"


def session_with(services: Services, host_id: HostId, *, timeout_s: float) -> aiohttp.ClientSession:
    """A client for this daemon's own questions to another host about itself."""
    relay = services.cluster.relay
    assert relay is not None, "who has peers has a relay"
    return aiohttp.ClientSession(
        connector=aiohttp.UnixConnector(str(relay.path(host_id, "api")), force_close=True),
        timeout=aiohttp.ClientTimeout(total=timeout_s),
        headers={HERE: "1"},
        raise_for_status=True,
    )
