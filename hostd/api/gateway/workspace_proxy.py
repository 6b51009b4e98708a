"""Passes a browser's request to the server of a tool in a workspace."""

from __future__ import annotations

import aiohttp
from aiohttp import web

from hostd.api.auth.sessions import COOKIE
from hostd.api.forwarding import end_to_end, proxy
from hostd.api.webui import assets
from hostd.runtime import Container
from hostd.workspace.browser_tools import tool_socket

MESSAGE_BYTES_MAX = 128 * 2**20
"""A message of a WebSocket is held in memory as a whole, and may be the output of a cell."""
PAGE_BYTES_MAX = 4 * 2**20
CONNECT_TIMEOUT_S = 10.0


def is_page(request: web.BaseRequest) -> bool:
    """Return whether a browser asks for the page of a tab."""
    return request.method == "GET" and request.headers.get("Sec-Fetch-Dest") == "document"


def unix_session(path: str) -> aiohttp.ClientSession:
    """Return a client for the server at a Unix socket that changes nothing on the way."""
    trace = aiohttp.TraceConfig()
    trace.on_request_redirect.append(_refuse_redirect)
    return aiohttp.ClientSession(
        connector=aiohttp.UnixConnector(path, force_close=True),
        timeout=aiohttp.ClientTimeout(total=None, connect=CONNECT_TIMEOUT_S),
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        skip_auto_headers=("Accept-Encoding", "Content-Type", "User-Agent"),
        trace_configs=[trace],
    )


async def _refuse_redirect(*_: object) -> None:
    raise aiohttp.ClientError("the handshake of a WebSocket was redirected")


async def pass_to_tool(
    request: web.BaseRequest, container: Container, tool: str
) -> web.StreamResponse:
    """Let a tool answer. It gets the browser's cookies, except for the pass.

    Raises:
        OSError, aiohttp.ClientError, ContainerStartError: its server does not run.
    """
    headers = {name.lower(): value for name, value in end_to_end(request).items()}
    cookies = headers.pop("cookie", "").split(";")
    if kept := ";".join(each for each in cookies if each.partition("=")[0].strip() != COOKIE):
        headers["cookie"] = kept.strip()
    headers["host"] = request.host
    # The others are told their prefix; code-server works below any, and must not see it.
    path = request.raw_path.removeprefix("/code") if tool == "code" else request.raw_path
    url = f"http://localhost{path}"
    with tool_socket(container, tool) as socket:
        async with unix_session(socket) as session:
            if is_page(request) and _is_application(request.path):
                return await _page(session, url, headers)
            return await proxy(
                request, session, url=url, headers=headers, message_bytes_max=MESSAGE_BYTES_MAX
            )


def _is_application(path: str) -> bool:
    """Return whether a path is a tool's own page, and not a file of the user."""
    if path in ("/code/", "/tensorboard/"):
        return True
    return path.split("/")[1:3] in (["jupyter", "lab"], ["jupyter", "doc"])


async def _page(session: aiohttp.ClientSession, url: str, headers: dict[str, str]) -> web.Response:
    """Return a tool's page with the script that reports when a person works in it.

    The tools' own requests are no sign of use, because an open tab sends them all day.
    """
    plain = headers | {"accept-encoding": "identity"}
    async with session.get(url, headers=plain, allow_redirects=False) as answer:
        body = b""
        async for piece in answer.content.iter_any():
            if len(body := body + piece) > PAGE_BYTES_MAX:
                raise aiohttp.ClientError(f"the page has more than {PAGE_BYTES_MAX} bytes")
    script = f'<script type="module" src="/ui/{assets().version}/lib/in_use.js"></script></head>'
    body = body.replace(b"</head>", script.encode(), 1)
    response = web.Response(status=answer.status, body=body)
    for name, value in answer.headers.items():
        if name.lower() not in ("connection", "content-length", "etag", "transfer-encoding"):
            response.headers.add(name, value)
    response.headers["Cache-Control"] = "no-store"
    return response
