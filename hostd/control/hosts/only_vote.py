"""Moves the only vote of a small lab to the other host, when its holder stops or is drained."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final

from hostd.errors import Error
from hostd.log import get_logger
from hostd.peer import Cluster
from hostd.peer.reports import EVERY_S, REPORT, Ask, HostReport
from hostd.store import EMPTIED, HostRow, Store
from hostd.store.raft import Membership

log = get_logger(__name__)

CHECK_S: Final = 1.0
GIVE_S: Final = 45.0
"""The move takes three syncs in a row, on disks that may be busy."""


@dataclass(frozen=True)
class OnlyVote:
    """Acts on a leader that is the only voter."""

    store: Store
    cluster: Cluster

    async def give_when_drained(self) -> None:
        """Give the vote away as soon as this host is drained and the other one can take it."""
        while True:
            await asyncio.sleep(CHECK_S)
            own = self.cluster.hosts.get(self.cluster.host_id)
            if own is not None and own.state == "draining":
                await self.give(is_stopping=False)

    async def give(self, *, is_stopping: bool) -> bool:
        """Make another host the only voter if one is fit for it, and return whether one was."""
        view = self.store.cluster
        if view.membership.voters != (view.member,):
            return False
        # Two drained hosts would hand it back and forth.
        unfit = ("leaving",) if is_stopping else EMPTIED
        learners = [e for e in self.cluster.hosts.values() if e.member in view.membership.learners]
        try:
            async with asyncio.timeout(GIVE_S):
                for row in learners:
                    if row.state not in unfit and await self._is_fit(row):
                        log.info("the vote moves", to=row.name)
                        await self._change_members(row.member)
                        return True
        except (Error, TimeoutError) as error:
            log.warning("the vote has not moved to the other host", why=repr(error))
        return False

    async def _is_fit(self, row: HostRow) -> bool:
        peers = self.cluster.peers
        if row.role != "member" or peers is None or row.id not in peers.connected:
            return False
        states = await self.store.member_states()
        if not any(each.member == row.member and each.is_well for each in states):
            return False
        # Its last report may be too old: when a whole lab shuts down, both hosts stop at once.
        report = await peers.request(row.id, REPORT, Ask(), HostReport, timeout_s=EVERY_S)
        return not report.is_stopping and not any(e.affects_host for e in report.conditions)

    async def _change_members(self, successor: str) -> None:
        """Add the successor's vote, then remove our own. Each step is a committed change.

        The first commits only when the successor has the whole log. If the second never comes, both
        hosts are needed until the next leader has removed one of the two votes.
        """
        own = self.store.identity
        async with self.store.changing_members:
            others = tuple(e for e in self.store.cluster.membership.learners if e != successor)
            for new in (
                Membership((own, successor), others),
                Membership((successor,), (*others, own)),
            ):
                index = self.store.cluster.membership_index
                await self.store.change_members(index, new, timeout_s=GIVE_S)
