"""Routes for people and their tokens."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import identity_of, request_id_of
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.access import users
from hostd.model import TokenInfo, TokenRequest, UserChange, UserInfo, UserRequest


async def list_users(request: web.Request) -> web.Response:
    """GET /api/v1/users."""
    return reply_list(await users.list_all(services_of(request)))


async def add_user(request: web.Request) -> web.Response:
    """POST /api/v1/users."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, UserRequest)
    return reply(await users.add(services, request_id, wanted), status=201)


async def change_user(request: web.Request) -> web.Response:
    """PATCH /api/v1/users/{id}: role, or whether they may come in."""
    wanted = await body_of(request, UserChange)
    return reply(await users.change(services_of(request), request.match_info["id"], wanted))


async def delete_user(request: web.Request) -> web.Response:
    """DELETE /api/v1/users/{id}: with all their tokens; what they made stays."""
    services, request_id = services_of(request), await request_id_of(request)
    return reply(await users.delete(services, request_id, request.match_info["id"]))


async def list_user_tokens(request: web.Request) -> web.Response:
    """GET /api/v1/tokens: an admin sees everybody's, others their own."""
    services, who = services_of(request), identity_of(request)
    rows = await services.store.users.tokens(services.clock.wall_us())
    return reply_list(
        [users.token_info(row) for row in rows if who.role == "admin" or row.user_id == who.user_id]
    )


async def create_token(request: web.Request) -> web.Response:
    """POST /api/v1/tokens: an admin makes them for everybody, others for themselves."""
    wanted = await body_of(request, TokenRequest)
    token = await users.create_token(services_of(request), identity_of(request), wanted)
    return reply(token, status=201)


async def revoke_token(request: web.Request) -> web.Response:
    """DELETE /api/v1/tokens/{id}: browsers that signed in with it are signed out too."""
    services, request_id = services_of(request), await request_id_of(request)
    token_id = request.match_info["id"]
    await users.revoke_token(services, request_id, identity_of(request), token_id)
    return reply({"id": token_id})


ROUTES = (
    Route("GET", V1 + "/users", list_users, "List users", reply=UserInfo, many=True),
    Route(
        "POST",
        V1 + "/users",
        add_user,
        "Add a user",
        request=UserRequest,
        reply=UserInfo,
        role="admin",
    ),
    Route(
        "PATCH",
        V1 + "/users/{id}",
        change_user,
        "Change a user's role or Unix account, or shut them out",
        request=UserChange,
        reply=UserInfo,
        role="admin",
    ),
    Route(
        "DELETE",
        V1 + "/users/{id}",
        delete_user,
        "Remove a user and their tokens",
        reply=UserInfo,
        role="admin",
    ),
    Route(
        "GET", V1 + "/tokens", list_user_tokens, "List tokens of users", reply=TokenInfo, many=True
    ),
    Route(
        "POST",
        V1 + "/tokens",
        create_token,
        "Make a token",
        request=TokenRequest,
        reply=TokenInfo,
        role="viewer",
    ),
    Route("DELETE", V1 + "/tokens/{id}", revoke_token, "Revoke a token", role="viewer"),
)
