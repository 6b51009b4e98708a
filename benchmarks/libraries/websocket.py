"""The server's processor time for a message that it echoes: our WebSocket, and aiohttp's."""

from __future__ import annotations

import asyncio
import multiprocessing
import socket
import struct
import tempfile
import time
from contextlib import closing
from functools import partial
from typing import Any

import uvloop
from aiohttp import web

from benchmarks.libraries.compare import in_turns
from hostd.api.websocket import ServerSocket
from hostd.sdk.websocket import MESSAGE_BYTES_MAX, connect

SIZES = {"200 B": (200, 3_000), "1 MB": (10**6, 50), "100 MB": (10**8, 1)}
"""Each size has its bytes and the number of messages in a round."""


def _answer(message: bytes | memoryview) -> bytes | memoryview:
    """Echo a message; an empty one asks for the server's processor time."""
    return message or struct.pack("d", time.process_time())


async def _ours(request: web.Request) -> web.StreamResponse:
    link = ServerSocket(request, message_bytes_max=MESSAGE_BYTES_MAX)
    link.on_message = lambda message: link.send([_answer(message)])
    link.begin()
    await link.wait_closed()
    return web.Response()


async def _library(request: web.Request) -> web.StreamResponse:
    link = web.WebSocketResponse(max_msg_size=MESSAGE_BYTES_MAX, compress=False)
    await link.prepare(request)
    async for message in link:
        await link.send_bytes(_answer(message.data))  # type: ignore[arg-type]
    return link


async def _serve(listener: socket.socket) -> None:
    app = web.Application()
    app.add_routes([web.get("/ours", _ours), web.get("/library", _library)])
    runner = web.AppRunner(app, handler_cancellation=True)
    await runner.setup()
    await web.SockSite(runner, listener).start()
    await asyncio.Event().wait()


def _seconds(address: str, path: str, size: int, n: int) -> float:
    with closing(socket.socket(socket.AF_UNIX)) as sock:
        sock.connect(address)
        link, payload = connect(sock, "host", path, {}), b"x" * size

        def ask(message: bytes) -> memoryview:
            link.send([message])
            while (answer := link.receive()) is None:
                pass
            return answer[1]

        (began,) = struct.unpack("d", ask(b""))
        for _ in range(n):
            ask(payload)
        return float(struct.unpack("d", ask(b""))[0] - began) / n


def measure() -> dict[str, Any]:
    """Send messages one at a time with the SDK's client, over a unix socket."""
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(address := f"{directory}/socket")
        listener.listen()
        forking = multiprocessing.get_context("fork")
        server = forking.Process(target=lambda: uvloop.run(_serve(listener)))
        server.start()
        try:
            return {
                name: in_turns(
                    partial(_seconds, address, "/ours", size, n),
                    partial(_seconds, address, "/library", size, n),
                )
                for name, (size, n) in SIZES.items()
            }
        finally:
            server.kill()
            server.join()
