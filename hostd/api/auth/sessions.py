"""Browser sessions: a cookie that says who signed in.

Links and cookies are signed statements (who, role, end, random number) of the host that was asked:
the state keeps only the nonces of links that were used and of sessions that were signed out. What a
person may do is looked up with each request, so a change of their role counts at once. A cookie is
sent by browsers on their own, so requests that it admits must come from our own pages: browsers say
so in ``Origin`` and ``Sec-Fetch-Site``.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
from typing import Literal

import msgspec
from aiohttp import web

from hostd.clock import Clock
from hostd.control.access.identities import Identities
from hostd.control.access.standing import Standing
from hostd.errors import PermissionDeniedError
from hostd.model import ROLES, Identity, Role
from hostd.runtime.network.cookie_filter import COOKIE as COOKIE
from hostd.store import Store
from hostd.store.access.lineage import SESSION_PREFIX

READING = frozenset({"GET", "HEAD"})


class Statement(msgspec.Struct, frozen=True, array_like=True):
    """What a link or a cookie says."""

    use: Literal["link", "session"]
    """It stays the first field: tunnels know the cookie by its beginning (``cookie_filter``)."""
    role: Role
    """The most that it gives."""
    ends_at_s: int
    nonce: str
    name: str
    behind: str = ""
    """Id of the user, or of the token that was shown, which must still count; empty: nobody's."""
    standing: Standing = Standing()
    """Of who has made it: a session ends with that, at the latest."""
    issuer: str = ""
    """The name of who has made the link or the token, if that was somebody else."""
    host: str = ""
    """The only host that takes this link, which was made without a leader; empty: any host."""
    made_at_us: int = 0
    """When such a link was made."""

    @property
    def session_id(self) -> str:
        """Return the id by which credentials name this session among their makers."""
        return SESSION_PREFIX + self.nonce


class Sessions:
    """Signs and checks statements."""

    def __init__(self, token: str) -> None:
        self._key = hashlib.sha256(b"hostd browser sessions\0" + token.encode()).digest()

    def sign(self, statement: Statement) -> str:
        """A statement, with a new nonce, as text for an address or a cookie."""
        statement = msgspec.structs.replace(statement, nonce=secrets.token_hex(8))
        data = msgspec.json.encode(statement)
        return _text(data) + "." + _text(self._mac(data))

    def read(self, text: str, use: str, now_s: int) -> Statement | None:
        """What the text says, if we signed it for this use and it has not ended."""
        try:
            data, mac = (base64.urlsafe_b64decode(part + "==") for part in text.split("."))
            if not hmac.compare_digest(mac, self._mac(data)):
                return None
            statement = msgspec.json.decode(data, type=Statement)
        except ValueError, msgspec.DecodeError:
            return None
        return statement if statement.use == use and statement.ends_at_s > now_s else None

    def _mac(self, data: bytes) -> bytes:
        return hmac.digest(self._key, data, "sha256")


def _text(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


SESSIONS: web.AppKey[Sessions] = web.AppKey("sessions", Sessions)


async def session_of(
    store: Store, clock: Clock, identities: Identities, request: web.Request
) -> Identity | None:
    """Who the request's cookie stands for; None: nobody, any more."""
    now_us = clock.wall_us()
    text = request.cookies.get(COOKIE, "")
    session = request.app[SESSIONS].read(text, "session", now_us // 1_000_000)
    return None if session is None else await identity_in(store, clock, identities, session)


async def identity_in(
    store: Store, clock: Clock, identities: Identities, session: Statement
) -> Identity | None:
    """Who a statement stands for; None: their access, or that of who made it, has ended."""
    if not await session.standing.holds(identities):
        return None
    role, user_id, now_us = session.role, "", clock.wall_us()
    makers = session.standing.users_and_tokens
    if session.behind:
        user = await store.users.behind(session.behind, now_us)
        if user is None:
            return None
        role, user_id = min(role, user.role, key=ROLES.index), user.id
        makers.setdefault(session.behind, "viewer")
    if await store.nonces.is_spent(session.session_id):
        return None
    makers[session.session_id] = "viewer"
    return Identity(
        name=session.name,
        role=role,
        via="browser",
        user_id=user_id,
        ends_at_us=session.ends_at_s * 1_000_000,
        makers=makers,
        workspace=session.standing.workspace,
        issuer=session.issuer,
    )


def check_own_page(request: web.Request) -> None:
    """Refuse what another site's page made the browser send.

    Raises:
        PermissionDeniedError: it would change something, or listen, and comes from elsewhere.
    """
    is_socket = request.headers.get("Upgrade", "").lower() == "websocket"
    if request.method in READING and not is_socket:
        return
    site = request.headers.get("Sec-Fetch-Site")
    origin = request.headers.get("Origin", "")
    if site not in (None, "same-origin") or origin.partition("://")[2] != request.host:
        raise PermissionDeniedError(f"the request comes from a page of {origin or 'nobody'}")
