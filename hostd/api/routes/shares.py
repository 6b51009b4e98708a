"""Routes for the queue's groups, weights, guarantees and caps."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.usage import shares
from hostd.errors import NotFoundError
from hostd.model.shares import ShareChange, ShareInfo, ShareKind

_KINDS: dict[str, ShareKind] = {"users": "user", "groups": "group"}


def _subject(request: web.Request) -> tuple[ShareKind, str]:
    if (kind := _KINDS.get(request.match_info["kind"])) is None:
        raise NotFoundError("shares are those of users or of groups")
    return kind, request.match_info["name"]


async def list_shares(request: web.Request) -> web.Response:
    """GET /api/v1/shares."""
    return reply_list(await shares.list_all(services_of(request)))


async def change_share(request: web.Request) -> web.Response:
    """PATCH /api/v1/shares/{kind}/{name}."""
    wanted = await body_of(request, ShareChange)
    return reply(await shares.change(services_of(request), *_subject(request), wanted))


async def delete_share(request: web.Request) -> web.Response:
    """DELETE /api/v1/shares/{kind}/{name}."""
    kind, name = _subject(request)
    await shares.delete(services_of(request), kind, name)
    return reply({"kind": kind, "name": name})


ROUTES = (
    Route(
        "GET",
        V1 + "/shares",
        list_shares,
        "List users and groups with their rules, usage, shares and holdings",
        reply=ShareInfo,
        many=True,
    ),
    Route(
        "PATCH",
        V1 + "/shares/{kind}/{name}",
        change_share,
        "Set the weight, guarantee, caps or group of one of the `users` or `groups`",
        request=ShareChange,
        reply=ShareInfo,
        role="operator",
    ),
    Route(
        "DELETE",
        V1 + "/shares/{kind}/{name}",
        delete_share,
        "Remove a user's rule, or a group",
        role="operator",
    ),
)
