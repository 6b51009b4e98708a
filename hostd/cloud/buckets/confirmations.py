"""Remembers what a host has lately stored or found in the bucket, to save further requests."""

from __future__ import annotations

import math
import time
from collections import defaultdict
from collections.abc import Container, Iterable
from typing import Final

from hostd.fs.reclaim.partitions import partition_of

PER_PARTITION_MAX: Final = 400
"""More names than these are confirmed by listing their directory, which is cheap for each."""


class Confirmations:
    """The monotonic time at which each name was last known to be there."""

    def __init__(self) -> None:
        self._times: dict[int, dict[str, float]] = defaultdict(dict)

    def add(self, names: Iterable[str], at_s: float) -> None:
        """Note names that a request has stored or found, with the time at which it began."""
        for name in names:
            times = self._times[partition_of(name)]
            times.pop(name, None)
            times[name] = at_s
            if len(times) > PER_PARTITION_MAX:
                del times[next(iter(times))]

    def forget(self, name: str) -> None:
        """Note that a name is not there any more."""
        self._times[partition_of(name)].pop(name, None)

    def among(self, names: Iterable[str], within_s: float) -> set[str]:
        """Return those that were there within this time."""
        since_s = time.monotonic() - within_s
        return {e for e in names if self._times[partition_of(e)].get(e, -math.inf) > since_s}

    def keep_only(self, partition: int, listed: Container[str], began_s: float) -> None:
        """Forget the names that a listing has missed although they were older than it."""
        times = self._times[partition].items()
        self._times[partition] = {e: at_s for e, at_s in times if e in listed or at_s > began_s}
