"""Finds out what fills this host's disk, and whose it is. It looks at every file.

A host owns blobs of images whose indexes it does not have, so the leader tells it whose they are.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from array import array
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from hostd.agent.agent import Agent
from hostd.config import Config
from hostd.control.storage.accounts.attribution import Attribution, Measurement, key_of
from hostd.control.storage.accounts.labels import UNKNOWN, Label
from hostd.errors import Error
from hostd.fs import CAS
from hostd.fs.reclaim.partitions import PARTITIONS, paced
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.model.disk import DiskUsage
from hostd.peer import Cluster, Peers
from hostd.peer.storage.messages import Nothing
from hostd.runtime.disk_use import BLOCK_BYTES, layer_bytes, used_bytes
from hostd.runtime.homes.home_sizes import LIVE_VOLUMES
from hostd.store import Store

log = get_logger(__name__)

OWNERS: Final = "disk.owners"
OWNERS_TIMEOUT_S: Final = 900.0
_DIRECTORIES: Final = {"logs": "logs", "build-cache": "package caches", "unsaved": "unsaved files"}

_Keys = list[tuple[Label, Iterable[int]]]


class Owners(msgspec.Struct, frozen=True, array_like=True):
    """The lab's items, each with the packed keys of its blobs."""

    items: list[tuple[Label, bytes]]


@dataclass(frozen=True)
class DiskReport:
    """Measures what fills this host's disk, and whose it is."""

    config: Config
    store: Store
    cluster: Cluster
    cas: CAS
    agent: Agent
    attribution: Attribution

    def offer(self, peers: Peers) -> None:
        """Tell other hosts whose their blobs are."""

        async def answer(_host: HostId, _asked: Nothing) -> Owners:
            found = await self.attribution.measure(with_images=True)
            return Owners([(label, keys.tobytes()) for label, keys in found.keys.items()])

        peers.answer(OWNERS, Nothing, answer)

    async def disk_usage(self) -> DiskUsage:
        """Return this host's disk. A blob counts for the first item that needs it."""
        data_dir, allocations = self.config.data_dir, self.agent.allocations
        directories = await self._homes() + [
            (Label(f"running {e.held.kind}", e.held.name or e.id, e.held.owner), upper)
            for e in allocations.unclosed.values()
            for upper in allocations.uppers_of(e)
        ]
        items, rest = await self._owners()
        if allocations.caches is not None:
            items.append((Label("cached models"), map(key_of, await allocations.caches.blobs())))
        sizes = await asyncio.to_thread(_content_sizes, self.cas, items, rest)
        await asyncio.to_thread(_add_directories, sizes, data_dir, directories)
        if allocations.caches is not None:
            sizes[Label("compiled kernels")] = await asyncio.to_thread(
                allocations.caches.compiled_bytes
            )
        disks = await asyncio.to_thread(_disks_of, self.cas, data_dir)
        row = self.cluster.hosts.get(self.cluster.host_id)
        sizes[Label("outside hostd")] = sum(each.used for each in disks) - sizes.total()
        return DiskUsage(
            id=self.cluster.host_id,
            host=row.name if row is not None else "",
            data_dir=str(data_dir),
            total_bytes=sum(each.total for each in disks),
            free_bytes=sum(each.free for each in disks),
            items=[label.item(size) for label, size in sizes.most_common() if size > 0],
        )

    async def _owners(self) -> tuple[_Keys, Label]:
        """Return the items with their blobs, and what to call all other blobs."""
        try:
            return await self._ask_leader(), Label("garbage")
        except Error as error:  # A full disk may be the very reason, so the report must go on.
            log.info("the leader does not say whose the content is", why=str(error))
        found = await self.attribution.measure(with_images=True, may_fetch=False)
        self.attribution.forget()
        return [*found.keys.items()], Label(UNKNOWN)

    async def _ask_leader(self) -> _Keys:
        peers, leader = self.cluster.peers, await self.cluster.wait_leader()
        if peers is None or leader == self.cluster.host_id:
            return [*(await self.attribution.measure(with_images=True)).keys.items()]
        told = await peers.request(leader, OWNERS, Nothing(), Owners, timeout_s=OWNERS_TIMEOUT_S)
        # Only the host that has run a build step has its index.
        own, claims = Measurement(), await self.attribution.claims_of_images()
        await asyncio.to_thread(self.attribution.add_claims, own, claims)
        return [*((label, array("Q", keys)) for label, keys in told.items), *own.keys.items()]

    async def _homes(self) -> list[tuple[Label, Path]]:
        rows, found = {row.id: row for row in await self.store.workspaces.all()}, []
        for path in (self.config.data_dir / "workspaces").glob("ws-*.*"):
            workspace_id, _, moves = path.name.partition(".")
            if (row := rows.get(workspace_id)) is None:
                found.append((Label("former home", workspace_id), path))
            else:
                kind = "deleted workspace" if row.deleted_at_us else "home"
                kind = kind if moves == str(row.moves) else "former home"
                found.append((Label(kind, row.name, row.owner), path))
        current = {row.directory_name for row in await self.store.live_volumes.all()}
        for path in (self.config.data_dir / LIVE_VOLUMES).glob("vo-*.*"):
            kind = "live directory" if path.name in current else "former live directory"
            volume = await self.store.objects.find(path.name.partition(".")[0])
            label = (
                Label(kind, volume.name, volume.owner_name) if volume else Label(kind, path.name)
            )
            found.append((label, path))
        return found


def _disks_of(cas: CAS, data_dir: Path) -> list[shutil._ntuple_diskusage]:
    """Return each file system of the store once."""
    found = {}
    for path in (data_dir, *(each.root for each in cas.disks.others if each.is_readable())):
        with contextlib.suppress(OSError):  # The disk is broken.
            found[path.stat().st_dev] = shutil.disk_usage(path)
    return list(found.values())


def _content_sizes(cas: CAS, items: _Keys, rest: Label) -> Counter[Label]:
    files = (each for number in range(PARTITIONS) for each in cas.files(number))
    here = {key_of(name): status.st_blocks * BLOCK_BYTES for name, status in files}
    sizes = Counter[Label]()
    for label, keys in items:
        shown = label._replace(kind="saved home") if label.kind == "home" else label
        sizes[shown] += sum(here.pop(key, 0) for key in paced(keys))
    sizes[rest] = sum(here.values())
    disks = [each for each in cas.disks.all if each.is_readable()]
    sides = (e.root / name for e in disks for name in ("partial", "quarantine", "tmp"))
    sizes[Label("incomplete and damaged content")] = sum(map(used_bytes, sides))
    return sizes


def _add_directories(
    sizes: Counter[Label], data_dir: Path, directories: Sequence[tuple[Label, Path]]
) -> None:
    for label, path in directories:
        if path.is_relative_to(data_dir):
            sizes[label] += layer_bytes(path)
    for name, kind in _DIRECTORIES.items():
        sizes[Label(kind)] = used_bytes(data_dir / name)
    sizes[Label("reserve for full homes")] = used_bytes(data_dir / "workspaces" / "ballast")
    for path in data_dir.glob("*.db*"):
        with contextlib.suppress(FileNotFoundError):
            sizes[Label("state and history")] += path.stat().st_blocks * BLOCK_BYTES
