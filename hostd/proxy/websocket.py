"""Carries the messages of a WebSocket in both directions, and the code and reason of its end."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack

import aiohttp
from aiohttp import WSCloseCode, WSMsgType, web

from hostd.proxy.messages import BEGUN

_Socket = web.WebSocketResponse | aiohttp.ClientWebSocketResponse


class _Direction:
    """The messages from one side to the other."""

    def __init__(self, source: _Socket, target: _Socket) -> None:
        self._source = source
        self._target = target
        self._code = 0
        self._reason = b""

    async def copy(self) -> None:
        """Pass on messages until one side has ended."""
        try:
            while True:
                message = await self._source.receive()
                if message.type is WSMsgType.BINARY:
                    await self._target.send_bytes(message.data)
                elif message.type is WSMsgType.TEXT:
                    await self._target.send_str(message.data)
                else:
                    break
        except OSError, aiohttp.ClientError:
            return
        if message.type is WSMsgType.CLOSE:
            self._code, self._reason = message.data, (message.extra or "").encode()

    async def close(self, default_code: int) -> None:
        """Close the target as the source was closed."""
        await self._target.close(code=self._code or default_code, message=self._reason)


async def carry(
    request: web.BaseRequest,
    client: web.WebSocketResponse,
    server: aiohttp.ClientWebSocketResponse,
    close_code: Callable[[], int] | None,
) -> None:
    """Accept the client's WebSocket, and join it to the server's until one of them ends."""
    out, back = _Direction(client, server), _Direction(server, client)

    async def close_server() -> None:
        await (server.close(code=close_code()) if close_code else out.close(WSCloseCode.OK))

    # A stopping daemon cancels this handler more than once, which can cut the first close short.
    async with AsyncExitStack() as stack:
        stack.push_async_callback(close_server)
        request[BEGUN] = True
        await client.prepare(request)
        async with asyncio.TaskGroup() as tasks:
            sending, receiving = tasks.create_task(out.copy()), tasks.create_task(back.copy())
            try:
                await asyncio.wait((sending, receiving), return_when=asyncio.FIRST_COMPLETED)
            finally:
                sending.cancel()
                # Once its reader is cancelled, aiohttp drops a socket without the closing
                # handshake, and the server cannot tell a client that left from a broken relay.
                await close_server()
                receiving.cancel()
        # No frame may have the code of a broken connection, and the next proxy would refuse it.
        is_broken = server.close_code == WSCloseCode.ABNORMAL_CLOSURE
        await back.close(WSCloseCode.INTERNAL_ERROR if is_broken else server.close_code or 1000)
