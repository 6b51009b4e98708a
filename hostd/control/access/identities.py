"""Finds out whose a token is."""

from __future__ import annotations

import hmac
from dataclasses import dataclass, field

from hostd.clock import Clock
from hostd.model import Identity
from hostd.store import Store


@dataclass(frozen=True)
class Identities:
    """Looks credentials up in this host's copy of the state, for the checks of access."""

    store: Store
    clock: Clock
    host_token: str = field(repr=False)
    """The token of the hosts themselves, which may do everything."""

    async def with_token(self, token: str) -> Identity | None:
        """Return whose token this is: a person's, or the host's own. None means nobody's."""
        if hmac.compare_digest(token.encode(errors="replace"), self.host_token.encode()):
            return Identity(name="api-token", role="admin", via="token")
        found = await self.store.users.with_token(token, self.clock.wall_us())
        if found is None:
            return None
        row, user = found
        return Identity(
            name=user.name,
            role=user.role,
            via="token",
            user_id=user.id,
            ends_at_us=row.expires_at_us,
            makers={row.id: "viewer"},
        )
