"""Passes a container's request on to the hub as it is: uploads, searches and parts of files."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import aiohttp
from aiohttp import web
from multidict import CIMultiDict
from yarl import URL

from hostd.caches.hub import Hub

_OF_CONNECTION: Final = frozenset(
    (
        *("connection", "expect", "host", "keep-alive", "proxy-authorization", "proxy-connection"),
        *("te", "trailer", "transfer-encoding", "upgrade"),
    )
)
_NAMES_REPOSITORY: Final = ("/api/repos/create", "/commit/")
"""The client parses the URLs in these answers, and expects its own endpoint there."""


def for_client(
    headers: Iterable[tuple[str, str]], asked: URL, hub_url: str, own_url: str
) -> CIMultiDict[str]:
    """Return the hub's headers with the mirror's address in the place of the hub's."""
    found = CIMultiDict[str]()
    for name, value in headers:
        if name.lower() == "location":
            target = str(asked.join(URL(value, encoded=True)))
            is_own = target.startswith(f"{hub_url}/")
            # A relative address stays relative: older clients follow only those with their token.
            start = "" if value.startswith("/") and not value.startswith("//") else own_url
            found.add(name, start + target.removeprefix(hub_url) if is_own else target)
        elif name.lower() == "link":
            found.add(name, value.replace(f"<{hub_url}/", f"<{own_url}/"))
        elif name.lower() not in _OF_CONNECTION:
            found.add(name, value)
    return found


async def relay(request: web.Request, hub: Hub, own_url: str) -> web.StreamResponse:
    """Stream a request to the hub and its answer back. Raises ConnectionError before any byte."""
    url = hub.address(request.raw_path)
    headers: Mapping[str, str] = CIMultiDict(
        (name, value)
        for name, value in request.headers.items()
        if name.lower() not in _OF_CONNECTION
    )
    is_rewritten = request.method == "POST" and any(e in request.path for e in _NAMES_REPOSITORY)
    body = request.content if request.body_exists else None
    answer = await hub.send(request.method, url, headers, data=body, auto_decompress=is_rewritten)
    async with answer:
        theirs = for_client(answer.headers.items(), url, hub.url, own_url)
        response = web.StreamResponse(status=answer.status, headers=theirs)
        try:
            if is_rewritten:
                text = (await answer.read()).replace(
                    f'"{hub.url}/'.encode(), f'"{own_url}/'.encode()
                )
                for name in ("Content-Length", "Content-Encoding"):
                    theirs.popall(name, None)
                return web.Response(status=answer.status, headers=theirs, body=text)
            await response.prepare(request)
            async for piece in answer.content.iter_any():
                await response.write(piece)
        except (aiohttp.ClientError, OSError):
            cut_off(request)
    return response


def cut_off(request: web.Request) -> None:
    """End a connection in the middle of a response, so that the client cannot take it for whole."""
    if request.transport is not None:
        request.transport.close()
