"""Finds the address from which the lab reaches a cloud; behind NAT no host of it knows that."""

from __future__ import annotations

import socket
from ipaddress import IPv4Address

import aiohttp

from hostd.errors import ConnectionError
from hostd.model.cloud import Pool

MIRROR = "https://checkip.amazonaws.com"
TIMEOUT_S = 10.0


async def public_address(pool: Pool) -> IPv4Address:
    """As a service on the internet sees this host; a pool with an endpoint asks only that.

    No proxy is used, since none is on the way to instances.

    Raises:
        ConnectionError: it does not tell.
    """
    url = f"{pool.endpoint_url.rstrip('/')}/checkip" if pool.endpoint_url else MIRROR
    connector = aiohttp.TCPConnector(family=socket.AF_INET)
    timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
    try:
        async with (
            aiohttp.ClientSession(connector=connector, timeout=timeout) as session,
            session.get(url, allow_redirects=False) as answer,
        ):
            return IPv4Address((await answer.content.read(64)).decode().strip())
    except aiohttp.ClientError, OSError, ValueError:
        raise ConnectionError(
            f"{url} does not tell the lab's public address, which the firewall must let in",
            hint="give it with --lab-address; the lab's hosts must reach instances without a proxy",
        ) from None
