"""Routes for calls."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.border import own_call
from hostd.api.auth.ownership import check_variant
from hostd.api.auth.redaction import call_for, may_see_call
from hostd.api.route import reply_list, route, whole_number
from hostd.api.shared_views import shared_view
from hostd.clock import Clock
from hostd.control.apps.call_retries import CallRetries
from hostd.control.apps.call_runs import RUN_CALLS_MAX, summary_of
from hostd.control.apps.calls import Calls
from hostd.control.jobs.job_explanations import JobExplanations
from hostd.errors import InvalidError, NotFoundError
from hostd.functions import CallFilter
from hostd.model import CallDetails, CallInfo, CallInputs, CallNode
from hostd.model.calls import CallRun, RetriedCall

LIMIT_DEFAULT = 50
LIMIT_MAX = 1_000


def number_of(request: web.Request, name: str, default: int, most: int) -> int:
    """A query parameter that is a whole number from 0 to ``most``."""
    text = request.query.get(name)
    return default if text is None else whole_number(name, text, most)


@route(
    "GET /calls",
    public=False,
    reply=CallInfo,
    many=True,
    query=(
        ("limit", "how many, 1,000 at most"),
        ("cursor", "next_cursor of the reply before: ended calls that are older"),
        ("state", "only those that are so"),
        ("function", "only functions whose name contains this"),
        ("app", "only those of the app with this id"),
    ),
)
async def list_calls(calls: Calls, request: web.Request) -> web.Response:
    """List calls, newest first.

    Running calls come before finished ones.
    """
    limit = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX)
    query = request.query
    wanted = CallFilter(
        state=query.get("state", ""),
        function=query.get("function", ""),
        app_id=query.get("app", ""),
        before=_place_of(query["cursor"]) if query.get("cursor") else None,
    )
    found = await shared_view(request, lambda: calls.list_calls(wanted, limit=limit))
    is_whole = not found or len(found) < limit or found[-1].finished_at_us is None
    last = None if is_whole else f"{found[-1].created_at_us}.{found[-1].id}"
    return reply_list([call_for(request, each) for each in found], last)


def _place_of(cursor: str) -> tuple[int, str]:
    at_us, _, call_id = cursor.partition(".")
    if not (at_us.isascii() and at_us.isdigit() and len(at_us) < 19):
        raise InvalidError(f"cursor is {cursor[:40]!r}, expected the next_cursor of a reply")
    return int(at_us), call_id


@route("GET /calls/{id}/inputs", public=False, rule=owner_rules.call_watcher)
async def list_call_inputs(calls: Calls, call_id: str) -> CallInputs:
    """How each input of a map is."""
    return await calls.inputs_of(call_id)


@route("GET /calls/{id}", public=True)
async def show_call(
    calls: Calls, jobs: JobExplanations, request: web.Request, call_id: str
) -> CallDetails:
    """Show a call."""
    try:
        return call_for(request, await calls.details_of(call_id))
    except NotFoundError:
        with suppress(NotFoundError):
            return await jobs.brief_record(call_id)
        raise


@route("GET /calls/{id}/graph", public=False, containers=own_call, rule=owner_rules.call_watcher)
async def show_graph(calls: Calls, call_id: str) -> CallNode:
    """A call and those that its code made."""
    return await calls.graph_of(call_id)


@route("GET /calls/{id}/run", public=False, rule=owner_rules.call_watcher)
async def show_run(calls: Calls, clock: Clock, request: web.Request, call_id: str) -> CallRun:
    """Sum up a call and its nested calls, and name the first failure among them."""
    run = await calls.run_of(await calls.find_call(call_id), calls_max=RUN_CALLS_MAX)
    return summary_of(run, may_see=partial(may_see_call, request), now_us=clock.wall_us())


@route(
    "POST /calls/{id}/cancel",
    public=True,
    containers=own_call,
    rule=owner_rules.call_changer,
    event="cancelled call {}",
)
async def cancel_call(calls: Calls, ref: str) -> CallInfo:
    """Cancel a call."""
    return await calls.cancel(ref)


@route(
    "POST /calls/{id}/retry",
    public=False,
    reads_volumes=True,
    rule=owner_rules.call_changer,
    event="retried call {}",
)
async def retry_call(retries: CallRetries, request: web.Request, ref: str) -> RetriedCall:
    """Run the failed and cancelled inputs of a durable call again."""
    call = await retries.find(ref)
    if (ended_app := await retries.ended_app(call)) is not None:
        await owner_rules.check_restart(request, *ended_app)
    app_id, function_id = await retries.function_of(call, ended_app)
    await check_variant(request, function_id)
    return await retries.retry(call, app_id, function_id)
