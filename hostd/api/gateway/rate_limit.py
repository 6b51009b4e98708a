"""Rate limits of web endpoints (GCRA). The leader has all requests, so it counts in memory."""

from __future__ import annotations

BURST_US = 1_000_000
"""The requests of this much time may come at once."""


class RateLimits:
    """Of all endpoints."""

    def __init__(self) -> None:
        self._due_us: dict[tuple[str, float], int] = {}
        """When the next request would come, had all kept to the rate."""

    def take(self, label: str, rate: float, *, now_us: int) -> float:
        """Count a request and return 0, or refuse it and return the seconds until one may come."""
        key, interval_us = (label, rate), int(1e6 / rate)
        if key not in self._due_us:  # So it grows with the endpoints in use, and no further.
            self._due_us = {each: at for each, at in self._due_us.items() if at > now_us}
        due_us = max(self._due_us.get(key, now_us), now_us) + interval_us
        early_us = due_us - now_us - max(BURST_US, interval_us)
        if early_us > 0:
            return early_us / 1e6
        self._due_us[key] = due_us
        return 0.0
