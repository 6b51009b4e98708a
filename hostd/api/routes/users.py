"""Routes for people and their tokens."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import RequestId, Who
from hostd.api.route import reply, route
from hostd.api.routes.events import add_to_event, note_about, note_change, note_name, note_owner
from hostd.clock import Clock
from hostd.control.access.review import Review
from hostd.control.access.users import Users, token_info
from hostd.model import TokenInfo, TokenRequest, UserChange, UserInfo, UserRequest
from hostd.model.users import RenewalRequest
from hostd.model.work import Effects
from hostd.shared.units import spell_moment
from hostd.store import Store


@route("GET /users", public=False)
async def list_users(users: Users) -> list[UserInfo]:
    """List users."""
    return await users.list_all()


@route("POST /users", public=False, role="admin", status=201, event="added user {}")
async def add_user(
    users: Users, request: web.Request, request_id: RequestId, wanted: UserRequest
) -> UserInfo:
    """Add a user."""
    note_about(request, wanted.name)
    add_to_event(request, f" with the role {wanted.role}")
    if wanted.inherits:
        add_to_event(request, " and all that an earlier user of this name has left")
    return await users.add(request_id, wanted)


@route("PATCH /users/{id}", public=False, role="admin", event="changed user {}")
async def change_user(users: Users, request: web.Request, ref: str, wanted: UserChange) -> UserInfo:
    """Change a user's role or Unix account, or shut them out."""
    old, review = await users.find(ref), await Review.begin(users.store, users.clock)
    new = await users.change(ref, wanted)
    access = {False: "enabled", True: "disabled"}
    note_change(request, "role", old.role, new.role)
    note_change(request, "access", access[old.is_disabled], access[new.is_disabled])
    note_change(request, "Unix account", old.unix, new.unix)
    if wanted.is_disabled or (old.role == "admin" and new.role != "admin"):
        return replace(new, notes=[*new.notes, *await _review_notes(request, review, new.name)])
    return new


@route("GET /users/{id}/removal-effects", public=False, role="admin")
async def show_removal_effects(users: Users, ref: str) -> Effects:
    """Say what would become of a user's work if the user were removed."""
    return Effects(notes=await users.guards.departure_notes((await users.find(ref)).name))


@route("DELETE /users/{id}", public=False, role="admin", event="removed user {}")
async def delete_user(
    users: Users, request: web.Request, request_id: RequestId, ref: str
) -> UserInfo:
    """Remove a user and their tokens.

    What they have made stays.
    """
    review = await Review.begin(users.store, users.clock)
    user = await users.delete(request_id, ref)
    add_to_event(request, f" with the role {user.role}")
    return replace(user, notes=[*user.notes, *await _review_notes(request, review, user.name)])


async def _review_notes(
    request: web.Request, review: Review, name: str, since_us: int = 0
) -> list[str]:
    """Return what the end of a user's access means for others, and keep it in the audit log."""
    kept = await review.kept_tokens(name, since_us)
    if kept:
        add_to_event(request, f"; to review: {', '.join(sorted({each.user for each in kept}))}")
        note_about(request, *(each.id for each in kept))
    return await review.notes(name, kept)


@route("GET /tokens", public=False)
async def list_user_tokens(store: Store, clock: Clock, who: Who) -> list[TokenInfo]:
    """List tokens of users.

    An admin sees everybody's, others their own.
    """
    rows = await store.users.tokens(clock.wall_us())
    renewed = await store.joining.renewed_tokens()
    return [
        replace(token_info(row), is_renewed=row.id in renewed)
        for row in rows
        if who.role == "admin" or row.user_id == who.user_id
    ]


@route("POST /tokens", public=False, role="viewer", status=201, event="made token {}")
async def create_token(
    users: Users, request: web.Request, who: Who, wanted: TokenRequest
) -> TokenInfo:
    """Make a token.

    An admin makes them for everybody, others for themselves.
    """
    note_about(request, wanted.user)
    token = await users.create_token(who, wanted)
    note_name(request, f"{token.id} for {token.user}")
    add_to_event(request, f", which expires {_end_of(token)}")
    return token


def _end_of(token: TokenInfo) -> str:
    if not token.expires_at_us:
        return "never"
    return "when unused" if token.is_renewed else spell_moment(token.expires_at_us / 1e6)


@route("POST /tokens/{id}/renew", public=False, role="admin", event="renewed token {}")
async def renew_token(
    users: Users, request: web.Request, who: Who, token_id: str, wanted: RenewalRequest
) -> TokenInfo:
    """Renew a token, and let its use renew it from now on."""
    old = await users.store.users.token(token_id, users.clock.wall_us())
    token = await users.renew_token(who, token_id, wanted)
    note_name(request, f"{token.id} of {token.user}")
    ends = (spell_moment(each.expires_at_us / 1e6) for each in (old or token, token))
    note_change(request, "end", *ends)
    return token


@route("DELETE /tokens/{id}", public=False, role="viewer", event="revoked token {}")
async def revoke_token(
    users: Users, request: web.Request, request_id: RequestId, who: Who, token_id: str
) -> web.Response:
    """Revoke a token.

    Browsers that signed in with it are signed out too.
    """
    review, notes = await Review.begin(users.store, users.clock), []
    await users.revoke_token(request_id, who, token_id)
    if token := next((each for each in review.tokens if each.id == token_id), None):
        note_name(request, f"{token.id} of {token.user}")
        note_owner(request, token.user)
        notes = await _review_notes(request, review, token.user, token.created_at_us)
    return reply({"id": token_id, "notes": notes})
