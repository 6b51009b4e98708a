"""Routes for functions of running apps."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import caller_of, check_may
from hostd.api.auth.border import unguarded
from hostd.api.route import route
from hostd.api.routes.events import note_change
from hostd.functions import Scheduler
from hostd.functions.variants import Reference
from hostd.model import AutoscalerUpdate, FunctionDetails, FunctionStats


def _reference(dispatcher: Scheduler, request: web.Request) -> str:
    """The function that is meant; asking for a variant makes it."""
    reference = request.match_info["id"]
    if Reference.parse(reference).difference:
        check_may(request, "user")
    if (caller := caller_of(request)) is not None:
        dispatcher.check_asked_in_container(reference, caller)
    return reference


@route("GET /functions/{id}", public=True, rule=owner_rules.function_reader)
async def show_function(dispatcher: Scheduler, request: web.Request) -> FunctionDetails:
    """What a function needs, and how many containers it may have."""
    return dispatcher.function_details(_reference(dispatcher, request))


@route(
    "GET /functions/{id}/stats",
    public=False,
    containers=unguarded,
    rule=owner_rules.function_reader,
)
async def show_function_stats(dispatcher: Scheduler, request: web.Request) -> FunctionStats:
    """How many inputs wait and run, and in how many containers."""
    return dispatcher.function_stats(_reference(dispatcher, request))


@route(
    "PATCH /functions/{id}/autoscaler",
    public=False,
    containers=unguarded,
    rule=owner_rules.function_changer,
    event="scaled function {}",
)
async def update_autoscaler(
    dispatcher: Scheduler, request: web.Request, update: AutoscalerUpdate
) -> FunctionStats:
    """Change how many containers a function has, until it is deployed again."""
    reference = _reference(dispatcher, request)
    old = dispatcher.function_details(reference)
    dispatcher.update_autoscaler(reference, update)
    new = dispatcher.function_details(reference)
    for name in ("min_containers", "max_containers", "buffer_containers", "scaledown_window_s"):
        note_change(request, name, getattr(old, name), getattr(new, name))
    return dispatcher.function_stats(reference)


@route(
    "POST /functions/{id}/cancel-queued",
    public=False,
    query=(("call", "the id of the only call whose inputs are meant"),),
    rule=owner_rules.function_changer,
    event="cancelled the waiting inputs of function {}",
)
async def cancel_queued_inputs(dispatcher: Scheduler, request: web.Request) -> FunctionStats:
    """Cancel the inputs that wait for a container, and let the running ones finish."""
    reference = _reference(dispatcher, request)
    dispatcher.cancel_queued(reference, request.query.get("call", ""))
    return dispatcher.function_stats(reference)
