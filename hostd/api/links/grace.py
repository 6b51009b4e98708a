"""Tells handlers how long a request's client may be away, so that their own limits allow for it."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import is_from_host
from hostd.api.links.transport import LinkTransport
from hostd.errors import InvalidError
from hostd.shared.link_protocol import GRACE_HEADER, GRACE_S_MAX


def grace_of(request: web.BaseRequest) -> float | None:
    """Return the grace period in seconds, or None if the client has not come through a link.

    The link may end at another host, which has passed the request on.
    """
    if isinstance(link := request.transport, LinkTransport):
        return link.grace_s
    is_stated = GRACE_HEADER in request.headers
    if is_stated and isinstance(request, web.Request) and is_from_host(request):
        return stated_grace(request)
    return None


def stated_grace(request: web.Request) -> float:
    """Return the grace period that a request's header states.

    Raises:
        InvalidError: the header is missing or out of range.
    """
    text = request.headers.get(GRACE_HEADER, "")
    try:
        if 0 <= (grace_s := float(text)) <= GRACE_S_MAX:
            return grace_s
    except ValueError:
        pass
    raise InvalidError(
        f"the header {GRACE_HEADER} is {text[:40]!r}, expected 0 to {GRACE_S_MAX:g} seconds"
    )
