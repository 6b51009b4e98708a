"""The one way into a running container or sandbox: to its host, and there past the checks.

A route that leads into a container declares ``on_host=its_host``, so its handler runs on the
container's host. The handler then asks ``Entrance`` for the container, the sandbox or the command.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from aiohttp import web

from hostd.agent.agent import Agent
from hostd.agent.entry.process import LastingCommand
from hostd.api.auth.unix_identity import check_may_enter
from hostd.api.forwarding import Forwarder
from hostd.control.hosts.host_client import HERE
from hostd.control.work.containers import Containers
from hostd.control.work.sandboxes import SandboxControl, running_here
from hostd.runtime import Container, Runtime
from hostd.sandbox import Sandbox
from hostd.workspace.workspace import Workspace

_LOCATED = web.RequestKey("located", str)
"""The whole id of the container, which this host may not find again once it has lost the lead."""


@dataclass(frozen=True)
class Entrance:
    """Finds a container by the beginning of its id, and refuses those who may not enter it."""

    runtime: Runtime
    agent: Agent
    containers: Containers
    sandbox_control: SandboxControl
    forwarder: Forwarder

    async def ask_its_host(self, request: web.Request, ref: str) -> web.StreamResponse | None:
        """Let the host of a container or sandbox answer; None when that is this one.

        Raises:
            ConflictError: a sandbox has ended and its host is away, so a client must not wait.
        """
        if HERE in request.headers:
            return None
        if running_here(self.agent, ref) is not None:  # A command's requests need no query then.
            return await self.forwarder.ask_host_of_work(request, "", request.path_qs)
        found = await self.containers.locate(ref)
        if found.id.startswith("sb-") and not self.forwarder.reaches(found.host_id):
            await self.sandbox_control.check_not_ended(found.id)
        request[_LOCATED] = found.id
        path = request.path_qs.replace(ref, found.id, 1)
        return await self.forwarder.ask_host_of_work(request, found.host_id, path)

    async def container(self, request: web.Request, ref: str) -> Container:
        """Return a running container of this host, whatever kind of work it runs.

        Raises:
            NotFoundError, ConflictError: there is none, or it has ended.
            PermissionDeniedError: it has somebody else's Unix identity.
        """
        if ref.startswith("sb-"):
            sandbox = await self.sandbox_control.find_running(ref)
            sandbox.touch()
            container = sandbox.running()
        else:  # Another host asks by the whole id.
            container = self.runtime.container(request.get(_LOCATED, ref))
        await check_may_enter(request, container.id)
        if (workspace := self.agent.find(container.id, Workspace)) is not None:
            workspace.touch()
        return container

    def traffic_counter(self, container: Container) -> Callable[[int], None]:
        """Return what must be told of the bytes that this host carries for a container."""
        workspace = self.agent.find(container.id, Workspace)
        return (lambda _: None) if workspace is None else workspace.count_traffic

    async def sandbox(self, request: web.Request, ref: str) -> Sandbox:
        """Return a running sandbox of this host. The errors are those of ``container``."""
        sandbox = await self.sandbox_control.find_running(ref)
        await check_may_enter(request, sandbox.id)
        return sandbox

    async def command(self, request: web.Request, ref: str, command_id: str) -> LastingCommand:
        """Return a command of a sandbox, also of one that has ended lately."""
        if (sandbox := self.agent.find(ref, Sandbox)) is not None:
            await check_may_enter(request, sandbox.id)
        return (sandbox or await self.sandbox(request, ref)).process(command_id)


async def its_host(entrance: Entrance, request: web.Request) -> web.StreamResponse | None:
    """Let the host answer on which the container or sandbox of the path runs, or ran."""
    return await entrance.ask_its_host(request, request.match_info["id"])
