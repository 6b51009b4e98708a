"""Leads a browser into a private web endpoint, and keeps other pages from using its cookie.

A tab without a cookie is sent to the web UI, which signs it in if need be and sends it back with a
link (``auth/endpoint_passes.py``). The link is exchanged for a cookie and leaves the address before
the app's first page is loaded.

Browsers keep pages apart only by origin. So a cookie counts at one *site*, which is a host name of
the endpoint's own wherever one exists: a custom domain, ``<label>.<web.domain>``, or on the
loopback ``<label>.localhost``. Without a name, all endpoints share one origin. The site is then a
random part of the path, which the scripts of other apps do not know.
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
_COOKIES: Final = re.compile(rf"(?:^|;)\s*{PASS_COOKIE}=([\w.-]+)", re.ASCII)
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
    """The host name that was asked for, if no other endpoint answers there."""
    code: str = ""
    """The code of a link that the path held."""
    random_part: str = ""
    """The site that the path held."""

    @property
    def site(self) -> str:
        """Return the site whose cookies count for the request; empty if none do."""
        return self.own_name or self.random_part


class Browser(msgspec.Struct, frozen=True):
    """What the leader needs to know of a request that may come from a browser."""

    cookies: list[str]
    """Its passes, unless another page has made the browser send the request."""
    is_navigation: bool
    is_tab: bool
    """The answer becomes the page of a tab, and not of a frame."""
    is_service_worker: bool
    is_secure: bool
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

    def describe(self, request: web.BaseRequest) -> Browser | None:
        """Return the description of a request, or None if nothing in it points to a browser."""
        headers = request.headers
        mode = headers.get("Sec-Fetch-Mode")
        if mode is None and "Upgrade-Insecure-Requests" in headers:
            mode = "navigate"  # Over plain HTTP, browsers send Sec-Fetch-* only to the loopback.
        if mode is None and "Cookie" not in headers:
            return None
        if (host := _HOST.fullmatch(headers.get("Host", "").lower())) is None:
            return None
        is_navigation = mode == "navigate" and request.method == "GET"
        is_tab = is_navigation and headers.get("Sec-Fetch-Dest", "document") == "document"
        cookies = _COOKIES.findall(";".join(headers.getall("Cookie", ())))[:COOKIES_MAX]
        return Browser(
            cookies=cookies if is_tab or _is_from_own_origin(request) else [],
            is_navigation=is_navigation,
            is_tab=is_tab,
            is_service_worker="Service-Worker" in headers,
            is_secure=scheme_of(request) == "https",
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


def _takes_local_names(request: web.BaseRequest, asked: str) -> bool:
    agent = request.headers.get("User-Agent", "")
    is_safari = "Safari/" in agent and "Chrome/" not in agent  # It may ask the DNS for them.
    return not is_safari and not is_beyond_loopback(f"{asked}:0")


def _is_from_own_origin(request: web.BaseRequest) -> bool:
    """``SameSite`` is not enough, because ports and all names below one domain are one site."""
    if (relation := request.headers.get("Sec-Fetch-Site")) is not None:
        return relation in ("same-origin", "none")
    origin = request.headers.get("Origin")  # A WebSocket has only this header.
    return origin is None or origin.partition("://")[2] == request.host


def to_sign_in(browser: Browser, place: Place) -> dict[str, str]:
    """Return the headers that send a tab to the web UI, which brings it back with a link."""
    query = {"at": "" if place.prefix else place.own_name, "path": place.target}
    return _redirect(f"{browser.web_ui}/endpoints/{place.endpoint.label}/open?{urlencode(query)}")


def to_own_name(browser: Browser, place: Place, domain: str) -> dict[str, str] | None:
    """Return the headers that move a link from the shared origin to a name, if there is one."""
    if place.own_name:
        return None
    label, rest = place.endpoint.label, f"{MARK}{place.code}{place.target}"
    if browser.takes_local_names and not browser.is_secure:
        return _redirect(f"http://{label}.{LOCAL_ZONE}{browser.port}{place.prefix}{rest}")
    scheme = "https" if browser.is_secure else "http"
    return _redirect(f"{scheme}://{label}.{domain}{browser.port}{rest}") if domain else None


def with_cookie(browser: Browser, place: Place, passes: EndpointPasses) -> dict[str, str] | None:
    """Return the headers that exchange a link for a cookie; None if the link has just ended."""
    site = place.own_name or secrets.token_hex(12)
    if (cookie := passes.cookie_for(place.code, site)) is None:
        return None
    root = place.prefix if place.own_name else f"{place.prefix}{MARK}{site}"
    # Lax, because the browser arrives from the web UI or from a link on any other site.
    line = f"{PASS_COOKIE}={cookie[0]}; Max-Age={cookie[1]}; Path={root}/; HttpOnly; SameSite=Lax"
    rest = place.target.lstrip("/\\")  # A path that begins with two slashes names another host.
    headers = _redirect(f"{root}/{rest}")
    headers["Set-Cookie"] = f"{line}; Secure" if browser.is_secure else line
    return headers


def _redirect(location: str) -> dict[str, str]:
    return {"Location": location, "Cache-Control": "no-store", "Referrer-Policy": "no-referrer"}
