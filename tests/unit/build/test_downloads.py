"""ADD of an address, and the HTTP client below it, against servers as CDNs and stores are."""

import contextlib
import gzip
import hashlib
import os
import zlib

import pytest
from aiohttp import web

from hostd.build import http
from hostd.build.copying import RemoteSource
from hostd.build.downloads import Downloads
from hostd.build.http import HTTPClient
from hostd.build.oci import Descriptor
from hostd.build.reference import parse_reference
from hostd.build.registry import Registry
from hostd.build.site import Site
from hostd.errors import DockerfileError
from hostd.fs import CAS

pytestmark = pytest.mark.anyio
DATA = os.urandom(1000) + b"text " * 200_000
SIGNED = "/a%2Fb/%7Ec%3D.bin?Policy=x%2By%3D~&Signature=a%2Fb%3A%40&name=a%3B%20b%27c+d"
SITE = Site(opened=("127.0.0.1",))


def sha256(data):
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


@pytest.fixture
async def serve(monkeypatch):
    """Starts a server with a handler; gives its address."""
    monkeypatch.setattr(http, "FIRST_PAUSE_S", 0.001)
    async with contextlib.AsyncExitStack() as stack:

        async def start(handler):
            runner = web.ServerRunner(
                web.Server(handler, max_line_size=1 << 16), shutdown_timeout=0
            )
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            return f"http://127.0.0.1:{runner.addresses[0][1]}"

        yield start


@pytest.fixture
def add(tmp_path):
    """Downloads an address as ADD does; gives the file's name and content."""
    with contextlib.closing(CAS(tmp_path / "cas")) as cas:
        downloads = Downloads(cas)

        async def download(url, checksum="", site=SITE):
            wanted = RemoteSource(origin=url, pattern="", position=(1, 1), checksum=checksum)
            source = await downloads.source(wanted, site)
            return source.name, cas.read(source.entries[0].digest)

        yield download


def always(body=b"", status=200, **headers):
    async def handle(request):
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return web.Response(body=body, status=status, headers=named)

    return handle


def in_turn(*handlers):
    left = list(handlers)
    return lambda request: left.pop(0)(request)


def broken_off(body, **headers):
    async def handle(request):
        response = web.StreamResponse(headers={"Content-Length": str(len(body)), **headers})
        await response.prepare(request)
        await response.write(body[:500])
        request.transport.close()
        return response

    return handle


async def test_server_that_compresses_when_it_may_gives_the_file(serve, add):
    async def handle(request):
        response = web.Response(body=DATA)
        response.enable_compression()
        return response

    assert await add(f"{await serve(handle)}/f.txt") == ("f.txt", DATA)


@pytest.mark.parametrize(
    ("coding", "body"),
    [
        ("gzip", gzip.compress(DATA)),
        ("GZIP", gzip.compress(DATA[:9]) + gzip.compress(DATA[9:])),
        ("deflate", zlib.compress(DATA)),
        ("UTF-8", DATA),
    ],
    ids=["gzip", "two members", "deflate", "no coding"],
)
async def test_coding_that_was_not_asked_for_is_undone(serve, add, coding, body):
    url = await serve(always(body, Content_Encoding=coding))
    assert await add(f"{url}/f", sha256(DATA)) == ("f", DATA)


async def test_checksum_of_the_compressed_file_keeps_it_compressed(serve, add):
    packed = gzip.compress(DATA)
    url = await serve(always(packed, Content_Encoding="gzip"))
    assert await add(f"{url}/f.gz", sha256(packed)) == ("f.gz", packed)


@pytest.mark.parametrize(
    ("coding", "body", "said"),
    [
        ("br", b"x", "in br"),
        ("gzip", b"plain", "damaged"),
        ("gzip", gzip.compress(DATA)[:-9], "cut"),
    ],
    ids=["unknown", "damaged", "cut off"],
)
async def test_body_that_cannot_be_decoded_is_an_error(serve, add, coding, body, said):
    with pytest.raises(DockerfileError, match=said):
        await add(await serve(always(body, Content_Encoding=coding)))


@pytest.mark.parametrize("target", [SIGNED, f"/f?token={'x' * 20_000}"], ids=["quoted", "long"])
async def test_signed_address_is_asked_for_once_and_as_it_is_written(serve, add, target):
    asked = []

    async def store(request):
        asked.append(request.raw_path)
        return web.Response(body=DATA)

    signed = await serve(store) + target
    assert await add(f"{await serve(always(status=302, Location=signed))}/f") == ("f", DATA)
    assert (await add(signed))[1] == DATA
    assert asked == [target, target]


@pytest.mark.parametrize(
    ("path", "name"), [("", "__unnamed__"), ("/a/b/", "b"), ("/ä b?x=ö", "ä b"), ("/a%20b", "a b")]
)
async def test_name_of_the_file_is_the_last_part_of_the_path(serve, add, path, name):
    assert await add(await serve(always(b"x")) + path) == (name, b"x")


@pytest.mark.parametrize("layer_is_compressed_again", [False, True])
async def test_blob_behind_a_signed_redirect_comes_without_the_registrys_password(
    serve, layer_is_compressed_again
):
    layer, asked = gzip.compress(DATA), []

    async def store(request):
        asked.append((request.raw_path, request.headers.get("Authorization")))
        body = gzip.compress(layer) if layer_is_compressed_again else layer
        return web.Response(body=body, headers={"Content-Encoding": "gzip"})

    refusal = always(status=401, WWW_Authenticate='Basic realm="r"')
    url = await serve(in_turn(refusal, always(status=307, Location=await serve(store) + SIGNED)))
    async with HTTPClient(Site()) as client:
        registry = Registry(client, parse_reference(f"{url[7:]}/a"), ("user", "password"))
        assert await registry.small_blob(Descriptor(digest=sha256(layer), size=len(layer))) == layer
    assert asked == [(SIGNED, None)]


@pytest.mark.parametrize("no_proxy", ["HOST_AND_PORT", "a.lab, 127.0.0.0/8"])
async def test_each_address_of_a_redirect_has_its_own_proxy(serve, add, no_proxy):
    async def proxy(request):
        return web.Response(text=request.host)

    url = await serve(always(status=302, Location="http://cdn.invalid/f"))
    env = {"http_proxy": await serve(proxy), "no_proxy": no_proxy.replace("HOST_AND_PORT", url[7:])}
    assert await add(f"{url}/f", site=Site(env=env, opened=SITE.opened)) == ("f", b"cdn.invalid")


@pytest.mark.parametrize(
    ("location", "said"),
    [("http://127.0.0.2:1/", "private address"), ("ftp://a/", "not http"), ("/", "too often")],
)
async def test_redirect_that_leads_nowhere_is_an_error(serve, add, location, said):
    with pytest.raises(DockerfileError, match=said):
        await add(await serve(always(status=302, Location=location)))


def part(start, end, size=None, **headers):
    told = f"bytes {start}-{end - 1}/{size or len(DATA)}"
    return always(DATA[start:end], 206, Content_Range=told, **headers)


async def test_download_goes_on_with_the_parts_that_the_server_chooses(serve, add):
    answers = in_turn(broken_off(DATA, ETag='"1"'), part(0, 700), part(600, len(DATA), ETag='"1"'))
    assert (await add(await serve(answers)))[1] == DATA


@pytest.mark.parametrize(
    ("second", "said"),
    [
        (part(0, len(DATA), ETag='"2"'), "changed while"),
        (part(0, len(DATA), len(DATA) + 1), "changed while"),
        (always(DATA[::-1], ETag='"2"'), "changed while"),
        (part(900, len(DATA)), "goes on at byte 900"),
        (always(status=416), "answers 416"),
    ],
)
async def test_two_files_are_never_joined_into_one(serve, add, second, said):
    with pytest.raises(DockerfileError, match=said):
        await add(await serve(in_turn(broken_off(DATA, ETag='"1"'), second)))


async def test_unchanged_file_is_not_sent_again(serve, add):
    url = await serve(in_turn(always(DATA, ETag='"1"'), always(status=304)))
    assert await add(url) == await add(url)


@pytest.mark.parametrize(
    ("header", "expected_ns"),
    [("Sun, 09 Sep 2001 01:46:40 GMT", 10**18), ("yesterday", None), ("", None)],
)
async def test_the_file_has_the_time_that_the_server_states(serve, tmp_path, header, expected_ns):
    url = await serve(always(b"data", Last_Modified=header))
    with contextlib.closing(CAS(tmp_path / "cas")) as cas:
        wanted = RemoteSource(origin=url, pattern="", position=(1, 1))
        source = await Downloads(cas).source(wanted, SITE)
    assert source.entries[0].mtime_ns == expected_ns
