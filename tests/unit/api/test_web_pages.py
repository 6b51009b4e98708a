"""What hostd does for the pages of dashboards: their sessions, redirects, cookies and ports."""

import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request
from multidict import CIMultiDict

from hostd.api.auth.endpoint_passes import PASS_COOKIE
from hostd.api.gateway.web_browsers import PORT_COOKIES_MAX, drop_oldest_passes
from hostd.api.gateway.web_exchange import forwarded
from hostd.api.gateway.web_pages import PAGE_COOKIE, PageRequest
from hostd.api.gateway.web_ports import WebPorts
from hostd.api.gateway.web_server import below_prefix
from hostd.peer.listener import Listener

NAVIGATION = {"Sec-Fetch-Mode": "navigate", "Sec-Fetch-Site": "same-origin"}


def described(headers: dict[str, str]) -> PageRequest:
    return PageRequest.of(make_mocked_request("GET", "/", {"Host": "lab:17001", **headers}))


@pytest.mark.parametrize(
    ("headers", "role"),
    [
        ({**NAVIGATION, "Sec-Fetch-Site": "none"}, "opening"),
        ({**NAVIGATION, "Cache-Control": "max-age=0"}, "opening"),
        (NAVIGATION, "part"),
        ({"Upgrade-Insecure-Requests": "1", "Referer": "http://lab:17001/a"}, "part"),
        ({"Sec-Fetch-Mode": "cors", "Cache-Control": "no-cache"}, "part"),
        ({"Sec-Fetch-Mode": "cors", "Sec-Fetch-Site": "same-site"}, ""),
        ({"Accept": "text/event-stream"}, "stream"),
        ({"Upgrade": "websocket", "Connection": "upgrade"}, "socket"),
    ],
)
def test_a_download_is_a_part_of_its_page_and_a_reload_opens_one(
    headers: dict[str, str], role: str
) -> None:
    assert described({"Cookie": f"{PAGE_COOKIE}=1", **headers}).role == role


def test_only_a_browser_gets_a_session() -> None:
    assert (bool(described(NAVIGATION).new_cookie), described({})) == (True, PageRequest())


def test_an_app_neither_sees_nor_sets_the_cookies_of_hostd() -> None:
    cookies = f"a=b; 17001{PASS_COOKIE}=secret; {PAGE_COOKIE}=1"
    headers = CIMultiDict({"Cookie": cookies, "Set-Cookie": f"17002{PASS_COOKIE}=forged"})
    assert dict(forwarded(headers)) == {"Cookie": "a=b"}


def test_a_browser_keeps_the_cookies_of_a_bounded_number_of_ports() -> None:
    cookies = "; ".join(f"{17000 + n}{PASS_COOKIE}=a.b" for n in range(PORT_COOKIES_MAX))
    response = web.Response()
    drop_oldest_passes(make_mocked_request("GET", "/", {"Cookie": cookies}), response)
    assert response.headers.getall("Set-Cookie") == [f"17000{PASS_COOKIE}=; Max-Age=0; Path=/"]


@pytest.mark.parametrize(
    ("location", "expected"),
    [
        ("/shop?a=1", "/web/board/shop?a=1"),
        ("https://lab:7902/docs", "https://lab:7902/web/board/docs"),
        ("/web/board/shop", None),
        ("/web/other/", None),
        ("shop", None),
        ("//elsewhere.test/", None),
        ("https://lab:79020/", None),
    ],
)
def test_a_redirect_stays_below_the_endpoints_path(location: str, expected: str | None) -> None:
    assert below_prefix(location, "/web/board", "lab:7902") == (expected or location)


@asynccontextmanager
async def started(path: Path) -> AsyncIterator[WebPorts]:
    async def answer(_request: web.BaseRequest) -> web.Response:
        return web.Response()

    listener, ports = Listener(web.Server(answer), None), WebPorts(path)
    await ports.start(listener, "127.0.0.1:7902")
    try:
        yield ports
    finally:
        await listener.close()


@pytest.mark.anyio
async def test_a_label_keeps_its_port_through_a_restart(tmp_path: Path) -> None:
    async with started(tmp_path / "ports") as ports:
        port = await ports.open("kept")
    async with started(tmp_path / "ports") as ports:
        socket.create_connection(("127.0.0.1", port)).close()
        assert await ports.open("kept") == port


@pytest.mark.anyio
async def test_a_port_goes_to_no_other_label_although_it_was_taken_at_the_start(
    tmp_path: Path,
) -> None:
    async with started(tmp_path / "ports") as ports:
        port = await ports.open("newcomer")
    assert port is not None
    (tmp_path / "ports").write_text(json.dumps({"earlier": port}))
    with socket.create_server(("127.0.0.1", port)) as other_program:
        async with started(tmp_path / "ports") as ports:
            assert await ports.open("earlier") is None
            other_program.close()
            assert await ports.open("newcomer") not in (None, port)
