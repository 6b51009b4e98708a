"""Lets each link that signs a browser in work once in the whole lab.

The use of a link is a change of the replicated state. People must still be able to sign in while
the lab has no leader, so a link that is made then names one host. Only the daemon that ran there at
that time takes it, and remembers its use in memory.
"""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.sessions import Statement
from hostd.clock import Clock
from hostd.control.access.standing import spend_nonce
from hostd.errors import ConnectionError, TimeoutError
from hostd.peer import Cluster
from hostd.store import Store


class LinkUses:
    """One daemon's record of the links that were used."""

    def __init__(self, store: Store, clock: Clock, cluster: Cluster) -> None:
        self._store, self._clock, self._cluster = store, clock, cluster
        self._started_at_us = clock.wall_us()
        self._used_here: dict[str, int] = {}

    def usable(self, link: Statement, host_id: str = "") -> Statement:
        """Return a new link, which without a leader is tied to this host or to the given one."""
        if self._cluster.has_leader():
            return link
        host_id = host_id or self._cluster.host_id
        return replace(link, host=host_id, made_at_us=self._clock.wall_us())

    async def use(self, link: Statement) -> bool:
        """Use a link up, and return whether this was its first use.

        Raises:
            ConnectionError: the lab has lost its leader since the link was made.
        """
        if link.host:
            return self._use_here(link)
        # A link that is sent again and again must not reach the replicated log each time.
        if await self._store.nonces.is_spent(link.nonce):
            return False
        try:
            return await spend_nonce(self._store, self._clock, link.nonce, link.ends_at_s)
        except TimeoutError as error:
            raise ConnectionError(
                "the lab has no leader that could record the use of this link",
                hint="a link that is made now works without one",
            ) from error

    def _use_here(self, link: Statement) -> bool:
        now_s = self._clock.wall_us() // 1_000_000
        self._used_here = {nonce: end for nonce, end in self._used_here.items() if end > now_s}
        is_ours = link.host == self._cluster.host_id and link.made_at_us >= self._started_at_us
        if not is_ours or link.nonce in self._used_here:
            return False
        self._used_here[link.nonce] = link.ends_at_s
        return True


LINK_USES = web.AppKey("link_uses", LinkUses)
