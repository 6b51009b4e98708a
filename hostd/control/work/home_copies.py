"""Lets the leader have a workspace's host save its files, and wait while it copies a home."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

import msgspec

from hostd.errors import ConnectionError, Error
from hostd.ids import HostId, ImageId
from hostd.log import get_logger
from hostd.peer import Cluster, Peers
from hostd.store.files.workspaces import WorkspaceRow
from hostd.workspace.file_warnings import changing_warning
from hostd.workspace.homes import Homes

log = get_logger(__name__)

SERVICE: Final = "workspace.copying"
SAVE_SERVICE: Final = "workspace.save"
SNAPSHOT_SERVICE: Final = "workspace.snapshot"
SAVE_S: Final = 3_600.0
ASK_S: Final = 30.0


class _Question(msgspec.Struct, frozen=True):
    workspace_id: str
    moves: int
    publishes: bool


class _Answer(msgspec.Struct, frozen=True):
    is_copying: bool


class _SnapshotOrder(msgspec.Struct, frozen=True):
    workspace_id: str
    moves: int
    home: str


class Snapshot(msgspec.Struct, frozen=True):
    """The files of a workspace as layers for a job, top first, and warnings about them."""

    layers: list[ImageId]
    notes: list[str]


@dataclass(frozen=True)
class HomeCopies:
    """Asks a host about one home. A host that cannot answer counts as one that copies nothing."""

    host_id: HostId
    cluster: Cluster
    homes: Homes

    def offer(self, peers: Peers) -> None:
        """Answer the leader's questions."""
        peers.answer(SERVICE, _Question, self._answer)
        peers.answer(SAVE_SERVICE, _Question, self._save)
        peers.answer(SNAPSHOT_SERVICE, _SnapshotOrder, self._snapshot)

    async def snapshot(self, row: WorkspaceRow, home: str) -> Snapshot:
        """Return a workspace's present files, with its home at a path. Errors as ``save_now``."""
        if row.is_saved_whole:
            return Snapshot(await self.homes.layers.of(row.saved, home), [])
        order = _SnapshotOrder(row.id, row.moves, home)
        if row.host_id == self.host_id:
            return await self._snapshot(row.host_id, order)
        return await self._peers_of(row).request(
            row.host_id, SNAPSHOT_SERVICE, order, Snapshot, timeout_s=SAVE_S
        )

    async def _snapshot(self, _asker: HostId, order: _SnapshotOrder) -> Snapshot:
        await self.homes.save_now(home := self.homes.of(order.workspace_id, order.moves))
        warning = changing_warning(saved := home.saved())
        layers = await self.homes.layers.of(saved, order.home)
        return Snapshot(layers, [f"warning: {warning}"] if warning else [])

    async def save_now(self, row: WorkspaceRow) -> None:
        """Have the host bring a workspace's present files into the state.

        Raises:
            Error: the host is away, or cannot save them.
        """
        question = _Question(row.id, row.moves, True)
        if row.host_id == self.host_id:
            await self._save(row.host_id, question)
        else:
            await self._peers_of(row).request(
                row.host_id, SAVE_SERVICE, question, _Answer, timeout_s=SAVE_S
            )

    def _peers_of(self, row: WorkspaceRow) -> Peers:
        peers = self.cluster.peers
        if peers is None or row.host_id not in dict(peers.hellos()):
            raise ConnectionError(f"the host of workspace {row.name} does not answer")
        return peers

    async def _save(self, asker: HostId, question: _Question) -> _Answer:
        await self.homes.save_now(self.homes.of(question.workspace_id, question.moves))
        return await self._answer(asker, question)

    async def is_copying(self, host: str, workspace_id: str, moves: int) -> bool:
        """Return whether the host is restoring the home, or saving it after a stop."""
        return await self._ask(HostId(host), _Question(workspace_id, moves, False), ASK_S)

    async def wait_published(self, host: str, workspace_id: str, moves: int) -> None:
        """Wait while the host brings its last save to the owners, unless they fall silent."""
        await self._ask(HostId(host), _Question(workspace_id, moves, True), math.inf)

    async def _ask(self, host: HostId, question: _Question, limit_s: float) -> bool:
        try:
            if host == self.host_id or (peers := self.cluster.peers) is None:
                return (await self._answer(host, question)).is_copying
            answer = await peers.request(host, SERVICE, question, _Answer, timeout_s=limit_s)
        except (Error, OSError) as error:
            log.info("a host has not said how far a home is copied", host=host, why=str(error))
            return False
        return answer.is_copying

    async def _answer(self, _asker: HostId, question: _Question) -> _Answer:
        home = self.homes.of(question.workspace_id, question.moves)
        if question.publishes and home.saved().at_us:
            await self.homes.publish(home)
        return _Answer(self.homes.is_copying(home))
