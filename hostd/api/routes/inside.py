"""Routes into running containers of functions: processes and files, on whichever host they are."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from aiohttp import web

from hostd.agent.entry.files import Files
from hostd.api.auth.unix_identity import check_may_enter
from hostd.api.forwarding import ask_its_host
from hostd.api.gateway.tunnels import find_container
from hostd.api.route import V1, Route, reply_list
from hostd.api.routes.sandbox_files import absolute_path, send_file
from hostd.api.services import services_of
from hostd.control.hosts.host_client import HERE
from hostd.model import ContainerProcess, FileInfo
from hostd.runtime import Container

Answer = Callable[[web.Request, Container], Awaitable[web.StreamResponse]]


def _on_its_host(answer: Answer) -> Callable[[web.Request], Awaitable[web.StreamResponse]]:
    async def handler(request: web.Request) -> web.StreamResponse:
        ref = request.match_info["id"]
        if (elsewhere := await ask_its_host(request, ref)) is not None:
            return elsewhere
        services = services_of(request)
        container = await find_container(services, ref, is_here=HERE in request.headers)
        await check_may_enter(request, container.id)
        return await answer(request, container)

    handler.__name__, handler.__doc__ = answer.__name__, answer.__doc__
    return handler


def _files(container: Container) -> Files:
    """As its first process sees them, with volumes; links cannot lead out (``Files``)."""
    rights = container.user if container.user.account else None
    return Files(Path(f"/proc/{container.pid}/root"), uid=0, gid=0, rights=rights)


async def list_container_processes(_: web.Request, container: Container) -> web.StreamResponse:
    """GET /api/v1/containers/{id}/processes."""
    return reply_list(await asyncio.to_thread(container.processes))


async def list_container_directory(
    request: web.Request, container: Container
) -> web.StreamResponse:
    """GET /api/v1/containers/{id}/directory."""
    path = absolute_path(request)
    return reply_list(await asyncio.to_thread(_files(container).list, path))


async def read_container_file(request: web.Request, container: Container) -> web.StreamResponse:
    """GET /api/v1/containers/{id}/file."""
    return await send_file(request, _files(container), absolute_path(request))


_PATH = ("path", "absolute, in the container")
ROUTES = (
    Route(
        "GET",
        V1 + "/containers/{id}/processes",
        _on_its_host(list_container_processes),
        "List the processes of a container",
        reply=ContainerProcess,
        many=True,
    ),
    Route(
        "GET",
        V1 + "/containers/{id}/directory",
        _on_its_host(list_container_directory),
        "List a directory of a container",
        reply=FileInfo,
        many=True,
        query=(_PATH,),
    ),
    Route(
        "GET",
        V1 + "/containers/{id}/file",
        _on_its_host(read_container_file),
        "Read a file of a container",
        media="application/octet-stream",
        query=(_PATH,),
        role="user",
    ),
)
