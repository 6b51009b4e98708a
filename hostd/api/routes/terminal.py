"""Routes for interactive commands: in a running container, or in a new one on an image.

``terminal_session.py`` describes their messages.
"""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, replace

from aiohttp import web

from hostd.agent.entry.session import Session
from hostd.agent.shells import Shell
from hostd.api.auth import owner_rules
from hostd.api.auth.admission import is_from_host, owner_of
from hostd.api.auth.ownership import check_attachments
from hostd.api.entrance import Entrance, its_host
from hostd.api.forwarding import Forwarder, outlast_lead, wants_referral
from hostd.api.remote_shell import remote_shell
from hostd.api.route import IS_LEADERLESS, LEADER_TO_ASK, route
from hostd.api.shell_placement import PlacedSession, placed_by_leader
from hostd.api.terminal_session import FIRST_MESSAGE_TIMEOUT_S, Client, converse
from hostd.control.hosts.host_client import HERE, host_session
from hostd.control.work.shells import Placement, ShellClient, ShellControl
from hostd.errors import ConflictError, ConnectionError, PermissionDeniedError
from hostd.ids import HostId
from hostd.model import ExecRequest, ShellRequest
from hostd.model.containers import ShellResumption, SignalRequest
from hostd.runtime.placed import Requester
from hostd.shared.gpu_run_protocol import GPU_RUN_TICKET


@route(
    "GET /containers/{id}/exec",
    public=False,
    without_leader=True,
    on_host=its_host,
    media="application/octet-stream",
    role="user",
    rule=owner_rules.container_owner,
    event="ran a command in container {}",
)
async def exec_in_container(
    entrance: Entrance, request: web.Request, ref: str
) -> web.StreamResponse:
    """Run a command in a container (WebSocket)."""

    @asynccontextmanager
    async def start(record: ExecRequest, client: Client) -> AsyncIterator[Session]:
        container = await entrance.container(request, ref)
        client.count_traffic = entrance.traffic_counter(container)
        size = (record.rows, record.columns) if record.tty else None
        process = await container.exec(record.args, env=record.env, cwd=record.workdir, tty=size)
        process.linger()
        try:
            yield process
        finally:
            await process.close()

    return await converse(request, ExecRequest, start)


@route(
    "POST /containers/{id}/signal",
    public=False,
    without_leader=True,
    on_host=its_host,
    rule=owner_rules.container_owner,
    event="sent a signal to container {}",
)
async def signal_command(
    entrance: Entrance, request: web.Request, ref: str, wanted: SignalRequest
) -> SignalRequest:
    """Send a signal to the command of a shell, or to one that borrows GPUs."""
    container = await entrance.container(request, ref)
    if (shell := entrance.agent.find(container.id, Shell)) is None:
        raise ConflictError(
            f"container {container.id} is not a shell",
            hint=f"hostctl exec {container.id} -- kill PID signals one of its processes",
        )
    shell.signal_main(signal.Signals[wanted.signal])
    return wanted


@route(
    "GET /shell",
    public=False,
    without_leader=True,
    query=(
        ("resumable", "1: the client can resume the shell after a break"),
        ("resume", "1: the first message is a ShellResumption"),
    ),
    media="application/octet-stream",
    role="user",
    asks_leader=True,
    event="opened a shell",
)
async def open_shell(
    forwarder: Forwarder, shells: ShellControl, request: web.Request
) -> web.StreamResponse:
    """Open a container on an image (WebSocket)."""
    if HERE in request.headers:
        if not is_from_host(request):
            raise PermissionDeniedError(
                "only the leader chooses the host of a shell", hint=f"leave the header {HERE} out"
            )

        def attach(at: ShellResumption, client: Client) -> AbstractAsyncContextManager[Session]:
            client.offer(at.id, "")
            return shells.attach_here(at.id, at)

        return await converse(request, ShellResumption, attach)

    opening = _ShellOpening(forwarder, shells, request)
    if request.query.get("resume") == "1":
        return await converse(request, ShellResumption, opening.resume)
    if IS_LEADERLESS in request:
        raise forwarder.cluster.no_leader_error()
    start = opening.start_through_leader if LEADER_TO_ASK in request else opening.start
    return await converse(request, ShellRequest, start)


@dataclass
class _ShellOpening:
    """The ways from one request to the session of its shell."""

    forwarder: Forwarder
    shells: ShellControl
    request: web.Request
    is_referred: bool = False

    def resume(
        self, wanted: ShellResumption, client: Client
    ) -> AbstractAsyncContextManager[Session]:
        return self.shells.resume(wanted, self._described(client))

    @asynccontextmanager
    async def start(self, wanted: ShellRequest, client: Client) -> AsyncIterator[Session]:
        await check_attachments(self.request, wanted.secrets, wanted.mounts)
        described = self._described(client)
        if wants_referral(self.request):
            # Once the other host knows the shell, it decides whether the client has left.
            described = replace(described, refer=self._refer, has_left=lambda: not self.is_referred)
        else:
            await self._give_ticket(wanted, client)
        requester = Requester(owner_of(self.request))
        opening = self.shells.open(wanted, requester, described, is_resumable=client.can_resume)
        async with opening as session:
            yield session

    @asynccontextmanager
    async def start_through_leader(
        self, wanted: ShellRequest, client: Client
    ) -> AsyncIterator[Session]:
        await self._give_ticket(wanted, client)
        leader = HostId(self.request[LEADER_TO_ASK])
        asking = self.forwarder.client_for(self.request, leader)
        placing = placed_by_leader(
            asking, leader, wanted, client.tell_wait, is_resumable=client.can_resume
        )
        async with placing as placed:
            start = ShellResumption(id=placed.id, key=placed.key, tty=wanted.tty)
            async with self.shells.follow(
                placed.host_id, start, self._described(client)
            ) as session:
                yield session

    async def _give_ticket(self, wanted: ShellRequest, client: Client) -> None:
        """Give a ticket to a client that asks for one by an empty value."""
        if wanted.workspace and wanted.env.get(GPU_RUN_TICKET) == "":
            owner = owner_of(self.request)
            await client.give_ticket(self.shells.queue_ticket(owner, wanted.workspace))

    def _refer(self, placement: Placement) -> Session:
        self.is_referred = True
        return PlacedSession(placement)

    def _described(self, client: Client) -> ShellClient:
        lifecycle = self.forwarder.lifecycle

        def on_resumable(shell_id: str, key: str) -> None:
            outlast_lead(lifecycle, self.request)
            client.offer(shell_id, key)

        return ShellClient(
            on_wait=client.tell_wait,
            on_resumable=on_resumable,
            has_left=lambda: client.has_left and not lifecycle.stopping.is_set(),
            connect=self._connect,
        )

    def _connect(
        self, host_id: HostId, at: ShellResumption
    ) -> AbstractAsyncContextManager[Session]:
        if self.forwarder.reaches(host_id):
            client = host_session(
                self.forwarder.cluster, host_id, timeout_s=FIRST_MESSAGE_TIMEOUT_S
            )
            return remote_shell(client, host_id, at)
        if LEADER_TO_ASK in self.request:  # The leader may still reach that host.
            leader = HostId(self.request[LEADER_TO_ASK])
            return remote_shell(self.forwarder.client_for(self.request, leader), leader, at)
        name = self.shells.attempts.host(host_id).name
        raise ConnectionError(f"host {name}, which has the shell, does not answer")
