"""Gives new content enough durable copies before it is acknowledged.

The copies that hosts have already count, the writer's too if it has spare room. The writer orders
owners to fetch those that lack, and the repair later moves the others to their owners. An owner
that is full or absent passes to the next host in the partition's order. With too few hosts the
write is acknowledged all the same, since work must go on: the writer's copy stays, and the leader
counts and repairs what is lacking.

Guests never count. They get no copies, and what they make is brought to the lab (``take``).
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Final

from hostd.errors import BlobError, BlobMissingError, ConflictError, Error, NotFoundError
from hostd.fs.arrival import have_index
from hostd.fs.garbage import Needed
from hostd.fs.reclaim.collector import NAMING_S
from hostd.fs.reclaim.image_parts import Difference, difference
from hostd.fs.reclaim.local_store import Check
from hostd.fs.reclaim.partitions import is_image, paced
from hostd.fs.reclaim.rules import REPLACED_BYTES_MIN
from hostd.ids import Digest, HostId, ImageId, is_guest
from hostd.log import get_logger
from hostd.peer.exchange import from_guest
from hostd.peer.storage import messages
from hostd.peer.storage.external import FOR_NAMING_S
from hostd.peer.storage.holders import Holders
from hostd.peer.storage.messages import Names, Nothing, Order, batches
from hostd.peer.storage.placing import Placing
from hostd.peer.storage.replicated_images import ReplicatedImages

if TYPE_CHECKING:
    from hostd.fs import Fetcher

log = get_logger(__name__)

CONFIRM_AGAIN_S: Final = 30.0
"""A save that took longer asks for all copies once more, which renews their grace period."""
BATCH_BYTES_MAX: Final = 64 << 30
"""Large, so that the owners of different files fetch at the same time."""
OWNERS_ONLY_BYTES_MAX: Final = 256 << 10
"""So little goes straight to all its owners: that takes no longer, and spares a later move."""
HAND_OVER_S: Final = 600.0
"""A leaving host waits so long for the leader's count. The copying has no limit."""


class Copies:
    """Sees that new content has enough copies. Use it from the event loop."""

    def __init__(self, holders: Holders, fetcher: Fetcher) -> None:
        self._holders, self._placements, self._fetcher = holders, holders.placements, fetcher
        self._local = holders.here.local
        self._images, self._cas = self._local.images, self._local.cas
        self.is_counted: Callable[[ImageId], bool] = lambda _: False
        """Says whether the repair looks after an image already."""
        self.replicated: ReplicatedImages | None = None
        self._secured_at_s: dict[ImageId, float] = {}
        self.count_soon: Callable[[], None] = lambda: None
        """Is called when content has got too few copies."""

    async def secure(
        self,
        *,
        images: Collection[ImageId] = (),
        blobs: Collection[Digest] = (),
        after: ImageId | None = None,
        writer: str = "",
        is_new: bool = False,
        streamed_to: Collection[HostId] = (),
    ) -> list[Error]:
        """Return when enough hosts have this content durably. It may lie on any host.

        Args:
            after: an image that the state names. What the images share with it is not checked.
            writer: who replaces ``after``, one save at a time. What it drops may go soon.
            is_new: the lab has just been searched for these blobs in vain.
            streamed_to: hosts that have got these blobs while they arrived here.

        Returns:
            Why some of it has too few copies. The leader has been told.
        """
        placements = self._placements
        is_alone = len(placements.members()) == 1 and placements.external is None
        if is_alone and not (after and writer):
            return []
        if after is None and not writer:  # Every run of a cached build asks for its image again.
            images = [each for each in images if not await self._is_secured(each)]
        if not images and not blobs:
            return []
        began_s = time.monotonic()
        sizes = await self._local.in_thread(self._sizes_of, blobs) if blobs else {}
        replaced: list[str] = []
        replicated = self.replicated if after is None and not writer else None
        for image in images:
            added, removed = await self._difference(image, after)
            if replicated is not None:
                added = await replicated.without_shared(image, added)
            sizes.update(added.items())
            sizes[image] = 0
            replaced += (name for name, size in removed.items() if size >= REPLACED_BYTES_MIN)
        errors = await self._place_all(sizes, writer, streamed_to, is_alone=is_alone, is_new=is_new)
        if writer and (replaced := [name for name in replaced if name not in sizes]):
            await self._holders.tell_replaced(Names(replaced, writer))
        if not errors and after is None and not writer:
            await self._note_secured(images, began_s)
        return errors

    async def secure_stored(self, sizes: Mapping[Digest, int]) -> list[Error]:
        """Do what ``secure`` does for new blobs that this host has just stored.

        The caller knows their sizes and that they are here, so only this host's own order looks at
        each file.
        """
        placements = self._placements
        if len(placements.members()) == 1:
            return await self.secure(blobs=sizes.keys(), is_new=True)
        named: dict[str, int] = dict(sizes.items())
        return await self._place_all(named, "", (), is_alone=False, is_new=True, is_here=True)

    async def _note_secured(self, images: Collection[ImageId], at_s: float) -> None:
        self._secured_at_s |= dict.fromkeys(images, at_s)
        if self.replicated is not None:
            for image in images:
                await self.replicated.add(image)

    async def place_elsewhere(self, sizes: Mapping[Digest, int]) -> None:
        """Give blobs their copies on other holders, as far as those have room."""
        placements = self._placements
        is_alone = len(placements.members()) == 1 and placements.external is None
        if is_alone or is_guest(self._holders.host_id):
            return
        for batch in batches(dict(sizes.items()), BATCH_BYTES_MAX):
            await self._place(Order(batch, ""), {}, avoided=[self._holders.host_id])

    async def place_on_owners(self, sizes: Mapping[Digest, int]) -> None:
        """Move copies ahead of the repair, because this host needs the room of its own."""
        if not is_guest(self._holders.host_id):
            await self._place(Order(dict(sizes.items()), may_make_room=False), {})

    async def counts_own_copies(self) -> bool:
        """Return whether this host's copy of a large write counts, whoever owns it."""
        placement = await self._placements.current()
        return (
            placement.copies > placement.external_copies
            and self._holders.host_id in placement.capacities
            and self._holders.here.has_spare_room()
        )

    async def _is_secured(self, image: ImageId) -> bool:
        since_s = time.monotonic() - NAMING_S
        self._secured_at_s = {e: at_s for e, at_s in self._secured_at_s.items() if at_s > since_s}
        if image in self._secured_at_s or self.is_counted(image):
            return True
        return self.replicated is not None and await self.replicated.has(image)

    def _sizes_of(self, blobs: Collection[Digest]) -> dict[str, int]:
        sizes: dict[str, int] = dict.fromkeys(blobs, 0)
        for name in blobs:
            with contextlib.suppress(BlobMissingError):
                sizes[name] = self._cas.size(name)
        return sizes

    async def _difference(self, image: ImageId, after: ImageId | None) -> Difference:
        with contextlib.suppress(BlobError, NotFoundError):
            return await asyncio.to_thread(difference, self._images, image, after)
        await have_index(self._images, self._fetcher, image)
        return await asyncio.to_thread(difference, self._images, image, None)

    async def _place_all(
        self,
        sizes: dict[str, int],
        writer: str,
        streamed_to: Collection[HostId],
        *,
        is_alone: bool,
        is_new: bool,
        is_here: bool = False,
    ) -> list[Error]:
        clock, reasons = asyncio.get_running_loop().time, set[str]()
        for _ in range(2):
            began_s, reasons = clock(), set()
            for batch in batches(sizes, BATCH_BYTES_MAX):
                self._holders.here.hold(batch, writer)
                if not is_alone:
                    held = await self._held(batch, streamed_to, is_here=is_here)
                    reasons |= await self._place(Order(batch, writer), held, is_new=is_new)
            if reasons or clock() - began_s < CONFIRM_AGAIN_S:
                break
        return self._report(reasons)

    async def _held(
        self, sizes: Mapping[str, int], streamed_to: Collection[HostId], *, is_here: bool
    ) -> dict[str, tuple[HostId, ...]]:
        """Return for each name the hosts that have it, and whose copies may count."""
        is_size_known = all(size or is_image(name) for name, size in sizes.items())
        is_small = is_size_known and sum(sizes.values()) <= OWNERS_ONLY_BYTES_MAX
        placement = await self._placements.current()
        if is_small:
            return {}
        if placement.copies <= placement.external_copies and self._placements.external:
            return {}
        local = self._local

        def look() -> tuple[set[str], list[str]]:
            here = {e for e in paced(sizes) if local.has(e) and not local.rules.is_borrowed(e)}
            # No other host has what was made here, and what no write has relied on yet.
            made = {e for e in paced(here) if is_image(e) or local.secured_at_s(e) == -math.inf}
            return here, [name for name in sizes if name not in made]

        here, older = (set(sizes), []) if is_here else await local.in_thread(look)
        held = dict.fromkeys(sizes, tuple(streamed_to))
        if await self.counts_own_copies():
            held |= dict.fromkeys(here, (self._holders.host_id, *streamed_to))
        for host, found in (await self._holders.survey(older) if older else {}).items():
            for name in found.names:
                held[name] += (host,)
        return held

    def _report(self, reasons: Collection[str]) -> list[Error]:
        if reasons:
            log.warning("content has too few copies", why=sorted(reasons))
            self.count_soon()
        return [ConflictError(each) for each in sorted(reasons)]

    async def _place(
        self,
        batch: Order,
        held: Mapping[str, tuple[HostId, ...]],
        *,
        avoided: Collection[HostId] = (),
        is_new: bool = False,
    ) -> set[str]:
        """Order copies until each name has enough or no host is left; return why some lack any."""
        placement, sizes = await self._placements.current(), batch.sizes
        exported, failures = await self._export(sizes, is_new=is_new)
        wanted = {e: placement.copies - placement.external_copies * (e in exported) for e in sizes}
        placing = Placing(self._holders, placement, batch, wanted, held)
        return failures | await placing.run(avoided)

    async def _export(
        self, sizes: Mapping[str, int], *, is_new: bool = False
    ) -> tuple[set[str], set[str]]:
        """Return what an external store that counts has taken, and why it has not taken all."""
        external = self._placements.external
        if external is None or external.role == "extra":  # The repair fills an extra one.
            return set(), set()
        known = external.confirmed_lately(sizes.keys(), FOR_NAMING_S)
        rest = {name: size for name, size in sizes.items() if name not in known}
        taken = await self._holders.here.export(rest, is_new=is_new)
        failures = {f"{external.name} took no copy: {taken.why}"} if taken.why else set()
        return sizes.keys() - {*taken.without_room, *taken.missing}, failures

    async def _copy_whole(self, images: list[ImageId]) -> None:
        """Give whole images to the first host after this one that takes them, if any does."""
        own = self._holders.host_id
        others = (self._placements.present() & self._placements.staying()) - {own}
        unwell = self._placements.unwell()
        for host in sorted(others, key=lambda each: (each in unwell, each < own, each)):
            with contextlib.suppress(Error):
                await self._holders.bring_whole(host, images)
                return

    async def take(self, guest: HostId, image: ImageId) -> None:
        """Secure an image that a guest has made. It passes through this host a batch at a time.

        Raises:
            Error: some of it did not arrive, or is not what its name says.
        """
        with from_guest(guest):
            await have_index(self._images, self._fetcher, image, is_suspect=True)
        added = (await self._difference(image, None)).added
        known = await self.locate(added, "stamp")
        new: dict[str, int] = {name: size for name, size in added.items() if name not in known}
        for batch in batches(new, self._local.working_bytes()):
            with from_guest(guest):
                await self._holders.here.fetch(batch)
            await self._local.in_sync_thread(self._local.make_durable, batch)
            await self.secure(blobs=[Digest(name) for name in batch])
        await asyncio.to_thread(self._cas.sync)
        await self.secure(images=[image])

    async def hand_over(self, needed: Needed) -> None:
        """Return if the lab does not need the copies of this host, which is leaving.

        Raises:
            ConflictError: it does. The field ``waits`` says that the copying goes on.
        """
        placements = self._placements
        if not (placements.present() & placements.staying()) - {self._holders.host_id}:
            raise ConflictError(
                "no other host is there that could take the content of this one",
                hint="hostctl host list shows why: unreachable, or leaving too",
            )
        # Without its build steps, every image would be built from its beginning.
        steps = [each for each in needed.cached_images - needed.images if self._local.has(each)]
        leader, peers = await placements.cluster.wait_leader(), self._holders.peers
        await peers.request(leader, messages.HANDED_OVER, Nothing(), Nothing, timeout_s=HAND_OVER_S)
        await self._copy_whole(steps)

    async def locate(self, blobs: Iterable[Digest], check: Check = "name") -> set[Digest]:
        """Return those of the blobs that a holder which answers has. Nothing is fetched."""
        return set(map(Digest, (await self._holders.find(blobs, check)).names))

    async def put(self, data: bytes) -> Digest:
        """Store bytes, here and on their owners."""
        digest = await asyncio.to_thread(self._cas.put_bytes, data)
        await self.secure(blobs=[digest])
        return digest

    async def get(self, digest: Digest) -> bytes:
        """The bytes of a blob, fetched when this host lacks it.

        Raises:
            BlobMissingError: no host has it.
        """
        with contextlib.suppress(BlobError):  # This host has no copy, or a damaged one.
            return await asyncio.to_thread(self._cas.read, digest)
        await self._fetcher.fetch(digest)
        return await asyncio.to_thread(self._cas.read, digest)
