"""Reads a sandbox's request to a proxy, and writes it anew.

Only one plain spelling is accepted, so that the proxy cannot find another destination or another
end of the body in a request than the relay has. aiohttp's server has no interface for tunnels.
"""

from __future__ import annotations

import asyncio
import re
from dataclasses import dataclass
from typing import Final

from hostd.sandbox.site_proxy import END_OF_HEAD, Refusal, SiteProxy

PIECE_BYTES: Final = 256 * 1024
_HOST: Final = r"(?P<host>[\w-]{1,63}(?:\.[\w-]{1,63})*)\.?"
_TUNNEL: Final = re.compile(rf"CONNECT {_HOST}:(?P<port>\d{{1,5}}) HTTP/1\.[01]", re.ASCII)
_REQUEST: Final = re.compile(
    rf"(?P<method>[A-Z-]+) (?P<scheme>https?|ftp)://{_HOST}(?::(?P<port>\d{{1,5}}))?"
    r"(?P<path>[/?][!-~\x80-\xff]*)? (?P<version>HTTP/1\.[01])",
    re.ASCII,
)
_HEADER: Final = re.compile(r"([\w!#$%&'*+.^`|~-]+):([\t -~\x80-\xff]*)", re.ASCII)
_CHUNK_SIZE: Final = re.compile(rb"([0-9a-fA-F]{1,15})(;[ -~]*)?\r\n")
_PORTS: Final = {"http": 80, "https": 443, "ftp": 21}
_REPLACED: Final = frozenset(
    ("host", "connection", "keep-alive", "upgrade", "content-length", "transfer-encoding")
)
_REFUSED_METHODS: Final = ("TRACE", "TRACK", "CONNECT")
"""A proxy answers the first two with the request itself, in which its password stands."""
_NAME_LENGTH_MAX, _PORT_MAX = 253, 65_535


@dataclass(frozen=True, slots=True)
class ProxyRequest:
    """The head of a request."""

    method: str
    scheme: str
    host: str
    """A name in lower case, or an IPv4 address."""
    port: int
    path: str = ""
    version: str = ""
    headers: tuple[str, ...] = ()
    """The lines that are passed on as they came."""
    length: int | None = None
    is_chunked: bool = False

    @classmethod
    def parse(cls, head: bytes) -> ProxyRequest:
        """Read a head up to its empty line. Raises Refusal."""
        first, *lines = head.removesuffix(END_OF_HEAD).decode("latin-1").split("\r\n")
        found = _TUNNEL.fullmatch(first) or _REQUEST.fullmatch(first)
        if found is None:
            raise Refusal(400, "this is no request to a proxy for a name or an IPv4 address")
        host = found["host"].lower()
        port = int(found["port"] or _PORTS[found["scheme"]])
        if len(host) > _NAME_LENGTH_MAX or port > _PORT_MAX:
            raise Refusal(400, "the request's host or port does not exist")
        if found.re is _TUNNEL:
            return cls("CONNECT", "https", host, port)
        if found["method"] in _REFUSED_METHODS:
            raise Refusal(405, f"a sandbox cannot send this {found['method']} through the proxy")
        headers = [_header(line) for line in lines]
        lengths = {value for name, value in headers if name == "content-length"}
        codings = [value.lower() for name, value in headers if name == "transfer-encoding"]
        is_plain = all(re.fullmatch(r"[0-9]{1,18}", each) for each in lengths)
        is_chunked = codings == ["chunked"] and found["version"] == "HTTP/1.1"
        if len(lengths) + len(codings) > 1 or not is_plain or (codings and not is_chunked):
            raise Refusal(400, "the length of the request's body is not clear")
        kept = tuple(
            line
            for line, (name, _) in zip(lines, headers, strict=True)
            if name not in _REPLACED and not name.startswith("proxy-")
        )
        path = "/" + (found["path"] or "").removeprefix("/")
        length = int(lengths.pop()) if lengths else None
        method, scheme, version = found["method"], found["scheme"], found["version"]
        return cls(method, scheme, host, port, path, version, kept, length, is_chunked)

    @property
    def is_tunnel(self) -> bool:
        """Whether it asks for a connection to the server."""
        return self.method == "CONNECT"

    def head_for(self, proxy: SiteProxy) -> bytes:
        """Return the head for the proxy, or for the server behind a tunnel of SOCKS."""
        authority = self.host if self.port == _PORTS[self.scheme] else f"{self.host}:{self.port}"
        origin = "" if proxy.is_socks else f"{self.scheme}://{authority}"
        lines = [f"{self.method} {origin}{self.path} {self.version}", f"Host: {authority}"]
        lines += [*self.headers, *proxy.authorization, "Connection: close"]
        if self.is_chunked:
            lines.append("Transfer-Encoding: chunked")
        elif self.length is not None:
            lines.append(f"Content-Length: {self.length}")
        return "\r\n".join(lines).encode("latin-1") + END_OF_HEAD


def _header(line: str) -> tuple[str, str]:
    if (found := _HEADER.fullmatch(line)) is None:
        raise Refusal(400, "a header of the request is malformed")
    return found[1].lower(), found[2].strip(" \t")


async def pass_all(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Pass a stream on until it ends."""
    while data := await reader.read(PIECE_BYTES):
        writer.write(data)
        await writer.drain()


async def pass_body(
    request: ProxyRequest, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Pass a request's body on, without its trailers. Raises Refusal or EOFError."""
    if not request.is_chunked:
        await _pass_exactly(request.length or 0, reader, writer)
        return
    while True:
        if (found := _CHUNK_SIZE.fullmatch(await reader.readuntil(b"\r\n"))) is None:
            raise Refusal(400, "a chunk of the request is malformed")
        size = int(found[1], 16)
        writer.write(b"%x\r\n" % size)
        await _pass_exactly(size, reader, writer)
        writer.write(b"\r\n")
        if not size:
            return
        await reader.readexactly(2)


async def _pass_exactly(
    size_bytes: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    while size_bytes:
        if not (data := await reader.read(min(size_bytes, PIECE_BYTES))):
            raise EOFError("the request ends within its body")
        size_bytes -= len(data)
        writer.write(data)
        await writer.drain()
