"""The host names of workspaces, and the links and cookies that let a browser in at one.

Browsers keep pages apart by host name, and send a name's cookies to all of its ports. So each
workspace has a name that nobody else can guess, and a *pass* counts only for one workspace at one
name. A pass is a statement as in ``sessions.py`` under a key of its own, followed by the id of the
workspace. Its cookie has the name and the beginning of the web UI's, so tunnels remove it too.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import msgspec

from hostd.api.auth.link_uses import LinkUses
from hostd.api.auth.sessions import Sessions, Statement, identity_in
from hostd.control.access.identities import Identities
from hostd.control.access.standing import Standing, end_within
from hostd.errors import AuthError
from hostd.model import Identity, may
from hostd.store import Sealer
from hostd.store.files.workspaces import WorkspaceRow

LINK_LIFETIME_S = 15 * 60
COOKIE_LIFETIME_S = 7 * 86_400
LABEL = re.compile(r"[a-z0-9-]+-ws[0-9a-f]{16}")
"""The first label of a workspace's name on the web port."""


@dataclass(frozen=True, slots=True)
class Visitor:
    """Somebody whose pass counts, and the workspace that it opens."""

    who: Identity
    workspace: WorkspaceRow
    statement: Statement


@dataclass(frozen=True)
class WorkspacePasses:
    """Signs and checks passes. Every host of the lab accepts those of the others."""

    identities: Identities
    sealer: Sealer
    catch_up: Callable[[], Awaitable[None]]
    links: LinkUses

    def name_in(self, zone: str, workspace: WorkspaceRow) -> str:
        """Return a workspace's host name on the web port."""
        secret = self.sealer.sign("workspace name", workspace.id, zone)[:16]
        return f"{workspace.name}-ws{secret}.{zone}"

    def link(self, who: Identity, workspace: WorkspaceRow, name: str) -> tuple[str, int]:
        """Return the code of a new link, and when it ends in microseconds."""
        role = "user" if who.name == workspace.owner else who.role
        ends_at_us = end_within(who, (self._now_s() + LINK_LIFETIME_S) * 1_000_000)
        standing = Standing.of(who, role)
        link = Statement("link", role, ends_at_us // 1_000_000, "", who.name, who.user_id, standing)
        link = self.links.usable(link, workspace.host_id)
        return self._sign(link, workspace.id, name), ends_at_us

    async def check(self, text: str, use: str, name: str) -> Visitor:
        """Return whom the code of a link or a cookie lets in at a host name.

        Raises:
            AuthError: nobody.
        """
        signed, _, workspace_id = text.rpartition(".")
        store, clock = self.identities.store, self.identities.clock
        statement = None
        if text.isascii():
            statement = self._sessions(workspace_id, name).read(signed, use, self._now_s())
        if statement is not None:
            if use == "link":
                await self.catch_up()  # The workspace or the token may be brand new.
            who = await identity_in(store, clock, self.identities, statement)
            workspace = await store.workspaces.get(workspace_id)
            if who and may(who.role, statement.role) and workspace and not workspace.deleted_at_us:
                return Visitor(who, workspace, statement)
        raise _refusal(use)

    async def redeem(self, visitor: Visitor, name: str) -> tuple[str, int]:
        """Use up a link. Return the cookie for it, and for how many seconds that counts.

        Raises:
            AuthError: it was used already.
        """
        link, now_s = visitor.statement, self._now_s()
        if not await self.links.use(link):
            raise _refusal("link")
        ends_at_s = now_s + COOKIE_LIFETIME_S
        ends_at_s = min(ends_at_s, link.standing.ends_at_us // 1_000_000 or ends_at_s)
        session = msgspec.structs.replace(link, use="session", ends_at_s=ends_at_s)
        return self._sign(session, visitor.workspace.id, name), ends_at_s - now_s

    def _sign(self, statement: Statement, workspace_id: str, name: str) -> str:
        return f"{self._sessions(workspace_id, name).sign(statement)}.{workspace_id}"

    def _sessions(self, workspace_id: str, name: str) -> Sessions:
        return Sessions(self.sealer.sign("workspace pass", workspace_id, name))

    def _now_s(self) -> int:
        return self.identities.clock.wall_us() // 1_000_000


def _refusal(use: str) -> AuthError:
    return AuthError(
        "this link was used already, has ended, or is not whole"
        if use == "link"
        else "this browser is not signed in to the workspace, or its access has ended",
        hint="open the workspace from the page Workspaces, or with hostctl workspace open NAME",
    )
