"""Hosts of one cluster on the loopback: real sockets and real TLS, one event loop."""

from __future__ import annotations

import asyncio
import datetime
import threading
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from aiohttp import web

from hostd.ids import GUEST_PREFIX, HostId, new_id
from hostd.peer.peers import Peers
from hostd.peer.port import HostsPort
from hostd.peer.trust import (
    CA_CERTIFICATE,
    HOST_CERTIFICATE,
    HOST_KEY,
    Trust,
    key_text,
    new_key,
    sign_host,
    signing_request,
)

NOW = datetime.datetime.now(datetime.UTC)


def trusts(directory: Path, count: int, guests: int = 0) -> list[Trust]:
    """Certificates of one cluster's hosts, then of its guests; ids of each kind ascend."""
    first = Trust.found(directory / "0", new_id("cl"), HostId(new_id("ho")), NOW)
    found = [first]
    for number in range(1, count + guests):
        key, host_id = new_key(), HostId(new_id("ho" if number < count else GUEST_PREFIX))
        request = signing_request(key)
        certificate = sign_host(first.ca_certificate, first.ca_key, request, host_id, NOW)
        files = {CA_CERTIFICATE: first.ca_certificate, HOST_KEY: key_text(key)}
        found.append(Trust.store(directory / str(number), {**files, HOST_CERTIFICATE: certificate}))
    return found


async def no_http(request: web.BaseRequest) -> web.Response:
    return web.Response(text=f"nothing at {request.path}")


@asynccontextmanager
async def hosts(
    directory: Path, count: int, guests: int = 0, **options: object
) -> AsyncIterator[list[Peers]]:
    """Hosts that listen and know each other once ``meet`` is called on them."""
    made = []
    async with AsyncExitStack() as stack:
        for trust in trusts(directory, count, guests):
            peers = Peers(trust, address="", **options)  # type: ignore[arg-type]
            port = HostsPort(trust, peers, no_http, listen="127.0.0.1:0")
            await port.start()
            stack.push_async_callback(port.close)
            peers.where = f"127.0.0.1:{port.port}"  # type: ignore[attr-defined]
            made.append(peers)
        async with asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(peers.run()) for peers in made]
            try:
                await asyncio.sleep(0)
                yield made
            finally:
                for task in running:
                    task.cancel()
    for thread in threading.enumerate() if guests else ():
        if thread.name == "hostd-bulk-out":  # Its last words are not the next test's.
            await asyncio.to_thread(thread.join, 10)


def meet(*everybody: Peers) -> None:
    addresses = {peers.host_id: peers.where for peers in everybody}  # type: ignore[attr-defined]
    for peers in everybody:
        peers.know(addresses)
