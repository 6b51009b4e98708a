"""Tells the host which results the user's loop has taken, so that their producer may go on.

The host's side, with the rules against deadlocks, is ``hostd/functions/credit.py``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hostd.sdk.calling import Target

WINDOW_BYTES_MIN = 2**20
RESULT_OVERHEAD_BYTES = 512
"""These figures repeat those of hostd/model, which needs msgspec. A test compares them."""
REPORT_BYTES = WINDOW_BYTES_MIN // 4
"""It must stay below half of the smallest window, where the host resumes a producer."""


def cost_of(fields: Sequence[bytes | memoryview]) -> int:
    """Return how much of a window a result takes."""
    return RESULT_OVERHEAD_BYTES + sum(map(len, fields))


class Receipts:
    """Gathers the receipts of one call, so that small results cost few messages."""

    def __init__(self, target: Target, call_id: str) -> None:
        self._stream = target.stream
        self._call_id = call_id
        self._bytes = 0

    def note(self, fields: Sequence[memoryview]) -> None:
        """Count a result as taken."""
        self._bytes += cost_of(fields)
        if self._bytes >= REPORT_BYTES:
            self._stream.taken(self._call_id, self._bytes)
            self._bytes = 0
