"""The route that turns a TCP connection into the carrier of a link (``link_protocol.py``)."""

from __future__ import annotations

import base64
import re

from aiohttp import web

from hostd.api.auth.admission import identity_of
from hostd.api.heartbeats import OF_PROXIES
from hostd.api.links.epoch import epoch_headers
from hostd.api.links.grace import stated_grace
from hostd.api.links.table import LINKS
from hostd.api.links.transport import LinkTransport
from hostd.api.route import route, whole_number
from hostd.errors import InvalidError
from hostd.peer import Cluster
from hostd.peer.listener import is_on_port
from hostd.shared.link_protocol import DATA_HEADER, ID_HEADER, RECEIVED_HEADER, UPGRADE
from hostd.store import Store


@route("GET /link", public=False, media="application/octet-stream", here=True)
async def connect_link(store: Store, cluster: Cluster, request: web.Request) -> web.StreamResponse:
    """Open or resume a connection that outlives a lost network.

    The requests inside it need their own credentials, as on any other connection.
    """
    headers, hint = request.headers, "hostctl and the SDK use this route by themselves"
    if headers.get("Upgrade") != UPGRADE:
        raise InvalidError(f"{request.path} needs the header Upgrade: {UPGRADE}", hint=hint)
    # A link through an HTTP proxy would hide the requests inside it from that proxy's rules.
    is_proxied = any(name in headers for name in OF_PROXIES)
    if is_proxied or not is_on_port(request) or isinstance(request.transport, LinkTransport):
        raise InvalidError("a link needs a direct TCP connection to the API's port", hint=hint)
    if not re.fullmatch("[0-9a-f]{32}", link_id := headers.get(ID_HEADER, "")):
        raise InvalidError(f"the header {ID_HEADER} is not 32 hexadecimal digits", hint=hint)
    position = headers.get(RECEIVED_HEADER)
    received = None if position is None else whole_number(RECEIVED_HEADER, position)
    try:
        first = base64.b64decode(headers.get(DATA_HEADER, ""), validate=True)
    except ValueError:
        raise InvalidError(f"the header {DATA_HEADER} is not in base64", hint=hint) from None
    key = (identity_of(request).name, link_id)
    request.app[LINKS].connect(
        request, key, stated_grace(request), received, first, headers=epoch_headers(store, cluster)
    )
    return web.Response()  # It is never sent: the connection belongs to the link.
