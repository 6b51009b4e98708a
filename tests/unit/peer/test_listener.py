"""What strangers may hold of a port. The listener's own clock is moved, so no test waits for it."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import AsyncExitStack, closing, suppress

import pytest
from aiohttp import web

from hostd.peer import listener
from hostd.peer.listener import Listener, welcome
from hostd.peer.pace import Pace, source_of

HALF = b"GET / HTTP/1.1\r\nHo"


def head(path: str, length: int = 0) -> bytes:
    return f"POST {path} HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n\r\n".encode()


class Port:
    def __init__(self, stack: AsyncExitStack) -> None:
        self.stack, self.begun, self.go_on = stack, asyncio.Queue(), asyncio.Event()
        self.server = web.Server(self.answer, handler_cancellation=True, access_log=None)
        self.listener = Listener(self.server, None)

    async def answer(self, request: web.BaseRequest) -> web.Response:
        if request.path != "/":
            welcome(request, is_signed_in=request.path != "/app")
        self.begun.put_nowait(None)
        size = len(await request.read())
        if request.path == "/wait":
            await self.go_on.wait()
        return web.Response(text=f"got {size}\n")

    async def dial(self, data: bytes, source: str = "127.0.0.1"):
        reader, writer = await asyncio.open_connection(
            *self.listener.addresses[0], local_addr=(source, 0)
        )
        self.stack.enter_context(closing(writer))
        writer.write(data)
        return reader, writer

    async def until(self, condition) -> None:
        async with asyncio.timeout(30):
            while not condition():  # noqa: ASYNC110
                await asyncio.sleep(0.005)

    def is_late(self, after_s: float) -> bool:
        (visit,) = self.listener._visits
        return visit.is_late(visit.since_s + after_s)


@pytest.fixture
async def port(monkeypatch):
    monkeypatch.setattr(listener, "SWEEP_S", 3_600)
    async with AsyncExitStack() as stack:
        made = Port(stack)
        await made.listener.start("127.0.0.1:0")
        yield made
        await made.listener.close()
    await made.server.shutdown(1)


async def rest(reader: asyncio.StreamReader) -> bytes:
    with suppress(ConnectionResetError):
        return await asyncio.wait_for(reader.read(), 30)
    return b""


async def answered(reader: asyncio.StreamReader) -> bytes:
    await asyncio.wait_for(reader.readuntil(b"got "), 30)
    return await reader.readline()


@pytest.mark.parametrize("sent", [b"", HALF, head("/", 100) + b"x", head("/user") + HALF])
async def test_a_request_that_does_not_end_is_dropped(port, monkeypatch, sent):
    for name in ("REQUEST_S", "SWEEP_S"):
        monkeypatch.setattr(listener, name, 0.01)
    reader, writer = await port.dial(sent)
    if sent.startswith(head("/user")):
        with suppress(asyncio.IncompleteReadError, ConnectionResetError):
            await answered(reader)
            writer.write(b"s")
    port.listener._timer.cancel()
    port.listener._sweep()
    assert await rest(reader) == b""
    await port.until(lambda: not port.listener._visits)
    assert port.listener._used == 0


@pytest.mark.parametrize(
    ("sent", "in_time_s", "late_s"),
    [
        (head("/", 10**6) + bytes(10_000), 30, 50),
        (head("/app", 10**6), 20, 100),
        (head("/user", 10**6), 3_000, 4_000),
        (head("/"), 30, 100),
        (head("/user"), 3_000, 4_000),
    ],
    ids=["stranger's body", "upload to an app", "upload", "idle stranger", "idle user"],
)
async def test_who_has_how_much_time(port, sent, in_time_s, late_s):
    reader, _ = await port.dial(sent)
    await port.begun.get()
    if b"Length: 0" in sent:
        await answered(reader)
        await port.until(lambda: not next(iter(port.listener._visits)).is_busy)
    assert [port.is_late(in_time_s), port.is_late(late_s)] == [False, True]


async def test_an_upload_to_an_app_must_keep_a_pace(port):
    await port.dial(head("/app", 10**6))
    await port.begun.get()
    (visit,) = port.listener._visits
    visit._moved_s += 100  # A byte has just come.
    assert port.is_late(100)
    visit._body_bytes += 50_000
    assert not port.is_late(100)


async def test_a_handler_may_take_its_time(port):
    reader, _ = await port.dial(head("/wait"))
    await port.begun.get()
    assert not port.is_late(10**6)
    port.go_on.set()
    assert await answered(reader) == b"0\n"


async def test_a_head_has_a_size_and_a_body_is_no_part_of_it(port):
    reader, _ = await port.dial(head("/user", 500_000) + bytes(500_000))
    assert await answered(reader) == b"500000\n"
    lines = b"".join(b"X-%d: %s\r\n" % (n, b"x" * 8_000) for n in range(10))
    reader, _ = await port.dial(b"\r\n\r\nGET / HTTP/1.1\r\n" + lines)
    assert (await rest(reader))[:12] in (b"HTTP/1.1 431", b"")


async def test_a_crowd_makes_room_for_others_and_never_ends_a_users_request(port, monkeypatch):
    monkeypatch.setattr(listener, "BUDGET_BYTES", 5 * listener.PLAIN_BYTES + 1_000)
    monkeypatch.setattr(listener, "GRACE_S", 3_600)
    monkeypatch.setattr(listener, "REQUEST_S", 3_600)
    user, _ = await port.dial(head("/wait"))
    await port.begun.get()
    crowd = [await port.dial(HALF) for _ in range(8)]
    await port.until(lambda: len(port.listener._visits) == 9 and len(port.listener._waiting) == 3)
    other, _ = await port.dial(head("/user"), "127.0.0.2")
    assert await answered(other) == b"0\n"
    assert await rest(crowd[0][0]) == b""
    port.go_on.set()
    assert await answered(user) == b"0\n"
    for reader, writer in crowd[1:]:  # The rest of the crowd is served in turn.
        writer.write(b"st: h\r\nConnection: close\r\n\r\n")
        assert await answered(reader) == b"0\n"


@pytest.mark.parametrize(
    "limits",
    [
        {"HANDSHAKE_S": 3_600},
        {"HANDSHAKE_S": 0, "STALLED_S": -1, "STALLED_HANDSHAKE_S": 3_600},
    ],
    ids=["many", "stalled"],
)
async def test_the_handshakes_of_a_crowd_wait_and_those_of_others_do_not(port, monkeypatch, limits):
    for name, value in {"CROWD": 2, **limits}.items():
        monkeypatch.setattr(listener, name, value)
    port.listener._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    strangers, record_begun = port.listener._strangers, b"\x16"
    for _ in range(4):
        await port.dial(record_begun)
    await port.until(lambda: "127.0.0.1" in port.listener._turns)
    await port.dial(record_begun, "127.0.0.2")
    await port.until(lambda: "127.0.0.2" in strangers)
    assert (len(strangers["127.0.0.1"]), len(port.listener._waiting)) == (2, 2)


async def test_a_crowd_that_was_only_slow_gets_its_handshakes_again(port, monkeypatch):
    for name, value in {"CROWD": 2, "STALLED_S": -1}.items():
        monkeypatch.setattr(listener, name, value)
    crowd = [await port.dial(head("/user")[:-2]) for _ in range(2)]
    await port.until(lambda: len(port.listener._strangers.get("127.0.0.1", ())) == 2)
    port.listener._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    turns = port.listener._turns["127.0.0.1"] = listener._Turns()
    assert port.listener._pause_s("127.0.0.1", turns) == listener.STALLED_HANDSHAKE_S
    for reader, writer in crowd:
        writer.write(b"\r\n")
        assert await answered(reader) == b"0\n"
    assert port.listener._pause_s("127.0.0.1", turns) == 0


async def test_connections_are_counted(port):
    port.listener._most = 3
    first, _ = await port.dial(HALF)
    await port.until(lambda: port.listener._used)
    for _ in range(3):
        await port.dial(head("/wait"))
        await port.begun.get()
    assert await rest(first) == b""
    assert await rest((await port.dial(head("/user")))[0]) == b""


async def test_only_strangers_are_slowed(port, monkeypatch):
    monkeypatch.setattr(listener, "SLOWED_S", 3_600)
    port.listener._pace = Pace(per_s=1e-6, at_once=1)
    assert await answered((await port.dial(head("/")))[0]) == b"0\n"
    slowed, _ = await port.dial(head("/"))
    for _ in range(3):
        assert await answered((await port.dial(head("/user")))[0]) == b"0\n"
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(slowed.read(1), 0.05)


def test_a_rate_has_a_burst_and_recovers():
    pace = Pace(per_s=2, at_once=3)
    assert [pace.allows("a", 0) for _ in range(4)] == [True, True, True, False]
    assert pace.allows("b", 0)
    assert [pace.allows("a", 0.5), pace.allows("a", 0.5)] == [True, False]


def test_an_ipv6_network_is_one_client():
    assert source_of("2001:db8::1") == source_of("2001:db8::2%eth0") != source_of("2001:db8:1::1")
    assert source_of("::ffff:192.0.2.1") == source_of("192.0.2.1")
