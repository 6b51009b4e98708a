"""How many requests one engine gets at a time. Pure.

An engine works on a batch of requests, and queues the others in their order of arrival. A request
in that queue cannot go to another engine, and no colleague can pass it. So an engine should get
little more than its batch, whose size depends on its options, its memory and the prompts.

The size is therefore measured. While requests wait, the engine gets a *probe*, which is a request
for one token. If the probe does not have to queue, the window grows by half. So it stops between
one and two batches. From time to time it shrinks until a probe passes again.

Times are monotonic microseconds.
"""

from __future__ import annotations

from typing import Final, NamedTuple

FIRST_SIZE: Final = 3
"""It is small, so that the first probe shows how long one takes without a queue."""
ENDED_PART_MAX: Final = 0.2
"""A probe has not queued if no more than this part of the earlier requests has ended before it."""
SLOWER_MAX, NOISE_US = 1.3, 20_000
"""Neither has it if it took about as long as the fastest probe."""
SHORT_US: Final = 250_000
"""Requests that are shorter than this spend much of their time on the way to the engine."""
PAUSE_FIRST_US, PAUSE_MAX_US = 100_000, 30_000_000
"""The pause between two probes doubles while the window stays the same."""
SHRINK_AFTER_US, SHRINK_AFTER_ANSWERS = 30_000_000, 5
"""A window stays for this time, and for that of so many answers, before it tries a smaller size."""


class Probe(NamedTuple):
    """What the runner has seen of one probe."""

    ahead: int
    """So many requests were in the engine when the probe was sent."""
    ended: int
    """So many of them have ended before the probe's token came."""
    took_us: int


class Window:
    """The number of requests that one engine may have, and when to probe it next."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self.size = min(FIRST_SIZE, size_max)
        self.is_full = False
        """The last probe has queued, so the engine cannot work on more at once."""
        self.is_probing = False
        self.grown_us = 0
        self._can_be_probed = True
        self._is_shrinking = False
        self._was_fast = False
        self._fastest_us: int | None = None
        self._changed_us = 0
        self._pause_us = 0
        self._due_us = 0

    def probe_due_us(self, load: int) -> int | None:
        """Return when an engine with so many requests should be probed; None if it should not."""
        if self.is_probing or not self._can_be_probed or load < self.size:
            return None
        # A smaller size cannot be judged before the requests beyond it have ended.
        return None if self._is_shrinking and load > self.size else self._due_us

    def give_up(self) -> None:
        """Send as much as is allowed to an engine that answers no probe."""
        self._can_be_probed = False
        self.is_full = False
        self.size = self._size_max

    def note(self, probe: Probe, *, answer_us: float | None, now_us: int) -> None:
        """Learn from a probe. ``answer_us`` is the usual time of the model's answers."""
        is_first = self._fastest_us is None
        has_queued = self._has_queued(probe)
        if has_queued is None:
            if is_first and 2 * probe.ended > probe.ahead:
                # Even this window may be too large to show a probe's own time.
                self.size, self._is_shrinking = 1, True
            return
        before, self.is_full = self.size, has_queued
        if has_queued:
            steady_us = max(SHRINK_AFTER_US, SHRINK_AFTER_ANSWERS * (answer_us or 0))
            self._changed_us = self._changed_us or now_us
            if self._is_shrinking or now_us - self._changed_us >= steady_us:
                self.size = max(self.size * 2 // 3, 1)
        else:
            is_short = answer_us is not None and answer_us < SHORT_US
            proven = max(probe.ahead, self.size) if is_short else probe.ahead
            self.size = max(self.size, min(proven * 3 // 2 + 1, self._size_max))
        self._is_shrinking = self.size < before
        if self.size > before:
            self.grown_us = now_us
        if self.size == before:
            self._pause_us = min(max(2 * self._pause_us, PAUSE_FIRST_US), PAUSE_MAX_US)
        else:
            self._changed_us, self._pause_us = now_us, 0
        self._due_us = now_us + self._pause_us

    def _has_queued(self, probe: Probe) -> bool | None:
        """Return whether a probe has waited for other requests; None if another must tell."""
        fastest_us, was_fast = self._fastest_us, self._was_fast
        self._fastest_us = min(probe.took_us, fastest_us or probe.took_us)
        self._was_fast = False
        if probe.ended <= ENDED_PART_MAX * probe.ahead:
            return False
        # Requests that are as short as a probe end before it, whether it queues or not.
        if fastest_us is None:
            return None
        if probe.took_us > SLOWER_MAX * fastest_us + NOISE_US:
            return True
        if was_fast or fastest_us >= SHORT_US:
            return False
        self._was_fast = True  # It may have come just as a whole batch ended.
        return None
