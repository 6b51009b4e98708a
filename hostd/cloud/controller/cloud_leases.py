"""An instance that is a host: its lease, whose budgets bear it, spot notices, and its drain."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from hostd.cloud.controller.cloud_parts import SECOND_US, Parts
from hostd.cloud.controller.cloud_traffic import Traffic
from hostd.errors import Error
from hostd.scheduler.ledger import Allocation
from hostd.shared.units import spell_duration
from hostd.store.cloud.cloud_records import LaunchRow
from hostd.store.cloud.cloud_spending import HOUR_US

LEASE_US: Final = 600 * SECOND_US
"""Of an idle host, and the least that is asked for."""
UNLIMITED_US: Final = 1_800 * SECOND_US
"""Of a host whose work has no time limit."""
MARGIN_US: Final = 30 * SECOND_US
"""Paid beyond a lease: for the renewal to arrive, and for the switch to notice the end."""
NOTICE_US: Final = 150 * SECOND_US
"""Work is preempted so long before a lease that cannot be renewed runs out."""
AGAIN_US: Final = 15 * SECOND_US
"""Between two tries of a renewal."""
EXPECTED_US: Final = 30 * SECOND_US
"""A host that is away for less still counts as room: a new leader has yet to reach it."""
AWAY_EMPTY_US: Final = 600 * SECOND_US
AWAY_BUSY_US: Final = 1_800 * SECOND_US
"""An instance whose host is away for so long is terminated: if it was idle, and if not."""
LAST_US: Final = 10 * SECOND_US
"""Before an instance goes, containers that cannot be preempted are stopped."""

Step = Callable[[], Awaitable[None]]


@dataclass(slots=True)
class _Seen:
    """What this leader has noticed of a host."""

    entries: int = 0
    active_at_us: int = 0
    away_since_us: int = 0
    renews_at_us: int = 0
    meters_at_us: int = 0


class Leases:
    """The steps of launches that are ready or draining."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._books = parts.books
        self.traffic = Traffic(parts)
        self._seen: defaultdict[str, _Seen] = defaultdict(_Seen)

    def forget(self, launch_id: str) -> None:
        """A launch is gone."""
        self._seen.pop(launch_id, None)
        self.traffic.forget(launch_id)

    def observe(self, row: LaunchRow) -> tuple[int, int]:
        """Since when a host is idle (0: it is not), and for how long it has been away."""
        now_us, seen = self._parts.clock.wall_us(), self._seen[row.id]
        account = self._parts.allocator.ledger.accounts.get(row.host_id)
        if account is not None and (account.allocations or account.entries != seen.entries):
            seen.entries, seen.active_at_us = account.entries, now_us
        is_there = self._parts.is_reachable(row.host_id)
        seen.away_since_us = 0 if is_there else seen.away_since_us or now_us
        is_idle = row.idle_since_us and not self._is_busy(row)
        return (
            max(row.idle_since_us, seen.active_at_us) if is_idle else 0,
            0 if is_there else max(now_us - seen.away_since_us, 1),
        )

    def _work(self, row: LaunchRow) -> list[Allocation]:
        account = self._parts.allocator.ledger.accounts.get(row.host_id)
        return list(account.allocations.values()) if account is not None else []

    def _is_busy(self, row: LaunchRow) -> bool:
        return bool(self._work(row)) or self._parts.lab.is_saving(row.host_id)

    def next_step(self, row: LaunchRow, *, cloud_answers: bool) -> Step | None:
        """What is due; None: nothing.

        Args:
            cloud_answers: else the lab may be the one that is cut off, and the lease decides.
        """
        now_us, is_busy = self._parts.clock.wall_us(), self._is_busy(row)
        away_us = self.observe(row)[1]
        if now_us >= min(row.lease_until_us, row.stop_at_us or row.lease_until_us):
            reason = row.reason if row.stop_at_us else "its lease has run out"
            return partial(self._end, row, reason)
        if self._parts.lab.has_removed(row.host_id):
            return partial(self._end, row, "its host was removed")
        if cloud_answers and away_us >= (AWAY_EMPTY_US if row.idle_since_us else AWAY_BUSY_US):
            return partial(self._end, row, f"its host was away for {spell_duration(away_us / 1e6)}")
        if row.phase == "draining" and row.idle_since_us and away_us > EXPECTED_US and not is_busy:
            return partial(self._end, row, row.reason)
        if now_us >= self._seen[row.id].meters_at_us and self.traffic.is_due(row):
            return partial(self._pay_traffic, row)
        if not away_us and is_busy == bool(row.idle_since_us):
            return partial(self._note_idle, row, 0 if is_busy else now_us)
        if not away_us and self._parts_of(row).keys() != {each.user for each in row.payers}:
            return partial(self._pay, row, row.paid_until_us)
        if row.stop_at_us or now_us < self._seen[row.id].renews_at_us:
            return None
        if away_us and not (is_busy and self._parts.lab.awaits_upgrade(row.host_id)):
            is_late = row.lease_until_us - now_us <= NOTICE_US and away_us > AGAIN_US
            return partial(self._run_out, row, "its lease cannot be renewed") if is_late else None
        wanted_us, lease_us = self._wanted_us(row), row.lease_until_us
        is_short = lease_us - now_us < max((wanted_us - now_us) / 2, NOTICE_US)
        is_long = lease_us > wanted_us + LEASE_US and now_us - row.idle_since_us > EXPECTED_US
        is_unpaid = any(each.until_us - now_us <= NOTICE_US for each in row.payers)
        return partial(self._renew, row, wanted_us) if is_short or is_long or is_unpaid else None

    async def _end(self, row: LaunchRow, reason: str) -> None:
        await self.traffic.book(row)
        await self._books.end(row.id, reason)

    async def _note_idle(self, row: LaunchRow, since_us: int) -> None:
        await self._books.change(row.id, idle_since_us=since_us)

    # --- money -----------------------------------------------------------------------------------

    def _parts_of(self, row: LaunchRow) -> dict[str, float]:
        """The owners of a host's work share its price by what they hold."""
        costs, held = self._parts.allocator.ledger.costs, defaultdict[str, float](float)
        for each in self._work(row):
            held[each.held.owner] += costs[each.id]
        total = sum(held.values())
        return {owner: cost / total for owner, cost in held.items() if owner}

    async def _pay(self, row: LaunchRow, until_us: int) -> None:
        await self._books.pay(row.id, until_us, self._parts_of(row))

    async def _pay_traffic(self, row: LaunchRow) -> None:
        """Book the traffic, and stop the work whose budget it has used up."""
        books, now_us = self._books, self._parts.clock.wall_us()
        self._seen[row.id].meters_at_us = now_us + AGAIN_US
        await self.traffic.book(row)
        pool = books.pools[row.pool].pool
        if books.left(pool, "", with_reserved=True) <= 0:
            stop_at_us = min(now_us + NOTICE_US, row.lease_until_us)
            await self.drain(row, "budget used up", stop_at_us=stop_at_us)
        elif any(books.left(pool, each.user) < 0 for each in row.payers):
            await self._pay(row, row.paid_until_us)  # This shortens the times that they can pay.

    def _wanted_us(self, row: LaunchRow) -> int:
        """Until when its work may need it, so that a lab that is cut off costs no work.

        All leases together take at most half of what a budget has left: the rest is for launches.
        """
        now_us, pool = self._parts.clock.wall_us(), self._books.pools[row.pool].pool
        limits = (each.held.ends_by_us or now_us + UNLIMITED_US for each in self._work(row))
        saved_us = now_us + UNLIMITED_US if self._parts.lab.is_saving(row.host_id) else 0
        needed_us = max(*limits, saved_us, 0) + 2 * NOTICE_US - now_us
        for user in ("", *self._parts_of(row)) if needed_us > LEASE_US else ():
            dollars = self._books.left(pool, user, with_reserved=True) / (2 * max(pool.max, 1))
            needed_us = int(min(needed_us, dollars / row.request.offer.price * HOUR_US))
        return min(now_us + max(needed_us, LEASE_US), row.ends_at_us - MARGIN_US)

    async def _renew(self, row: LaunchRow, wanted_us: int) -> None:
        """The money is reserved before the instance hears of a lease, and given back after."""
        parts, books = self._parts, self._books
        self._seen[row.id].renews_at_us = parts.clock.wall_us() + AGAIN_US
        until_us = max(wanted_us + MARGIN_US, row.paid_until_us)
        row = await books.pay(row.id, until_us, self._parts_of(row))
        lease_us, why = min(wanted_us, row.paid_until_us - MARGIN_US), "budget used up"
        if lease_us == row.ends_at_us - MARGIN_US:
            why = "its lifetime is over"
        if lease_us < row.lease_until_us:
            row = await books.change(row.id, lease_until_us=lease_us)
        try:
            await parts.boot.renew(row.host_id, max(lease_us - parts.clock.wall_us(), 0) / 1e6)
        except Error as error:
            why = f"its lease cannot be renewed: {error}"
        else:
            row = await books.change(row.id, lease_until_us=lease_us)
            if row.paid_until_us > lease_us + MARGIN_US:
                row = await books.pay(row.id, lease_us + MARGIN_US, self._parts_of(row))
        soon_us = parts.clock.wall_us() + NOTICE_US
        if row.lease_until_us <= soon_us:
            await self._run_out(row, why)
            return
        for each in row.payers:
            if each.until_us <= soon_us:
                reason = f"{each.user}'s budget used up in pool {row.pool}"
                await parts.lab.preempt(row.host_id, reason, each.user)

    # --- draining --------------------------------------------------------------------------------

    async def _run_out(self, row: LaunchRow, reason: str) -> None:
        await self.drain(row, reason, stop_at_us=row.lease_until_us)

    async def drain(self, row: LaunchRow, reason: str, *, stop_at_us: int = 0) -> None:
        """Let an instance end when it has no work; with a time, its work is preempted."""
        if not row.has_reached("ready"):
            await self._books.end(row.id, reason)
        elif row.phase == "ready" or 0 < stop_at_us < (row.stop_at_us or stop_at_us + 1):
            fields = {"phase": "draining", "reason": reason, "stop_at_us": stop_at_us}
            await self._books.change(row.id, "ready", "draining", **fields)

    async def evict(self, row: LaunchRow) -> None:
        """Tell the work of a draining instance, whose host is closed; end it when all has left."""
        lab = self._parts.lab
        if self._work(row):
            if row.stop_at_us:
                await lab.preempt(row.host_id, row.reason)
            until_us = (row.stop_at_us or row.ends_at_us) - LAST_US
            await lab.drain_host(row.host_id, row.reason, until_us)
        elif not self._is_busy(row) and await lab.is_settled(row.host_id):
            await self._end(row, row.reason)

    async def look_for_notice(self, row: LaunchRow) -> None:
        """Drain a spot instance that its cloud is about to take back."""
        parts, notice = self._parts, None
        with contextlib.suppress(Error):  # The next look follows in seconds.
            provider = self._books.pools[row.pool].pool.provider
            notice = await parts.boot.notice(row.host_id, provider)
        if notice is not None:
            stop_at_us = parts.clock.wall_us() + round(max(notice.left_s, 1) * 1e6)
            reason = f"the cloud takes its spot instance back ({notice.text[:200]})"
            await self.drain(row, reason, stop_at_us=stop_at_us)
