"""Decides how long a host may go by its own copy of people's rights.

A session does not pass through the leader, and the copy of the host that has admitted it may be
old, because its disk stalls or it is cut off. So that host also asks the leader whether the access
still holds. Without a leader, it trusts its copy for ``api.leaderless_s``.
"""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from hostd.config import Config
from hostd.control.access.identities import Identities
from hostd.control.access.standing import Standing
from hostd.errors import ConnectionError, Error
from hostd.ids import HostId
from hostd.peer import Cluster, Peers
from hostd.peer.cluster import LEADER_WAIT_S

SERVICE = "access.holds"
TIMEOUT_S = 2.0


class Verdict(msgspec.Struct, frozen=True):
    """The leader's answer about a ``Standing``."""

    holds: bool


@dataclass(frozen=True, eq=False)
class KnownRights:
    """Both ends of the question to the leader, and the limit for a host without one."""

    config: Config
    cluster: Cluster
    identities: Identities

    def offer(self, peers: Peers) -> None:
        """Answer the questions of other hosts."""
        peers.answer(SERVICE, Standing, self._judge)

    @property
    def are_too_old(self) -> bool:
        """Whether this host has been without a leader for too long to let anybody in."""
        if self.cluster.has_leader():
            return False
        # Even the shortest setting allows for an election.
        return self.cluster.contact.age_s > max(self.config.api.leaderless_s, LEADER_WAIT_S)

    async def catch_up(self) -> None:
        """Wait until this host's copy is current, unless it may be used without a leader."""
        try:
            await self.cluster.wait_leader(fails_fast=True)
        except ConnectionError:
            if self.are_too_old:
                raise
        else:
            await self.identities.store.barrier()

    def claim(self, standing: Standing) -> SessionClaim | None:
        """Return what must hold while a session is open, or None if nothing can be revoked."""
        return None if standing.is_lasting else SessionClaim(self, standing)

    async def is_denied_by_leader(self, standing: Standing) -> bool:
        """Return whether another host leads, and says that this access has ended."""
        peers = self.cluster.peers
        if peers is None or self.cluster.is_elected or (leader := self.cluster.leader()) is None:
            return False
        try:
            verdict = await peers.request(leader, SERVICE, standing, Verdict, timeout_s=TIMEOUT_S)
        except Error:
            return False  # The next check asks again.
        return not verdict.holds

    async def _judge(self, _asker: HostId, standing: Standing) -> Verdict:
        return Verdict(await standing.is_confirmed(self.identities))


@dataclass(frozen=True)
class SessionClaim:
    """What has admitted a session, in the form that ``OpenAccess`` checks every second."""

    rights: KnownRights
    standing: Standing

    async def holds(self, identities: Identities) -> bool:
        """Return whether the session may go on."""
        if self.rights.are_too_old or not await self.standing.holds(identities):
            return False
        return not await self.rights.is_denied_by_leader(self.standing)
