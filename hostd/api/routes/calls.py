"""Routes for calls, and the explanation of anything."""

from __future__ import annotations

from contextlib import suppress
from typing import Literal

from aiohttp import web
from msgspec.structs import asdict

from hostd.api.auth.border import own_call
from hostd.api.route import V1, Route, reply, reply_list
from hostd.api.services import services_of
from hostd.control.services import Services
from hostd.errors import CancelledError, InvalidError, NotFoundError
from hostd.functions import CallFilter
from hostd.functions.variants import Reference
from hostd.ids import CallId
from hostd.model import (
    CallbackInfo,
    CallDetails,
    CallInfo,
    CallInputs,
    Explanation,
    InputState,
)
from hostd.store.calls import CallRow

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


async def find_call(services: Services, ref: str) -> CallInfo:
    """A call by id or unique prefix; durable ones also when only the store knows them.

    Raises:
        NotFoundError: there is none.
        ConflictError: several ids begin so.
    """
    try:
        return await services.scheduler.call(CallId(ref))
    except NotFoundError as error:
        try:
            row = await services.store.calls.find(ref)
        except NotFoundError:
            raise error from None
        return stored_info(row)


def state_of(row: CallRow) -> Literal["open", "succeeded", "failed", "cancelled"]:
    """How a durable call has ended, or that it has not."""
    if not row.ended_at_us:
        return "open"
    if row.problem and row.problem.get("code") == CancelledError.code:
        return "cancelled"
    return "failed" if row.failed or row.problem else "succeeded"


def stored_info(row: CallRow) -> CallInfo:
    """A durable call as the API shows it."""
    state = state_of(row)
    return CallInfo(
        id=row.id,
        app_id=row.app_id,
        # Without options: they may hold sealed variables, which are a secret's content to all code.
        function_id=Reference.parse(row.function_id).function_id,
        function=row.function,
        kind=row.kind,
        state="queued" if state == "open" else state,
        created_at_us=row.created_at_us,
        finished_at_us=row.ended_at_us or None,
        inputs_total=row.inputs,
        inputs_done=row.answered,
        inputs_failed=row.failed,
        parent=row.parent or "",
        error=row.problem,
        why="" if row.ended_at_us else "it waits in the store for its turn",
    )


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
