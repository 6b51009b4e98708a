"""Tells a container that computes from one that only waits. Pure."""

from __future__ import annotations

from dataclasses import dataclass

IDLE_CORES = 0.01
"""Heartbeats, pollers and watchdog threads of a program that waits use less than this."""
BURST_S = 0.2
"""They come in bursts, so only this much processor time above that rate counts as work."""


@dataclass(slots=True)
class Activity:
    """A leaky bucket of processor time. The container has worked when the bucket overflows."""

    at_s: float
    cpu_s: float
    idle_s: float = 0.0
    """The time from its last work to the last sample."""
    level_s: float = 0.0

    def add(self, at_s: float, *, cpu_s: float, is_gpu_busy: bool) -> None:
        """Take a sample; ``cpu_s`` counts from the container's start."""
        length_s = at_s - self.at_s
        self.level_s = max(self.level_s + cpu_s - self.cpu_s - IDLE_CORES * length_s, 0)
        self.at_s, self.cpu_s = at_s, cpu_s
        if is_gpu_busy or self.level_s > BURST_S:
            self.idle_s = self.level_s = 0.0
        else:
            self.idle_s += length_s
