"""Each owner's share of each kind of resource. Pure.

A resource is divided among those who hold or want it: groups and users without one, then the
members of each group. Guarantees come first, the rest goes by weight. The *base share* is what an
owner would get if all wanted everything; the *share* also has a part of what others do not want.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping
from functools import cached_property
from typing import NamedTuple

from hostd.scheduler.ledger import Ledger
from hostd.scheduler.queue import Entry, Queue
from hostd.scheduler.resources import Amounts, Kind, add_to, amount, amounts_of
from hostd.scheduler.rules import Party, Rules

DIGITS = 6
"""Sums of cores are not exact."""


class Claim(NamedTuple):
    """Of one party on a resource."""

    wanted: float
    weight: float
    guaranteed: float


def divide[K](total: float, claims: Mapping[K, Claim]) -> dict[K, float]:
    """Guarantees first, the rest by weight; nobody gets more than is wanted."""
    given = {key: min(each.wanted, each.guaranteed) for key, each in claims.items()}
    if (promised := sum(given.values())) > total:
        return {key: part * total / promised for key, part in given.items()}
    left, weights = total - promised, sum(each.weight for each in claims.values())
    for key in sorted(claims, key=lambda k: (claims[k].wanted - given[k]) / claims[k].weight):
        wanted, weight, _ = claims[key]
        part = min(wanted - given[key], left * weight / weights)
        given[key] += part
        left, weights = left - part, weights - weight
    return given


class Shares:
    """The shares at the beginning of a pass, and what owners hold while it gives and takes."""

    def __init__(self, ledger: Ledger, queue: Queue, rules: Rules) -> None:
        self._ledger = ledger
        self._queue = queue
        self._rules = rules
        self._shares: dict[tuple[Kind, bool], dict[str, float]] = {}
        self._borrowers: dict[Kind, set[str]] = {}
        self._more: defaultdict[str, dict[Kind, float]] = defaultdict(dict)
        self._held: defaultdict[str, dict[Kind, float]] = defaultdict(dict)
        # Those who work only by hand take no part: what they hold is not there to be divided.
        self._by_hand = {
            owner: amounts
            for owner, amounts in ledger.by_hand.items()
            if any(ledger.holdings.get(owner, {}).values()) or queue.has_owner(owner)
        }
        for owner, amounts in self._by_hand.items():
            self.add(owner, amounts, 1)
        for key in ledger.stopping:
            allocation = ledger.allocations[key]
            if not allocation.is_scavenger:
                self.add(allocation.held.owner, ledger.amounts(allocation), -1)

    def add(self, owner: str, amounts: Amounts, times: int) -> None:
        """An owner holds so much more, or less."""
        add_to(self._more[owner], amounts, times)
        self._held.pop(owner, None)
        self._borrowers.clear()

    def held(self, owner: str, kind: Kind) -> float:
        """Without scavengers, and without what is ending."""
        known = self._held[owner]
        if kind not in known:
            before = amount(self._ledger.holdings.get(owner, {}), kind)
            known[kind] = round(before + amount(self._more[owner], kind), DIGITS)
        return known[kind]

    def of(self, owner: str, kind: Kind, *, is_base: bool = False) -> float:
        """An owner's share, or base share; 0 for one who neither holds nor wants any."""
        if (kind, is_base) not in self._shares:
            self._shares[kind, is_base] = self.divided(kind, self.wanted(kind), is_base=is_base)
        return self._shares[kind, is_base].get(owner, 0)

    def borrowers(self, kind: Kind) -> set[str]:
        """The owners who hold more than their share."""
        if kind not in self._borrowers:
            owners = self._ledger.holdings
            self._borrowers[kind] = {o for o in owners if self.held(o, kind) > self.of(o, kind)}
        return self._borrowers[kind]

    def excess(self, owner: str, wanted: Amounts, *, is_base: bool = False) -> list[Kind]:
        """The kinds in which an owner would be beyond the share with so much more."""
        return [
            kind
            for kind, number in wanted.items()
            if round(self.held(owner, kind) + number, DIGITS)
            > self.of(owner, kind, is_base=is_base)
        ]

    @cached_property
    def _demands(self) -> dict[str, dict[Kind, float]]:
        demands = {owner: dict(held) for owner, held in self._ledger.holdings.items()}
        for owner, amounts in self._by_hand.items():
            add_to(demands.setdefault(owner, {}), amounts)
        ledger = self._ledger

        def asked(entry: Entry) -> Amounts | None:
            return None if entry.shape.work_class == "scavenger" else ledger.asked(entry.shape)

        for owner, amounts in self._queue.tally("wanted", ledger.edition, asked).amounts.items():
            add_to(demands.setdefault(owner, {}), amounts)
        return demands

    def wanted(self, kind: Kind) -> dict[str, float]:
        """What each owner holds or waits for, if anything."""
        wanted = {owner: amount(own, kind) for owner, own in self._demands.items()}
        if self._rules.users and kind <= self._ledger.all_gpus:
            for owner in wanted:
                wanted[owner] = self._capped(Party("user", owner), wanted[owner])
        return {owner: number for owner, number in wanted.items() if round(number, DIGITS) > 0}

    def divided(
        self, kind: Kind, wanted: dict[str, float], *, is_base: bool = False
    ) -> dict[str, float]:
        """The shares of owners who want so much."""
        rules, total = self._rules, self.total(kind)
        if not is_base and not rules.groups and sum(wanted.values()) <= total:
            return {owner: round(number, DIGITS) for owner, number in wanted.items()}
        if not rules.users:
            equal = {o: Claim(math.inf if is_base else n, 1, 0) for o, n in wanted.items()}
            return {owner: round(part, DIGITS) for owner, part in divide(total, equal).items()}
        # With its GPUs goes the same fraction of cores and memory.
        per_gpu = total / max(self.total(self._ledger.all_gpus), 1)

        def claim(party: Party, number: float) -> Claim:
            guaranteed = min(rules.guaranteed(party) * per_gpu, number)
            capped = self._capped(party, number) if kind <= self._ledger.all_gpus else number
            return Claim(capped, rules.of(party).weight, guaranteed)

        tree: dict[Party, dict[str, Claim]] = {}
        for owner, number in wanted.items():
            tree.setdefault(rules.top(owner), {})[owner] = claim(Party("user", owner), number)
        tops = {
            top: claim(top, sum(each.wanted for each in of.values())) for top, of in tree.items()
        }
        shares: dict[str, float] = {}
        for top, part in divide(total, _insatiable(tops) if is_base else tops).items():
            members = _insatiable(tree[top]) if is_base else tree[top]
            shares |= divide(part, members) if len(members) > 1 else dict.fromkeys(members, part)
        return {owner: round(part, DIGITS) for owner, part in shares.items()}

    def total(self, kind: Kind) -> float:
        """What there is to divide: of a host that takes no work only what is held there."""
        total = float(sum(amount(each, kind) for each in self._by_hand.values()))
        for account in self._ledger.accounts.values():
            total += amount(account.offer, kind)
            if account.host.closed:
                total -= amount(amounts_of(account.free), kind)
        return total

    def _capped(self, party: Party, gpus: float) -> float:
        most = self._rules.of(party).gpus_max
        return gpus if most is None else min(gpus, most)


def _insatiable[K](claims: Mapping[K, Claim]) -> dict[K, Claim]:
    return {key: each._replace(wanted=math.inf) for key, each in claims.items()}
