"""Asks the host of a live volume to do something with its directory, from any host of the lab."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, Literal

import msgspec

from hostd.errors import ConflictError, ConnectionError, Error
from hostd.ids import HostId, ImageId, now_us
from hostd.shared.units import spell_duration
from hostd.store import Store
from hostd.store.files.live_volumes import LiveRow

if TYPE_CHECKING:
    from hostd.peer import Cluster

SERVICE: Final = "volume.live"
Action = Literal["prepare", "save", "keep", "hand_over", "apply", "remove"]
"""``save`` makes a draft, and ``keep`` a lasting version. ``hand_over`` also checks its content."""


class Request(msgspec.Struct, frozen=True):
    """One action on a directory."""

    action: Action
    volume_id: str
    epoch: int
    images: tuple[ImageId, ...] = ()
    """For ``apply``: a version, and the same with a client's change."""
    path: str = ""
    is_recursive: bool = False
    request_id: str = ""


class Answer(msgspec.Struct, frozen=True):
    """The newest version after the action."""

    version: int


def age_text(row: LiveRow) -> str:
    """Return how old the saved version of a volume with writers is."""
    return spell_duration(max(math.ceil((now_us() - row.saved_at_us) / 1e6), 1))


class LiveRequests:
    """Sends requests. They have no time limit, but end when the link to the host does."""

    answer_here: Callable[[HostId, Request], Awaitable[Answer]]

    def __init__(self, store: Store, cluster: Cluster) -> None:
        self._store, self._cluster = store, cluster

    def is_away(self, row: LiveRow) -> bool:
        """Return whether the daemon of the volume's host cannot be reached."""
        peers = self._cluster.peers
        return row.host_id not in (self._cluster.host_id, *(peers.connected if peers else ()))

    async def send(self, row: LiveRow, request: Request) -> int:
        """Carry out a request, and return the number of the newest version.

        Raises:
            ConflictError: the host is away, which the field ``is_away`` says.
            Error: the host cannot do it.
        """
        if row.host_id == self._cluster.host_id:
            return (await self.answer_here(row.host_id, request)).version
        try:
            if (peers := self._cluster.peers) is not None:
                asked = peers.request(row.host_id, SERVICE, request, Answer, timeout_s=math.inf)
                return (await asked).version
        except ConnectionError:
            if not self.is_away(row):
                raise
        raise ConflictError(
            f"{row.title} is on host {row.host_name or row.host_id}, which is away",
            hint=f"wait for it, or go on elsewhere: hostctl volume move {row.name} --force",
            is_away=True,
        )

    async def ask(self, row: LiveRow, action: Action) -> int:
        """Send a request that has no arguments."""
        return await self.send(row, Request(action, row.id, row.epoch))

    async def refresh(self, volume_id: str) -> str:
        """Let the newest version of any volume show its present files, or return why it may not."""
        if (row := await self._store.live_volumes.get(volume_id)) is None:
            return ""
        if failure := await self._save(row):
            return failure
        row = await self._store.live_volumes.get(volume_id)
        return f"{row.title}: {row.status.problem}" if row and row.status.problem else ""

    async def refresh_all(self) -> list[str]:
        """Save all volumes that have writers, and return a sentence for each that cannot be."""
        rows = await self._store.live_volumes.claimed()
        return list(filter(None, await asyncio.gather(*map(self._save, rows))))

    async def _save(self, row: LiveRow) -> str:
        try:
            if row.name and not row.is_saved:
                await self.ask(row, "save")
                await self._store.barrier()
        except Error as error:
            return f"the saved copy of {row.title} is {age_text(row)} old: {error.text}"
        return ""
