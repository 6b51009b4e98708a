"""What the relay of sandboxes sends to the site's proxy, and which addresses count as the lab's."""

import asyncio
import socket
from contextlib import asynccontextmanager
from ipaddress import IPv4Network

import pytest

from hostd.config import RuntimeConfig
from hostd.runtime.network.site_network import SiteNetwork
from hostd.sandbox.proxy_requests import ProxyRequest, pass_body
from hostd.sandbox.site_proxy import Refusal, SiteProxy


def parsed(*lines):
    return ProxyRequest.parse("\r\n".join((*lines, "", "")).encode())


@asynccontextmanager
async def stream_pair():
    ends = [await asyncio.open_connection(sock=each) for each in socket.socketpair()]
    try:
        async with asyncio.timeout(30):
            yield ends
    finally:
        for _, writer in ends:
            writer.close()
            await writer.wait_closed()


def test_a_request_gets_the_checked_host_and_the_sites_password():
    request = parsed(
        *("GET http://Far.example.?q HTTP/1.1", "Host: wiki.lab", "Accept: */*"),
        *("Proxy-Authorization: Basic b3du", "Connection: keep-alive"),
    )
    assert request.head_for(SiteProxy.parse("lab:p%40ss@proxy.lab:3128")).decode().split(
        "\r\n"
    ) == [
        *("GET http://far.example/?q HTTP/1.1", "Host: far.example", "Accept: */*"),
        *("Proxy-Authorization: Basic bGFiOnBAc3M=", "Connection: close", "", ""),
    ]


def test_a_server_behind_socks_does_not_get_the_password():
    head = parsed("GET http://far.example:81/a HTTP/1.1").head_for(
        SiteProxy.parse("socks5://a:b@p")
    )
    assert head == b"GET /a HTTP/1.1\r\nHost: far.example:81\r\nConnection: close\r\n\r\n"


@pytest.mark.parametrize(
    "lines",
    [
        ["GET /a HTTP/1.1"],
        ["GET http://far.example@wiki.lab/ HTTP/1.1"],
        ["GET http://far.example:99999/ HTTP/1.1"],
        ["CONNECT [fd00::1]:443 HTTP/1.1"],
        ["TRACE http://far.example/ HTTP/1.1"],
        ["GET http://far.example/ HTTP/1.1", "A: b\nHost: wiki.lab"],
        ["PUT http://far.example/ HTTP/1.1", "Content-Length: 1", "Content-Length: 2"],
        ["PUT http://far.example/ HTTP/1.1", "Content-Length: 1", "Transfer-Encoding: chunked"],
        ["PUT http://far.example/ HTTP/1.0", "Transfer-Encoding: chunked"],
    ],
)
def test_a_request_that_could_be_read_in_two_ways_is_refused(lines):
    with pytest.raises(Refusal):
        parsed(*lines)


@pytest.mark.parametrize(
    ("header", "body"),
    [("Content-Length: 3", b"abc"), ("Transfer-Encoding: chunked", b"3\r\nabc\r\n0\r\n\r\n")],
)
async def test_nothing_behind_a_body_is_passed_on(header, body):
    sent = asyncio.StreamReader()
    sent.feed_data(body + b"GET http://wiki.lab/ HTTP/1.1\r\n\r\n")
    async with stream_pair() as (relay, proxy):
        await pass_body(parsed("PUT http://far.example/ HTTP/1.1", header), sent, relay[1])
        relay[1].write_eof()
        assert await proxy[0].read() == body


async def test_a_tunnel_through_socks_has_the_password_and_the_name():
    async with stream_pair() as (relay, proxy):
        proxy[1].write(bytes.fromhex("0502 0100 05000001 00000000 0000") + b"data")
        await SiteProxy.parse("socks5h://lab:pw@p:1080").open_tunnel(relay, "far.example", 443)
        relay[1].write_eof()
        sent = (
            b"\x05\x02\x00\x02" + b"\x01\x03lab\x02pw" + b"\x05\x01\x00\x03\x0bfar.example\x01\xbb"
        )
        assert (await proxy[0].read(), await relay[0].readexactly(4)) == (sent, b"data")


async def test_the_labs_other_hosts_are_closed_to_sandboxes_and_opened_to_nobody():
    site = SiteNetwork(RuntimeConfig(), {})
    site.read_hosts = lambda: frozenset(("203.0.113.5",))
    assert site.have_hosts_changed
    assert await site.openings() == ()
    assert site.lab_addresses().closed == (IPv4Network("203.0.113.5"),)
