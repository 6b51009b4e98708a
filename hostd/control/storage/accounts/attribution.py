"""Assigns every blob of the lab to the items that need it. The leader does that for all hosts.

Content that a person has twice counts once, for the item that lasts longest. Content that two
people have counts for both, so that nobody's use grows because a colleague deletes something.
"""

from __future__ import annotations

import asyncio
from array import array
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

import msgspec

from hostd.build import base
from hostd.build.expiry import BuildCache
from hostd.clock import Clock
from hostd.control.storage.accounts.labels import (
    IMAGES_IN_USE,
    ROLLBACK,
    UNUSED_IMAGES,
    UNUSED_UPLOADS,
    USED_UPLOADS,
    Label,
)
from hostd.fs import ImageStore
from hostd.fs.garbage import UPLOADS_KEPT_S
from hostd.fs.reclaim.inventory import Inventory
from hostd.fs.reclaim.partitions import PARTITIONS, is_image, paced
from hostd.ids import Digest, ImageId
from hostd.peer.storage.lab_inventory import LabInventory
from hostd.store import Store

Claims = dict[Label, dict[str, int]]
"""The images and single blobs of each item. A blob has its size, or 0 if that is not known."""


def key_of(blob: str) -> int:
    """Return the first 64 bits of a digest, which tell blobs apart well enough for adding sizes."""
    return int(blob[7:23], 16)


class Upload(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A row of ``OwnedContent.uploads``."""

    blob: Digest
    size_bytes: int
    at_us: int
    uploader: str


class _Blobs(NamedTuple):
    """The blobs of an item, with what they were listed from."""

    content: Mapping[str, int]
    keys: array[int]
    sizes: array[int]


@dataclass
class Measurement:
    """The sizes of all items at one moment."""

    sizes: Counter[Label] = field(default_factory=Counter)
    keys: dict[Label, array[int]] = field(default_factory=dict)
    """The blobs that count for each item."""
    unused_uploads: dict[str, list[Upload]] = field(default_factory=dict)
    """By their uploaders' names."""
    _seen: set[int] = field(default_factory=set)
    _seen_by_owner: defaultdict[str, set[int]] = field(default_factory=lambda: defaultdict(set))

    def add(self, label: Label, blobs: _Blobs) -> None:
        """Count those of an item's blobs that no earlier item stands for."""
        seen = self._seen_by_owner[label.owner] if label.is_charged else self._seen
        keys, total = self.keys.setdefault(label, array("Q")), 0
        for key, size in paced(zip(blobs.keys, blobs.sizes, strict=True)):
            if key not in seen:
                seen.add(key)
                self._seen.add(key)
                keys.append(key)
                total += size
        self.sizes[label] += total

    def add_uploads(
        self, page: str, named: frozenset[Digest], times_us: range, names: Mapping[str, str]
    ) -> None:
        """Count the uploads that no item has taken over. ``names`` has the uploaders by key."""
        for each in paced(msgspec.json.decode(page, type=list[Upload])):
            is_used, key = each.blob in named, key_of(each.blob)
            if key not in self._seen and (is_used or each.at_us in times_us):
                owner = names.get(each.uploader, each.uploader)
                label = Label(USED_UPLOADS if is_used else UNUSED_UPLOADS, "", owner)
                self._seen.add(key)
                self.keys.setdefault(label, array("Q")).append(key)
                self.sizes[label] += each.size_bytes
                if not is_used:
                    self.unused_uploads.setdefault(owner, []).append(each)


class Attribution:
    """Measures the items of the state. Use it from the event loop."""

    def __init__(self, store: Store, clock: Clock, images: ImageStore, lab: LabInventory) -> None:
        self._store, self._clock, self._images, self._lab = store, clock, images, lab
        self._listed: dict[Label, tuple[Inventory, _Blobs]] = {}
        """Kept between measurements, so that only the indexes of new images are read."""
        self._lock = asyncio.Lock()

    def forget(self) -> None:
        """Free the memory that makes the next measurement quick."""
        self._listed = {}

    async def measure(self, *, with_images: bool = False, may_fetch: bool = True) -> Measurement:
        """Return what each item takes, for one copy.

        Args:
            with_images: include container images and all else that no quota counts.
            may_fetch: bring the indexes that this host lacks. Otherwise their files are left out.
        """
        async with self._lock:
            now_us, found = self._clock.wall_us(), Measurement()
            owned = {Label(*key): of for key, of in (await self._store.owned_content.all()).items()}
            mentioned = await self._store.mentions.all(uploads_since_us=None)
            if may_fetch:
                await self._lab.refresh()
            await asyncio.to_thread(self._add_owned, found, owned)
            names = await self._uploaders()
            times_us = range(now_us - int(UPLOADS_KEPT_S * 1e6), now_us + 1)
            async for page in self._store.owned_content.uploads():
                await asyncio.to_thread(found.add_uploads, page, mentioned.blobs, times_us, names)
            if with_images:
                claims = await self.claims_of_images()
                rest = {*mentioned.images, *mentioned.blobs}.difference(
                    *owned.values(), *claims.values()
                )
                holders = await self._store.holders.of(rest)
                for name in sorted(rest):
                    kind, _, title = holders.get(name, ["other"])[0].partition(" ")
                    claims.setdefault(Label(kind, "" if kind == "job" else title), {})[name] = 0
                images, blobs = await self._store.rollback.content()
                if kept := (images - mentioned.images) | (blobs - mentioned.blobs):
                    claims[Label(ROLLBACK)] = dict.fromkeys(sorted(kept), 0)
                await asyncio.to_thread(self.add_claims, found, claims)
            return found

    async def _uploaders(self) -> dict[str, str]:
        """A key that is a bare name belongs to a former user if the present one has another."""
        names = [each.name for each in await self._store.users.all()]
        present = {await self._store.user_names.cache_key(name): name for name in names}
        return dict.fromkeys(names, "") | present

    async def claims_of_images(self) -> Claims:
        """Return container images and cached build steps, each with the person who built it."""
        cache = await asyncio.to_thread(BuildCache, await self._store.images.layers())
        claims, owners = defaultdict[Label, dict[str, int]](dict), cache.owners()
        for debian in filter(None, map(cache.image_of, base.recipe_keys())):
            claims[Label("base image")][debian] = 0
        for row in reversed(await self._store.images.all()):
            if row.names or not cache.is_built(row.id):
                name = next(iter(row.names), row.id)
                claims[Label("image", name, owners.get(row.id, ""))][row.id] = 0
        in_use = cache.with_ancestors(await self._store.mentions.images_in_use())
        for image in sorted(cache.images, key=lambda each: each not in in_use):
            kind = IMAGES_IN_USE if image in in_use else UNUSED_IMAGES
            claims[Label(kind, "", owners.get(image, ""))][image] = 0
        return claims

    def add_claims(self, found: Measurement, claims: Claims) -> None:
        """Add items, as far as this host has their indexes. Blocks."""
        for label, content in claims.items():
            found.add(label, _list(Inventory(self._images), content))

    def _add_owned(self, found: Measurement, claims: Claims) -> None:
        earlier, listed = self._listed, {}
        for label, content in claims.items():
            inventory, blobs = earlier.get(label) or (Inventory(self._images), None)
            if blobs is None or blobs.content != content:
                blobs = _list(inventory, content)
            listed[label] = inventory, blobs
            found.add(label, blobs)
        self._listed = listed


def _list(inventory: Inventory, content: Mapping[str, int]) -> _Blobs:
    unreadable = inventory.update({ImageId(name) for name in content if is_image(name)})
    read = {name: size for name, size in content.items() if name not in unreadable}
    found = _Blobs(read, array("Q"), array("Q"))
    single = {Digest(name): size for name, size in content.items() if not is_image(name)}
    for blobs in chain(map(inventory.partition, range(PARTITIONS)), [single]):
        found.keys.extend(map(key_of, paced(blobs)))
        found.sizes.extend(blobs.values())
    return found
