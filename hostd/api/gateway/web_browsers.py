"""Leads a browser into a private web endpoint, and keeps other pages from using its cookie.

A tab without a cookie is sent to the web UI, which signs it in if need be and sends it back with a
link (``auth/endpoint_passes.py``). The link is exchanged for a cookie and leaves the address before
the app's first page is loaded.

Browsers keep pages apart only by origin, and most apps assume that they own the root of theirs. So
a browser is moved to an origin of the endpoint's own, which is the one *site* where its cookie
counts: a custom domain, ``<label>.<web.domain>``, on the loopback ``<label>.localhost``, or else a
port (``web_ports.py``). A browser that reaches no such port stays at the origin that all endpoints
share. The site is then a random part of the path, which the scripts of other apps do not know.
"""

from __future__ import annotations

import re
import secrets
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlencode

import msgspec
from aiohttp import web

from hostd.api.auth.endpoint_passes import MARK, PASS_COOKIE, EndpointPasses
from hostd.api.auth.sessions import COOKIE
from hostd.api.gateway.custom_domains import host_name_of
from hostd.config import Config
from hostd.functions.endpoints import Endpoint
from hostd.peer.people import PeopleTLS, is_beyond_loopback, scheme_at
from hostd.proxy import scheme_of

BY_PATH: Final = "/web/"
LOCAL_ZONE: Final = "localhost"
COOKIES_MAX: Final = 4
"""Another page may have set cookies of the same name, so several are tried."""
PORT_COOKIES_MAX: Final = 12
"""A browser sends the cookies of all ports to each, and servers refuse a header of over 8 KiB."""
SHARED: Final = "shared"
"""After ``MARK`` in a path, this keeps a browser at the origin that all endpoints share."""
_COOKIES: Final = re.compile(rf"(?:^|;)\s*(\d*){PASS_COOKIE}=([\w.-]+)", re.ASCII)
_HOST: Final = re.compile(r"([a-z0-9_.-]+|\[[0-9a-f:.]+\])(:\d{1,5})?", re.ASCII)


@dataclass(frozen=True, slots=True)
class Place:
    """Where a request leads."""

    endpoint: Endpoint
    target: str
    """Path and query as the app sees them."""
    prefix: str
    """The endpoint's own part of the path."""
    own_name: str
    """The host name that was asked for, if no other endpoint answers there.

    At a port of the endpoint's own, it ends with that port.
    """
    code: str = ""
    """The code of a link that the path held."""
    random_part: str = ""
    """The site that the path held."""

    @property
    def own_port(self) -> str:
        """Return the port that was asked for, if it is the endpoint's own."""
        return self.own_name.rpartition(":")[2] if ":" in self.own_name else ""

    @property
    def site(self) -> str:
        """Return the site whose cookies count for the request; empty if none do."""
        return self.own_name or self.random_part


class Moving(msgspec.Struct, frozen=True, tag="moving"):
    """The decision that a browser goes to an endpoint's own port, on the host that it has asked."""

    label: str
    host_name: str
    rest: str
    """What follows the port in the address."""


class Browser(msgspec.Struct, frozen=True):
    """What the leader needs to know of a request that may come from a browser."""

    cookies: list[str]
    """Its passes, unless another page has made the browser send the request."""
    is_navigation: bool
    is_tab: bool
    """The answer becomes the page of a tab, and not of a frame."""
    is_service_worker: bool
    is_secure: bool
    host_name: str
    port: str
    """As in the address, with its colon."""
    takes_local_names: bool
    """It has asked on the loopback, and finds the names below ``localhost`` there."""
    web_ui: str
    """The origin at which a tab can sign in; empty if there is none."""


@dataclass(frozen=True)
class Browsers:
    """Describes requests, on the host that they have reached."""

    config: Config
    tls: PeopleTLS
    api_addresses: list[str]
    """Those at which the API listens, once it does."""

    def describe(self, request: web.BaseRequest, *, is_own_port: bool) -> Browser | None:
        """Return the description of a request, or None if nothing in it points to a browser."""
        headers = request.headers
        mode = fetch_mode_of(request)
        if mode is None and "Cookie" not in headers:
            return None
        if (host := _HOST.fullmatch(headers.get("Host", "").lower())) is None:
            return None
        is_navigation = mode == "navigate" and request.method == "GET"
        is_tab = is_navigation and headers.get("Sec-Fetch-Dest", "document") == "document"
        port = (host[2] or "").removeprefix(":") if is_own_port else ""
        cookies = [text for at, text in _passes_in(request) if at == port][:COOKIES_MAX]
        return Browser(
            cookies=cookies if is_tab or is_from_own_origin(request) else [],
            is_navigation=is_navigation,
            is_tab=is_tab,
            is_service_worker="Service-Worker" in headers,
            is_secure=scheme_of(request) == "https",
            host_name=host[1],
            port=host[2] or "",
            takes_local_names=is_navigation and _takes_local_names(request, host[1]),
            web_ui=self._web_ui(request, host[1]) if is_tab else "",
        )

    def _web_ui(self, request: web.BaseRequest, asked: str) -> str:
        """Return the origin of the web UI under the name that the browser most likely uses."""
        if not self.api_addresses:
            return ""
        listen, web_config = self.config.api.listen, self.config.web
        port = self.api_addresses[0].rpartition(":")[2]
        name = host_name_of(request)
        zone = name.partition(".")[2]
        is_of_endpoint = bool(zone) and (
            zone in (LOCAL_ZONE, web_config.domain) or web_config.allows(name)
        )
        # The UI's cookie reaches every port of the name under which the browser has signed in.
        is_same_side = is_beyond_loopback(listen) == is_beyond_loopback(f"{asked}:0")
        if not is_of_endpoint and (is_same_side or COOKIE in request.cookies):
            return f"{scheme_at(listen)}://{asked}:{port}"
        return self.tls.url_at(f"{listen.rpartition(':')[0]}:{port}")


def fetch_mode_of(request: web.BaseRequest) -> str | None:
    """Return the ``Sec-Fetch-Mode``, which browsers send only with TLS or to the loopback."""
    is_navigation = "Upgrade-Insecure-Requests" in request.headers
    return request.headers.get("Sec-Fetch-Mode", "navigate" if is_navigation else None)


def _passes_in(request: web.BaseRequest) -> list[tuple[str, str]]:
    """Return the port, or an empty text, and the value of each pass, the oldest first."""
    return _COOKIES.findall(";".join(request.headers.getall("Cookie", ())))


def drop_oldest_passes(request: web.BaseRequest, response: web.Response) -> None:
    """Make room for the cookie of one more port. A tab that loses its own is signed in again."""
    ports = [port for port, _ in _passes_in(request) if port]
    for port in ports[: 1 - PORT_COOKIES_MAX]:
        response.headers.add("Set-Cookie", f"{port}{PASS_COOKIE}=; Max-Age=0; Path=/")


def _takes_local_names(request: web.BaseRequest, asked: str) -> bool:
    agent = request.headers.get("User-Agent", "")
    is_safari = "Safari/" in agent and "Chrome/" not in agent  # It may ask the DNS for them.
    return not is_safari and not is_beyond_loopback(f"{asked}:0")


def is_from_own_origin(request: web.BaseRequest) -> bool:
    """``SameSite`` is not enough, because ports and all names below one domain are one site."""
    if (relation := request.headers.get("Sec-Fetch-Site")) is not None:
        return relation in ("same-origin", "none")
    origin = request.headers.get("Origin")  # A WebSocket has only this header.
    return origin is None or origin.partition("://")[2] == request.host


def to_sign_in(browser: Browser, place: Place) -> dict[str, str]:
    """Return the headers that send a tab to the web UI, which brings it back with a link."""
    is_by_path = place.prefix or place.own_port or place.own_name.endswith(f".{LOCAL_ZONE}")
    query = {"at": "" if is_by_path else place.own_name, "path": place.target}
    return _redirect(f"{browser.web_ui}/endpoints/{place.endpoint.label}/open?{urlencode(query)}")


def to_own_origin(browser: Browser, place: Place, domain: str) -> dict[str, str] | Moving | None:
    """Return how a browser leaves the shared origin: by these headers, or for a port.

    None if it stays where it is.
    """
    if place.site:
        return None
    label = place.endpoint.label
    rest = f"{MARK}{place.code}{place.target}" if place.code else place.target
    if browser.takes_local_names and not browser.is_secure:
        return _redirect(f"http://{label}.{LOCAL_ZONE}{browser.port}{rest}")
    if domain:
        scheme = "https" if browser.is_secure else "http"
        return _redirect(f"{scheme}://{label}.{domain}{browser.port}{rest}")
    return Moving(label, browser.host_name, rest)


def with_cookie(browser: Browser, place: Place, passes: EndpointPasses) -> dict[str, str] | None:
    """Return the headers that exchange a link for a cookie; None if the link has just ended."""
    site = place.own_name or secrets.token_hex(12)
    if (cookie := passes.cookie_for(place.code, site)) is None:
        return None
    root = place.prefix if place.own_name else f"{place.prefix}{MARK}{site}"
    # Lax, because the browser arrives from the web UI or from a link on any other site.
    path = "/" if place.own_name else f"{root}/"
    line = f"{place.own_port}{PASS_COOKIE}={cookie[0]}; Max-Age={cookie[1]}; Path={path}"
    line += "; HttpOnly; SameSite=Lax"
    rest = place.target.lstrip("/\\")  # A path that begins with two slashes names another host.
    headers = _redirect(f"{root}/{rest}")
    headers["Set-Cookie"] = f"{line}; Secure" if browser.is_secure else line
    return headers


def _redirect(location: str) -> dict[str, str]:
    return {"Location": location, "Cache-Control": "no-store", "Referrer-Policy": "no-referrer"}
