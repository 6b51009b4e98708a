"""Routes for people and their tokens."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import RequestId, Who
from hostd.api.route import reply, route
from hostd.clock import Clock
from hostd.control.access.users import Users, token_info
from hostd.model import TokenInfo, TokenRequest, UserChange, UserInfo, UserRequest
from hostd.model.users import RenewalRequest
from hostd.store import Store


@route("GET /users", public=False)
async def list_users(users: Users) -> list[UserInfo]:
    """List users."""
    return await users.list_all()


@route("POST /users", public=False, role="admin", status=201, event="added user {}")
async def add_user(users: Users, request_id: RequestId, wanted: UserRequest) -> UserInfo:
    """Add a user."""
    return await users.add(request_id, wanted)


@route("PATCH /users/{id}", public=False, role="admin", event="changed user {}")
async def change_user(users: Users, ref: str, wanted: UserChange) -> UserInfo:
    """Change a user's role or Unix account, or shut them out."""
    return await users.change(ref, wanted)


@route("DELETE /users/{id}", public=False, role="admin", event="removed user {}")
async def delete_user(users: Users, request_id: RequestId, ref: str) -> UserInfo:
    """Remove a user and their tokens.

    What they have made stays.
    """
    return await users.delete(request_id, ref)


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
async def create_token(users: Users, who: Who, wanted: TokenRequest) -> TokenInfo:
    """Make a token.

    An admin makes them for everybody, others for themselves.
    """
    return await users.create_token(who, wanted)


@route("POST /tokens/{id}/renew", public=False, role="admin", event="renewed token {}")
async def renew_token(users: Users, who: Who, token_id: str, wanted: RenewalRequest) -> TokenInfo:
    """Renew a token, and let its use renew it from now on."""
    return await users.renew_token(who, token_id, wanted)


@route("DELETE /tokens/{id}", public=False, role="viewer", event="revoked token {}")
async def revoke_token(
    users: Users, request_id: RequestId, who: Who, token_id: str
) -> web.Response:
    """Revoke a token.

    Browsers that signed in with it are signed out too.
    """
    await users.revoke_token(request_id, who, token_id)
    return reply({"id": token_id})
