"""Moves the leadership to another voter, with as many offers as that takes.

One offer of the core often comes to nothing. The chosen voter may have just died, its daemon may
still be starting, or its disk may be too busy to catch up in time. So the voters take turns.
The leader accepts no command during an offer. An offer therefore starts short, grows for a voter
that has missed one, and is followed by a pause in which the waiting commands are written.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from hostd.clock import Clock
from hostd.errors import ConflictError, TimeoutError
from hostd.store.raft import Role
from hostd.store.replica import CAUGHT_UP, MemberState, Replica

OFFER_PERIODS_MAX = 4
"""The longest offer, in election timeouts of half a second."""
PAUSE_US = 400_000
"""Followers send their commands again every 0.2 s, so those fit in as well."""
HINT = "`hostctl cluster members` shows which members vote, and how well they keep up"


class LeadershipTransfer:
    """One request to move the leadership. ``begin`` and ``advance`` run in the replica's thread."""

    def __init__(
        self, replica: Replica, clock: Clock, member: str, unwell: Collection[str]
    ) -> None:
        """Prepare a transfer to this member, or to any other voter if it is empty."""
        self._replica = replica
        self._clock = clock
        self._member = member
        self._unwell = unwell
        self._offers: Counter[str] = Counter()
        self._next_offer_us = 0
        self._obstacle = "the leader is still writing to its own disk"

    def begin(self) -> None:
        """Make the first offer.

        Raises:
            ConflictError: this member does not lead, or there is no such voter.
        """
        if self._replica.core.role is not Role.LEADER:
            raise ConflictError("this member does not lead", hint=HINT)
        self.advance()

    def advance(self) -> None:
        """Make the next offer, if one is due."""
        core = self._replica.core
        if core.role is not Role.LEADER:
            # This member may win the election itself, and then the offers go on.
            self._obstacle = "the voters have not elected a new leader"
            return
        candidates = self._candidates()
        self._obstacle = "; ".join(_describe(each) for each in candidates)
        now_us = self._clock.monotonic_us()
        if not core.accepts:  # An offer is open, which may be that of another request.
            self._next_offer_us = now_us + PAUSE_US
        healthy = [each for each in candidates if each.is_well]
        if now_us < self._next_offer_us or not healthy:
            return
        chosen = min(healthy, key=self._rank).member
        core.transfer(chosen, periods=min(2 ** self._offers[chosen], OFFER_PERIODS_MAX))
        self._offers[chosen] += 1

    def timeout_error(self, timeout_s: float) -> TimeoutError:
        """Return the error that says what stood in the way at the last look."""
        return TimeoutError(
            f"the leadership did not move within {timeout_s:g} s: {self._obstacle}", hint=HINT
        )

    def _rank(self, state: MemberState) -> tuple[int, bool, int, float]:
        is_unwell = state.member in self._unwell
        return self._offers[state.member], is_unwell, state.behind, state.silent_s

    def _candidates(self) -> list[MemberState]:
        core = self._replica.core
        others = set(core.membership.voters) - {core.member}
        if self._member and self._member not in others:
            raise ConflictError(f"no other voter has the id {self._member}", hint=HINT)
        if not others:
            raise ConflictError("the cluster has no other voter that could lead", hint=HINT)
        wanted = {self._member} if self._member else others
        return [each for each in self._replica.member_states() if each.member in wanted]


def _describe(state: MemberState) -> str:
    if state.is_well:
        return f"member {state.member} answers, but is still starting or too busy to take over"
    if state.behind >= CAUGHT_UP:
        return f"member {state.member} is {state.behind} entries behind"
    return f"member {state.member} has not answered for {state.silent_s:.0f} s"
