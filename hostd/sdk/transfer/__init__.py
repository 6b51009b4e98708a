"""Moves files between this machine and the cluster. ``Transfer`` counts how far that has come."""

from __future__ import annotations

import threading
import time
from collections import deque

from hostd.sdk.units import size
from hostd.shared.units import spell_duration

RATE_WINDOW_S = 10.0


class Transfer:
    """Counts the bytes of one transfer. Several threads may add to it while another one reads."""

    def __init__(self, verb: str, files: int, total_bytes: int) -> None:
        self.verb = verb
        """``upload``, ``download``, or ``read`` for the hashing before an upload."""
        self.files = files
        self.total_bytes = total_bytes
        self.done_bytes = 0
        self.moved_bytes = 0
        """The bytes that this process has sent or received, from which the rate is computed."""
        self.is_done = False
        self._lock = threading.Lock()
        self._samples = deque([(time.monotonic(), 0)])

    def add(self, count: int, *, has_moved: bool = True) -> None:
        """Count bytes as done; a negative count takes back those of a try that failed."""
        with self._lock:
            self.done_bytes += count
            self.moved_bytes += count if has_moved else 0
            self.total_bytes = max(self.total_bytes, self.done_bytes)

    def expect(self, *, files: int = 0, size_bytes: int = 0) -> None:
        """Correct the totals, for example by content that the other side turns out to have."""
        with self._lock:
            self.files += files
            self.total_bytes = max(self.total_bytes + size_bytes, self.done_bytes)

    def describe(self) -> str:
        """Return the bytes, the recent rate and the time that is left, for a progress line."""
        now_s, samples = time.monotonic(), self._samples
        samples.append((now_s, self.moved_bytes))
        while len(samples) > 2 and samples[1][0] < now_s - RATE_WINDOW_S:
            samples.popleft()
        text = f"{size(self.done_bytes)} of {size(self.total_bytes)}"
        then_s, then_bytes = samples[0]
        if self.moved_bytes == then_bytes or now_s == then_s:
            return text
        rate = (self.moved_bytes - then_bytes) / (now_s - then_s)
        left_s = round(max(self.total_bytes - self.done_bytes, 0) / rate)
        left_s = max(left_s, 1) if left_s < 600 else round(left_s / 60) * 60
        return f"{text}, {size(rate)}/s, {spell_duration(left_s)} left"
