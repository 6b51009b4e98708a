"""Routes for calls, and the explanation of anything."""

from __future__ import annotations

from contextlib import suppress

from aiohttp import web
from msgspec.structs import asdict

from hostd.api.auth.border import own_call
from hostd.api.route import V1, Route, reply, reply_list
from hostd.api.services import services_of
from hostd.control.calls import find_call
from hostd.errors import InvalidError, NotFoundError
from hostd.functions import CallFilter
from hostd.ids import CallId
from hostd.model import (
    CallbackInfo,
    CallDetails,
    CallInfo,
    CallInputs,
    Explanation,
    InputState,
)

LIMIT_DEFAULT = 50
LIMIT_MAX = 1_000


def number_of(request: web.Request, name: str, default: int, most: int) -> int:
    """A query parameter that is a whole number from 0 to ``most``."""
    text = request.query.get(name)
    if text is None:
        return default
    if not text.isdigit() or int(text) > most:
        raise InvalidError(f"{name} is {text[:40]!r}, expected 0 to {most}")
    return int(text)


async def list_calls(request: web.Request) -> web.Response:
    """GET /api/v1/calls: newest first, running ones before finished ones."""
    limit = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX)
    query = request.query
    wanted = CallFilter(
        state=query.get("state", ""),
        function=query.get("function", ""),
        before=_place_of(query["cursor"]) if query.get("cursor") else None,
    )
    found = await services_of(request).scheduler.calls(wanted, limit=limit)
    is_whole = len(found) < limit or found[-1].finished_at_us is None
    last = None if is_whole else f"{found[-1].created_at_us}.{found[-1].id}"
    return reply_list(found, last)


def _place_of(cursor: str) -> tuple[int, str]:
    at_us, _, call_id = cursor.partition(".")
    if not at_us.isdigit():
        raise InvalidError(f"cursor is {cursor[:40]!r}, expected the next_cursor of a reply")
    return int(at_us), call_id


async def list_call_inputs(request: web.Request) -> web.Response:
    """GET /api/v1/calls/{id}/inputs."""
    services = services_of(request)
    call = await find_call(services, request.match_info["id"])
    known = services.scheduler.call_inputs(CallId(call.id))
    if known is None:
        all_alike = not call.inputs_failed and call.inputs_done == call.inputs_total
        runs: list[tuple[InputState, int]] = [("succeeded", call.inputs_total)] if all_alike else []
        known = CallInputs(id=call.id, total=call.inputs_total, runs=runs)
    return reply(known)


async def show_call(request: web.Request) -> web.Response:
    """GET /api/v1/calls/{id}."""
    services = services_of(request)
    call = await find_call(services, request.match_info["id"])
    fields = asdict(call)
    with suppress(NotFoundError):  # The scheduler does not know who spawned a call.
        fields["parent"] = (await services.store.calls.find(call.id)).parent or ""
    if (row := await services.store.callbacks.find(call.id)) is not None:
        fields["callback"] = CallbackInfo(
            state=row.state, attempts=row.attempts, failure=row.failure
        )
    return reply(CallDetails(**fields))


async def cancel_call(request: web.Request) -> web.Response:
    """POST /api/v1/calls/{id}/cancel."""
    services = services_of(request)
    call = await find_call(services, request.match_info["id"])
    try:
        await services.durable.cancel(CallId(call.id), "cancelled by request")
    except NotFoundError:
        services.scheduler.cancel_call(CallId(call.id), "cancelled by request")
    return reply(await find_call(services, call.id))


async def explain(request: web.Request) -> web.Response:
    """GET /api/v1/explain/{id}."""
    return reply(await services_of(request).scheduler.explain(request.match_info["id"]))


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
