"""Routes for people and their tokens."""

from __future__ import annotations

import secrets

from aiohttp import web

from hostd.api.auth.admission import identity_of
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.users import TOKEN_PREFIX, _info, _infos, _token
from hostd.errors import InvalidError, PermissionDeniedError
from hostd.ids import new_id
from hostd.model import TokenInfo, TokenRequest, UserChange, UserInfo, UserRequest, may
from hostd.store import (
    AddUser,
    AddUserToken,
    ChangeUser,
    DeleteUser,
    DropUserToken,
    UserTokenRow,
)
from hostd.store.users import hash_of


async def list_users(request: web.Request) -> web.Response:
    """GET /api/v1/users."""
    return reply_list(await _infos(services_of(request)))


async def add_user(request: web.Request) -> web.Response:
    """POST /api/v1/users."""
    services = services_of(request)
    wanted = await body_of(request, UserRequest)
    at_us = services.clock.wall_us()
    await services.store.propose(
        AddUser(at_us=at_us, id=new_id("us"), name=wanted.name, role=wanted.role)
    )
    return reply(await _info(services, await services.store.users.find(wanted.name)), status=201)


async def change_user(request: web.Request) -> web.Response:
    """PATCH /api/v1/users/{id}: role, or whether they may come in."""
    services = services_of(request)
    change = await body_of(request, UserChange)
    user = await services.store.users.find(request.match_info["id"])
    at_us = services.clock.wall_us()
    await services.store.propose(
        ChangeUser(at_us=at_us, id=user.id, role=change.role, is_disabled=change.is_disabled)
    )
    return reply(await _info(services, user))


async def delete_user(request: web.Request) -> web.Response:
    """DELETE /api/v1/users/{id}: with all their tokens; what they made stays."""
    services = services_of(request)
    info = await _info(services, await services.store.users.find(request.match_info["id"]))
    await services.store.propose(DeleteUser(at_us=services.clock.wall_us(), id=info.id))
    return reply(info)


async def list_user_tokens(request: web.Request) -> web.Response:
    """GET /api/v1/tokens: an admin sees everybody's, others their own."""
    services, who = services_of(request), identity_of(request)
    rows = await services.store.users.tokens(services.clock.wall_us())
    return reply_list(
        [_token(row) for row in rows if who.role == "admin" or row.user_id == who.user_id]
    )


async def create_token(request: web.Request) -> web.Response:
    """POST /api/v1/tokens: an admin makes them for everybody, others for themselves."""
    services, who = services_of(request), identity_of(request)
    wanted = await body_of(request, TokenRequest)
    if not (wanted.user or who.user_id):
        raise InvalidError(
            f"{who.name} is no user of the cluster, so say whose token it shall be",
            hint="hostctl user add NAME, then hostctl token create --user NAME",
        )
    user = await services.store.users.find(wanted.user or who.user_id)
    is_all_of_them = user.id == who.user_id and may(who.role, user.role)
    if who.role != "admin" and not is_all_of_them:
        raise PermissionDeniedError(
            f"{who.name}, as {who.role}, may not make tokens of {user.name}"
        )
    token, token_id = TOKEN_PREFIX + secrets.token_urlsafe(32), new_id("tk")
    now_us = services.clock.wall_us()
    expires_at_us = now_us + round(wanted.valid_s * 1e6) if wanted.valid_s else 0
    await services.store.propose(
        AddUserToken(
            at_us=now_us,
            id=token_id,
            user_id=user.id,
            name=wanted.name,
            hash=hash_of(token),
            expires_at_us=expires_at_us,
        )
    )
    row = UserTokenRow(token_id, user.id, user.name, wanted.name, now_us, expires_at_us)
    return reply(_token(row, token), status=201)


async def revoke_token(request: web.Request) -> web.Response:
    """DELETE /api/v1/tokens/{id}: browsers that signed in with it are signed out too."""
    services, who = services_of(request), identity_of(request)
    token_id, now_us = request.match_info["id"], services.clock.wall_us()
    rows = await services.store.users.tokens(now_us)
    is_own = any(row.id == token_id and row.user_id == who.user_id for row in rows)
    if who.role != "admin" and not is_own:
        raise PermissionDeniedError("only an admin may revoke tokens of others")
    await services.store.propose(DropUserToken(at_us=now_us, id=token_id))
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
        "Change a user's role, or shut them out",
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
