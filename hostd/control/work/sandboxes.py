"""Sandboxes as the state knows them: finding, tagging and ending them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hostd.control.services import Services
from hostd.errors import ConflictError, NotFoundError
from hostd.model import SandboxInfo
from hostd.sandbox import TERMINATED, Sandbox
from hostd.store import EndSandbox, SandboxRow, TagSandbox

if TYPE_CHECKING:
    pass


def info_of(services: Services, row: SandboxRow) -> SandboxInfo:
    """A sandbox as the API shows it."""
    running = services.sandboxes.running(row.id)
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
        tunnels=tunnels,
        owner=row.owner,
        notes=running.notes if running is not None else [],
    )


async def row_of(services: Services, sandbox_id: str) -> SandboxRow:
    """What is known of a sandbox.

    Raises:
        NotFoundError: nothing, or it ended more than a week ago.
    """
    row = await services.store.sandboxes.find(sandbox_id)
    if row is None:
        raise NotFoundError(f"sandbox {sandbox_id} does not exist")
    return row


async def find_running(services: Services, ref: str) -> Sandbox:
    """The running sandbox of this id, or of the id that begins so.

    Raises:
        NotFoundError: there was never one.
        ConflictError: it has ended.
    """
    sandbox = services.sandboxes.running(ref)
    if sandbox is None:
        row = await row_of(services, ref)
        sandbox = services.sandboxes.running(row.id)
        if sandbox is None:
            text = f"sandbox {row.id} has ended: {row.reason}"
            raise ConflictError(text, returncode=row.returncode)
    return sandbox


def is_reachable(services: Services, row: SandboxRow) -> bool:
    """Whether the host of a sandbox is this one, or connected."""
    peers = services.cluster.peers
    return row.host_id == services.host_id or (peers is not None and row.host_id in peers.connected)


async def end_while_away(services: Services, row: SandboxRow) -> None:
    """Record the end of a sandbox; its host ends it when it comes back and reads this."""
    at_us, reason = services.clock.wall_us(), "terminated by request while its host was away"
    await services.store.propose(
        EndSandbox(at_us=at_us, id=row.id, returncode=TERMINATED, reason=reason)
    )


async def set_tags(services: Services, ref: str, tags: dict[str, str]) -> SandboxInfo:
    """Replace the tags of a sandbox."""
    sandbox_id = (await row_of(services, ref)).id
    await services.store.propose(
        TagSandbox(at_us=services.clock.wall_us(), id=sandbox_id, tags=tags)
    )
    return info_of(services, await row_of(services, sandbox_id))
