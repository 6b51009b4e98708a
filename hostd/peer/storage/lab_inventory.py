"""Lists all content that the lab's state names, for counts and for every host's collection.

The leader does this for all hosts, so only it needs every index. Any host can stand in.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from hostd.errors import BlobError, ConflictError, Error, NotFoundError
from hostd.fs.garbage import UPLOADS_KEPT_S, GarbageRoots, Needed
from hostd.fs.reclaim.inventory import Inventory
from hostd.fs.reclaim.lab import Need
from hostd.fs.reclaim.partitions import PARTITIONS, paced, partition_of
from hostd.ids import Digest, ImageId
from hostd.log import get_logger
from hostd.peer.storage import messages
from hostd.peer.storage.holders import Holders
from hostd.peer.storage.messages import Needs, NeedsRequest, Nothing

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.peer.peers import Peers
    from hostd.store import Store

log = get_logger(__name__)

FETCHES_PARALLEL: Final = 8
DELETIONS_MAX: Final = 4
"""Lists of deleted images that are kept: this host deletes their indexes before others ask."""


@dataclass(frozen=True, slots=True)
class NeededWithGuesses(Needed):
    """What a root needs that has found some of its images by searching texts."""

    guessed_images: frozenset[ImageId] = frozenset()
    """These of ``images`` are kept if they are found, and otherwise hold up nothing."""


class LabInventory:
    """Knows what the lab needs, as of the last ``refresh``. Use it from the event loop."""

    def __init__(self, store: Store, clock: Clock, holders: Holders) -> None:
        self._store, self._clock, self._holders = store, clock, holders
        self._local = holders.here.local
        self.roots: Sequence[GarbageRoots] = ()
        self.blobs = Inventory(self._local.images)
        self.images: frozenset[ImageId] = frozenset()
        """All that are needed, with the plain images below patched ones."""
        self.named: frozenset[ImageId] = frozenset()
        """The images that the state names, and whose blobs are listed."""
        self.manifests: list[list[ImageId]] = [[] for _ in range(PARTITIONS)]
        """The images that the state names, by partition."""
        self.unreadable: set[ImageId] = set()
        """The named images whose manifest or index could not be had."""
        self.unfetched: dict[ImageId, str] = {}
        """Those of them that some holder has, and why they did not arrive."""
        self._lost: set[ImageId] = set()
        """Those of them that were nowhere while every holder answered."""
        self._misses_an_index = False
        """A volume, job or the like has lost its index, which an admin may still bring back."""
        self._deleted: OrderedDict[frozenset[ImageId], Inventory] = OrderedDict()
        self._lock = asyncio.Lock()
        self._begun = self._finished = 0

    def offer(self, peers: Peers) -> None:
        """Let other hosts ask what they may collect."""
        peers.answer(messages.READ_NEEDS, NeedsRequest, lambda _, asked: self.read_needs(asked))
        peers.answer(messages.NEEDS, NeedsRequest, lambda _, asked: self.needs(asked))

    async def refresh(self) -> None:
        """Take in all that was acknowledged before this call. Raises the errors of the state."""
        begun = self._begun
        async with self._lock:
            if self._finished <= begun:  # Otherwise a refresh has begun and ended since the call.
                self._begun += 1
                await self._refresh()
                self._finished = self._begun

    async def _refresh(self) -> None:
        await self._store.barrier()
        needed, in_thread = [await root.needed() for root in self.roots], self._local.in_thread
        images = frozenset[ImageId]().union(*(each.images for each in needed))
        blobs = frozenset[Digest]().union(*(each.blobs for each in needed))
        self._finished, self.unfetched = 0, {}  # A list that is half updated gives no answers.
        if unreadable := await in_thread(self.blobs.update, images, blobs):
            rest = iter(unreadable)
            await asyncio.gather(*(self._fetch_indexes(rest) for _ in range(FETCHES_PARALLEL)))
            unreadable = await in_thread(self.blobs.update, images, blobs)
        self.images = images | self.blobs.images
        self.named = images - unreadable
        # A guess that some holder has is an image after all, even if it has not arrived.
        wrong_guesses = unreadable.difference(self.unfetched, *map(_referenced_images, needed))
        self.unreadable = unreadable - wrong_guesses
        self._lost &= self.unreadable
        self._misses_an_index = bool(self._lost) and not self._lost.isdisjoint(
            await self._store.holders.names()
        )
        self.manifests = await in_thread(_by_partition, images - wrong_guesses)

    async def _fetch_indexes(self, images: Iterator[ImageId]) -> None:
        for image in images:
            names: list[str] = [image]
            try:
                await self._holders.here.fetch({image: 0})
                manifest = await self._local.in_thread(self._local.images.manifest, image)
                names += manifest.own_blobs()
                await self._holders.here.fetch(dict.fromkeys(names, 0))
            except Error as error:
                found = await self._holders.find(names)
                if found.names == set(names):
                    self.unfetched[image] = str(error)
                    self._lost.discard(image)
                elif found.is_certain and isinstance(error, BlobError | NotFoundError):
                    self._lost.add(image)

    async def read_needs(self, asked: NeedsRequest) -> Nothing:
        """Prepare for the questions of one collection.

        Raises:
            Error: what the lab needs cannot be told.
        """
        await self.refresh()
        async with self._lock:
            self._require_complete()
            if (deleted := frozenset(asked.deleted)) and deleted not in self._deleted:
                listed = Inventory(self._local.images)
                await self._fetch_indexes(iter(deleted - self.images))
                await self._local.in_thread(listed.update, deleted)
                self._deleted[deleted] = listed
                if len(self._deleted) > DELETIONS_MAX:
                    self._deleted.popitem(last=False)
        return Nothing()

    def _require_complete(self) -> None:
        if not self._finished:
            raise ConflictError("the list of the lab's content is not ready", hint="try again")
        if unknown := self.unreadable - self._lost:
            why = self.unfetched.get(min(unknown), "no holder that answers has it")
            raise ConflictError(
                f"no garbage is collected while the index of {min(unknown)} cannot be read: {why}",
                hint="hostctl cluster check names the hosts that are away; start or remove them",
            )

    async def needs(self, asked: NeedsRequest) -> Needs:
        """Answer a question of a collection; errors as ``read_needs``."""
        needed = await self.needed(asked.names, asked.uploads_kept_s)
        deleted = set[str]()
        if (listed := self._deleted.get(frozenset(asked.deleted))) is not None:
            deleted = await self._local.in_thread(listed.among, asked.names)
        found = dict.fromkeys(deleted, Need.DELETED) | dict.fromkeys(needed, Need.NEEDED)
        # The files of a lost index look like garbage. They stay until their room is wanted.
        is_routine = asked.uploads_kept_s >= UPLOADS_KEPT_S
        other = Need.NEEDED if is_routine and self._misses_an_index else Need.NONE
        return Needs(bytes(found.get(name, other) for name in asked.names))

    async def needed(self, names: Collection[str], uploads_kept_s: float) -> set[str]:
        """Return those that the state names or that were uploaded lately; errors as above."""
        async with self._lock:
            self._require_complete()
            found = await self._local.in_thread(self.blobs.among, names)
            found.update(name for name in names if name in self.images)
        since_us = self._clock.wall_us() - int(uploads_kept_s * 1e6)
        rest = [name for name in names if name not in found]
        return found | await self._store.mentions.uploaded_since(rest, since_us)

    def forget(self) -> None:
        """Free the list's memory, unless it is being used."""
        if not self._lock.locked():
            self.blobs, self._finished = Inventory(self._local.images), 0


def _referenced_images(needed: Needed) -> frozenset[ImageId]:
    if isinstance(needed, NeededWithGuesses):
        return needed.images - needed.guessed_images
    return needed.images


def _by_partition(images: Collection[ImageId]) -> list[list[ImageId]]:
    found: list[list[ImageId]] = [[] for _ in range(PARTITIONS)]
    for image in paced(sorted(images)):
        found[partition_of(image)].append(image)
    return found
