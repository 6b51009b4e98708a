"""The client of the site's proxy, for the relay of sandboxes. It speaks HTTP and SOCKS 5.

aiohttp's client cannot hand over the bytes of a tunnel, and knows no SOCKS.
"""

from __future__ import annotations

import asyncio
import base64
import re
import ssl
from dataclasses import dataclass
from urllib.parse import unquote_to_bytes, urlsplit

from hostd.runtime.network.site_network import proxy_address

END_OF_HEAD = b"\r\n\r\n"
_STATUS = re.compile(rb"HTTP/1\.[01] (\d{3})")
_SOCKS, _NO_PASSWORD, _PASSWORD, _CONNECT = 5, 0, 2, 1
_IPV4, _NAME, _IPV6 = 1, 3, 4

type Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Refusal(Exception):
    """An answer that the relay gives in place of the server's. Its text has no credentials."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


def status_of(head: bytes) -> int:
    """Return the status of an answer of the proxy."""
    if (found := _STATUS.match(head)) is None:
        raise Refusal(502, "the site's proxy does not answer in HTTP")
    return int(found[1])


def refused_by_proxy(status: int) -> Refusal:
    """Return what replaces an error page of the proxy, which may repeat the request's headers."""
    if status == 407:
        return Refusal(502, "the site's proxy does not accept this host's password")
    return Refusal(status, f"the site's proxy has answered with the status {status}")


@dataclass(frozen=True, slots=True, repr=False)
class SiteProxy:
    """One proxy of the site, with its credentials."""

    scheme: str
    address: tuple[str, int]
    user: bytes
    password: bytes

    @classmethod
    def parse(cls, url: str) -> SiteProxy:
        """Read the value of a variable such as ``https_proxy``."""
        parts = urlsplit(url if "://" in url else f"http://{url}")
        user, password = (unquote_to_bytes(each or "") for each in (parts.username, parts.password))
        return cls(parts.scheme, proxy_address(url), user, password)

    @property
    def is_socks(self) -> bool:
        """Whether it only makes tunnels, and takes no request of HTTP."""
        return self.scheme.startswith("socks")

    @property
    def authorization(self) -> list[str]:
        """The header that a request to it needs, if any."""
        if self.is_socks or not (self.user or self.password):
            return []
        token = base64.b64encode(self.user + b":" + self.password).decode()
        return [f"Proxy-Authorization: Basic {token}"]

    async def connect(self, tls: ssl.SSLContext | None) -> Streams:
        """Open a connection to the proxy. The caller closes it."""
        return await asyncio.open_connection(
            *self.address, ssl=tls if self.scheme == "https" else None
        )

    async def open_tunnel(self, streams: Streams, host: str, port: int) -> None:
        """Turn a new connection into one with a server. Raises Refusal if the proxy does not."""
        if self.is_socks:
            await self._open_socks_tunnel(streams, host, port)
            return
        reader, writer = streams
        lines = [f"CONNECT {host}:{port} HTTP/1.1", f"Host: {host}:{port}", *self.authorization]
        writer.write("\r\n".join(lines).encode() + END_OF_HEAD)
        status = status_of(await reader.readuntil(END_OF_HEAD))
        if status // 100 != 2:
            raise refused_by_proxy(status)

    async def _open_socks_tunnel(self, streams: Streams, host: str, port: int) -> None:
        """Follow RFC 1928, and RFC 1929 for the password."""
        reader, writer = streams
        writer.write(bytes((_SOCKS, 2, _NO_PASSWORD, _PASSWORD)))
        version, method = await reader.readexactly(2)
        if version != _SOCKS or method not in (_NO_PASSWORD, _PASSWORD):
            raise Refusal(502, "the site's proxy does not speak SOCKS 5 as hostd does")
        if method == _PASSWORD:
            writer.write(b"\x01" + _with_length(self.user) + _with_length(self.password))
            if (await reader.readexactly(2))[1]:
                raise refused_by_proxy(407)
        target = _with_length(host.encode()) + port.to_bytes(2)
        writer.write(bytes((_SOCKS, _CONNECT, 0, _NAME)) + target)
        _, failure, _, kind = await reader.readexactly(4)
        if failure:
            raise Refusal(502, f"the site's proxy has answered with the SOCKS error {failure}")
        length = {_IPV4: 4, _IPV6: 16}.get(kind) or (await reader.readexactly(1))[0]
        await reader.readexactly(length + 2)  # The proxy's own address and port.


def _with_length(data: bytes) -> bytes:
    return bytes((len(data),)) + data
