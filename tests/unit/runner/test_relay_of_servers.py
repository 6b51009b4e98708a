"""The runner's relay between the daemon and a user's own server loses nothing, and ends in time."""

import asyncio
import os
import socket
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from hostd.runner.web import relay


@pytest.fixture
async def ends():
    with ExitStack() as stack:
        sockets = [stack.enter_context(each) for _ in range(2) for each in socket.socketpair()]
        for each in sockets:
            each.setblocking(False)
        daemon, to_daemon, server, to_server = sockets
        health = SimpleNamespace(answered_s=0.0)
        joined = asyncio.ensure_future(relay.join(to_daemon, to_server, health))
        yield SimpleNamespace(daemon=daemon, server=server, health=health, joined=joined)
        joined.cancel()
        await asyncio.wait([joined])


async def receive(connection, size):
    data = bytearray()
    async with asyncio.timeout(60):
        while len(data) < size:
            data += await asyncio.get_running_loop().sock_recv(connection, 10_007)
    return bytes(data)


async def test_large_bodies_cross_whole_also_when_the_server_closes_at_once(ends):
    loop, request, answer = asyncio.get_running_loop(), os.urandom(2**21), os.urandom(2**22)

    async def serve():
        got, _ = await asyncio.gather(
            receive(ends.server, len(request)), loop.sock_sendall(ends.server, answer)
        )
        ends.server.close()
        return got

    results = await asyncio.gather(
        serve(), receive(ends.daemon, len(answer)), loop.sock_sendall(ends.daemon, request)
    )
    assert results[:2] == [request, answer]
    await asyncio.wait_for(ends.joined, 60)
    assert ends.health.answered_s > 0


async def test_a_server_that_refuses_the_rest_of_a_request_is_still_heard(ends):
    ends.server.shutdown(socket.SHUT_RD)
    ends.daemon.send(b"more of the body")
    await asyncio.sleep(0.05)
    ends.server.send(b"413")
    assert await receive(ends.daemon, 3) == b"413"


async def test_it_ends_when_the_daemon_closes(ends):
    ends.daemon.close()
    await asyncio.wait_for(ends.joined, 60)
