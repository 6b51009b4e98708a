"""Routes for people and their tokens."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import identity_of, request_id_of
from hostd.api.route import reply, route
from hostd.clock import Clock
from hostd.control.access.users import Users, token_info
from hostd.model import TokenInfo, TokenRequest, UserChange, UserInfo, UserRequest
from hostd.store import Store


@route("GET /users")
async def list_users(users: Users) -> list[UserInfo]:
    """List users."""
    return await users.list_all()


@route("POST /users", role="admin", status=201, event="added user {}")
async def add_user(users: Users, request: web.Request, wanted: UserRequest) -> UserInfo:
    """Add a user."""
    request_id = await request_id_of(request)
    return await users.add(request_id, wanted)


@route("PATCH /users/{id}", role="admin", event="changed user {}")
async def change_user(users: Users, ref: str, wanted: UserChange) -> UserInfo:
    """Change a user's role or Unix account, or shut them out.

    Role, or whether they may come in.
    """
    return await users.change(ref, wanted)


@route("DELETE /users/{id}", role="admin", event="removed user {}")
async def delete_user(users: Users, request: web.Request, ref: str) -> UserInfo:
    """Remove a user and their tokens.

    With all their tokens; what they made stays.
    """
    request_id = await request_id_of(request)
    return await users.delete(request_id, ref)


@route("GET /tokens")
async def list_user_tokens(store: Store, clock: Clock, request: web.Request) -> list[TokenInfo]:
    """List tokens of users.

    An admin sees everybody's, others their own.
    """
    who = identity_of(request)
    rows = await store.users.tokens(clock.wall_us())
    return [token_info(row) for row in rows if who.role == "admin" or row.user_id == who.user_id]


@route("POST /tokens", role="viewer", status=201, event="made token {}")
async def create_token(users: Users, request: web.Request, wanted: TokenRequest) -> TokenInfo:
    """Make a token.

    An admin makes them for everybody, others for themselves.
    """
    token = await users.create_token(identity_of(request), wanted)
    return token


@route("DELETE /tokens/{id}", role="viewer", event="revoked token {}")
async def revoke_token(users: Users, request: web.Request, token_id: str) -> web.Response:
    """Revoke a token.

    Browsers that signed in with it are signed out too.
    """
    request_id = await request_id_of(request)
    await users.revoke_token(request_id, identity_of(request), token_id)
    return reply({"id": token_id})
