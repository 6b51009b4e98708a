"""A request whose work grows outlasts its client's timeout, and still ends when nothing moves."""

from __future__ import annotations

import asyncio
import http.client
import itertools
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from functools import partial

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from hostd.api import heartbeats
from hostd.api.problems import answer_problems
from hostd.api.route import Endpoint, Route
from hostd.errors import NotFoundError, StorageFullError, TimeoutError
from hostd.sdk.client import Client
from hostd.sdk.waiting import Wait

pytestmark = pytest.mark.anyio
SILENCE_S = 2.0


async def slow(request: web.Request) -> web.Response:
    await asyncio.sleep(float(request.query["s"]))
    if "fail" in request.query:
        raise NotFoundError("it is gone")
    return web.json_response("done")


async def refuse() -> web.Response:
    raise StorageFullError("the lab is full")


@pytest.fixture
def disk_answers() -> threading.Event:
    (event := threading.Event()).set()
    return event


@pytest.fixture
def stall() -> threading.Event:
    return threading.Event()


@pytest.fixture
async def port(disk_answers: threading.Event, stall: threading.Event) -> AsyncIterator[int]:
    probe = heartbeats.DiskProbe(disk_answers.wait, limit_s=SILENCE_S, is_any_stalled=stall.is_set)
    beats = web.middleware(partial(heartbeats.send_heartbeats, probe))
    app = web.Application(middlewares=[answer_problems, beats])
    for route in (
        Route("GET", "/grows", slow, "", public=False, grows=True),
        Route("POST", "/grows", slow, "", public=False, grows=True),
        Route("GET", "/plain", slow, "", public=False),
        Route("POST", "/refuse", refuse, "", public=False, grows=True),
    ):
        app.router.add_route(route.method, route.path, Endpoint(route, {}).handle)
    async with TestServer(app) as server:
        assert server.port is not None
        yield server.port
        disk_answers.set()


@pytest.fixture
def client(port: int) -> Iterator[Client]:
    with closing(Client(url=f"http://127.0.0.1:{port}")) as opened:
        yield opened


async def ask(client: Client, path: str) -> object:
    return await asyncio.to_thread(client.request, "GET", path, timeout=SILENCE_S)


async def test_work_that_grows_outlasts_the_timeout(client: Client) -> None:
    assert await ask(client, "/grows?s=2.5") == "done"
    assert await ask(client, "/grows?s=0") == "done"


async def test_a_late_error_keeps_its_class(client: Client) -> None:
    with pytest.raises(NotFoundError, match="it is gone"):
        await ask(client, "/grows?s=0.7&fail")


async def test_other_routes_keep_their_timeout(client: Client) -> None:
    with pytest.raises(TimeoutError, match="did not answer"):
        await ask(client, "/plain?s=600")


async def test_all_routes_outlast_the_timeout_while_a_disk_stalls(
    client: Client, stall: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(heartbeats, "PATIENT_INTERVAL_S", 0)
    stall.set()
    assert await ask(client, "/plain?s=2.5") == "done"


async def test_a_hung_disk_ends_the_request(client: Client, disk_answers: threading.Event) -> None:
    disk_answers.clear()
    with pytest.raises(TimeoutError, match="disk has not answered"):
        await ask(client, "/grows?s=600")


async def test_an_event_loop_can_do_the_waiting_between_heartbeats(client: Client) -> None:
    with closing(client.request_steps("GET", "/grows?s=600", timeout=SILENCE_S)) as steps:
        waits = await asyncio.to_thread(lambda: list(itertools.islice(steps, 2)))
    assert [type(each) for each in waits] == [Wait, Wait]


async def test_the_library_of_released_clients_waits_too(
    port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(heartbeats, "INTERVAL_S_MAX", 0.2)

    def get() -> bytes:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SILENCE_S)) as old:
            old.request("GET", "/grows?s=2.5")
            return old.getresponse().read()

    assert await asyncio.to_thread(get) == b'"done"'


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ("Hostd-Heartbeat: 0.1", b"100"),
        ("User-Agent: node", b"200"),
        ("Hostd-Heartbeat: 0.1\r\nVia: 1.1 proxy", b"200"),
        ("Hostd-Heartbeat: soon", b"422"),
        ("Hostd-Heartbeat: nan", b"422"),
    ],
)
async def test_only_clients_that_understand_heartbeats_get_them(
    port: int, headers: str, status: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(heartbeats, "INTERVAL_S_MAX", 0.1)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        writer.write(f"GET /grows?s=0.2 HTTP/1.1\r\nHost: lab\r\n{headers}\r\n\r\n".encode())
        assert (await reader.readline()).split()[1] == status


async def test_a_success_may_come_before_the_end_of_the_body(client: Client) -> None:
    padding = itertools.repeat(bytes(2**18))
    assert await asyncio.to_thread(client.upload, "/grows?s=0", padding) == "done"
    assert await ask(client, "/grows?s=0") == "done"


async def test_a_refusal_ends_an_upload_of_any_size(client: Client) -> None:
    with pytest.raises(StorageFullError, match="the lab is full"):
        await asyncio.to_thread(client.upload, "/refuse", itertools.repeat(bytes(2**18)), 2**50)
