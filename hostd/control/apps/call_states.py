"""The state of a durable call, from its row."""

from __future__ import annotations

from typing import Literal

from hostd.errors import CancelledError
from hostd.store.calls import CallRow


def state_of(row: CallRow) -> Literal["open", "succeeded", "failed", "cancelled"]:
    """How a durable call has ended, or that it has not."""
    if not row.ended_at_us:
        return "open"
    if row.problem and row.problem.get("code") == CancelledError.code:
        return "cancelled"
    return "failed" if row.failed or row.problem else "succeeded"
