"""Sandboxes as the state knows them: finding, tagging and ending them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

from hostd.agent.agent import Agent
from hostd.allocations.single_attempts import SingleAttempts
from hostd.clock import Clock
from hostd.errors import ConflictError, InvalidError, NotFoundError
from hostd.ids import HostId, is_guest
from hostd.model import SandboxInfo, SandboxRequest
from hostd.peer import Cluster
from hostd.runtime.placed import Placed
from hostd.sandbox import Sandbox
from hostd.store import SandboxRow, Store, TagSandbox

TAKE_UP_S = 3.0


def check_place(placed: Placed, wanted: SandboxRequest) -> None:
    """Refuse a sandbox that was placed on a guest and needs what a guest cannot do."""
    if is_guest(placed.host_id) and (wanted.memory_snapshots or wanted.tunnels):
        raise InvalidError(
            f"a sandbox with ports or snapshots of memory cannot run on {placed.host_name},"
            " which is a guest"
        )


def running_here(agent: Agent, sandbox_id: str) -> Sandbox | None:
    """Return the sandbox of this id if it starts or runs on this host."""
    sandbox = agent.find(sandbox_id, Sandbox)
    return None if sandbox is None or sandbox.gone.is_set() else sandbox


def has_tunnel(agent: Agent, environment: str, host_port: int) -> bool:
    """Whether a port of the host leads to a sandbox of the environment that admits anybody."""
    return any(
        host_port in (tunnel.host_port, tunnel.plain_port)
        for sandbox in agent.running(Sandbox)
        if sandbox.request.environment == environment
        and sandbox.request.inbound_cidr_allowlist is None
        for tunnel in (*sandbox.tunnels, *sandbox.gates.values())
    )


@dataclass(frozen=True)
class SandboxControl:
    """Finds, shows, tags and ends sandboxes."""

    store: Store
    clock: Clock
    host_id: HostId
    cluster: Cluster
    agent: Agent
    single_attempts: SingleAttempts

    def info_of(self, row: SandboxRow) -> SandboxInfo:
        """A sandbox as the API shows it."""
        running = running_here(self.agent, row.id)
        tunnels = running.tunnels if running is not None else []
        return SandboxInfo(
            id=row.id,
            app=row.app,
            environment=row.environment,
            name=row.name,
            tags=row.tags,
            image_id=row.image_id,
            state="running" if row.ended_at_us is None else "stopped",
            isolation=row.isolation,
            host_id=row.host_id,
            created_at_us=row.created_at_us,
            ended_at_us=row.ended_at_us,
            returncode=row.returncode,
            reason=row.reason,
            end=row.end,
            tunnels=tunnels,
            owner=row.owner,
            notes=running.notes if running is not None else [],
        )

    async def settled_here(self, row: SandboxRow) -> Sandbox | None:
        """Return ``running_here``, after the agent has taken up a sandbox that is new to it."""
        attempt = None
        if row.host_id == self.host_id and self.agent.find(row.id, Sandbox) is None:
            attempt = await self.store.jobs.attempt(row.id)
        if attempt is not None and not attempt.ended_at_us:
            with suppress(TimeoutError):  # Its end waits on this host for a leader.
                async with asyncio.timeout(TAKE_UP_S):
                    await self.agent.wait_for(row.id, Sandbox)
        return running_here(self.agent, row.id)

    async def find_running(self, ref: str) -> Sandbox:
        """The running sandbox of this id, or of the id that begins so.

        Raises:
            NotFoundError: there was never one.
            ConflictError: it has ended, or has not started yet.
        """
        sandbox = running_here(self.agent, ref)
        if sandbox is None:
            row = await row_of(self.store, ref)
            sandbox = running_here(self.agent, row.id)
            if sandbox is None:
                raise _has_ended(row)
        if sandbox.container is None:
            state = "is still starting" if sandbox.ending is None else "has ended"
            raise ConflictError(f"sandbox {sandbox.id} {state}")
        return sandbox

    async def check_not_ended(self, sandbox_id: str) -> None:
        """Raise ConflictError if the state has the end of a sandbox."""
        row = await self.store.sandboxes.find(sandbox_id)
        if row is not None and row.ended_at_us is not None:
            raise _has_ended(row)

    def is_reachable(self, row: SandboxRow) -> bool:
        """Whether the host of a sandbox is this one, or connected."""
        peers = self.cluster.peers
        return row.host_id == self.host_id or (peers is not None and row.host_id in peers.connected)

    async def end_while_away(self, row: SandboxRow) -> None:
        """Record the end of a sandbox; its host ends it when it comes back and reads this."""
        if (attempt := await self.single_attempts.find(row.id)) is not None:
            reason = "terminated by request while its host was away"
            await self.single_attempts.give_up(attempt, reason)

    async def set_tags(self, ref: str, tags: dict[str, str]) -> SandboxInfo:
        """Replace the tags of a sandbox."""
        sandbox_id = (await row_of(self.store, ref)).id
        await self.store.propose(TagSandbox(at_us=self.clock.wall_us(), id=sandbox_id, tags=tags))
        return self.info_of(await row_of(self.store, sandbox_id))


def _has_ended(row: SandboxRow) -> ConflictError:
    return ConflictError(f"sandbox {row.id} has ended: {row.reason}", returncode=row.returncode)


async def row_of(store: Store, sandbox_id: str) -> SandboxRow:
    """What is known of a sandbox.

    Raises:
        NotFoundError: nothing, or it ended more than a week ago.
    """
    row = await store.sandboxes.find(sandbox_id)
    if row is None:
        raise NotFoundError(f"sandbox {sandbox_id} does not exist")
    return row
