"""Routes for what names of GPUs mean in this cluster."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.border import unguarded
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.gpus import gpu_names
from hostd.control.usage.shares import load_rules
from hostd.model.gpu_names import GPUMeaning, GPUName


async def list_names(request: web.Request) -> web.Response:
    """GET /api/v1/gpu-names."""
    services = services_of(request)
    if names := await gpu_names.list_all(services):
        await load_rules(services)  # Work follows: a host that has just joined counts for it.
    return reply_list(names)


async def set_name(request: web.Request) -> web.Response:
    """PUT /api/v1/gpu-names/{name}."""
    return await _change(request, (await body_of(request, GPUMeaning)).means)


async def delete_name(request: web.Request) -> web.Response:
    """DELETE /api/v1/gpu-names/{name}."""
    return await _change(request, [])


async def _change(request: web.Request, means: list[str]) -> web.Response:
    services = services_of(request)
    changed = await gpu_names.change(services, request.match_info["name"], means)
    await load_rules(services)
    return reply(changed)


ROUTES = (
    Route(
        "GET",
        V1 + "/gpu-names",
        list_names,
        "List the names of GPUs that mean other GPUs here",
        reply=GPUName,
        many=True,
        containers=unguarded,
    ),
    Route(
        "PUT",
        V1 + "/gpu-names/{name}",
        set_name,
        "Say which GPUs work gets that asks for this name",
        request=GPUMeaning,
        reply=GPUName,
        role="operator",
    ),
    Route(
        "DELETE",
        V1 + "/gpu-names/{name}",
        delete_name,
        "Let a name of GPUs mean itself again",
        reply=GPUName,
        role="operator",
    ),
)
