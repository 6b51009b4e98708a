"""SandboxSnapshot: a sandbox's programs and files as they were at one moment."""

from __future__ import annotations

from urllib.parse import quote

from hostd.sdk.arguments import checked_class, refusing
from hostd.sdk.client import Client
from hostd.sdk.objects import Shareable
from hostd.sdk.twin import both, both_static


def path_of(snapshot_id: str) -> str:
    """Where the API has a snapshot."""
    return f"/api/v1/memory-snapshots/{quote(snapshot_id, safe='')}"


@refusing("get_dashboard_url")
@checked_class
class SandboxSnapshot(Shareable):
    """Made by ``Sandbox.snapshot_memory``, for ``Sandbox.from_snapshot``."""

    def __init__(self, object_id: str, client: Client | None = None) -> None:
        self.object_id = object_id
        self._client = client

    def _shared_thing(self) -> tuple[Client, str]:
        return self.client, self.object_id

    @property
    def client(self) -> Client:
        """Of the host that has it."""
        return self._client or Client.shared()

    @both
    def hydrate(self) -> SandboxSnapshot:
        """Ask the host now whether it exists; NotFoundError."""
        self.client.request("GET", path_of(self.object_id))
        return self

    @both_static
    def from_id(sandbox_snapshot_id: str, client: Client | None = None) -> SandboxSnapshot:
        """One that somebody made.

        Raises:
            NotFoundError: there is none, or it has expired.
        """
        record = (client or Client.shared()).request("GET", path_of(sandbox_snapshot_id))
        return SandboxSnapshot(record["id"], client)

    def __repr__(self) -> str:
        return f"<hostd.SandboxSnapshot {self.object_id}>"
