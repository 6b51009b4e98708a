"""Measures the link between the lab and a new instance, in both directions.

Random bytes are sent in rounds that double, until one takes long enough to show the link's rate.
So a slow link is never given more than it carries in about two seconds.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

if TYPE_CHECKING:
    from hostd.ids import HostId
    from hostd.peer import Peers

PROBE: Final = "cloud.probe"
ASSUMED_BYTES_PER_S: Final = 12_500_000
"""A daemon that has not been told the rate, as after its restart, assumes 100 Mbit/s."""
FIRST_BYTES: Final = 64 << 10
PIECE_BYTES: Final = 1 << 20
ROUND_BYTES_MAX: Final = 16 << 20
ROUND_S: Final = 0.5
TIMEOUT_S: Final = 10.0


class Probe(msgspec.Struct, frozen=True):
    """A request or its answer."""

    data: bytes = b""
    wanted_bytes: int = 0
    """The answer shall have this much data."""
    to_lab_bytes_per_s: float = 0.0
    """The last request tells the instance the result."""


class Link(NamedTuple):
    """Rates in bytes a second."""

    from_lab: float
    to_lab: float


Ask = Callable[[Probe], Awaitable[Probe]]


@cache
def _noise() -> bytes:
    return os.urandom(PIECE_BYTES)


def offer_probe(peers: Peers, note_rate: Callable[[float], None]) -> None:
    """Let the leader measure its link to this instance."""

    async def answer(_host: HostId, probe: Probe) -> Probe:
        if probe.to_lab_bytes_per_s > 0:
            note_rate(probe.to_lab_bytes_per_s)
        return Probe(_noise()[: probe.wanted_bytes])

    peers.answer(PROBE, Probe, answer)


def asker(peers: Peers, host_id: HostId) -> Ask:
    """Return the function that sends one probe to an instance."""
    return lambda probe: peers.request(host_id, PROBE, probe, Probe, timeout_s=TIMEOUT_S)


async def measure(ask: Ask, now_s: Callable[[], float] = time.monotonic) -> Link:
    """Return the link's rates. Raises Error if the instance does not answer."""

    async def time_of(probe: Probe, count: int = 1) -> float:
        began_s = now_s()
        await asyncio.gather(*(ask(probe) for _ in range(count)))
        return now_s() - began_s

    round_trip_s = min([await time_of(Probe()) for _ in range(3)])

    async def rate_of(probe_of: Callable[[int], Probe]) -> float:
        size = FIRST_BYTES
        while True:
            piece = min(size, PIECE_BYTES)
            took_s = await time_of(probe_of(piece), size // piece)
            if took_s - round_trip_s >= ROUND_S or size >= ROUND_BYTES_MAX:
                return size / max(took_s - round_trip_s, 1e-3)
            size *= 2

    return Link(
        from_lab=await rate_of(lambda size: Probe(_noise()[:size])),
        to_lab=await rate_of(lambda size: Probe(wanted_bytes=size)),
    )
