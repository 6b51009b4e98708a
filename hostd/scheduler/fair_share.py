"""What each owner holds and has held, and the order of owners that follows from it. Pure.

The *cost* of a container is its largest fraction of the lab's GPUs, cores, memory or slots.
*Usage* is the mean of what an owner has held, in which a week ago counts half.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from hostd.scheduler.resources import Resources

HALF_LIFE_US: Final = 7 * 86_400 * 1_000_000
NEGLIGIBLE: Final = 1e-9
"""A cost or usage below it is none: sums of fractions are not exact."""


def cost(need: Resources, gpus: int, lab: Resources) -> float:
    """Of one container that takes so many GPUs besides its need."""
    return max(
        gpus / max(len(lab.gpus), 1),
        need.cpu / max(lab.cpu, 1),
        need.memory_mib / max(lab.memory_mib, 1),
        1 / max(lab.containers, 1),
    )


class Usage:
    """The decayed usage of each owner."""

    def __init__(self, by_owner: Mapping[str, float] | None = None, *, at_us: int = 0) -> None:
        self.by_owner = dict(by_owner or {})
        self.at_us = at_us
        """Wall clock until which it is counted; 0: counting has not begun."""

    def advance(self, now_us: int, held: Mapping[str, float]) -> None:
        """Count the time since the last call, in which the owners held so much."""
        if self.at_us and now_us > self.at_us:
            kept = 0.5 ** ((now_us - self.at_us) / HALF_LIFE_US)
            self.by_owner = {
                owner: self.by_owner.get(owner, 0.0) * kept + held.get(owner, 0.0) * (1 - kept)
                for owner in self.by_owner.keys() | held.keys()
                if owner in held or self.by_owner[owner] > NEGLIGIBLE
            }
        self.at_us = now_us


class Standings:
    """How the owners stand while one pass gives and takes."""

    def __init__(self, usage: Usage, held: Mapping[str, float], waiting: Iterable[str]) -> None:
        self._usage = usage.by_owner
        self._held = dict(held)
        self._ranks: dict[str, tuple[bool, float]] = {}
        self._share = 1 / max(len({*held, *waiting}), 1)
        """Of the lab: equal among all who hold or want something."""

    def rank(self, owner: str, more: float = 0.0) -> tuple[bool, float]:
        """Owners are served in this order, here as if they held so much more.

        Whoever holds nothing comes first, then the lowest sum of usage and what is held.
        """
        held = self._held.get(owner, 0.0) + more
        return held > NEGLIGIBLE, round(self._usage.get(owner, 0.0) + held, 9)

    def present_rank(self, owner: str) -> tuple[bool, float]:
        """``rank`` as things stand; it is asked for at every turn."""
        if owner not in self._ranks:
            self._ranks[owner] = self.rank(owner)
        return self._ranks[owner]

    def add(self, owner: str, amount: float) -> None:
        """An owner holds so much more, or less."""
        self._held[owner] = self._held.get(owner, 0.0) + amount
        self._ranks.pop(owner, None)

    def surplus(self, owner: str, more: float = 0.0) -> float:
        """What an owner would hold beyond the share with so much more; below zero: within it."""
        return round(self._held.get(owner, 0.0) + more - self._share, 9)
