"""Signing browsers in and out: one-time links, tokens, and who somebody is."""

from __future__ import annotations

from typing import Annotated

import msgspec
from aiohttp import web
from msgspec import Meta

from hostd.api.auth.admission import SIGN_INS, Who, identity_of
from hostd.api.auth.link_uses import LINK_USES
from hostd.api.auth.sessions import COOKIE, SESSIONS, Statement, check_own_page, identity_in
from hostd.api.route import body_of, reply, route
from hostd.api.routes.events import add_to_event, note_owner, record_sign_in
from hostd.clock import Clock
from hostd.control.access.identities import Identities
from hostd.control.access.standing import Standing, end_within, issuer_for, spend_nonce
from hostd.errors import AuthError, Error, PermissionDeniedError
from hostd.model import ROLES, Identity, Record, Reply, Role, may
from hostd.store import History, Store

LINK_LIFETIME_S = 15 * 60
SESSION_LIFETIME_S = 7 * 86_400


class LinkRequest(Record, frozen=True, kw_only=True):
    """Make a link that signs a browser in, once."""

    role: Role | None = None
    """The most that the browser may be; None: all that the person is."""
    user: str = ""
    """Id or name of whom it is for; empty: who asks."""


class LinkReply(Reply, frozen=True, kw_only=True):
    """The link's path; put the address of any host before it."""

    path: str
    ends_at_us: int


class SessionRequest(Record, frozen=True, kw_only=True):
    """Sign in: with the code of a link, or with a token."""

    code: Annotated[str, Meta(min_length=1, max_length=1_000)]


def _now_s(clock: Clock) -> int:
    return clock.wall_us() // 1_000_000


@route(
    "POST /session/links", public=False, role="viewer", here=True, event="made a link to sign in"
)
async def make_link(
    store: Store, clock: Clock, request: web.Request, wanted: LinkRequest
) -> LinkReply:
    """Make a link that signs a browser in, once."""
    who = identity_of(request)
    name, behind, most = who.name, who.user_id, who.role
    if wanted.user:
        user = await store.users.find(wanted.user)
        note_owner(request, user.name)
        if who.role != "admin" and user.id != who.user_id:
            raise PermissionDeniedError(f"only an admin may sign in {user.name}")
        name, behind, most = user.name, user.id, min(user.role, who.role, key=ROLES.index)
    role = wanted.role or most
    if not may(most, role):
        raise PermissionDeniedError(f"{name} is {most}, a link cannot make more of them")
    ends_at_s = end_within(who, (_now_s(clock) + LINK_LIFETIME_S) * 1_000_000) // 1_000_000
    standing = Standing.of(who, "viewer" if behind == who.user_id else "admin")
    link = Statement("link", role, ends_at_s, "", name, behind, standing, issuer_for(who, name))
    code = request.app[SESSIONS].sign(request.app[LINK_USES].usable(link))
    add_to_event(request, f" as {name} with the role {role}")
    # After the "#" nothing is sent to servers or noted in their logs.
    return LinkReply(path=f"/login#{code}", ends_at_us=ends_at_s * 1_000_000)


async def session_for(
    store: Store, clock: Clock, identities: Identities, request: web.Request, code: str
) -> tuple[Statement, Identity]:
    """The session that a token or the code of a link begins; AuthError."""
    now_s = _now_s(clock)
    if (shown := await identities.with_token(code)) is not None:
        standing, behind = Standing.of(shown, "viewer"), next(iter(shown.makers), shown.user_id)
        link = Statement("link", shown.role, now_s, "", shown.name, behind, standing, shown.issuer)
    else:
        link = await _redeem(request, code, now_s)
    ends_at_s = now_s + SESSION_LIFETIME_S
    ends_at_s = min(ends_at_s, link.standing.ends_at_us // 1_000_000 or ends_at_s)
    session = msgspec.structs.replace(link, use="session", ends_at_s=ends_at_s)
    if (identity := await identity_in(store, clock, identities, session)) is None:
        raise AuthError("the access with which this link was made has ended")
    return session, identity


async def _redeem(request: web.Request, code: str, now_s: int) -> Statement:
    link = request.app[SESSIONS].read(code, "link", now_s)
    if link is None or not await request.app[LINK_USES].use(link):
        raise AuthError(
            "this link was used already, has ended, or is not whole; or the token is wrong",
            hint="hostctl open makes a new link",
        )
    return link


@route(
    "POST /session",
    public=False,
    request=SessionRequest,
    reply=Identity,
    without_token=True,
    here=True,
)
async def begin_session(
    store: Store, clock: Clock, identities: Identities, history: History, request: web.Request
) -> web.Response:
    """Sign a browser in."""
    check_own_page(request)
    code = (await body_of(request, SessionRequest)).code.strip()
    try:
        session, identity = await session_for(store, clock, identities, request, code)
    except AuthError:
        asked = f"{request.method} {request.path}"
        await request.app[SIGN_INS].refuse(request.remote or "", "a link or token", asked)
        raise
    text = f"signed a browser in with the role {identity.role}"
    if identity.issuer:
        text += f", by a link or token that {identity.issuer} has made"
    record_sign_in(clock, history, request, identity, text)
    return with_cookie(reply(identity), request, clock, session)


def with_cookie(
    response: web.Response, request: web.Request, clock: Clock, session: Statement
) -> web.Response:
    """Add the cookie of a new session to a response."""
    response.set_cookie(
        COOKIE,
        request.app[SESSIONS].sign(session),
        max_age=session.ends_at_s - _now_s(clock),
        path="/",
        secure=True,
        httponly=True,
        samesite="Strict",
    )
    return response


@route("GET /session", public=False, here=True)
async def show_session(who: Who) -> Identity:
    """Who asks, and their role."""
    return who


@route("DELETE /session", public=False, without_token=True, here=True)
async def end_session(
    store: Store, clock: Clock, identities: Identities, history: History, request: web.Request
) -> web.Response:
    """Sign this browser out.

    Copies of its cookie end too, and so do the tokens, keys and links that were made with it.
    """
    response = web.Response(status=204)
    session = request.app[SESSIONS].read(request.cookies.get(COOKIE, ""), "session", _now_s(clock))
    if session is not None and not await store.nonces.is_spent(session.session_id):
        check_own_page(request)
        who = await identity_in(store, clock, identities, session)
        try:
            await spend_nonce(store, clock, session.session_id, session.ends_at_s)
        except Error as error:
            # Whoever leaves a shared computer must get rid of the cookie, also without a leader.
            note = f"The tokens and keys that you have made here still work: {error.text}"
            response = reply({"note": note})
        if who is not None:
            record_sign_in(clock, history, request, who, "signed a browser out")
    response.del_cookie(COOKIE, path="/", secure=True, httponly=True, samesite="Strict")
    return response
