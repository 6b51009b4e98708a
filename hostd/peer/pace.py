"""Rates per client address (GCRA), and the record of failed sign-ins on all three ports."""

from __future__ import annotations

import asyncio
import ipaddress
from collections import Counter
from collections.abc import Callable

from hostd.clock import Clock, scaled
from hostd.errors import ResourceExhaustedError
from hostd.ids import new_id
from hostd.log import get_logger
from hostd.model import EventInfo

log = get_logger(__name__)

ADDRESSES_MAX = 4_096
FAILURES_AT_ONCE, FAILURES_PER_S = 20, 0.2
"""Of one address, before its failures are slowed."""
EVENTS_AT_ONCE, EVENTS_PER_S = 200, 0.1
"""Of all addresses, before failures are only counted."""
PENALTY_S = 1.0
SUM_S = 10.0
SUMS_MAX = 3
OTHERS = "other addresses"


def source_of(address: str) -> str:
    """What counts as one client: an IPv4 address, or an IPv6 network of 64 bits."""
    if ":" not in address:
        return address
    try:
        parsed = ipaddress.IPv6Address(address.partition("%")[0])
    except ValueError:
        return address
    return str(parsed.ipv4_mapped or ipaddress.IPv6Network((parsed, 64), strict=False))


class Pace:
    """A rate for each address; the addresses that were seen longest ago are forgotten."""

    def __init__(self, *, per_s: float, at_once: int) -> None:
        self._interval_s = 1 / per_s
        self._burst_s = at_once / per_s
        self._due_s: dict[str, float] = {}

    def allows(self, source: str, now_s: float) -> bool:
        """Count one more, unless that would be beyond the rate."""
        due_s = max(self._due_s.pop(source, now_s), now_s)
        is_allowed = due_s - now_s + self._interval_s / 2 < self._burst_s
        self._due_s[source] = due_s + self._interval_s if is_allowed else due_s
        if len(self._due_s) > ADDRESSES_MAX:
            del self._due_s[next(iter(self._due_s))]
        return is_allowed


class FailedSignIns:
    """Notes wrong credentials, and slows an address that shows many.

    A right credential never comes here, so nobody is locked out by others behind the same address.
    """

    def __init__(self, clock: Clock, record: Callable[[EventInfo], None]) -> None:
        self._clock = clock
        self._record = record
        self._failures = Pace(per_s=FAILURES_PER_S, at_once=FAILURES_AT_ONCE)
        self._events = Pace(per_s=EVENTS_PER_S, at_once=EVENTS_AT_ONCE)
        self._sums = Counter[str]()

    def note(self, address: str, what: str, request: str) -> bool:
        """Record a failure with ``what``, such as "a token"; whether the address has too many."""
        source, now_s = source_of(address) or "this host", self._clock.monotonic_us() / 1e6
        is_allowed = self._failures.allows(source, now_s)
        if is_allowed and self._events.allows("", now_s):
            self._tell(address or source, f"failed to sign in with {what}", request[:200])
            return False
        if not self._sums:
            asyncio.get_running_loop().call_later(scaled(SUM_S), self._tell_sums)
        self._sums[source if source in self._sums or len(self._sums) < SUMS_MAX else OTHERS] += 1
        return not is_allowed

    async def refuse(self, address: str, what: str, request: str) -> None:
        """``note``; an address with too many failures waits and gets ResourceExhaustedError."""
        if self.note(address, what, request):
            await asyncio.sleep(scaled(PENALTY_S))
            raise ResourceExhaustedError(
                "this is wrong, and so were many other credentials from your address",
                hint="a right one is accepted at once",
            )

    def _tell_sums(self) -> None:
        sums, self._sums = self._sums, Counter()
        for source, count in sums.items():
            self._tell(source, f"failed to sign in {count} more time{'s' * (count > 1)}", "")

    def _tell(self, address: str, text: str, request: str) -> None:
        log.warning(text, address=address)
        event = EventInfo(
            id=new_id("ev"),
            at_us=self._clock.wall_us(),
            actor=f"somebody ({address})",
            action="Sign in",
            text=text,
            target="",
            outcome="unauthenticated",
            request=request,
        )
        self._record(event)
