"""Finds out whose a token is."""

from __future__ import annotations

import hmac
from dataclasses import dataclass, field

from hostd.clock import Clock
from hostd.model import Identity, may
from hostd.store import Sealer, Store
from hostd.store.files.workspaces import WorkspaceRow

WORKSPACE_PREFIX = "hw_"


@dataclass(frozen=True)
class Identities:
    """Looks credentials up in this host's copy of the state, for the checks of access."""

    store: Store
    clock: Clock
    host_token: str = field(repr=False)
    """The token of the hosts themselves, which may do everything."""
    sealer: Sealer

    def workspace_token(self, container_id: str) -> str:
        """Return the token with which programs in one run of a workspace act as its owner."""
        return f"{WORKSPACE_PREFIX}{container_id}_{self.sealer.sign('workspace', container_id)}"

    async def of_workspace(self, row: WorkspaceRow) -> Identity | None:
        """Return a workspace's owner, unless their access has ended.

        Any package that is installed there can read the token. So it never has more than the role
        of a user, whatever its owner has.
        """
        if row.user_id:
            user = await self.store.users.behind(row.user_id, self.clock.wall_us())
            if user is None or not may(user.role, "user"):
                return None
        return Identity(
            name=row.owner,
            role="user",
            via="token",
            user_id=row.user_id,
            workspace=row.container_id,
        )

    async def _with_workspace_token(self, token: str) -> Identity | None:
        container_id = token.split("_")[1]
        if not token.isascii() or not hmac.compare_digest(
            token, self.workspace_token(container_id)
        ):
            return None
        row = await self.store.workspaces.running_in(container_id)
        if row is None or not await self.store.workspace_ties.is_live(container_id):
            return None
        return await self.of_workspace(row)

    async def with_token(self, token: str) -> Identity | None:
        """Return whose token this is: a person's, or the host's own. None means nobody's."""
        if hmac.compare_digest(token.encode(errors="replace"), self.host_token.encode()):
            return Identity(name="api-token", role="admin", via="token")
        if token.startswith(WORKSPACE_PREFIX):
            return await self._with_workspace_token(token)
        found = await self.store.users.with_token(token, self.clock.wall_us())
        if found is None:
            return None
        row, user = found
        return Identity(
            name=user.name,
            role="user" if row.workspace and may(user.role, "user") else user.role,
            via="token",
            user_id=user.id,
            ends_at_us=row.expires_at_us,
            makers={row.id: "viewer"},
            workspace=row.workspace,
            issuer=row.issuer,
        )
