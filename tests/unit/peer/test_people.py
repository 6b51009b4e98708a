"""What clients on other machines see of a host: its certificate, and who accepts it."""

from __future__ import annotations

import asyncio
import select
import socket
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
from aiohttp import web

from hostd.clock import SystemClock
from hostd.config import APIConfig, Config
from hostd.errors import ConfigError, ConnectionError, InvalidError
from hostd.peer.people import PeopleTLS
from hostd.peer.trust import Trust, make_ca, name_in_certificate, new_key, sign_server
from hostd.sdk.client import Client
from hostd.sdk.interrupting import in_steps
from hostd.sdk.tls import TLS
from tests.unit.peer.hosts_on_loopback import NOW, trusts
from tests.unit.peer.one_host import Host

BEYOND = "0.0.0.0:0"


@asynccontextmanager
async def serving(tls: PeopleTLS, release: asyncio.Event | None = None) -> AsyncIterator[str]:
    """A server like the API's; its address."""

    async def answer(request: web.BaseRequest) -> web.Response:
        is_ca = request.path == "/ca.crt"
        if request.path == "/late":
            await release.wait()
        return web.Response(text=tls.ca_certificate if is_ca else '"hello"')

    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=await tls.context(BEYOND)).start()
    try:
        yield f"https://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


async def ask(url: str, ca: str | None) -> object:
    with closing(Client(url=url, ca=ca)) as client:
        return await asyncio.to_thread(client.request, "GET", "/")


async def test_session_tickets_do_not_take_a_thread_from_a_waiting_request(host: Host) -> None:
    tls, release = PeopleTLS(host.config, host.cluster, SystemClock()), asyncio.Event()
    async with serving(tls, release) as url:
        with closing(Client(url=url, ca=tls.ca_fingerprint)) as client:
            steps = client.request_steps("GET", "/late")
            wait = await asyncio.to_thread(next, steps)
            assert (await asyncio.to_thread(select.select, [wait.sock], [], [], 30))[0]
            assert not wait.is_over()
            release.set()
            assert (await in_steps(steps)).result == b'"hello"'


async def test_the_clusters_ca_is_known_by_its_fingerprint_or_as_a_file(host: Host) -> None:
    tls = PeopleTLS(host.config, host.cluster, SystemClock())
    assert await tls.context("127.0.0.1:7900") is None
    assert host.cluster.trust is None, "nobody needed a CA"
    async with serving(tls) as url:
        assert await ask(url, tls.ca_fingerprint) == "hello"
        assert await ask(url, str(host.config.data_dir / "pki/ca.crt")) == "hello"
        with pytest.raises(ConnectionError, match="HOSTD_CA wants another"):
            await ask(url, "sha256:" + "0" * 64)
        with pytest.raises(ConnectionError, match="certificate verify failed"):
            await ask(url, None)
        with pytest.raises(InvalidError, match="no file of certificates"):
            await ask(url, "/nowhere")


async def test_the_certificate_of_the_site_is_used_and_its_renewal_noticed(
    host: Host, tmp_path: Path
) -> None:
    site = trusts(tmp_path / "site", 1)[0]
    chain, key = tmp_path / "chain.pem", tmp_path / "key.pem"

    def renew(by: Trust) -> None:
        texts = by.certificate_for_people(["127.0.0.1"], NOW)
        for path, text in zip((chain, key), texts, strict=True):
            path.write_text(text)

    renew(site)
    api = APIConfig(certificate=str(chain), key=str(key))
    tls = PeopleTLS(Config(data_dir=tmp_path, api=api), host.cluster, SystemClock())
    async with serving(tls) as url:
        assert await ask(url, str(tmp_path / "site/0/ca.crt")) == "hello"
        other = trusts(tmp_path / "other", 1)[0]
        renew(other)
        await tls.look()
        assert await ask(url, str(tmp_path / "other/0/ca.crt")) == "hello"
        chain.write_text("no certificate")
        with pytest.raises(ConfigError, match=r"api\.certificate"):
            await tls.look()
        assert await ask(url, str(tmp_path / "other/0/ca.crt")) == "hello"


async def test_threads_may_write_while_one_reads(host: Host) -> None:
    """Answers come while requests are still sent, as on the stream of calls."""

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65_536):
            writer.write(data)
            await writer.drain()
        writer.close()

    tls = PeopleTLS(host.config, host.cluster, SystemClock())
    server = await asyncio.start_server(echo, "127.0.0.1", 0, ssl=await tls.context(BEYOND))
    address = server.sockets[0].getsockname()
    ca = str(host.config.data_dir / "pki/ca.crt")

    def talk() -> int:
        with TLS(ca).connect(address, 10) as sock:
            writers = [
                threading.Thread(target=sock.sendall, args=(bytes([number]) * 1_000_000,))
                for number in range(3)
            ]
            for writer in writers:
                writer.start()
            buffer = memoryview(bytearray(3_000_000))
            got = 0
            while got < len(buffer) and (count := sock.recv_into(buffer[got:])):
                got += count
            for writer in writers:
                writer.join()
            assert sorted({*buffer}) == [0, 1, 2]
            return got

    assert await asyncio.to_thread(talk) == 3_000_000
    server.close()


async def test_addresses_say_how_to_speak_and_use_the_name_that_the_client_did(host: Host) -> None:
    tls = PeopleTLS(host.config, host.cluster, SystemClock())
    await tls.context(BEYOND)
    assert tls.url_at("127.0.0.1:7900") == "http://127.0.0.1:7900"
    assert tls.url_at("10.0.0.1:7900") == "https://10.0.0.1:7900"
    name = socket.getfqdn()
    if name != "localhost":
        assert tls.url_at("0.0.0.0:7902", tls.name_for(name)) == f"https://{name}:7902"
    own = host.cluster.name_for_people
    assert [tls.name_for(each) for each in ("", "localhost", "uncertified.example")] == [own] * 3


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (["gpu1", "gpu1.lab.example", "gpu2.lab.example"], "gpu1.lab.example"),
        (["*.lab.example"], "gpu1.lab.example"),
        (["hostd.lab.example"], "hostd.lab.example"),
        (["a.example", "b.example"], "gpu1"),
    ],
)
def test_the_sites_certificate_gives_the_name(tmp_path, names, expected):
    signed = sign_server(*make_ca("site", NOW), new_key().public_key(), names, NOW)
    (tmp_path / "site.crt").write_text(signed)
    assert name_in_certificate(tmp_path / "site.crt", "gpu1") == expected
