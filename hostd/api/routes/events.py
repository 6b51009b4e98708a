"""Notes every change that a person or program asks for, and shows them.

Code in containers is not noted: it works with dicts and queues thousands of times a second, and its
calls are in the history anyway.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from aiohttp import web

from hostd.api.auth.admission import caller_of, identity_of
from hostd.api.problems import Handler, problem_of
from hostd.api.route import V1, Route, reply_list
from hostd.api.routes.calls import number_of
from hostd.api.services import services_of
from hostd.ids import new_id
from hostd.model import EventInfo

LIMIT_DEFAULT = 100
LIMIT_MAX = 10_000
UNNOTED = ("/blobs", "/call/", "/dicts/", "/queues/", "/results", "/objects/heartbeat")
"""Paths below /api/v1 that carry data or keep something alive."""

SUMMARIES: web.AppKey[Mapping[Handler, str]] = web.AppKey("summaries", dict)
"""What each handler of a change does, in words."""


@web.middleware
async def note_changes(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Record the request and its outcome, when it changes something."""
    action = request.app[SUMMARIES].get(request.match_info.handler)
    if action is None or caller_of(request) is not None:
        return await handler(request)
    outcome, target = "done", "/".join(request.match_info.values())
    try:
        response = await handler(request)
        target = target or _made(response)
        return response
    except Exception as error:
        outcome = problem_of(error).code
        raise
    finally:
        services, who = services_of(request), identity_of(request)
        services.history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=services.clock.wall_us(),
                actor=f"{who.name} ({who.via})",
                action=action,
                target=target,
                outcome=outcome,
                request=f"{request.method} {request.path}",
            )
        )


class _Made(msgspec.Struct):
    """What replies about new things begin with."""

    id: str = ""
    name: str | None = None


def _made(response: web.StreamResponse) -> str:
    """Name and id of what a request made; empty: its reply does not say."""
    body = response.body if isinstance(response, web.Response) else None
    try:
        made = msgspec.json.decode(body, type=_Made) if isinstance(body, bytes) else _Made()
    except msgspec.DecodeError:
        return ""
    return " ".join(filter(None, (made.name, made.id)))


def summaries(routes: tuple[Route, ...]) -> dict[Handler, str]:
    """The handlers whose requests are noted."""
    return {
        each.handler: each.summary
        for each in routes
        if each.method != "GET"
        and not each.public
        and not each.path.removeprefix(V1).startswith(UNNOTED)
    }


async def list_events(request: web.Request) -> web.Response:
    """GET /api/v1/events: newest first."""
    limit = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX)
    return reply_list(await services_of(request).history.events(limit=limit))


ROUTES = (
    Route(
        "GET",
        V1 + "/events",
        list_events,
        "What people and programs changed, newest first",
        reply=EventInfo,
        many=True,
        query=(("limit", "how many, 10,000 at most"),),
    ),
)
