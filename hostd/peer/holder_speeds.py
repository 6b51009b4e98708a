"""Which holders are much slower than the others, so that a file's reader does not wait for them."""

from __future__ import annotations

import time
from typing import Final

from hostd.ids import HostId

REMEMBERED_S: Final = 30.0
"""After this time without a transfer, a slow holder gets another chance."""
NOISE_FACTOR: Final = 3.0
"""Smaller differences between rates say nothing about the links."""


class HolderSpeeds:
    """The rates of recent transfers, by holder."""

    def __init__(self) -> None:
        self._rates: dict[HostId, tuple[float, float]] = {}

    def note(self, host_id: HostId, size: int, seconds: float) -> None:
        """Record a transfer. ``size`` includes the others that shared the link with it."""
        rate = size / max(seconds, 1e-6)
        self._rates[host_id] = time.monotonic(), (rate + self._recent().get(host_id, rate)) / 2

    def slowness(self) -> dict[HostId, float]:
        """Return how many times as long as the best one each of the slow holders takes."""
        rates = self._recent()
        best = max(rates.values(), default=0.0)
        return {key: best / rate for key, rate in rates.items() if rate * NOISE_FACTOR < best}

    def _recent(self) -> dict[HostId, float]:
        oldest_s = time.monotonic() - REMEMBERED_S
        return {key: rate for key, (at_s, rate) in self._rates.items() if at_s > oldest_s}
