"""Routes for calls, and the explanation of anything."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import owner_of
from hostd.api.auth.border import own_call
from hostd.api.route import V1, Route, reply, reply_list, whole_number
from hostd.api.services import services_of
from hostd.control.apps import calls
from hostd.errors import InvalidError
from hostd.functions import CallFilter
from hostd.model import CallDetails, CallInfo, CallInputs, CallNode, Explanation

LIMIT_DEFAULT = 50
LIMIT_MAX = 1_000


def number_of(request: web.Request, name: str, default: int, most: int) -> int:
    """A query parameter that is a whole number from 0 to ``most``."""
    text = request.query.get(name)
    return default if text is None else whole_number(name, text, most)


async def list_calls(request: web.Request) -> web.Response:
    """GET /api/v1/calls: newest first, running ones before finished ones."""
    limit = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX)
    query = request.query
    wanted = CallFilter(
        state=query.get("state", ""),
        function=query.get("function", ""),
        app_id=query.get("app", ""),
        before=_place_of(query["cursor"]) if query.get("cursor") else None,
    )
    found = await calls.list_calls(services_of(request), wanted, limit=limit)
    is_whole = not found or len(found) < limit or found[-1].finished_at_us is None
    last = None if is_whole else f"{found[-1].created_at_us}.{found[-1].id}"
    return reply_list(found, last)


def _place_of(cursor: str) -> tuple[int, str]:
    at_us, _, call_id = cursor.partition(".")
    if not (at_us.isascii() and at_us.isdigit() and len(at_us) < 19):
        raise InvalidError(f"cursor is {cursor[:40]!r}, expected the next_cursor of a reply")
    return int(at_us), call_id


async def list_call_inputs(request: web.Request) -> web.Response:
    """GET /api/v1/calls/{id}/inputs."""
    return reply(await calls.inputs_of(services_of(request), request.match_info["id"]))


async def show_call(request: web.Request) -> web.Response:
    """GET /api/v1/calls/{id}."""
    return reply(await calls.details_of(services_of(request), request.match_info["id"]))


async def show_graph(request: web.Request) -> web.Response:
    """GET /api/v1/calls/{id}/graph."""
    return reply(await calls.graph_of(services_of(request), request.match_info["id"]))


async def cancel_call(request: web.Request) -> web.Response:
    """POST /api/v1/calls/{id}/cancel."""
    services, ref = services_of(request), request.match_info["id"]
    return reply(await calls.cancel(services, ref, owner_of(request)))


async def explain(request: web.Request) -> web.Response:
    """GET /api/v1/explain/{id}."""
    return reply(await calls.explanation_of(services_of(request), request.match_info["id"]))


ROUTES = (
    Route(
        "GET",
        V1 + "/calls",
        list_calls,
        "List calls, newest first",
        reply=CallInfo,
        many=True,
        query=(
            ("limit", "how many, 1,000 at most"),
            ("cursor", "next_cursor of the reply before: ended calls that are older"),
            ("state", "only those that are so"),
            ("function", "only functions whose name contains this"),
            ("app", "only those of the app with this id"),
        ),
    ),
    Route(
        "GET",
        V1 + "/calls/{id}/inputs",
        list_call_inputs,
        "How each input of a map is",
        reply=CallInputs,
    ),
    Route("GET", V1 + "/calls/{id}", show_call, "Show a call", reply=CallDetails),
    Route(
        "GET",
        V1 + "/calls/{id}/graph",
        show_graph,
        "A call and those that its code made",
        reply=CallNode,
        containers=own_call,
    ),
    Route(
        "POST",
        V1 + "/calls/{id}/cancel",
        cancel_call,
        "Cancel a call",
        reply=CallInfo,
        containers=own_call,
    ),
    Route(
        "GET",
        V1 + "/explain/{id}",
        explain,
        "Why something waits, is slow or failed",
        reply=Explanation,
    ),
)
