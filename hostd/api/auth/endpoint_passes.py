"""The passes that let somebody into one private web endpoint, in an address or in a cookie.

A pass is a statement as in ``sessions.py``. It is signed with a key of its own for each app, label
and site, so it opens neither the API nor another endpoint. It says who its bearer is and ends with
the credential that has asked for it. Whether that person may open the app is looked up each time.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from hostd.api.auth.sessions import COOKIE, Sessions, Statement, identity_in
from hostd.control.access.identities import Identities
from hostd.control.access.standing import Standing, end_within
from hostd.model import Identity

PRINTED_LINK_S: Final = 15 * 60
PRINTED_COOKIE_S: Final = 60 * 60
"""A printed address may be in a log. So the cookie for it ends this long after it was printed."""
BROWSER_LINK_S: Final = 60
"""The web UI follows its link at once. The cookie for it lasts as long as the UI's session."""

PASS_COOKIE: Final = f"endpoint{COOKIE}"
"""It ends with the name of the web UI's cookie and its value begins alike, so tunnels blank it."""
MARK: Final = "/_hostd-"
"""Begins the part of a path that holds a link's code, or the site of a cookie."""
MARKED: Final = re.compile(rf"{MARK}([\w.-]*)", re.ASCII)


def without_codes(path: str) -> str:
    """Return a path that may be logged."""
    return MARKED.sub("", path) if MARK in path else path


@dataclass(frozen=True)
class EndpointPasses:
    """Signs and reads the passes for one endpoint. Every host accepts those of the others."""

    identities: Identities
    app_id: str
    label: str

    def link(self, who: Identity) -> tuple[str, int]:
        """Return the code of a new link, and when it ends in microseconds."""
        is_browser = who.via == "browser"
        now_s = self._now_s()
        link_s = BROWSER_LINK_S if is_browser else PRINTED_LINK_S
        ends_at_us = end_within(who, (now_s + link_s) * 1_000_000)
        standing = Standing.of(who, "viewer")
        if not (is_browser and standing.ends_at_us):
            last_us = end_within(who, (now_s + PRINTED_COOKIE_S) * 1_000_000)
            standing = replace(standing, ends_at_us=last_us)
        ends_at_s = ends_at_us // 1_000_000
        link = Statement("link", who.role, ends_at_s, "", who.name, who.user_id, standing)
        return self._signer("").sign(link), ends_at_us

    def cookie_for(self, code: str, site: str) -> tuple[str, int] | None:
        """Return the cookie that a link gives at a site, and its lifetime in seconds.

        None if the link has ended.
        """
        now_s = self._now_s()
        if (link := self._signer("").read(code, "link", now_s)) is None:
            return None
        session = replace(link, use="session", ends_at_s=link.standing.ends_at_us // 1_000_000)
        return self._signer(site).sign(session), session.ends_at_s - now_s

    async def bearer_of(self, text: str, site: str) -> Identity | None:
        """Return whom a cookie stands for at a site, or a link's code if the site is empty."""
        statement = self._signer(site).read(text, "session" if site else "link", self._now_s())
        if statement is None:
            return None
        identities = self.identities
        return await identity_in(identities.store, identities.clock, identities, statement)

    def _signer(self, site: str) -> Sessions:
        return Sessions(self.identities.sealer.sign("endpoint pass", self.app_id, self.label, site))

    def _now_s(self) -> int:
        return self.identities.clock.wall_us() // 1_000_000
