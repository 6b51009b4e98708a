"""The client's end of one link: its buffers, its current carrier, and how long that is silent.

No method blocks. Each needs ``lock`` to be held, and notifies ``changed`` if waiters may go on.
"""

from __future__ import annotations

import errno
import math
import os
import threading
import time
from typing import TYPE_CHECKING

from hostd.shared.link_protocol import END_FRAME, PING, PING_S, SILENCE_S, LinkState, ProtocolError

if TYPE_CHECKING:
    from hostd.sdk.link.carrier import Carrier
    from hostd.sdk.link.dialer import Dialer

IDLE_S_MIN, IDLE_S_MAX = 2.0, 300.0
"""An idle link sends no pings, so it is closed long before the host's grace period ends."""


class Link:
    """A byte stream to one daemon."""

    def __init__(self, dialer: Dialer) -> None:
        self.id = os.urandom(16).hex()
        self.dialer = dialer
        self.pid = os.getpid()
        self.lock = threading.RLock()
        self.changed = threading.Condition(self.lock)
        self.state = LinkState()
        self.address: tuple[str, int] | None = None
        """Where its daemon is. None until the first carrier is attached."""
        self.carrier: Carrier | None = None
        self.first_request = b""
        """The beginning of the stream, which the first handshake carries."""
        self.path = ""
        """The path of the latest request, which tells what work depends on the link."""
        self.deadline_s = math.inf
        """After this monotonic time, nobody waits for the link if it is lost."""
        self.is_idle = False
        self.is_closed = False
        """This side has closed it. The host may not know that yet."""
        self.is_over = False
        self.was_tried = False
        """An attempt to replace its last carrier has failed."""
        self.error: OSError | None = None
        self.reads = self.carriers = 0
        self.heard_at_s = time.time()
        """By the wall clock, which also runs while the machine sleeps."""
        self.silent_s = self.down_s = self._unpinged_s = 0.0
        """These count only the time in which this process runs."""

    @property
    def is_down(self) -> bool:
        """Whether it needs a new carrier."""
        return self.carrier is None and not self.is_over

    @property
    def is_stale(self) -> bool:
        """Whether it has been idle for too long, or since before the network failed."""
        limit_s = min(max(self.dialer.grace_s / 10, IDLE_S_MIN), IDLE_S_MAX)
        return self.heard_at_s < max(time.time() - limit_s, self.dialer.lost_at_s)

    def attach(self, carrier: Carrier, address: tuple[str, int]) -> None:
        """Go on through a new carrier."""
        self.carrier, self.address, self.silent_s = carrier, address, 0.0
        self.carriers += 1
        self.was_tried = False
        try:
            self.write(self.state.resume(carrier.position) + END_FRAME * self.is_closed)
            self._take(carrier.first_bytes)
        except ProtocolError as error:
            self.end(OSError(errno.EPROTO, str(error)))
        self.changed.notify_all()

    def write(self, frames: bytes = b"", data: memoryview | None = None) -> None:
        """Send frames, or data of the stream, as far as the carrier takes them."""
        try:
            if data is not None:
                frames = self.state.send(data) + data
            if self.carrier is not None:
                self.carrier.write(frames)
        except BaseException as error:
            self.lose_carrier()  # Ctrl-C may have cut a frame; the next carrier repairs that.
            if not isinstance(error, OSError):
                raise

    def exchange(self, *, is_forced: bool = False) -> bool:
        """Send the backlog and read once. Return whether something has arrived."""
        if (carrier := self.carrier) is None:
            return False
        try:
            if carrier.backlog:
                carrier.write(b"")
            if (carrier.has_reader and not is_forced) or (data := carrier.read()) is None:
                return False
            self.silent_s = self.down_s = 0.0
            self._take(data)
        except ProtocolError as error:
            self.end(OSError(errno.EPROTO, str(error)))
        except BaseException as error:
            self.lose_carrier()
            if not isinstance(error, OSError):
                raise
        return True

    def drain(self, *, is_forced: bool = True) -> None:
        """Read all that has arrived. If forced, do so even while somebody watches the carrier."""
        while self.exchange(is_forced=is_forced):
            self.changed.notify_all()

    def ping(self) -> None:
        """Ask the host for a sign of life."""
        self._unpinged_s = 0.0
        self.write(self.state.ack(PING))

    def tick(self, elapsed_s: float) -> None:
        """Let time pass: ping, read for an application that does not, and notice silence."""
        if self.carrier is None:
            self.down_s += elapsed_s
            return
        self.silent_s = 0.0 if self.is_idle else self.silent_s + elapsed_s
        self._unpinged_s += elapsed_s
        # A reader that has taken nothing for so long may be an event loop that is blocked.
        self.drain(is_forced=self.is_closed or self.silent_s > PING_S + 1)
        if self.is_idle:
            if self.is_stale:
                self.close()
        elif self.silent_s >= SILENCE_S:
            self.lose_carrier()
        elif self._unpinged_s >= PING_S and not self.is_closed:
            self.ping()

    def lose_carrier(self) -> None:
        """Drop the carrier, and ask for another one unless the link is idle."""
        if self.is_idle:
            self.end()
        elif self.carrier is not None:
            self.shut_carrier()
            self.dialer.reconnect(self)

    def close(self, error: OSError | None = None) -> None:
        """Tell the host that the link has ended, now or through a later carrier."""
        if not self.is_closed:
            self.is_closed, self.error = True, self.error or error
            self.write(END_FRAME)
            if self.is_idle or self.address is None:
                self.end()
            self.changed.notify_all()

    def end(self, error: OSError | None = None) -> None:
        """Forget the link. Its reader gets the rest of the inbox, and then the error, if any."""
        if not self.is_over:
            self.is_over, self.error = True, self.error or error
            self.shut_carrier()

    def _take(self, data: bytes) -> None:
        self.reads += 1
        self.heard_at_s = time.time()
        self.state.feed(data)
        if self.state.has_ended:
            if not self.is_closed:
                self.write(END_FRAME)
            self.end()

    def shut_carrier(self) -> None:
        """Drop the carrier without asking for another one."""
        carrier, self.carrier = self.carrier, None
        if carrier is not None:
            carrier.shut()
        self.changed.notify_all()
