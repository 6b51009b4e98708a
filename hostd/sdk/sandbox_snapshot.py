"""SandboxSnapshot: a sandbox's programs and files as they were at one moment."""

from __future__ import annotations

from urllib.parse import quote

from hostd.sdk.arguments import checked_class
from hostd.sdk.client import Client
from hostd.sdk.twin import both_static


def path_of(snapshot_id: str) -> str:
    """Where the API has a snapshot."""
    return f"/api/v1/memory-snapshots/{quote(snapshot_id, safe='')}"


@checked_class
class SandboxSnapshot:
    """Made by ``Sandbox.snapshot_memory``, for ``Sandbox.from_snapshot``."""

    def __init__(self, object_id: str) -> None:
        self.object_id = object_id

    @both_static
    def from_id(sandbox_snapshot_id: str, client: Client | None = None) -> SandboxSnapshot:
        """One that somebody made.

        Raises:
            NotFoundError: there is none, or it has expired.
        """
        record = (client or Client.shared()).request("GET", path_of(sandbox_snapshot_id))
        return SandboxSnapshot(record["id"])

    def __repr__(self) -> str:
        return f"<hostd.SandboxSnapshot {self.object_id}>"
