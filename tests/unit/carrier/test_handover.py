"""A real carrier behind a real listener, with and without TLS.

The gateway's loop runs in a thread, so that a test can stop it and see what still gets through.
"""

import asyncio
import datetime
import http.client
import io
import os
import queue
import signal
import socket
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from types import SimpleNamespace

import aiohttp
import psutil
import pytest
import uvloop
from aiohttp import web

from hostd.agent.functions.web_hub import FarConnection
from hostd.api.gateway.model_tokens import TokenCount
from hostd.api.gateway.web_exchange import ContainerConnector
from hostd.carrier import client as carrier_client
from hostd.carrier.client import Carrier, Identity
from hostd.carrier.tls import context_of
from hostd.peer import listener
from hostd.peer.listener import Listener, stall_limit_of, welcome
from hostd.peer.secured import Securing
from hostd.peer.trust import Trust
from hostd.proxy import Passage, Upstream, cut_off, end_to_end, new_session
from tests.cluster.lab import wait_for

LIMIT_S = 60
CHUNKED = b"Transfer-Encoding: chunked\r\n"
TOKEN = b'data: {"choices":[{"text":"a"}]}\n\n'
USAGE = b'data: {"choices":[],"usage":{"prompt_tokens":7,"completion_tokens":40}}\n'
CUT = (http.client.IncompleteRead, ConnectionError, ssl.SSLError)


class Gateway:
    """Passes each request to a socket of the test, which plays the container."""

    def __init__(self, pem, ca):
        self.pem, self.ca = pem, ca
        self.carrier, self.stack = Carrier(), ExitStack()
        self.visits = queue.Queue()
        self.loop = uvloop.new_event_loop()

    def call(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(LIMIT_S)

    async def start(self):
        self.connector = ContainerConnector(self.carrier)
        self.session = new_session(self.connector)
        self.server = web.Server(self.answer, handler_cancellation=True, access_log=None)
        self.listener = Listener(
            self.server,
            self.pem and context_of(self.pem),
            Securing(self.carrier, lambda: Identity("web", {"": self.pem})),
        )
        await self.listener.start("127.0.0.1:0")
        assert await self.carrier.wait_ready() or await self.carrier.wait_ready()

    async def close(self):
        await self.listener.close()
        await self.server.shutdown(0.1)
        await self.session.close()
        await self.carrier.close()

    async def answer(self, request):
        welcome(request, is_signed_in=False)
        if request.path == "/echo":
            return await echo(request)
        ours, engine = socket.socketpair()
        if request.path == "/far":
            ours = FarConnection(fileno=ours.detach())
        engine.settimeout(LIMIT_S)
        tokens = TokenCount(hides_usage=True) if request.path == "/model" else None
        visit = SimpleNamespace(request=request, engine=engine, tokens=tokens, error=None)
        visit.over, visit.connection = threading.Event(), ours
        self.visits.put(visit)
        self.connector.add("engine", ours)
        try:
            async with await Upstream(self.session, "engine").send("GET", "/", {}) as answer:
                response = web.StreamResponse(headers=end_to_end(answer.headers))
                await response.prepare(request)
                stall_s = stall_limit_of(request)
                await Passage(request, answer, response, through=tokens, stall_s=stall_s).run()
        except (aiohttp.ClientError, OSError) as error:
            visit.error = error
            cut_off(request)
        finally:
            visit.over.set()
        return response

    def connect(self):
        address = self.listener.addresses[0]
        if self.pem:
            context = ssl.create_default_context(cadata=self.ca)
            link = http.client.HTTPSConnection(*address, timeout=LIMIT_S, context=context)
        else:
            link = http.client.HTTPConnection(*address, timeout=LIMIT_S)
        link.connect()
        link.auto_open = False
        return self.stack.enter_context(closing(link))

    def begin(self, framing=CHUNKED, path="/", link=None, *, moves=True):
        """Return an answer of which two tokens have arrived, so that it has moved."""
        link = link or self.connect()
        link.request("GET", path)
        visit = self.visits.get(timeout=LIMIT_S)
        self.stack.enter_context(visit.engine)
        visit.engine.recv(65_536)
        visit.engine.sendall(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n%b\r\n" % framing)
        visit.link, visit.response = link, self.stack.enter_context(link.getresponse())
        visit.send = lambda data: visit.engine.sendall(
            b"%x\r\n%b\r\n" % (len(data), data) if framing == CHUNKED else data
        )
        for _ in range(2):
            pass_token(visit)
        if moves:
            wait_for("the handover", lambda: self.process.streams)
        return visit

    @property
    def process(self):
        return self.carrier._process

    @contextmanager
    def stopped(self):
        has_stopped, go_on = threading.Event(), threading.Event()
        self.loop.call_soon_threadsafe(lambda: (has_stopped.set(), go_on.wait(2 * LIMIT_S)))
        assert has_stopped.wait(LIMIT_S)
        try:
            yield
        finally:
            go_on.set()


async def echo(request):
    if request.method == "POST":
        return web.Response(body=await request.content.read())
    conversation = web.WebSocketResponse(max_msg_size=0)
    await conversation.prepare(request)
    await conversation.send_bytes(await conversation.receive_bytes())
    await conversation.close(code=4001)
    return conversation


def pass_token(visit):
    visit.send(TOKEN)
    assert visit.response.read(len(TOKEN)) == TOKEN


def has_closed(engine):
    with suppress(ConnectionResetError):
        return engine.recv(1) == b""
    return True


@pytest.fixture(scope="module")
def trust(tmp_path_factory):
    now = datetime.datetime.now(datetime.UTC)
    return Trust.found(tmp_path_factory.mktemp("pki"), "lab", "h-gateway", now)


def certificate(trust):
    now = datetime.datetime.now(datetime.UTC)
    return "".join(trust.certificate_for_people(["127.0.0.1"], now)).encode()


@pytest.fixture(params=["plain", "tls"])
def gateway(request, trust):
    made = Gateway(certificate(trust) if request.param == "tls" else None, trust.ca_certificate)
    thread = threading.Thread(target=made.loop.run_forever)
    thread.start()
    try:
        with made.stack:
            made.call(made.start())
            yield made
    finally:
        made.call(made.close())
        made.call(made.loop.shutdown_default_executor())
        made.loop.call_soon_threadsafe(made.loop.stop)
        thread.join()
        made.loop.close()
    assert made.process.child.returncode is not None


def test_tokens_pass_while_the_loop_stands_still_and_the_connection_is_kept(gateway):
    link = gateway.connect()
    for _ in range(2):
        visit = gateway.begin(link=link)
        assert (visit.request.remote, visit.request.secure) == ("127.0.0.1", bool(gateway.pem))
        with gateway.stopped():
            for _ in range(20):
                pass_token(visit)
        visit.send(b"")
        assert visit.response.read() == b""


@pytest.mark.parametrize("framing", ["chunks", "length", "close"])
def test_a_large_body_arrives_whole_and_a_slow_client_pauses_its_server(gateway, framing):
    content = os.urandom(2**20) * 24
    length = b"Content-Length: %d\r\n" % (len(content) + 2 * len(TOKEN))
    visit = gateway.begin({"chunks": CHUNKED, "length": length, "close": b""}[framing])

    def produce():
        visit.send(content)
        with suppress(BrokenPipeError):
            visit.send(b"")
        visit.engine.close()

    with ThreadPoolExecutor() as pool:
        producing = pool.submit(produce)
        first = visit.response.read(2**20)
        with pytest.raises(TimeoutError):
            producing.result(0.3)
        assert first + visit.response.read() == content
        producing.result()
    pass_token(gateway.begin(link=visit.link))


def test_an_answer_that_comes_faster_than_its_client_reads_moves_without_loss(gateway):
    content, link = os.urandom(2**20) * 32, gateway.connect()
    link.request("GET", "/")
    visit = gateway.visits.get(timeout=LIMIT_S)
    chunks = (content[at : at + 100_003] for at in range(0, len(content), 100_003))
    wire = b"".join(b"%x\r\n%b\r\n" % (len(each), each) for each in (*chunks, b""))
    with visit.engine, ThreadPoolExecutor() as pool:
        visit.engine.recv(65_536)
        pool.submit(visit.engine.sendall, b"HTTP/1.1 200 OK\r\n%b\r\n%b" % (CHUNKED, wire))
        with link.getresponse() as response:
            first = response.read(len(content) // 2)
            assert gateway.process.streams
            assert first + response.read() == content


def test_usage_is_exact_and_stays_hidden(gateway):
    visit = gateway.begin(path="/model")
    for piece in (TOKEN, USAGE[:30], USAGE[30:], b"data: [DONE]", b""):
        visit.send(piece)
    assert visit.response.read() == TOKEN + b"data: [DONE]"
    assert visit.tokens.counts() == (7, 40)


@pytest.mark.parametrize("end", ["client leaves", "access ends", "carrier dies", "daemon stops"])
def test_an_early_end_reaches_both_sides_and_keeps_the_count(gateway, end):
    visit = gateway.begin(path="/model")
    for _ in range(3):
        pass_token(visit)
    if end == "client leaves":
        visit.response.close()
        visit.link.close()
    elif end == "access ends":
        gateway.loop.call_soon_threadsafe(visit.request.transport.abort)
    elif end == "carrier dies":
        gateway.process.child.kill()
    else:
        gateway.call(gateway.carrier.close())
    assert has_closed(visit.engine)
    if end != "client leaves":
        with pytest.raises(CUT):
            visit.response.read()
    assert visit.over.wait(LIMIT_S)
    assert visit.tokens.counts() == (0, 5)


@pytest.mark.parametrize("last", [b"", b"5\r\nab", b"no size\r\n"])
def test_a_server_that_breaks_off_is_told_from_a_whole_answer(gateway, last):
    visit = gateway.begin()
    visit.engine.sendall(last)
    visit.engine.close()
    with pytest.raises(CUT):
        visit.response.read()
    assert isinstance(visit.error, aiohttp.ClientPayloadError)


@pytest.mark.parametrize("moves", [True, False])
@pytest.mark.parametrize("has_ended", [True, False])
def test_an_unframed_answer_is_whole_only_if_its_host_says_so(
    gateway, monkeypatch, moves, has_ended
):
    link = gateway.connect()
    monkeypatch.setattr(gateway.carrier, "wake", lambda: moves)
    visit = gateway.begin(b"", "/far", link, moves=moves)
    visit.connection.has_ended = has_ended
    visit.engine.close()
    if has_ended:
        assert visit.response.read() == b""
    else:
        with pytest.raises(CUT):
            visit.response.read()


def test_a_client_that_takes_nothing_is_given_up(gateway, monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "stall_limit_of", lambda _: 0.2)
    visit = gateway.begin()
    with pytest.raises(ConnectionError):
        visit.send(bytes(64 * 2**20))
    assert visit.over.wait(LIMIT_S)
    assert isinstance(visit.error, ConnectionResetError)


def test_a_carrier_that_hangs_is_replaced(gateway, monkeypatch):
    visit, hung = gateway.begin(), gateway.process.child
    with monkeypatch.context() as patch:
        patch.setattr(carrier_client, "SILENT_LOOKS", 1)
        hung.send_signal(signal.SIGSTOP)
        with pytest.raises(CUT):
            visit.response.read()
    gateway.carrier._next_start_s = 0.0
    wait_for("the next carrier", lambda: gateway.call(gateway.carrier.wait_ready()))
    pass_token(gateway.begin())
    assert hung.wait(LIMIT_S) == -signal.SIGKILL


@pytest.mark.parametrize("fault", ["no program", "no interpreter"])
def test_the_daemon_carries_answers_itself_while_no_carrier_starts(gateway, monkeypatch, fault):
    if fault == "no program":
        monkeypatch.setattr(carrier_client, "PROGRAM", "hostd.carrier.missing")
    else:
        monkeypatch.setattr(sys, "executable", "/missing")
    gateway.process.child.kill()
    wait_for("its end", lambda: not gateway.process.is_ready)
    gateway.carrier._next_start_s = 0.0
    visit = gateway.begin(path="/model", moves=False)
    for _ in range(8):
        pass_token(visit)
    visit.send(b"")
    assert visit.response.read() == b""
    assert visit.tokens.counts() == (0, 10)


def test_a_carrier_without_free_descriptors_leaves_an_answer_to_the_daemon(gateway):
    link = gateway.connect()
    psutil.Process(gateway.process.child.pid).rlimit(psutil.RLIMIT_NOFILE, (3, 3))
    visit = gateway.begin(link=link, moves=False)
    for _ in range(8):
        pass_token(visit)
    visit.send(b"")
    assert visit.response.read() == b""


def test_many_streams_at_once_leave_nothing_open(gateway):
    carrier = psutil.Process(gateway.process.child.pid)
    before = carrier.num_fds()
    visits = [gateway.begin(path="/model") for _ in range(40)]
    for number, visit in enumerate(visits):
        visit.send(TOKEN * number or b"\n")
        visit.send(b"")
    for number, visit in enumerate(visits):
        assert visit.response.read().count(TOKEN) == number
        assert visit.tokens.output_tokens == number + 2
        visit.link.close()
    wait_for("closed sockets", lambda: carrier.num_fds() <= before + 1)  # One is libuv's spare.
    wait_for("free slots", lambda: len(gateway.process.free_slots) == carrier_client.SLOTS)


@pytest.mark.parametrize("gateway", ["tls"], indirect=True)
def test_a_renewed_certificate_is_shown_to_the_next_client(gateway, trust):
    first = gateway.connect().sock.getpeercert()["serialNumber"]
    gateway.pem = certificate(trust)
    assert gateway.connect().sock.getpeercert()["serialNumber"] != first


@pytest.mark.parametrize("gateway", ["tls"], indirect=True)
@pytest.mark.parametrize("sent", [b"\x16\x03", b"GET / HTTP/1.1\r\n\r\n"], ids=["half", "no tls"])
def test_a_handshake_that_fails_or_never_ends_is_dropped(gateway, monkeypatch, sent):
    monkeypatch.setattr(listener, "REQUEST_S", 0.1)
    with socket.create_connection(gateway.listener.addresses[0], LIMIT_S // 2) as stranger:
        stranger.sendall(sent)
        with suppress(ConnectionResetError):
            while stranger.recv(100):
                pass
    wait_for("an empty listener", lambda: not gateway.listener._visits)
    assert gateway.process.is_ready


@pytest.mark.parametrize("gateway", ["tls"], indirect=True)
def test_uploads_and_websockets_pass_the_carrier_s_tls_whole(gateway):
    content = os.urandom(2**20) * 8
    url = f"https://127.0.0.1:{gateway.listener.addresses[0][1]}/echo"

    async def ask():
        connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cadata=gateway.ca))
        async with aiohttp.ClientSession(connector=connector) as session:
            # The daemon's side closes while the carrier still has the end of this answer.
            closing_at_once = {"Connection": "close"}
            async with session.post(
                url, data=io.BytesIO(content), headers=closing_at_once
            ) as answer:
                assert await answer.read() == content
            async with session.ws_connect(url, max_msg_size=0) as conversation:
                await conversation.send_bytes(content)
                assert await conversation.receive_bytes() == content
                assert (await conversation.receive()).data == 4001

    gateway.call(ask())


@pytest.mark.parametrize("gateway", ["tls"], indirect=True)
def test_clients_that_wait_for_the_carrier_s_start_do_not_count_as_stalled(gateway, monkeypatch):
    has_started, waiting = asyncio.Event(), []

    async def start_slowly():
        waiting.append(None)
        await has_started.wait()

    monkeypatch.setattr(gateway.carrier, "wait_ready", start_slowly)
    with ThreadPoolExecutor() as pool:
        connecting = pool.submit(gateway.connect)
        wait_for("the client", lambda: waiting)
        strangers = list(gateway.listener._strangers)
        gateway.loop.call_soon_threadsafe(has_started.set)
        pass_token(gateway.begin(link=connecting.result()))
    assert strangers == []
