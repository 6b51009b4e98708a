"""Opens the links of one client, and finds new carriers for those that have lost theirs."""

from __future__ import annotations

import base64
import errno
import os
import threading
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, cast

from hostd.errors import InvalidError, LinkLostError
from hostd.sdk.link import keeper
from hostd.sdk.link.carrier import Carrier
from hostd.sdk.link.epochs import EpochCheck, StaleHostError
from hostd.sdk.link.link import Link
from hostd.sdk.link.link_socket import LinkSocket
from hostd.sdk.websocket import HandshakeRefused
from hostd.shared.backoff import backoff_s
from hostd.shared.link_protocol import (
    DATA_HEADER,
    EXPIRED_STATUS,
    FIRST_BYTES_MAX,
    GRACE_HEADER,
    GRACE_S_MAX,
    ID_HEADER,
    RECEIVED_HEADER,
)

if TYPE_CHECKING:
    import socket

    from hostd.sdk.client import Client

    Address = tuple[str, int]

GRACE_VARIABLE = "HOSTD_LINK_GRACE"
GRACE_S = 900.0
"""Enough for a walk across a campus; a client that was killed holds its GPUs for as long."""
DIAL_S, SLOW_DIAL_S = 3.0, 10.0
"""For each step of a connection. Every fourth attempt allows for a very slow network or host."""
PAUSE_S, PAUSE_S_MAX = 0.1, 2.0
ANNOUNCE_S, ANNOUNCE_NEW_S = 1.0, 7.0
"""A loss is announced after this time at the latest. A new link may just be slow to open."""
PLAIN_S = 60.0
"""After a host has refused a link, plain connections are used for so long."""
TRANSIENT_STATUSES = (408, 429, 500, 502, 503, 504)
"""After these refusals, the next connection asks for a link again."""
CLAIM_S = 120.0
"""A new daemon or leader keeps a client's calls for so long; later they would start again."""


def configured_grace_s() -> float:
    """Return how long both sides wait for a lost link.

    Raises:
        InvalidError: the variable is not a duration in the allowed range.
    """
    if not (text := os.environ.get(GRACE_VARIABLE)):
        return GRACE_S
    from hostd.shared.units import parse_duration

    if (grace_s := parse_duration(text)) is None or not 0 <= grace_s <= GRACE_S_MAX:
        raise InvalidError(
            f"{GRACE_VARIABLE} is {text[:40]!r}, expected a time from 0 to 24h",
            hint="write it like 90s, 30m or 2h",
        )
    return grace_s


class Dialer:
    """Safe to share between threads. Its own thread runs only while a link is down."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.grace_s = configured_grace_s()
        self.lost_at_s = 0.0
        """When a link last lost its carrier, by the wall clock."""
        self.pid = os.getpid()
        self._is_reached = False
        """A host has accepted a link, so a later failure to connect is worth waiting out."""
        self._has_given_up = False
        self._plain_until_s = 0.0
        self._epochs = EpochCheck(client)
        self._down: dict[Link, None] = {}
        self._lock = threading.RLock()
        self._is_running = False

    def connect(self, path: str, timeout_s: float, request: bytes = b"") -> socket.socket:
        """Return a link, which may still be down, or a plain connection if the host has no links.

        Args:
            request: is sent with the handshake. It must be safe to repeat, because another host
                may get it too if the answer to the handshake is lost.

        Raises:
            OSError: no host has ever been reached, or all of them refuse connections.
        """
        if time.monotonic() < self._plain_until_s:
            return self._connect_plainly(request)
        link = Link(self)
        link.path = path
        if request:
            link.first_request = request
            link.state.send(memoryview(request))  # What the host does not confirm is sent again.
        try:
            self._open(link, timeout_s)
        except HandshakeRefused as refused:
            self._note_refusal(refused)
            return self._connect_plainly(request)
        except OSError as error:
            if self._has_given_up:
                raise self.failure(link) from error
            raise
        keeper.keep(link)
        return cast("socket.socket", LinkSocket(link))

    def reconnect(self, link: Link) -> None:
        """Look for a carrier in the background."""
        with self._lock:
            self.lost_at_s = time.time()
            self._down[link] = None
            if not self._is_running:
                with suppress(RuntimeError):  # The interpreter is exiting.
                    threading.Thread(target=self._run, name="hostd-dialer", daemon=True).start()
                    self._is_running = True

    def replace_carrier(self, link: Link, timeout_s: float) -> None:
        """Try once, in this thread, to give a closed link a new carrier."""
        assert link.address is not None, "a link that was never open ends when it is closed"
        with link.lock:
            link.shut_carrier()
        with suppress(OSError, HandshakeRefused):
            self._attach(link, link.address, timeout_s)

    def check_outage(self, link: Link) -> None:
        """Announce that a link is down, and give up when the grace period is over."""
        from hostd.sdk.link import messages

        # Even the shortest grace period allows for one attempt.
        if link.down_s > self.grace_s + (0 if link.was_tried else 3 * SLOW_DIAL_S):
            error = self.failure(link)
            if not link.is_closed:
                self._is_reached, self._has_given_up = False, True
            with link.lock:
                link.end(error)
        elif link.down_s >= (ANNOUNCE_S if link.address else ANNOUNCE_NEW_S):
            messages.announce_loss(link)

    def failure(self, link: Link) -> LinkLostError:
        """Return the error of a link that is not waited for any longer."""
        from hostd.sdk.link import messages

        return messages.given_up(link)

    def _open(self, link: Link, timeout_s: float) -> None:
        if self._has_outage():
            self.reconnect(link)
            return
        if self._is_reached:
            try:
                self._attach(link, self.client._addresses[0], min(DIAL_S, timeout_s))
            except OSError as error:
                if not _is_refusal(error):
                    self.reconnect(link)
                    return
            else:
                return
        try:
            sock, address = self.client._connect_to_any()
            sock.settimeout(timeout_s)
            self._shake_hands(link, sock, address)
        except OSError:
            if not self._has_outage():
                raise
            self.reconnect(link)

    def _connect_plainly(self, request: bytes) -> socket.socket:
        sock = self.client._connect()
        try:
            sock.sendall(request)
        except BaseException:
            sock.close()
            raise
        return sock

    def _has_outage(self) -> bool:
        """Return whether any client of this process is waiting for a link to these hosts."""
        lost = (each for each in keeper.open_links() if each.is_down and not each.is_closed)
        return not self._has_given_up and any(e.address in self.client._addresses for e in lost)

    def _note_refusal(self, refused: HandshakeRefused) -> None:
        self._is_reached = self._has_given_up = False
        if refused.status not in TRANSIENT_STATUSES:
            self._plain_until_s = time.monotonic() + PLAIN_S

    def _attach(self, link: Link, address: Address, timeout_s: float) -> None:
        self._shake_hands(link, self.client._connect_to(address, timeout_s), address)

    def _shake_hands(self, link: Link, sock: socket.socket, address: Address) -> None:
        """Give the link a carrier. A new link leaves a stale host before it changes anything."""
        headers = {ID_HEADER: link.id, GRACE_HEADER: f"{self.grace_s:g}"}
        carriers = link.carriers
        if link.address is not None:
            headers[RECEIVED_HEADER] = str(link.state.received)
        elif 0 < len(link.first_request) <= FIRST_BYTES_MAX:
            headers[DATA_HEADER] = base64.b64encode(link.first_request).decode()
        headers = self.client._headers(headers)
        check = partial(self._epochs.check, address) if link.address is None else None
        try:
            carrier = Carrier(sock, address[0], headers, check)
        except StaleHostError as error:
            address = error.better
            self.client._prefer(address)  # This also holds if that host has no links.
            carrier = Carrier(self.client._connect_to(address, SLOW_DIAL_S), address[0], headers)
        self.client._prefer(address)
        self._is_reached, self._has_given_up = True, False
        if carriers or link in self._down:
            from hostd.sdk.link import messages

            messages.note_recovery(link)
        with link.lock:
            if link.is_down and link.carriers == carriers:
                link.attach(carrier, address)
            else:
                carrier.shut()

    # --- the dialer's thread ---

    def _run(self) -> None:
        rounds = 0
        while True:
            with self._lock:
                self._down = {each: None for each in self._down if each.is_down}
                if not (links := sorted(self._down, key=lambda each: each.is_closed)):
                    self._is_running = False
                    return
            rounds += 1
            unreachable: set[Address | None] = set()
            for link in links:
                if link.is_down and link.address not in unreachable:
                    attempt = self._resume if link.address else self._open_late
                    if not attempt(link, DIAL_S if rounds % 4 else SLOW_DIAL_S):
                        unreachable.add(link.address)
                link.was_tried = link.is_down and link.address in unreachable
            time.sleep(backoff_s(rounds, PAUSE_S, PAUSE_S_MAX) if unreachable else PAUSE_S)

    def _open_late(self, link: Link, timeout_s: float) -> bool:
        """Open a link at any host. Return False if that has to be tried again."""
        from hostd.sdk.link import messages

        errors: list[OSError] = []
        for address in tuple(self.client._addresses):
            try:
                self._attach(link, address, timeout_s)
            except HandshakeRefused as refused:
                self._note_refusal(refused)
                return _end(link, _reset())
            except OSError as error:
                errors.append(error)
            else:
                return True
        if all(map(_is_refusal, errors)) and not self._has_outage():
            return _end(link, errors[0])
        messages.announce_loss(link)
        return False

    def _resume(self, link: Link, timeout_s: float) -> bool:
        """Resume a link, or end it if its daemon is gone. Return False to try again."""
        own = link.address
        assert own is not None
        if self._ask_own_host(link, own, timeout_s):
            return True
        for address in [each for each in self.client._addresses if each != own]:
            try:
                self._attach(link, address, timeout_s)  # A host may have several addresses.
            except OSError:
                continue
            except HandshakeRefused:
                # The network works. Unless it has only just come back, the link's host is lost.
                if not self._ask_own_host(link, own, timeout_s):
                    self.client._prefer(address)
                    for each in [each for each in self._down.copy() if each.address == own]:
                        _end_forgotten(each, has_expired=False)
            return True
        return False

    def _ask_own_host(self, link: Link, address: Address, timeout_s: float) -> bool:
        try:
            self._attach(link, address, timeout_s)
        except OSError as error:
            return (
                link.is_closed and isinstance(error, ConnectionRefusedError) and _end(link, error)
            )
        except HandshakeRefused as refused:
            if not 400 <= refused.status < 500:  # Perhaps the sign-in page of a public network.
                return False
            _end_forgotten(link, has_expired=refused.status == EXPIRED_STATUS)
        return True


def _is_refusal(error: OSError) -> bool:
    """Return whether the network works, but no daemon listens or its certificate is wrong."""
    return isinstance(error, ConnectionRefusedError) or hasattr(error, "verify_code")


def _end_forgotten(link: Link, *, has_expired: bool) -> None:
    """End a link that no daemon knows. After a short absence, its users can connect again."""
    from hostd.sdk.link import messages

    is_late = has_expired or time.time() - link.heard_at_s > CLAIM_S
    _end(link, messages.came_too_late(link, has_expired=has_expired) if is_late else _reset())
    messages.note_recovery()


def _end(link: Link, error: OSError) -> bool:
    with link.lock:
        if link.is_down:
            link.end(error)
    return True


def _reset() -> OSError:
    return ConnectionResetError(errno.ECONNRESET, "the host has ended the connection")
