"""Passes a container's request on to the hub as it is: uploads, searches and parts of files."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import aiohttp
from aiohttp import web
from multidict import CIMultiDict
from yarl import URL

from hostd.caches.hub import Hub
from hostd.proxy import body_of, cut_off, end_to_end, pass_answer

_NAMES_REPOSITORY: Final = ("/api/repos/create", "/commit/")
"""The client parses the URLs in these answers, and expects its own endpoint there."""
_OF_REPOSITORY: Final = re.compile(r"/api/(models|datasets|spaces|kernels)/.|./resolve/.")


def for_client(
    status: int, headers: Iterable[tuple[str, str]], asked: URL, hub_url: str, own_url: str
) -> CIMultiDict[str]:
    """Return the hub's headers with the mirror's address in the place of the hub's."""
    found = CIMultiDict[str]()
    for name, value in headers:
        if name.lower() == "location":
            target = str(asked.join(URL(value, encoded=True)))
            is_own = target.startswith(f"{hub_url}/")
            # A relative address stays relative: some clients follow only those with their token.
            start = "" if value.startswith("/") and not value.startswith("//") else own_url
            found.add(name, start + target.removeprefix(hub_url) if is_own else target)
        elif name.lower() == "link":
            found.add(name, value.replace(f"<{hub_url}/", f"<{own_url}/"))
        else:
            found.add(name, value)
    # The hub answers a stranger's question for a missing repository with a bare 401, which
    # huggingface_hub takes for "not found" only from an https:// address.
    is_wrong_token = found.get("X-Error-Message") == "Invalid credentials in Authorization header"
    if status == 401 and not is_wrong_token and _OF_REPOSITORY.search(asked.path):
        found.setdefault("X-Error-Code", "RepoNotFound")
    return found


async def relay(request: web.Request, hub: Hub, own_url: str) -> web.StreamResponse:
    """Stream a request to the hub and its answer back. Raises ConnectionError before any byte."""
    url = hub.address(request.raw_path)
    headers = end_to_end(request.headers, ("host",))
    is_rewritten = request.method == "POST" and any(e in request.path for e in _NAMES_REPOSITORY)
    body = await body_of(request)
    answer = await hub.send(request.method, url, headers, data=body, auto_decompress=is_rewritten)
    async with answer:
        theirs = for_client(
            answer.status, end_to_end(answer.headers).items(), url, hub.url, own_url
        )
        try:
            if is_rewritten:
                text = (await answer.read()).replace(
                    f'"{hub.url}/'.encode(), f'"{own_url}/'.encode()
                )
                for name in ("Content-Length", "Content-Encoding"):
                    theirs.popall(name, None)
                return web.Response(status=answer.status, headers=theirs, body=text)
            return await pass_answer(request, answer, theirs)
        except aiohttp.ClientError, OSError:
            cut_off(request)
    return web.Response(status=502)
