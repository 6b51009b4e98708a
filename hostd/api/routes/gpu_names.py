"""Routes for what names of GPUs mean in this cluster."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.border import unguarded
from hostd.api.route import reply, route
from hostd.api.services import services_of
from hostd.control.gpus import gpu_names
from hostd.control.services import Services
from hostd.control.usage.shares import load_rules
from hostd.model.gpu_names import GPUMeaning, GPUName


@route("GET /gpu-names", containers=unguarded)
async def list_names(services: Services) -> list[GPUName]:
    """List the names of GPUs that mean other GPUs here."""
    if names := await gpu_names.list_all(services):
        await load_rules(services)  # Work follows: a host that has just joined counts for it.
    return names


@route("PUT /gpu-names/{name}", reply=GPUName, role="operator", event="mapped gpu {}")
async def set_name(request: web.Request, wanted: GPUMeaning) -> web.Response:
    """Say which GPUs work gets that asks for this name."""
    return await _change(request, (wanted).means)


@route("DELETE /gpu-names/{name}", reply=GPUName, role="operator", event="unmapped gpu {}")
async def delete_name(request: web.Request) -> web.Response:
    """Let a name of GPUs mean itself again."""
    return await _change(request, [])


async def _change(request: web.Request, means: list[str]) -> web.Response:
    services = services_of(request)
    changed = await gpu_names.change(services, request.match_info["name"], means)
    await load_rules(services)
    return reply(changed)
