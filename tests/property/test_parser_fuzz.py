"""Our parsers, fed with damaged copies of good input: each reads it, or refuses it in its own way.

A few hundred seeded inputs each; ``make fuzz`` takes a new seed and 20,000, and a failure names its
input. The laws of Dockerfiles and archives have modules of their own.
"""

import asyncio
import gzip
import io
import lzma
import struct
import tarfile
from contextlib import closing, nullcontext
from functools import partial
from types import SimpleNamespace

import cbor2
import hpack
import msgspec
import pytest
import zstandard
from multidict import CIMultiDict

from hostd.api import cbor, websocket
from hostd.api.gateway.web_exchange import _small_response, small_request
from hostd.api.routes.stream import split_body, split_message
from hostd.build.dockerfile import parse
from hostd.build.unpacking import unpack
from hostd.carrier.bodies import ChunkedBody
from hostd.errors import BlobCorruptError, ConnectionError, DockerfileError, InvalidError
from hostd.fs import CAS
from hostd.fs.chunks import ChunkStore
from hostd.fs.erofs import write_index
from hostd.fs.index import IndexReader
from hostd.fs.tree import merge_layer
from hostd.fs.versions.patches import PatchStore, decode_layer
from hostd.fs.volumes import empty_volume
from hostd.runner.web import http1
from hostd.runner.web import websocket as runner_websocket
from hostd.runtime.network.cookie_filter import HTTP2Filter, _frames
from hostd.runtime.oci.linker_cache import Entry, LinkerCache
from hostd.sandbox import dns
from hostd.sandbox.proxy_requests import ProxyRequest
from hostd.sandbox.site_proxy import Refusal
from hostd.sdk.websocket import parse_head
from tests.support.damage import DEPTH, damaged, nested, outcomes
from tests.unit.api.test_stream_socket import CLOSE, CONTINUATION, PING, frame, ping

pytestmark = pytest.mark.timeout(1_800)

DOCKERFILE = b"""# syntax=docker/dockerfile:1
ARG V=3
FROM python:${V:-3} AS a
ENV A="b c" D=$V\\
  E=f
RUN --mount=type=cache,target=/c <<EOF
echo 1
EOF
COPY --from=a --chmod=755 ["a", "/b"]
EXPOSE 80/tcp
HEALTHCHECK --interval=5s CMD true
ONBUILD USER 1:2
"""


def test_dockerfile():
    def read(data):
        script = parse(data.decode(errors="replace"))
        assert parse(str(script)) == script

    assert outcomes(damaged(DOCKERFILE), read, DockerfileError) == {True, False}


@pytest.mark.parametrize("end", ["\r", "\r\n", "\r\r\n"])
def test_carriage_returns_at_the_end_of_a_line_are_no_part_of_it(end):
    assert parse(f"FROM python{end}") == parse("FROM python\n")


def archive() -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w", format=tarfile.PAX_FORMAT) as tar:
        kinds = (tarfile.DIRTYPE, tarfile.REGTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE)
        for name, kind in zip(("d", "d/f", "é" * 60, "h"), kinds, strict=True):
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname, entry.size = kind, "d/f", 3 * (kind == tarfile.REGTYPE)
            if name == "d/f":
                entry.pax_headers = {"SCHILY.xattr.user.a": "b", "mtime": "1.5", "uid": "70000"}
            tar.addfile(entry, io.BytesIO(b"abc"))
    return packed.getvalue()


@pytest.fixture
def cas(tmp_path):
    with closing(CAS(tmp_path / "cas")) as opened:
        yield opened


def index_of(data: bytes, cas: CAS) -> bytes:
    return write_index(merge_layer(empty_volume(), unpack([data], cas).tree))


def test_tar(cas):
    def read(sent):
        data = bytearray(sent)
        for at in range(0, len(data), 512):
            if data[at + 257 : at + 262] == b"ustar":  # An attacker's checksums are right.
                data[at + 148 : at + 156] = b" " * 8
                data[at + 148 : at + 156] = b"%06o\0 " % sum(data[at : at + 512])
        index_of(bytes(data), cas)

    assert outcomes(damaged(archive(), keeps_size=True), read, InvalidError) == {True, False}


def test_erofs(cas, tmp_path):
    def read(data):
        (tmp_path / "index").write_bytes(data)
        reader = IndexReader(tmp_path / "index")
        reader.validate()
        assert all(reader.resolve(path) == nid for path, nid in reader.walk())

    good = index_of(archive(), cas)
    assert outcomes(damaged(good, keeps_size=True), read, BlobCorruptError) == {True, False}


def test_patches_of_an_index(cas):
    layer = unpack([archive()], cas).tree.root
    good = PatchStore(cas, ChunkStore(cas)).encode(layer).data
    assert outcomes(damaged(good), decode_layer, BlobCorruptError) == {True, False}


@pytest.mark.parametrize("compress", [gzip.compress, lzma.compress, zstandard.compress])
def test_compressed_archives(cas, compress):
    read = partial(index_of, cas=cas)
    assert outcomes(damaged(compress(archive())), read, InvalidError) == {True, False}


def test_http_responses_of_containers():
    def read(data):
        assert 200 <= _small_response(data).status <= 999

    good = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nX-A: b\r\n\r\nhi"
    assert outcomes(damaged(good), read) == {True}


def test_http_requests_reach_the_runner_as_the_daemon_has_read_them():
    def read(data):
        target, _, value = data.translate(None, b"\r\n").partition(b"|")
        target = b"/" + target.replace(b" ", b"")
        headers = CIMultiDict({"X-A": value.decode(errors="surrogateescape")})
        sent = small_request("GET", target.decode(errors="surrogateescape"), headers, b"")
        request = http1.Request(sent)
        assert (request.target, request.header(b"x-a")) == (target, value.strip())

    assert outcomes(damaged(b"a/%C3%A9?b=c|text/plain; q=1"), read) == {True}


FRAMES = frame(ping(1)) + frame(b"ab", last=False, key=b"abcd") + frame(b"", kind=PING)
FRAMES += frame(b"c" * 130, kind=CONTINUATION) + frame(b"\3\xe8", kind=CLOSE)


class Wire:
    """As much of a transport and a StreamWriter as the WebSockets use."""

    def __getattr__(self, name):
        return lambda *_: self


async def test_websocket_of_the_daemon_however_it_is_cut():
    def messages(data, size):
        headers = {"Sec-WebSocket-Key": "k", "Upgrade": "websocket"}
        request = SimpleNamespace(headers=headers, transport=Wire())
        socket, got = websocket.ServerSocket(request, message_bytes_max=2**20), []
        socket.on_message = lambda message: got.append(bytes(message))
        while data and not socket.is_closed:
            room = socket.get_buffer(-1)
            count = min(size, len(room), len(data))
            room[:count], data = data[:count], data[count:]
            socket.buffer_updated(count)
        socket.connection_lost(None)
        return got

    def read(data):
        assert messages(data, 7) == messages(data, 4_096)

    assert messages(FRAMES, 1) == [ping(1), b"ab" + b"c" * 130]
    assert outcomes(damaged(FRAMES), read) == {True}


def test_messages_of_the_stream():
    def read(data):
        header, body = split_message(data)
        split_body(body, getattr(header, "sizes", [len(body)]))

    text = b'{"t":"call","kind":"unary","call":"fc-%s","function":"f","sizes":[1,2]}' % (b"1" * 26)
    good = struct.pack(">I", len(text)) + text + b"abc"
    assert outcomes(damaged(good), read, InvalidError, msgspec.MsgspecError) == {True, False}


async def test_websocket_of_the_runner():
    for data in damaged(FRAMES):
        reader = asyncio.StreamReader()
        reader.feed_data(data)
        reader.feed_eof()
        request = http1.Request(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        socket = runner_websocket.WebSocket(request, reader, Wire())
        socket._state = "open"
        kinds = [(await socket._receive())["type"] for _ in range(len(data) // 2 + 2)]
        assert kinds[-1] == "websocket.disconnect", data


QUESTION = b"\3www\7example\3org\0\0\1\0\1"
QUERY = b"id\1\0\0\1\0\0\0\0\0\0" + QUESTION


def test_dns_queries():
    def read(data):
        if (query := dns.Query.parse(data)) is None:
            raise InvalidError("no query")
        assert dns.Query.parse(query.answer(dns.NXDOMAIN)) == query

    assert outcomes(damaged(QUERY), read, InvalidError) == {True, False}


async def test_dns_answers(monkeypatch):
    query, codes = dns.Query.parse(QUERY), set()
    good = query.answer(dns.NOERROR, [dns.IPv4Address("192.0.2.1")] * 2)

    async def receive(_):
        return data, None

    fake = SimpleNamespace(socket=lambda *_: nullcontext(Wire()), AF_INET=0, SOCK_DGRAM=0)
    monkeypatch.setattr(dns, "socket", fake)
    monkeypatch.setattr("dns.entropy.random_16", lambda: query.id)
    monkeypatch.setattr(dns, "receive", receive)
    for data in damaged(good):  # noqa: B007 - ``receive`` reads it
        code, addresses = await dns.resolve(query.name, ["server"])
        assert len(addresses) <= dns.ADDRESSES_MAX
        codes.add(code)
    assert {dns.NOERROR, dns.SERVFAIL} <= codes


HEADERS = hpack.Encoder().encode([(":path", "/"), ("cookie", "a=b; c=d")])
CACHE = LinkerCache((Entry(name=b"liba.so", path=b"/lib/liba.so", flags=0x303),), (b"v3",))
FORMATS = {
    "request to a sandbox's proxy": (
        ProxyRequest.parse,
        b"POST http://lab.example:80/a?b=[1] HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n",
        Refusal,
    ),
    "answer to the client's WebSocket": (
        parse_head,
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket",
        ConnectionError,
    ),
    "chunked body": (
        lambda data: ChunkedBody().decode(data),
        b"2;a=b\r\nab\r\n1\r\nc\r\n0\r\nA: b\r\n\r\n",
        ValueError,
    ),
    "HTTP/2 headers": (
        lambda data: HTTP2Filter().feed(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + data),
        _frames(HEADERS, 0, 1),
        ValueError,
    ),
    "cache of the linker": (LinkerCache.parse, CACHE.encode(), ValueError),
    "CBOR": (cbor.as_json, cbor2.dumps({"a": [1, 0.5, b"b", {"c": None}]}), InvalidError),
}


@pytest.mark.parametrize("name", FORMATS)
def test_a_format_is_read_or_refused(name):
    read, good, refusal = FORMATS[name]
    assert outcomes([*damaged(good), *nested(good)], read, refusal) == {True, False}


@pytest.mark.parametrize("level", [b"\x81", b"\x9f", b"\xa1\x61a", b"\xd8\x64"])
def test_deeply_nested_cbor_is_refused(level):
    with pytest.raises(InvalidError):
        cbor.as_json(level * DEPTH + b"\0")
