"""Routes for functions of running apps."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import caller_of, check_may
from hostd.api.auth.border import unguarded
from hostd.api.route import V1, Route, body_of, reply
from hostd.api.services import services_of
from hostd.functions.variants import Reference
from hostd.model import AutoscalerUpdate, FunctionDetails, FunctionStats


def _reference(request: web.Request) -> str:
    """The function that is meant; asking for a variant makes it."""
    reference = request.match_info["id"]
    if Reference.parse(reference).difference:
        check_may(request, "user")
    if (caller := caller_of(request)) is not None:
        services_of(request).scheduler.check_asked_in_container(reference, caller)
    return reference


async def show_function(request: web.Request) -> web.Response:
    """GET /api/v1/functions/{id}."""
    return reply(services_of(request).scheduler.function_details(_reference(request)))


async def show_function_stats(request: web.Request) -> web.Response:
    """GET /api/v1/functions/{id}/stats."""
    return reply(services_of(request).scheduler.function_stats(_reference(request)))


async def update_autoscaler(request: web.Request) -> web.Response:
    """PATCH /api/v1/functions/{id}/autoscaler."""
    update = await body_of(request, AutoscalerUpdate)
    scheduler, reference = services_of(request).scheduler, _reference(request)
    scheduler.update_autoscaler(reference, update)
    return reply(scheduler.function_stats(reference))


ROUTES = (
    Route(
        "GET",
        V1 + "/functions/{id}",
        show_function,
        "What a function needs, and how many containers it may have",
        reply=FunctionDetails,
    ),
    Route(
        "GET",
        V1 + "/functions/{id}/stats",
        show_function_stats,
        "How many inputs wait and run, and in how many containers",
        reply=FunctionStats,
        containers=unguarded,
    ),
    Route(
        "PATCH",
        V1 + "/functions/{id}/autoscaler",
        update_autoscaler,
        "Change how many containers a function has, until it is deployed again",
        request=AutoscalerUpdate,
        reply=FunctionStats,
        containers=unguarded,
    ),
)
