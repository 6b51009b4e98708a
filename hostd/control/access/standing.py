"""Whether an identity still counts, and how a new credential is tied to the one that makes it."""

from __future__ import annotations

import base64

import msgspec

from hostd.clock import Clock
from hostd.control.access.identities import Identities
from hostd.errors import AuthError
from hostd.model import Identity, Role, may
from hostd.store import Store
from hostd.store.lineage import Derive


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """What must hold for something that an identity has opened or made."""

    makers: tuple[tuple[str, Role], ...] = ()
    """Ids of users and tokens, each with the least role that its user must have."""
    ends_at_us: int = 0

    @classmethod
    def of(cls, who: Identity, role: Role) -> Standing:
        """Of something that needs this role."""
        makers = dict(who.makers)
        if who.user_id and not may(makers.get(who.user_id, "viewer"), role):
            makers[who.user_id] = role
        elif who.user_id:
            makers.setdefault(who.user_id, "viewer")
        return cls(tuple(makers.items()), who.ends_at_us)

    @classmethod
    def parse(cls, text: str) -> Standing:
        """From ``text``, which must have come with a signature."""
        data = base64.urlsafe_b64decode(text + "==")
        return msgspec.json.decode(data, type=cls) if text else cls()

    @property
    def is_lasting(self) -> bool:
        """Whether nothing can end it."""
        return not self.makers and not self.ends_at_us

    @property
    def text(self) -> str:
        """For an address or a header; empty when nothing can end it."""
        data = b"" if self.is_lasting else msgspec.json.encode(self)
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    async def holds(self, identities: Identities) -> bool:
        """By this host's copy of the state."""
        now_us = identities.clock.wall_us()
        if 0 < self.ends_at_us <= now_us:
            return False
        for maker, least in self.makers:
            user = await identities.store.users.behind(maker, now_us)
            if user is None or not may(user.role, least):
                return False
        return True

    async def is_confirmed(self, identities: Identities) -> bool:
        """``holds``, on a host that may not have heard yet of a token that another has taken."""
        if await self.holds(identities):
            return True
        await identities.store.barrier()
        return await self.holds(identities)


def end_within(who: Identity, wanted_us: int) -> int:
    """The end of a new credential: no later than that of who makes it. 0 is never."""
    return min(filter(None, (who.ends_at_us, wanted_us)), default=0)


async def derive(store: Store, clock: Clock, who: Identity, credential: str, role: Role) -> None:
    """Let a stored credential, whose secret nobody has yet, end with who has made it.

    Raises:
        AuthError: their access has ended meanwhile; the credential is deleted.
    """
    standing = Standing.of(who, role)
    if standing.is_lasting or not store.all_hosts_know(3):
        return
    command = Derive(
        at_us=clock.wall_us(),
        id=credential,
        makers=dict(standing.makers),
        ends_at_us=standing.ends_at_us,
    )
    if not await store.propose(command):
        raise AuthError(f"the access of {who.name} has ended")
