"""Keeps the latest values of a container's generators, so that they outlast a change of leader.

Nobody acknowledges a value. Each output instead says how many values came before it, and the next
leader gets all that are still kept. It leaves out those that the client has, and fails the call if
one is missing (``functions/generators.py``).
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from hostd.agent.functions.remote_wire import Output
from hostd.model import HeldInput, InputTimings, OutputStatus

KEPT_S = 30.0
"""A value that was passed on so long ago has reached its client, or its leader would be lost."""
BYTES_MAX = 64 * 2**20
OVERHEAD_BYTES = 512
"""What a kept value costs besides its content."""
ENDED_MAX = 100
"""The next leader learns of so many generators that have ended."""


def cost_of(fields: Sequence[bytes]) -> int:
    """Return the memory that keeping an output takes."""
    return OVERHEAD_BYTES + sum(map(len, fields))


class _Kept(NamedTuple):
    at_s: float
    held: HeldInput
    output: Output


class RecentValues:
    """The outputs of one container's generators, oldest first."""

    def __init__(self) -> None:
        self._kept: deque[_Kept] = deque()
        self._bytes = 0
        self._counts: dict[int, int] = {}

    def add(
        self, held: HeldInput, status: OutputStatus, fields: Sequence[bytes], timings: InputTimings
    ) -> InputTimings:
        """Keep an output, and return its timings with the number of the values before it."""
        count = self._counts.pop(held.token, 0)
        if status == "yield":
            self._counts[held.token] = count + 1
        timings = replace(timings, values_before=count)
        if (cost := cost_of(fields)) <= BYTES_MAX:
            # A field may be a view of memory that the runner wants to use again.
            output = Output(held.token, status, [bytes(each) for each in fields], timings)
            self._kept.append(_Kept(time.monotonic(), held, output))
            self._bytes += cost
        while self._bytes > BYTES_MAX:
            self._drop_oldest()
        return timings

    def forget_arrived(self, now_s: float) -> None:
        """Drop old outputs. Call this only while a leader follows the container."""
        while self._kept and self._kept[0].at_s < now_s - KEPT_S:
            self._drop_oldest()

    def ended(self) -> list[tuple[HeldInput, Output]]:
        """Return the latest generators whose ends may not have reached their clients."""
        ends = [(each.held, each.output) for each in self._kept if each.output.status != "yield"]
        return ends[-ENDED_MAX:]

    def outputs(self) -> list[Output]:
        """Return the values that a new leader must get."""
        return [each.output for each in self._kept if each.output.status == "yield"]

    def _drop_oldest(self) -> None:
        self._bytes -= cost_of(self._kept.popleft().output.fields)
