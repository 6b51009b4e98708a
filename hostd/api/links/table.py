"""The open links of one host: it resumes them, and ends those whose client stays away."""

from __future__ import annotations

import asyncio
from collections import deque

from aiohttp import web

from hostd.api.links.transport import LinkTransport
from hostd.errors import ConflictError, InvalidError, NotFoundError
from hostd.peer.listener import serve_through
from hostd.shared.link_protocol import DATA, RECEIVED_HEADER, UPGRADE, ProtocolError, frame_head

SWEEP_S = 1.0
EXPIRED_MAX = 10_000
"""So many expired links are remembered, to tell their clients why they have ended."""
SPARE_BYTES, SPARE_LINKS_MAX = 32 * 2**20, 8
"""A few absent clients get a larger queue, because a log drops lines when its reader blocks."""

Key = tuple[str, str]
"""The name of a user, and the secret id that their client has chosen."""


class Links:
    """Holds the links in memory. Use it from the event loop."""

    def __init__(self) -> None:
        self._open: dict[Key, LinkTransport] = {}
        self._expired: deque[Key] = deque(maxlen=EXPIRED_MAX)
        self._timer: asyncio.TimerHandle | None = None

    def connect(
        self,
        request: web.Request,
        key: Key,
        grace_s: float,
        received: int | None,
        first: bytes = b"",
        *,
        headers: dict[str, str],
    ) -> None:
        """Make the request's connection the carrier of a link. Without a position, the link is new.

        ``first`` begins the stream of a new link. A repeated handshake does not deliver it again.
        ``headers`` are added to the answer.

        Raises:
            ConflictError: the link's grace period is over.
            NotFoundError: this daemon does not know the link.
            InvalidError: the link cannot go on at that position.
        """
        known = self._open.get(key)
        if known is None and received is not None:
            if key in self._expired:
                raise ConflictError("the link has ended, because its grace period is over")
            raise NotFoundError("this daemon does not know the link")
        link = known or LinkTransport(grace_s, lambda: self._open.pop(key))
        try:
            frames = link.state.resume(received or 0)
        except ProtocolError as error:
            raise InvalidError(f"the link cannot be resumed: {error}") from error
        has_first = known is None and bool(first)
        if has_first:
            link.state.feed(frame_head(DATA, len(first)) + first)
        more = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        head = (
            f"HTTP/1.1 101 Switching Protocols\r\nUpgrade: {UPGRADE}\r\nConnection: Upgrade\r\n"
            f"{RECEIVED_HEADER}: {link.state.received}\r\n{more}\r\n"
        )
        self._open[key] = link
        with serve_through(request, link if known is None else None) as transport:
            link.attach(transport, head.encode() + frames)
        if has_first:
            link.receive(b"")  # Only now does an HTTP server read from the link.
        self._sweep_later()

    async def close(self, _app: web.Application) -> None:
        """End all links when the daemon stops."""
        if self._timer is not None:
            self._timer.cancel()
        for link in tuple(self._open.values()):
            link.abort()

    def _sweep_later(self) -> None:
        if self._timer is None and self._open:
            self._timer = asyncio.get_running_loop().call_later(SWEEP_S, self._sweep)

    def _sweep(self) -> None:
        self._timer = None
        self._sweep_later()
        spares = SPARE_LINKS_MAX - sum(each.spare_bytes > 0 for each in self._open.values())
        for key, link in tuple(self._open.items()):
            if link.is_overdue:
                self._expired.append(key)
                link.drop_carrier()  # After an END, the client would start its calls again.
                link.abort()
            elif not link.is_away:
                link.spare_bytes = min(link.spare_bytes, link.get_write_buffer_size())
            elif link.is_writer_paused and (link.spare_bytes or spares > 0):
                spares -= not link.spare_bytes
                link.spare_bytes = SPARE_BYTES
                link.transmit()


LINKS = web.AppKey("links", Links)
