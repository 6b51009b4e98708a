"""Chooses the headers that a proxy passes on."""

from __future__ import annotations

from collections.abc import Container

from aiohttp import web
from multidict import CIMultiDict, MultiMapping

Headers = CIMultiDict[str]

HOP_BY_HOP = frozenset(
    (
        *("connection", "expect", "keep-alive", "proxy-authenticate", "proxy-authorization"),
        *("proxy-connection", "te", "trailer", "transfer-encoding", "upgrade"),
    )
)
"""Headers that are about one connection (RFC 9110, 7.6.1)."""


def listed(headers: MultiMapping[str], name: str) -> list[str]:
    """Return the comma-separated values on all lines of a header."""
    values = (each.strip() for line in headers.getall(name, ()) for each in line.split(","))
    return [each for each in values if each]


def end_to_end(headers: MultiMapping[str], drop: Container[str] = ()) -> Headers:
    """Return the headers of a request or an answer that go on, in their order.

    Args:
        drop: the lower-case names of further headers to leave out.
    """
    of_connection = HOP_BY_HOP
    if "Connection" in headers:
        of_connection = of_connection.union(map(str.lower, listed(headers, "Connection")))
    kept: Headers = CIMultiDict()
    spellings: dict[str, str] = {}
    for name, value in headers.items():
        if (lowered := name.lower()) not in of_connection and lowered not in drop:
            # aiohttp's client repeats a header only if all its lines spell the name alike.
            kept.add(spellings.setdefault(lowered, name), value)
    return kept


def drop_cookies(headers: Headers, *names: str) -> Headers:
    """Remove the cookies whose names end with one of these, and return the headers.

    The headers may be those of a request or of an answer.
    """

    def is_kept(cookie: str) -> bool:
        return not cookie.partition("=")[0].strip().endswith(names)

    for line in headers.popall("Cookie", ()):
        kept = [each for each in line.split(";") if is_kept(each)]
        if text := ";".join(kept).strip():
            headers.add("Cookie", text)
    for line in headers.popall("Set-Cookie", ()):
        if is_kept(line):
            headers.add("Set-Cookie", line)
    return headers


def seen_from(request: web.BaseRequest) -> str:
    """X-Forwarded-For with the address that this request came from; none on a unix socket."""
    return ", ".join(filter(None, (*request.headers.getall("X-Forwarded-For", ()), request.remote)))


def scheme_of(request: web.BaseRequest) -> str:
    """What the client spoke. Without TLS only another host or a local proxy can ask: it may say."""
    is_secure = request.secure or request.headers.get("X-Forwarded-Proto") == "https"
    return "https" if is_secure else "http"
