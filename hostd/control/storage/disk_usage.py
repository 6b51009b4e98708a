"""Finds out what fills this host's disk, and whose it is. It looks at every file."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from hostd.agent.agent import Agent
from hostd.build import base
from hostd.build.expiry import BuildCache
from hostd.config import Config
from hostd.errors import Error
from hostd.fs.census import Census
from hostd.fs.image import ImageStore
from hostd.ids import Digest, HostId, ImageId
from hostd.model.disk import DiskItem, DiskUsage
from hostd.peer import Cluster
from hostd.runtime.disk_use import BLOCK_BYTES, layer_bytes, used_bytes
from hostd.store import Store
from hostd.store.files import served_weights

_IN_USE = "unnamed images in use", "hostctl image prune, after their apps and jobs"
_UNUSED = "unused images and build steps", "hostctl image prune"
_DIRECTORIES = {
    "logs": ("logs", "the oldest go beyond 7 days or 1 GiB"),
    "build-cache": ("package caches", "the oldest go beyond 30 days or 20 GiB"),
    "unsaved": ("unsaved files", "hostctl doctor names them"),
}


class _Label(NamedTuple):
    kind: str
    name: str = ""
    owner: str = ""
    freed_by: str = ""


_Claim = tuple[_Label, Iterable[str]]
"""An item with its images and blobs."""


@dataclass(frozen=True)
class DiskReport:
    """Measures what fills this host's disk, and whose it is."""

    config: Config
    store: Store
    host_id: HostId
    cluster: Cluster
    images: ImageStore
    agent: Agent

    async def disk_usage(self) -> DiskUsage:
        """Return this host's disk. Content counts for the first that needs it, in ``_claims``."""
        data_dir = self.config.data_dir
        allocations = self.agent.allocations
        writers = [
            (_Label(f"running {e.held.kind}", e.held.name or e.id, e.held.owner, "its end"), upper)
            for e in allocations.unclosed.values()
            for upper in allocations.uppers_of(e)
        ]
        sizes = await asyncio.to_thread(_content_sizes, self.images, await self._claims())
        await asyncio.to_thread(_add_directories, sizes, data_dir, writers)
        if allocations.caches is not None:
            label = _Label("compiled kernels", freed_by="cache.compiled_bytes_max")
            sizes[label] = await asyncio.to_thread(allocations.caches.compiled_bytes)
        disk, row = shutil.disk_usage(data_dir), self.cluster.hosts.get(self.host_id)
        sizes[_Label("outside hostd")] = disk.used - sizes.total()
        return DiskUsage(
            id=self.host_id,
            host=row.name if row is not None else "",
            data_dir=str(data_dir),
            total_bytes=disk.total,
            free_bytes=disk.free,
            items=[
                DiskItem(**e._asdict(), bytes=size) for e, size in sizes.most_common() if size > 0
            ],
        )

    async def _claims(self) -> list[_Claim]:
        store = self.store
        cache = await asyncio.to_thread(BuildCache, await store.images.layers())
        claims: list[_Claim] = [
            (_Label("base image"), filter(None, [cache.image_of(base.recipe_key())]))
        ]
        claims += await self._claims_of_volumes()
        owners, delete = cache.owners(), "hostctl image delete"
        for row in reversed(await store.images.all()):
            owner = owners.get(row.id, "")
            if row.names or not cache.is_built(row.id):
                claims.append(
                    (_Label("image", next(iter(row.names), row.id), owner, delete), [row.id])
                )
        in_use = cache.with_ancestors(await store.mentions.images_in_use())
        for image in sorted(cache.images, key=lambda each: each not in in_use):
            kind, freed_by = _IN_USE if image in in_use else _UNUSED
            claims.append((_Label(kind, "", owners.get(image, ""), freed_by), [image]))
        claims += await self._claims_of_work()
        if (caches := self.agent.allocations.caches) is not None:
            label = _Label("cached models", freed_by="cache.models_bytes_max")
            claims.append((label, await caches.blobs()))
        mentioned = await store.mentions.all(uploads_since_us=0)
        other = _Label("uploads and deleted volumes", freed_by="they go within 7 days")
        return [*claims, (other, [*mentioned.images, *mentioned.blobs])]

    async def _claims_of_volumes(self) -> list[_Claim]:
        """Return volumes' histories, and then what only models and replays need of them."""
        store = self.store
        retained = {each[:2] for each in await store.retired_versions.retained()}
        histories, weights, replays = list[_Claim](), list[_Claim](), list[_Claim]()
        for volume in await store.objects.all("volume"):
            name, owner = (
                f"{volume.environment}/{volume.name}".removeprefix("main/"),
                volume.owner_name,
            )
            for row in await store.volumes.versions(volume.id):
                if owner == served_weights.OWNER:
                    claims, label = weights, _Label("served weights", freed_by="hostctl model stop")
                elif (volume.id, row.version) in retained:
                    freed_by = "hostctl volume prune, or when the disk is short"
                    claims, label = replays, _Label("versions for replays", name, owner, freed_by)
                else:
                    freed_by = "hostctl volume rm, prune or delete"
                    claims, label = histories, _Label("volume", name, owner, freed_by)
                claims.append((label, [row.image_id]))
        return histories + weights + replays

    async def _claims_of_work(self) -> list[_Claim]:
        """Return jobs' files and logs by user, and the content of apps, calls and the like."""
        holders = {
            name: each[0].partition(" ")[::2]
            for name, each in (await self.store.holders.all()).items()
        }
        ids = {name for kind, name in holders.values() if kind == "job"}
        owners = await self.store.jobs.owners_of(ids)
        claims: list[_Claim] = []
        for content, (kind, name) in holders.items():
            if kind == "job":
                label = _Label("jobs' files and logs", "", owners.get(name, ""), "limits.job_days")
            elif kind == "call":
                label = _Label("results of calls", freed_by="limits.results_days")
            else:
                label = _Label(kind, name)
            claims.append((label, [content]))
        return claims


def _content_sizes(images: ImageStore, claims: Sequence[_Claim]) -> Counter[_Label]:
    cas, seen, sizes = images.cas, set[Digest](), Counter[_Label]()
    census = Census(images, seen.__contains__)

    def count(label: _Label, blobs: Iterable[Digest]) -> None:
        for blob in blobs:
            if blob not in seen:
                seen.add(blob)
                with contextlib.suppress(FileNotFoundError):  # Only other hosts have it.
                    sizes[label] += os.stat(cas.path(blob)).st_blocks * BLOCK_BYTES

    for label, names in claims:
        for name in names:
            with contextlib.suppress(Error):  # The image is not on this host.
                is_image = name.startswith("im-")
                count(label, images.blobs(ImageId(name), census) if is_image else [Digest(name)])
    count(_Label("garbage", freed_by="hostctl cas gc, or within a day"), cas)
    return sizes


def _add_directories(
    sizes: Counter[_Label], data_dir: Path, writers: Sequence[tuple[_Label, Path]]
) -> None:
    for label, upper in writers:
        if upper.is_relative_to(data_dir):
            sizes[label] += layer_bytes(upper)
    for name, (kind, freed_by) in _DIRECTORIES.items():
        sizes[_Label(kind, freed_by=freed_by)] = used_bytes(data_dir / name)
    sizes[_Label("incomplete and damaged content", freed_by="within 7 days")] = sum(
        used_bytes(data_dir / "cas" / name) for name in ("partial", "quarantine", "tmp")
    )
    for path in data_dir.glob("*.db*"):
        with contextlib.suppress(FileNotFoundError):
            sizes[_Label("state and history")] += path.stat().st_blocks * BLOCK_BYTES
