"""Charges the bytes that instances send to the lab to the budgets.

Traffic cannot be reserved as hours are, so it is booked after the fact, a cent at a time. An
instance whose traffic has used up a budget is drained at once, whatever its lease has left.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final

from hostd.cloud.controller.cloud_parts import Parts
from hostd.model.cloud import egress_price_of
from hostd.store.cloud.cloud_records import LaunchRow
from hostd.store.cloud.cloud_state import GB

STEP_DOLLARS: Final = 0.01
STEP_BYTES: Final = GB
"""Free traffic is recorded too, for ``cloud costs``."""


@dataclass(slots=True)
class _Meter:
    """A daemon counts from its own start, so each restart begins a new count."""

    reported: int = 0
    earlier: int = 0
    """The instance's earlier daemons have sent this much."""
    payers: dict[str, float] = field(default_factory=dict)
    """The owners of its last work also pay for the files that it sends afterwards."""


class Traffic:
    """Belongs to one leader."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._meters: defaultdict[str, _Meter] = defaultdict(_Meter)

    def forget(self, launch_id: str) -> None:
        """Drop what is known of a launch that is gone."""
        self._meters.pop(launch_id, None)

    def sent_bytes(self, row: LaunchRow) -> int:
        """Return what an instance has sent to the lab in its whole life."""
        meter = self._meters[row.id]
        if row.payers:
            meter.payers = {each.user: each.part for each in row.payers}
        if reported := self._parts.lab.sent_to_lab_bytes(row.host_id):
            # A count also falls a little when a transfer is broken off. That is no restart.
            if reported < meter.reported / 2:
                meter.earlier += meter.reported
                meter.reported = 0
            meter.reported = max(meter.reported, reported)
            meter.earlier = max(meter.earlier, row.sent_to_lab_bytes - meter.reported)
        return max(meter.earlier + meter.reported, row.sent_to_lab_bytes)

    def is_due(self, row: LaunchRow) -> bool:
        """Return whether enough has been sent since the last booking."""
        size = self.sent_bytes(row) - row.sent_to_lab_bytes
        price = egress_price_of(self._parts.books.pools[row.pool].pool)
        return size >= STEP_BYTES or size * price / GB >= STEP_DOLLARS

    async def book(self, row: LaunchRow) -> None:
        """Book what has been sent since the last booking."""
        if (size := self.sent_bytes(row)) > row.sent_to_lab_bytes:
            await self._parts.books.pay_traffic(row, size, self._meters[row.id].payers)
