"""Whether an identity still counts, and how a new credential is tied to the one that makes it."""

from __future__ import annotations

import base64
import secrets

import msgspec

from hostd.clock import Clock, scaled
from hostd.control.access.identities import Identities
from hostd.errors import AuthError
from hostd.model import Identity, Role, may
from hostd.store import Store
from hostd.store.access import workspace_ties
from hostd.store.access.lineage import SESSION_PREFIX, Derive
from hostd.store.access.nonces import SpendNonce

SPEND_TIMEOUT_S = 15.0
"""This allows for an election."""


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """What must hold for something that an identity has opened or made."""

    makers: tuple[tuple[str, Role], ...] = ()
    """Ids of users, tokens, sessions and workspaces' containers, with the least role of each."""
    ends_at_us: int = 0

    @classmethod
    def of(cls, who: Identity, role: Role) -> Standing:
        """Of something that needs this role."""
        makers = dict(who.makers)
        if who.user_id and not may(makers.get(who.user_id, "viewer"), role):
            makers[who.user_id] = role
        elif who.user_id:
            makers.setdefault(who.user_id, "viewer")
        if who.workspace:
            makers[who.workspace] = "viewer"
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
    def workspace(self) -> str:
        """Return the container of the workspace that must go on running; empty if there is none."""
        return next((maker for maker, _ in self.makers if maker.startswith("ct-")), "")

    @property
    def users_and_tokens(self) -> dict[str, Role]:
        """Return the makers without the workspace."""
        return {maker: role for maker, role in self.makers if maker != self.workspace}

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
        if self.workspace and not await identities.store.workspace_ties.is_live(self.workspace):
            return False
        for maker, least in self.users_and_tokens.items():
            if maker.startswith(SESSION_PREFIX):
                if await identities.store.nonces.is_spent(maker):
                    return False
                continue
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


def issuer_for(who: Identity, user_name: str) -> str:
    """Return who else holds a credential that ``who`` makes for this user; empty if nobody does."""
    return who.issuer if who.name == user_name else who.name


def end_within(who: Identity, wanted_us: int) -> int:
    """The end of a new credential: no later than that of who makes it. 0 is never."""
    return min(filter(None, (who.ends_at_us, wanted_us)), default=0)


async def derive(store: Store, clock: Clock, who: Identity, credential: str, role: Role) -> None:
    """Let a stored credential, whose secret nobody has yet, end with who has made it.

    Raises:
        AuthError: their access has ended meanwhile; the credential is deleted.
    """
    await tie_to_workspace(store, clock, who.workspace, credential)
    standing = Standing.of(who, role)
    if standing.is_lasting:
        return
    command = Derive(
        at_us=clock.wall_us(),
        id=credential,
        makers=standing.users_and_tokens,
        ends_at_us=standing.ends_at_us,
    )
    if not await store.propose(command):
        raise AuthError(f"the access of {who.name} has ended")


async def spend_nonce(store: Store, clock: Clock, nonce: str, ends_at_s: int) -> bool:
    """Use up a link or end a session, and return whether nobody had done so before."""
    command = SpendNonce(
        at_us=clock.wall_us(), id=nonce, claim=secrets.token_hex(8), ends_at_us=ends_at_s * 10**6
    )
    return bool(await store.propose(command, timeout_s=scaled(SPEND_TIMEOUT_S)))


async def tie_to_workspace(store: Store, clock: Clock, run: str, made_id: str) -> None:
    """Let a credential or a workspace's run end with the run that asks for it, if one does.

    Raises:
        AuthError: that run has ended meanwhile.
    """
    command = workspace_ties.TieToWorkspace(at_us=clock.wall_us(), id=made_id, run=run)
    if run and not await store.propose(command):
        raise AuthError("the workspace whose token was shown has stopped")


async def untie_from_workspace(store: Store, clock: Clock, made_id: str) -> None:
    """Let a credential or a workspace's run outlast the workspace that has asked for it."""
    if await store.workspace_ties.run_behind(made_id):
        await store.propose(workspace_ties.UntieFromWorkspace(at_us=clock.wall_us(), id=made_id))
