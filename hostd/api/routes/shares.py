"""Routes for the queue's groups, weights, guarantees and caps."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import reply, route
from hostd.api.routes.events import note_differences, note_name
from hostd.control.usage.shares import Shares
from hostd.errors import NotFoundError
from hostd.model.shares import ShareChange, ShareInfo, ShareKind, ShareRule

_KINDS: dict[str, ShareKind] = {"users": "user", "groups": "group"}


def _subject(request: web.Request) -> tuple[ShareKind, str]:
    if (kind := _KINDS.get(request.match_info["kind"])) is None:
        raise NotFoundError("shares are those of users or of groups")
    return kind, request.match_info["name"]


async def _rule_of(shares: Shares, request: web.Request) -> ShareRule:
    """Return the present rule of the request's subject, and name that subject in the event."""
    subject = _subject(request)
    note_name(request, " ".join(subject))
    rules = (each.rule for each in await shares.list_all() if (each.kind, each.name) == subject)
    return next(rules, ShareRule())


@route("GET /shares", public=False)
async def list_shares(shares: Shares) -> list[ShareInfo]:
    """List users and groups with their rules, usage, shares and holdings."""
    return await shares.list_all()


@route("PATCH /shares/{kind}/{name}", public=False, role="operator", event="set the share of {}")
async def change_share(shares: Shares, request: web.Request, wanted: ShareChange) -> ShareInfo:
    """Set the weight, guarantee, caps or group of one of the `users` or `groups`."""
    old = await _rule_of(shares, request)
    changed = await shares.change(*_subject(request), wanted)
    note_differences(request, old, changed.rule)
    return changed


@route(
    "DELETE /shares/{kind}/{name}", public=False, role="operator", event="removed the share of {}"
)
async def delete_share(shares: Shares, request: web.Request) -> web.Response:
    """Remove a user's rule, or a group."""
    kind, name = _subject(request)
    old = await _rule_of(shares, request)
    await shares.delete(kind, name)
    note_differences(request, old, ShareRule())
    return reply({"kind": kind, "name": name})
