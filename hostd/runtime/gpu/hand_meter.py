"""Turns the use of GPUs by hand into the readings that ``runtime/meter.py`` records."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from hostd.ids import new_id
from hostd.model.hosts import GPUHandUse
from hostd.store.lab.accounting import Reading

KIND: Final = "by hand"


@dataclass(slots=True)
class _Sum:
    """What one owner has held and used, in GPU-microseconds."""

    since_us: int
    until_us: int = 0
    held_us: float = 0.0
    used_us: float = 0.0


class HandMeter:
    """Sums each owner's uses between two records."""

    def __init__(self) -> None:
        self._sums: dict[str, _Sum] = {}
        self._uses: Sequence[GPUHandUse] = ()
        self._sampled_us = 0

    def sample(self, uses: Sequence[GPUHandUse], now_us: int) -> None:
        """Count the last sample's uses until now, and go on with these."""
        for use in self._uses:
            held_us = use.gpus * (now_us - self._sampled_us)
            if held_us > 0:
                total = self._sums.setdefault(use.owner, _Sum(self._sampled_us))
                total.until_us = max(total.until_us, now_us)
                total.held_us += held_us
                total.used_us += held_us * use.busy_pct / 100
        self._uses = uses
        self._sampled_us = now_us

    def take(self) -> list[Reading]:
        """Return the sums as readings that have ended, and begin anew."""
        readings = [
            Reading(
                id=new_id("ct"),
                owner=owner,
                kind=KIND,
                cores=0,
                gpus=total.held_us / (total.until_us - total.since_us),
                since_us=total.since_us,
                until_us=total.until_us,
                cpu_s=0,
                gpu_busy=total.used_us / total.held_us,
                has_ended=True,
            )
            for owner, total in self._sums.items()
        ]
        self._sums.clear()
        return readings
