"""Routes for what names of GPUs mean in this cluster."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.border import unguarded
from hostd.api.route import reply, route
from hostd.api.routes.events import note_change
from hostd.control.gpus.gpu_names import GPUNames
from hostd.control.usage.shares import Shares
from hostd.model.gpu_names import GPUMeaning, GPUName


@route("GET /gpu-names", public=False, containers=unguarded)
async def list_names(gpu_names: GPUNames, shares: Shares) -> list[GPUName]:
    """List the names of GPUs that mean other GPUs here."""
    if names := await gpu_names.list_all():
        await shares.load_rules()  # Work follows: a host that has just joined counts for it.
    return names


@route("PUT /gpu-names/{name}", public=False, reply=GPUName, role="operator", event="mapped gpu {}")
async def set_name(
    gpu_names: GPUNames, shares: Shares, request: web.Request, wanted: GPUMeaning
) -> web.Response:
    """Say which GPUs work gets that asks for this name."""
    return await _change(gpu_names, shares, request, (wanted).means)


@route(
    "DELETE /gpu-names/{name}",
    public=False,
    reply=GPUName,
    role="operator",
    event="unmapped gpu {}",
)
async def delete_name(gpu_names: GPUNames, shares: Shares, request: web.Request) -> web.Response:
    """Let a name of GPUs mean itself again."""
    return await _change(gpu_names, shares, request, [])


async def _change(
    gpu_names: GPUNames, shares: Shares, request: web.Request, means: list[str]
) -> web.Response:
    name = request.match_info["name"]
    old = next((each.means for each in await gpu_names.list_all() if each.id == name), [])
    changed = await gpu_names.change(name, means)
    note_change(request, "meaning", old, changed.means)
    await shares.load_rules()
    return reply(changed)
