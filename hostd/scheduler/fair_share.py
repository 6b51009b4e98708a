"""What each owner holds and has held, and the order of owners that follows from it. Pure.

The *cost* of a container is its largest fraction of the lab's GPUs, cores, memory or slots.
*Usage* is the mean of what an owner has held, in which a week ago counts half.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from hostd.scheduler.resources import Resources
from hostd.scheduler.rules import Party, Rules

HALF_LIFE_US: Final = 7 * 86_400 * 1_000_000
NEGLIGIBLE: Final = 1e-9
"""A cost or usage below it is none: sums of fractions are not exact."""


def cost(need: Resources, gpus: float, lab: Resources) -> float:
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


Rank = tuple[bool, bool, float, float]


class Standings:
    """How the owners stand while one pass gives and takes."""

    def __init__(
        self,
        usage: Usage,
        held: Mapping[str, float],
        scavengers: Mapping[str, int],
        rules: Rules,
        lab: Resources,
    ) -> None:
        self.scavengers = Counter(scavengers)
        """The containers of that class that each owner has."""
        self._usage = usage.by_owner
        self._held = dict(held)
        self._rules = rules
        self._gpus = max(len(lab.gpus), 1)
        self._ranks: dict[str, Rank] = {}
        self._parties: dict[Party, tuple[list[str], float, float]] = {}
        """Members, guaranteed fraction of the lab and usage of each."""

    def rank(self, owner: str, more: float = 0.0) -> Rank:
        """Owners are served in this order, here as if they held so much more.

        Whoever holds nothing comes first, then who is short of a guarantee, then the lowest sum of
        usage and what is held, divided by weight: of the group, and within that of the user.
        """
        user, top = Party("user", owner), self._rules.top(owner)
        has_enough, own = self._score(user, more)
        top_has_enough, of_top = (has_enough, own) if top == user else self._score(top, more)
        holds = self._held.get(owner, 0.0) + more > NEGLIGIBLE
        return holds, has_enough and top_has_enough, of_top, own

    def _score(self, party: Party, more: float) -> tuple[bool, float]:
        rules = self._rules
        if party not in self._parties:
            guaranteed = rules.guaranteed(party) / self._gpus
            self._parties[party] = rules.members(party), guaranteed, rules.total(party, self._usage)
        members, guaranteed, usage = self._parties[party]
        beyond = sum(self._held.get(each, 0.0) for each in members) + more - guaranteed
        score = (max(usage - guaranteed, 0) + beyond) / rules.of(party).weight
        return beyond > -NEGLIGIBLE, round(score, 9)

    def present_rank(self, owner: str) -> Rank:
        """``rank`` as things stand; it is asked for at every turn."""
        if owner not in self._ranks:
            self._ranks[owner] = self.rank(owner)
        return self._ranks[owner]

    def add(self, owner: str, amount: float, *, is_scavenger: bool = False) -> None:
        """An owner holds so much more, or less."""
        if is_scavenger:
            self.scavengers[owner] += 1 if amount > 0 else -1
            return
        self._held[owner] = self._held.get(owner, 0.0) + amount
        top = self._rules.top(owner)
        for each in self._parties[top][0] if top in self._parties else ():
            self._ranks.pop(each, None)
