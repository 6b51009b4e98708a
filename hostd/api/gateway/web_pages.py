"""Tells which browser a web request comes from, and what it is to the page that is open there.

Each browser gets a cookie with a random name, which is its sticky session at every endpoint and no
credential. ``functions/open_pages.py`` keeps such a session on its container after a deployment.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from hostd.api.gateway.web_browsers import fetch_mode_of, is_from_own_origin
from hostd.functions.calls import PageRole
from hostd.proxy import is_websocket, scheme_of

PAGE_COOKIE: Final = "hostd_browser"


@dataclass(frozen=True, slots=True)
class PageRequest:
    """A request as a part of a page. With its defaults, it belongs to none."""

    browser_id: str = ""
    role: PageRole = ""
    new_cookie: str = ""
    """The ``Set-Cookie`` header for a browser that has had no id."""

    @classmethod
    def of(cls, request: web.BaseRequest) -> PageRequest:
        """Describe a request."""
        headers = request.headers
        is_navigation = request.method == "GET" and fetch_mode_of(request) == "navigate"
        has_cookie = PAGE_COOKIE in headers.get("Cookie", "")
        if has_cookie and (browser_id := request.cookies.get(PAGE_COOKIE)):
            return cls(browser_id, _role_of(request, is_navigation=is_navigation))
        if not is_navigation:
            return _NO_PAGE
        browser_id = secrets.token_hex(12)
        secure = "; Secure" if scheme_of(request) == "https" else ""
        cookie = f"{PAGE_COOKIE}={browser_id}; Path=/; HttpOnly; SameSite=Lax{secure}"
        return cls(browser_id, "opening", cookie)


_NO_PAGE: Final = PageRequest()


def _role_of(request: web.BaseRequest, *, is_navigation: bool) -> PageRole:
    headers = request.headers
    if not (is_navigation or is_from_own_origin(request)):
        return ""  # Another app's page asks, and reloading that would not move this session.
    if is_websocket(request):
        return "socket"
    if headers.get("Accept") == "text/event-stream":
        return "stream"
    # A download or a link within the app is a navigation too, but needs what its page has left.
    is_from_page = headers.get("Sec-Fetch-Site") == "same-origin" or (
        headers.get("Referer", "").startswith(f"{scheme_of(request)}://{request.host}/")
    )
    is_reload = headers.get("Cache-Control") in ("max-age=0", "no-cache")
    return "opening" if is_navigation and (is_reload or not is_from_page) else "part"
