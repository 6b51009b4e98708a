"""Routes for the queue's groups, weights, guarantees and caps."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import reply, route
from hostd.control.usage.shares import Shares
from hostd.errors import NotFoundError
from hostd.model.shares import ShareChange, ShareInfo, ShareKind

_KINDS: dict[str, ShareKind] = {"users": "user", "groups": "group"}


def _subject(request: web.Request) -> tuple[ShareKind, str]:
    if (kind := _KINDS.get(request.match_info["kind"])) is None:
        raise NotFoundError("shares are those of users or of groups")
    return kind, request.match_info["name"]


@route("GET /shares", public=False)
async def list_shares(shares: Shares) -> list[ShareInfo]:
    """List users and groups with their rules, usage, shares and holdings."""
    return await shares.list_all()


@route("PATCH /shares/{kind}/{name}", public=False, role="operator", event="set the share of {}")
async def change_share(shares: Shares, request: web.Request, wanted: ShareChange) -> ShareInfo:
    """Set the weight, guarantee, caps or group of one of the `users` or `groups`."""
    return await shares.change(*_subject(request), wanted)


@route(
    "DELETE /shares/{kind}/{name}", public=False, role="operator", event="removed the share of {}"
)
async def delete_share(shares: Shares, request: web.Request) -> web.Response:
    """Remove a user's rule, or a group."""
    kind, name = _subject(request)
    await shares.delete(kind, name)
    return reply({"kind": kind, "name": name})
