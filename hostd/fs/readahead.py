"""Fetching chunks of a big blob before they are read, when it is read in order.

The window grows as the kernel's does: nothing after the first chunk (a library's header, a look at
a file's type), then 1, 4 and 8 chunks. It begins so slowly because a mapped library is read here
and there, and often in two neighbouring chunks by chance. Closing the file ends what was fetched
only for that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, Final

from hostd.ids import Digest

AHEAD_MAX: Final = 8
"""Chunks; 32 MiB keep one connection busy (measured at 1 and 5 ms)."""
RUNS_MAX: Final = 8
"""Readers of one blob at different places that are told apart."""

Bring = Callable[[Digest, int], Awaitable[None]]
Spawn = Callable[[Coroutine[Any, Any, None]], asyncio.Task[None] | None]


@dataclass(slots=True)
class _Reading:
    """How one blob is read."""

    runs: dict[int, int] = field(default_factory=dict)
    """The chunk that would continue a run, and the length of that run."""
    tasks: set[asyncio.Task[None]] = field(default_factory=set)


class ReadAhead:
    """Watches which chunks are asked for, and asks for the next ones."""

    def __init__(self, bring: Bring, spawn: Spawn) -> None:
        self._bring = bring
        self._spawn = spawn
        self._readings: dict[Digest, _Reading] = {}

    def note(self, d: Digest, number: int, count: int) -> None:
        """Somebody wants this chunk, of so many."""
        reading = self._readings.setdefault(d, _Reading())
        if number + 1 in reading.runs and number not in reading.runs:
            return  # The same chunk was asked for again.
        run = reading.runs.pop(number, 0) + 1
        reading.runs[number + 1] = run
        if len(reading.runs) > RUNS_MAX:
            del reading.runs[next(iter(reading.runs))]
        for later in range(
            number + max(_window(run - 1), 1), min(number + 1 + _window(run), count)
        ):
            task = self._spawn(self._one(d, later))
            if task is not None:
                reading.tasks.add(task)
                task.add_done_callback(reading.tasks.discard)

    async def _one(self, d: Digest, number: int) -> None:
        await self._bring(d, number)

    def stop(self, d: Digest) -> None:
        """Nobody reads the blob any more."""
        reading = self._readings.pop(d, None)
        if reading is not None:
            for task in list(reading.tasks):
                task.cancel()


def _window(run: int) -> int:
    """Return how many chunks are fetched ahead after so many were read in a row."""
    return min(AHEAD_MAX, max(run - 1, 0) ** 2)
