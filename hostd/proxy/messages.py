"""Streams the body of a request to a server, and the server's answer to the client."""

from __future__ import annotations

import aiohttp
from aiohttp import HttpVersion11, web

from hostd.proxy.handover import Passage
from hostd.proxy.headers import Headers

BEGUN = web.RequestKey("begun", bool)
"""Marks a request whose client has the beginning of another server's answer."""


async def body_of(request: web.BaseRequest) -> bytes | aiohttp.StreamReader | None:
    """Return the body to pass on. A client that waits for ``100 Continue`` is told to send it."""
    if not request.body_exists:
        return None
    if request.content.at_eof():
        return await request.read()  # It has been read already, and the request has kept it.
    is_waiting = request.headers.get("Expect", "").lower() == "100-continue"
    is_told = isinstance(request, web.Request)  # The router of an application does that itself.
    if is_waiting and not is_told and request.version >= HttpVersion11 and request.transport:
        request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
    return request.content


async def pass_answer(
    request: web.BaseRequest,
    answer: aiohttp.ClientResponse,
    headers: Headers,
    *,
    stall_s: float | None = None,
) -> web.StreamResponse:
    """Send an answer to the client piece by piece, with these headers. See ``Passage``.

    Raises:
        aiohttp.ClientError, OSError: one side broke off. The client's connection is closed then.
    """
    response = web.StreamResponse(status=answer.status, reason=answer.reason, headers=headers)
    request[BEGUN] = True
    try:
        await response.prepare(request)
        await Passage(request, answer, response, stall_s=stall_s).run()
        await response.write_eof()
    except aiohttp.ClientError, OSError:
        cut_off(request)
        raise
    return response


def cut_off(request: web.BaseRequest) -> None:
    """End a connection in the middle of a response, so that the client cannot take it for whole."""
    if request.transport is not None:
        request.transport.close()
