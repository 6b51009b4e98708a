"""Routes into running containers of functions: processes and files, on whichever host they are."""

from __future__ import annotations

import asyncio
from pathlib import Path

from aiohttp import web

from hostd.agent.entry.files import Files
from hostd.agent.entry.stacks import StackReader
from hostd.api.auth import owner_rules
from hostd.api.entrance import Entrance, its_host
from hostd.api.route import route
from hostd.api.routes.sandbox_files import absolute_path, send_file
from hostd.model import ContainerProcess, FileInfo
from hostd.model.job_progress import ContainerStacks
from hostd.runtime import Container

_PATH = ("path", "absolute, in the container")


def _files(container: Container) -> Files:
    """As its first process sees them, with volumes; links cannot lead out (``Files``)."""
    rights = container.user if container.user.account else None
    return Files(Path(f"/proc/{container.pid}/root"), uid=0, gid=0, rights=rights)


@route(
    "GET /containers/{id}/processes",
    public=False,
    on_host=its_host,
    rule=owner_rules.container_owner,
)
async def list_container_processes(
    entrance: Entrance, request: web.Request, ref: str
) -> list[ContainerProcess]:
    """List the processes of a container."""
    container = await entrance.container(request, ref)
    return await asyncio.to_thread(container.processes)


@route(
    "GET /containers/{id}/stacks",
    public=False,
    on_host=its_host,
    role="user",
    rule=owner_rules.container_owner,
    grows=True,
)
async def show_container_stacks(
    entrance: Entrance, stacks: StackReader, request: web.Request, ref: str
) -> ContainerStacks:
    """Show where the Python processes of a container are, without pausing them."""
    return await stacks.read(await entrance.container(request, ref))


@route(
    "GET /containers/{id}/directory",
    public=False,
    on_host=its_host,
    query=(_PATH,),
    rule=owner_rules.container_owner,
)
async def list_container_directory(
    entrance: Entrance, request: web.Request, ref: str
) -> list[FileInfo]:
    """List a directory of a container."""
    container = await entrance.container(request, ref)
    path = absolute_path(request)
    return await asyncio.to_thread(_files(container).list, path)


@route(
    "GET /containers/{id}/file",
    public=False,
    on_host=its_host,
    media="application/octet-stream",
    query=(_PATH,),
    role="user",
    rule=owner_rules.container_owner,
)
async def read_container_file(
    entrance: Entrance, request: web.Request, ref: str
) -> web.StreamResponse:
    """Read a file of a container."""
    container = await entrance.container(request, ref)
    return await send_file(request, _files(container), absolute_path(request))
