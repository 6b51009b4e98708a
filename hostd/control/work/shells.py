"""Places a shell on the leader, and connects a client of any host to the shell's host."""

from __future__ import annotations

import asyncio
import hmac
import re
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from hostd.agent.agent import Agent
from hostd.agent.entry.interactive import TERMINATED
from hostd.agent.entry.session import Session
from hostd.agent.shells import Shell, ShellOrder
from hostd.allocations.single_attempts import SingleAttempts
from hostd.config import Config
from hostd.control.apps.registration import Registration
from hostd.control.work.placer import GPU_RUN_WAIT_S, Placer
from hostd.errors import ConflictError, Error, InvalidError, PermissionDeniedError
from hostd.fs import ImageStore
from hostd.ids import HostId, ImageId
from hostd.log import get_logger
from hostd.model import ImageConfig, ShellRequest
from hostd.model.containers import ShellPosition, ShellResumption
from hostd.runtime.placed import Requester
from hostd.shared.gpu_run_protocol import CLIENT_GONE, GPU_RUN_TICKET
from hostd.store import Sealer, Store
from hostd.store.cloud.guests import Grant
from hostd.store.files.workspaces import WorkspaceRow

log = get_logger(__name__)


class Placement(msgspec.Struct, frozen=True):
    """Where a shell runs, and the key with which its client may resume it."""

    id: str
    key: str
    host_id: HostId


@dataclass(frozen=True, slots=True, kw_only=True)
class ShellClient:
    """What a host needs of the connection to a shell's client."""

    on_wait: Callable[[str], None]
    """Shows why the shell has not begun."""
    on_resumable: Callable[[str, str], None]
    """Takes the id and the key with which the client may resume the shell once it has started."""
    has_left: Callable[[], bool]
    """Whether the connection has ended because of the client, and not of a daemon."""
    connect: Callable[[HostId, ShellResumption], AbstractAsyncContextManager[Session]]
    """Opens the session of a shell on another host."""
    refer: Callable[[Placement], Session] | None = None
    """Stands in for the session if the client is a host that goes to the shell's host itself."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ShellControl:
    """Opens and resumes shells. Only ``open`` needs this host to lead."""

    host_id: HostId
    config: Config
    store: Store
    sealer: Sealer
    placer: Placer
    attempts: SingleAttempts
    agent: Agent
    images: ImageStore
    registration: Registration
    _clients: dict[str, ShellClient] = field(default_factory=dict)
    """The latest client of each shell. An earlier one that times out must not end the shell."""
    _left: asyncio.Queue[str] = field(default_factory=asyncio.Queue)

    @asynccontextmanager
    async def open(
        self,
        request: ShellRequest,
        requester: Requester,
        client: ShellClient,
        *,
        is_resumable: bool,
    ) -> AsyncIterator[Session]:
        """Wait in the queue, start the shell, and yield its session.

        Raises:
            InvalidError: its time limit is over the cluster's.
        """
        lender = await self._workspace_of(requester.owner, request) if request.workspace else None
        order = await self._order_for(request, lender, requester.owner, is_resumable=is_resumable)
        hours_max = self.config.limits.job_hours_max
        wanted, ceiling_s = order.request, hours_max * 3_600
        if ceiling_s and (wanted.time_s or 0) > ceiling_s:
            raise InvalidError(
                f"--time is more than this cluster allows, {hours_max:g}h",
                hint="the administrator sets limits.job_hours_max",
            )
        if lender is None:
            placing = self.placer.shell(requester, wanted, order.image, client.on_wait)
        else:
            since_us = self._waits_since_us(requester.owner, wanted)
            placing = self.placer.gpu_run(
                requester.owner, wanted, lender.host_id, client.on_wait, since_us=since_us
            )
        async with placing as placed, self._serving(placed.held.id, client):
            held = placed.held
            needs = Grant(
                held=held,
                host_id=placed.host_id,
                environment=wanted.environment,
                images=order.layers,
                secrets=tuple(wanted.secrets),
                mounts=tuple(wanted.mounts),
                named_hosts=tuple(wanted.hosts),
            )
            await self.attempts.place(needs, order)
            client.on_resumable(held.id, self._key(held.id))
            start = ShellResumption(id=held.id, key=self._key(held.id), tty=wanted.tty)
            async with self._attach(placed.host_id, start, client) as session:
                try:
                    yield session
                except BaseException:
                    self.placer.hand_over(held.id)  # Its container may go on.
                    raise

    @asynccontextmanager
    async def resume(self, wanted: ShellResumption, client: ShellClient) -> AsyncIterator[Session]:
        """Yield the session of a shell whose connection has broken.

        Raises:
            PermissionDeniedError: the key is not the shell's.
            ConflictError: the shell has ended.
            ConnectionError: its host is away at present.
        """
        if not hmac.compare_digest(wanted.key.encode(), self._key(wanted.id).encode()):
            raise PermissionDeniedError(f"this is not the key of shell {wanted.id}")
        if await self.attempts.find(wanted.id) is None:
            await self.store.barrier()  # This host may not have heard of it yet.
        row = await self.attempts.find(wanted.id)
        if row is None or row.ended_at_us:
            reason = row.reason if row else "long ago"
            raise ConflictError(
                f"the shell has ended: {reason}", is_client_gone=reason == CLIENT_GONE
            )
        async with self.follow(row.host_id, wanted, client) as session:
            yield session

    @asynccontextmanager
    async def follow(
        self, host_id: HostId, wanted: ShellResumption, client: ShellClient
    ) -> AsyncIterator[Session]:
        """Yield the session of a shell that is placed, and end the shell if its client leaves."""
        client.on_resumable(wanted.id, wanted.key)
        async with (
            self._serving(wanted.id, client),
            self._attach(host_id, wanted, client) as session,
        ):
            yield session

    @asynccontextmanager
    async def attach_here(self, shell_id: str, position: ShellPosition) -> AsyncIterator[Session]:
        """Yield the session of a shell that runs on this host."""
        with (await self.agent.wait_for(shell_id, Shell)).attached(position) as session:
            yield session

    def queue_ticket(self, owner: str, workspace: str, at_us: int | None = None) -> str:
        """Return the proof of when a command has begun to wait for GPUs. Any host can check it."""
        text = str(at_us or self.placer.clock.wall_us())
        return f"{text}.{self.sealer.sign('queue ticket', owner, workspace, text)}"

    def _waits_since_us(self, owner: str, wanted: ShellRequest) -> int | None:
        """Return the time of a request's ticket, unless that is absent, forged or too old."""
        ticket = wanted.env.get(GPU_RUN_TICKET, "")
        if (found := re.fullmatch(r"([0-9]{1,18})\.[0-9a-f]+", ticket)) is None:
            return None
        at_us = int(found[1])
        is_ours = hmac.compare_digest(ticket, self.queue_ticket(owner, wanted.workspace, at_us))
        is_recent = self.placer.clock.wall_us() - at_us < GPU_RUN_WAIT_S * 1e6
        return at_us if is_ours and is_recent else None

    async def _workspace_of(self, owner: str, wanted: ShellRequest) -> WorkspaceRow:
        """Return the caller's running workspace that a request names."""
        if wanted.image_id or wanted.source or wanted.secrets or wanted.mounts:
            raise InvalidError("a command in a workspace has the workspace's image and mounts")
        for row in (await self.store.workspaces.named(owner, wanted.workspace))[:1]:
            if await self.store.workspaces.running_in(row.container_id) is not None:
                return row
        raise ConflictError(
            f"{owner} has no running workspace {wanted.workspace}",
            hint="hostctl workspace list shows yours",
        )

    async def _order_for(
        self, wanted: ShellRequest, lender: WorkspaceRow | None, owner: str, *, is_resumable: bool
    ) -> ShellOrder:
        """Resolve the image and the source files that a request names."""
        if lender is not None:
            return ShellOrder(
                request=wanted,
                image=ImageId(lender.request.image_id),
                layers=(),
                config=ImageConfig(),
                is_resumable=is_resumable,
                workspace=lender.container_id,
            )
        if not wanted.image_id or wanted.workdir:
            raise InvalidError("a shell needs an image_id and no workdir, or else a workspace")
        image = await self.registration.known_image(wanted.image_id, owner)
        return ShellOrder(
            request=replace(wanted, source=[]),
            image=image,
            layers=await self.registration.layers_of(image, tuple(wanted.source)),
            config=self.images.manifest(image).config,
            is_resumable=is_resumable,
        )

    def _attach(
        self, host_id: HostId, wanted: ShellResumption, client: ShellClient
    ) -> AbstractAsyncContextManager[Session]:
        if client.refer is not None:
            return nullcontext(client.refer(Placement(wanted.id, wanted.key, host_id)))
        if host_id == self.host_id:
            return self.attach_here(wanted.id, wanted)
        return client.connect(host_id, wanted)

    @asynccontextmanager
    async def _serving(self, shell_id: str, client: ShellClient) -> AsyncIterator[None]:
        """End the shell if its client leaves within the block."""
        self._clients[shell_id] = client
        try:
            yield
        finally:
            if self._clients.get(shell_id) is client:
                del self._clients[shell_id]
                if client.has_left():
                    self._abandon(shell_id)

    def _abandon(self, shell_id: str) -> None:
        """End a shell soon, for a caller that is being cancelled and cannot wait."""
        if self.placer.cluster.leads:
            self.attempts.abandon(shell_id, CLIENT_GONE)
        elif (shell := self.agent.find(shell_id, Shell)) is not None:
            shell.end(TERMINATED, CLIENT_GONE, "cancelled")
        else:
            self._left.put_nowait(shell_id)

    async def stop_abandoned(self) -> None:
        """Stop the shells on other hosts whose clients have left this follower, until cancelled."""
        while True:
            await self._stop(await self._left.get())

    async def _stop(self, shell_id: str) -> None:
        try:
            await self.store.barrier()
            row = await self.attempts.find(shell_id)
            if row is not None and not row.ended_at_us:
                await self.attempts.stop(row, "cancelled", CLIENT_GONE)
        except Error as error:
            log.info("a shell is left to its host's time limit", shell=shell_id, why=str(error))

    def _key(self, shell_id: str) -> str:
        return self.sealer.sign("shell", shell_id)
