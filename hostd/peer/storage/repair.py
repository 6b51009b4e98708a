"""Makes the copies that a count has found lacking or misplaced. The leader runs it.

Blobs with the fewest copies come first. Each host works on one order at a time and rests between
orders, which leaves its link and its disk to jobs. Blobs that have enough copies also give way to
people's transfers (``moves.py``).
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from hostd.clock import scaled
from hostd.errors import ConflictError, Error
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.peer.storage import messages
from hostd.peer.storage.counting import CopyCounter, Count
from hostd.peer.storage.holders import Holders
from hostd.peer.storage.lab_inventory import LabInventory
from hostd.peer.storage.messages import Nothing, Order
from hostd.peer.storage.moves import Moves
from hostd.peer.storage.tally import LISTED_MAX, Move
from hostd.shared.units import size_text

if TYPE_CHECKING:
    from hostd.peer.peers import Peers

log = get_logger(__name__)

WATCH_S: Final = 0.25
COUNT_EVERY_S, COUNT_EVERY_MAX_S, IDLE_FACTOR = scaled(30.0), 900.0, 200
"""Counts follow each other after so many times their duration, within these bounds."""
ASKED_FACTOR: Final = 5
"""The same for counts that a writer has asked for."""
SILENT_EVERY_S: Final = 10.0
"""The return of a holder that was only silent is no event, so counts ask for it this often."""
ROUND_S: Final = 30.0
"""After this time no further order begins, and a new count decides what is most urgent."""
REPAIR_REST, MOVE_REST = 0.25, 1.0
"""A host rests for this part of an order's time: less if the blobs lack copies."""


class _Round(NamedTuple):
    """The orders that follow from one count."""

    until_s: float
    present: set[HostId]


class Repair:
    """Counts and repairs. Use it from the event loop."""

    def __init__(
        self, holders: Holders, inventory: LabInventory, counter: CopyCounter, moves: Moves
    ) -> None:
        self._moves = moves
        self._holders, self._placements = holders, holders.placements
        self._inventory, self._counter = inventory, counter
        self.copied_bytes = 0
        """What the repair has copied since it last had nothing to do."""
        self.problems: dict[str, str] = {}
        """Why holders have failed their last order, by their names."""
        self._is_due = False
        self._is_stuck = False
        self._has_caught_up = False
        """The last round has found no lacking copy, and has made every move that is due."""
        self._last_moves: list[Move] = []
        self._leader_wanted = asyncio.Event()

    def offer(self, peers: Peers) -> None:
        """Register the leader's services."""
        peers.answer(messages.COUNT_SOON, Nothing, self._note_due)
        peers.answer(messages.HANDED_OVER, Nothing, self._check_handed_over)

    def count_soon(self) -> None:
        """Have the leader count before its usual time. Any host may call this."""
        self._is_due = True
        self._leader_wanted.set()

    async def _note_due(self, _host: HostId, nothing: Nothing) -> Nothing:
        self._is_due = True
        return nothing

    async def notify_leader(self) -> None:
        """Pass ``count_soon`` on to the leader, until cancelled. Every host runs this."""
        while await self._leader_wanted.wait():
            await asyncio.sleep(1.0)  # The writer names its content meanwhile.
            self._leader_wanted.clear()
            self._is_due = True
            with contextlib.suppress(Error):  # A new leader counts anyway.
                if (
                    leader := await self._placements.cluster.wait_leader()
                ) != self._holders.host_id:
                    await self._holders.peers.request(
                        leader, messages.COUNT_SOON, Nothing(), Nothing
                    )

    async def repair_copies(self) -> None:
        """Count and repair until cancelled."""
        seen, took_s = self._hosts(), 0.0
        goes_on = len(self._placements.members()) > 1 or self._placements.external is not None
        try:
            while True:
                if not goes_on:
                    await self._wait_for_news(seen, took_s)
                seen, self._is_due = self._hosts(), False
                try:
                    count = await self._counter.count()
                    took_s, goes_on = count.took_s, await self.repair_once(count)
                    # In a lab that keeps saving, each count finds a few moves. They can wait.
                    goes_on &= not self._has_caught_up
                except (Error, OSError) as error:
                    log.warning("copies are not counted", why=str(error))
                    took_s, goes_on, self._is_due = 1.0, False, True
        finally:
            self._counter.last = None
            self._inventory.forget()

    def _hosts(self) -> object:
        placements = self._placements
        is_refused = placements.external is not None and bool(placements.external.refusal)
        health = {host: each for host, each in placements.cluster.conditions.items() if each}
        rebooting = self._counter.rebooting()
        return placements.present(), placements.latest(), rebooting, is_refused, health

    async def _wait_for_news(self, seen: object, took_s: float) -> None:
        began_s = time.monotonic()
        usual_s = min(max(COUNT_EVERY_S, IDLE_FACTOR * took_s), COUNT_EVERY_MAX_S)
        while self._hosts() == seen:
            await asyncio.sleep(WATCH_S)
            if self._has_silent_holders():
                usual_s = min(usual_s, max(SILENT_EVERY_S, ASKED_FACTOR * took_s))
            if time.monotonic() - began_s > (ASKED_FACTOR * took_s if self._is_due else usual_s):
                return

    def _has_silent_holders(self) -> bool:
        last = self._counter.last
        if last is None:
            return False
        connected = last.away & self._placements.present()
        return bool(last.external_problem or last.silent_disks or connected)

    async def repair_once(self, count: Count) -> bool:
        """Carry out a count's most urgent moves. Return whether another round may get further."""
        if not count.total.moves:
            self._is_stuck, self._last_moves = False, []
            self._moves.forget_waits()
            if not (count.total.blobs["lacking"] or count.total.kept_back):
                self.copied_bytes, self.problems = 0, {}
            return False
        copies, full = count.conditions.placement.copies, self._counter.full()
        queues = await asyncio.to_thread(_queues, count.total.moves, copies)
        until_s = time.monotonic() + max(ROUND_S, 4 * count.took_s)
        current = _Round(until_s, self._placements.present())
        goes_on = False
        for have in sorted(queues):
            work = (
                self._work(host, moves, current, is_export=is_export, is_lacking=have < copies)
                for (host, is_export), moves in queues[have].items()
            )
            if goes_on := any(await asyncio.gather(*work)) or self._counter.full() != full:
                break
        self._has_caught_up = (
            list(queues) == [copies]
            and not any(queues[copies].values())
            and len(count.total.moves) < LISTED_MAX
            and not self.problems
        )
        # Copies that are acknowledged and then not found must not keep the leader busy.
        goes_on &= count.total.moves != self._last_moves
        self._is_stuck, self._last_moves = not goes_on, count.total.moves if goes_on else []
        return goes_on

    async def _work(
        self,
        host: HostId,
        moves: dict[str, Move],
        current: _Round,
        *,
        is_export: bool,
        is_lacking: bool,
    ) -> bool:
        """Give one host its orders, and return whether it has made any copy."""
        has_copied, took_s, external = False, 0.0, self._placements.external
        who = external.name if external and is_export else f"host {self._placements.name_of(host)}"
        while moves:
            await asyncio.sleep(min((REPAIR_REST if is_lacking else MOVE_REST) * took_s, ROUND_S))
            if (began_s := time.monotonic()) > current.until_s and took_s:
                break
            if is_lacking or is_export:
                first = islice(moves.values(), messages.ORDER_NAMES_MAX)
                batch = next(messages.batches({each.name: each.size for each in first}))
                taken = await self._holders.order(host, Order(batch, is_for_external=is_export))
            elif done := await self._moves.next_order(host, moves, partial(self._is_over, current)):
                batch, taken = done
            else:
                break
            took_s = time.monotonic() - began_s
            for name in batch:
                del moves[name]
            copied = batch.keys() - {*taken.without_room, *taken.missing}
            self.copied_bytes += sum(batch[name] for name in copied)
            has_copied |= bool(copied)
            self.problems.pop(who, None)
            if taken.why:
                log.warning("copies are not made", holder=who, why=taken.why)
                self.problems[who] = taken.why
            if taken.without_room:
                if not is_export:
                    self._counter.note_full(host, min(batch[name] for name in taken.without_room))
                break
        return has_copied

    def _is_over(self, current: _Round) -> bool:
        """Return whether moves must stop waiting for their turn, because copies may be lacking."""
        has_news = self._is_due or self._placements.present() != current.present
        return has_news or time.monotonic() > current.until_s

    def obstacles(self, count: Count) -> list[str]:
        """Return sentences that say what keeps the repair from making copies."""
        found = [f"host {self._placements.name_of(host)} is away" for host in sorted(count.away)]
        found += [f"{disk} does not answer" for disk in count.silent_disks]
        found += [f"{who} took no copy: {why}" for who, why in sorted(self.problems.items())]
        return found + [count.external_problem] * bool(count.external_problem)

    async def _check_handed_over(self, host: HostId, nothing: Nothing) -> Nothing:
        """Raise ConflictError for as long as the lab needs the copies of a leaving host."""
        count = await self._counter.count()
        if host in count.conditions.placement.hosts or host in count.away:
            raise ConflictError("the leader has not counted this host's copies yet", waits=True)
        if not (size := count.total.kept_back[host]) and not self._inventory.unfetched:
            return nothing
        self._is_due, is_stuck, self._is_stuck = True, self._is_stuck, False
        if count.total.moves and not is_stuck:
            raise ConflictError(f"other hosts have yet to copy {size_text(size)}", waits=True)
        reasons = "; ".join([*self.obstacles(count), *list(self._inventory.unfetched.values())[:1]])
        raise ConflictError(
            f"other hosts could not take {size_text(size)} of this one's content: {reasons}",
            hint="see to that, then try again; what was copied stays there",
        )


def _queues(
    moves: Sequence[Move], copies: int
) -> dict[int, dict[tuple[HostId, bool], dict[str, Move]]]:
    """Group moves by the copies that their blobs have, and then by who carries them out."""
    found: dict[int, dict[tuple[HostId, bool], dict[str, Move]]] = defaultdict(dict)
    for each in moves:
        queue = found[min(each.copies, copies)].setdefault((each.host, each.is_for_external), {})
        queue[each.name] = each
    return found
