"""This host as a holder of the lab's content: it takes, confirms and lists copies."""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from hostd.clock import scaled
from hostd.errors import (
    BlobError,
    BlobMissingError,
    ConflictError,
    Error,
    NotFoundError,
    StorageFullError,
)
from hostd.fs.arrival import have_index
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.reclaim.eviction import Pressure
from hostd.fs.reclaim.local_store import LocalStore, settled
from hostd.fs.reclaim.partitions import PARTITIONS, is_image, paced, partition_of
from hostd.fs.reclaim.rules import REPLACED_BYTES_MIN
from hostd.ids import Digest, HostId, ImageId
from hostd.log import get_logger
from hostd.peer.likely_holders import written_by
from hostd.peer.storage import messages
from hostd.peer.storage.external import ExternalStore
from hostd.peer.storage.messages import (
    Images,
    Listing,
    ListRequest,
    Names,
    Nothing,
    Order,
    Summary,
    Taken,
)
from hostd.peer.storage.transfers import unawaited

if TYPE_CHECKING:
    from hostd.fs import Fetcher
    from hostd.fs.reclaim.room import RoomMaker
    from hostd.peer.channel import Channel
    from hostd.peer.peers import Peers

log = get_logger(__name__)

PROGRESS_EVERY_S: Final = 5.0
RESENT_BYTES_MAX: Final = 1 << 20
"""Now and then sending a blob of this size twice costs less than a request for every blob."""
SHORT_ORDER_BYTES_MAX: Final = 32 << 20
"""So much is fetched straight from its writer. With more, the owners also serve each other."""
MEASURE_EVERY_S: Final = scaled(900.0)
"""Measuring the capacity looks at every file of the partitions that have changed."""


class Holder:
    """Answers the lab's hosts, including this one. Use it from the event loop."""

    def __init__(
        self,
        local: LocalStore,
        fetcher: Fetcher,
        *,
        external: ExternalStore | None = None,
        capacity_bytes: int = -1,
    ) -> None:
        """A negative ``capacity_bytes`` stands for what the disks have."""
        self.local, self._cas, self._images = local, local.cas, local.images
        self.room: RoomMaker | None = None
        self._fetcher, self._external = fetcher, external
        self._set_bytes = capacity_bytes
        self._measured_bytes, self._measured_at_s = 0, -math.inf
        self._arriving_bytes = self._exports = 0
        self._manifests: tuple[int, list[list[str]]] = 0, []

    def offer(self, peers: Peers) -> None:
        """Register the services."""
        peers.serve(messages.TAKE, self._serve_order)
        peers.answer(messages.CONFIRM, Names, lambda _, asked: self.confirm(asked))
        peers.answer(messages.FIND, Names, lambda _, asked: self.find(asked))
        peers.answer(messages.IN_USE, Names, lambda _, asked: self.in_use(asked))
        peers.answer(messages.REPLACED, Names, lambda _, told: self.note_replaced(told))
        peers.answer(messages.SUMMARY, Nothing, lambda _, asked: self.summary(asked))
        peers.answer(messages.LIST, ListRequest, lambda _, asked: self.listing(asked))
        peers.answer(messages.BRING, Images, self._bring_whole)

    # --- taking copies ---------------------------------------------------------------------------

    async def _serve_order(self, channel: Channel) -> None:
        """Send an empty message now and then while bytes arrive, and then the answer."""
        order = msgspec.msgpack.decode(await channel.receive() or b"", type=Order)
        is_short = order.writer is not None and sum(order.sizes.values()) <= SHORT_ORDER_BYTES_MAX
        with written_by(channel.host_id if is_short else None):
            taking = asyncio.get_running_loop().create_task(self.take(order))
        progress = self._fetcher.statistics()
        try:
            while (await asyncio.wait([taking], timeout=PROGRESS_EVERY_S))[1]:
                before, progress = progress, self._fetcher.statistics()
                # A fetch and an export each end by themselves when they fall silent.
                if progress != before or progress.running or self._exports:
                    channel.send_nowait(msgspec.msgpack.encode(None))
            channel.send_nowait(msgspec.msgpack.encode(taking.result()))
        finally:
            taking.cancel()

    async def take(self, order: Order, *, is_writer: bool = False) -> Taken:
        """Have copies durably, as far as there is room."""
        if order.is_for_external:
            return await self.export(order.sizes)
        local, sizes = self.local, order.sizes
        refused = await self._without_room(order, is_writer=is_writer)
        accepted = sizes.keys() - refused
        self.hold({name: sizes[name] for name in accepted}, order.writer)
        # No await since the room was checked: two orders must not both count on the same bytes.
        with self._reserving(sum(sizes[name] for name in accepted)):
            here, why = await local.in_thread(local.keep, accepted), ""
        if absent := {name: sizes[name] for name in accepted - here}:
            try:
                with self._reserving(sum(absent.values())), unawaited(order.writer is None):
                    await self.fetch(absent)
            except StorageFullError:
                refused |= absent.keys()
            except Error as error:
                why = str(error)
            arrived = set(absent)
            if local.room_bytes() < 0:  # A blob of unknown size may have turned out too large.
                unfit = {e for e in arrived if not sizes[e] and local.rules.is_borrowed(e)}
                arrived, refused = arrived - unfit, refused | unfit
            here |= await local.in_thread(local.keep, arrived)
        unsynced = here
        if is_writer:  # A writer has synced its own files, but not what it has only fetched.
            unsynced = await local.in_thread(local.unsynced, here) | (here & absent.keys())
        if unsynced:
            await local.in_sync_thread(local.make_durable, unsynced)
        why = why or ("it has no room" if refused - here else "")
        return Taken(list(refused - here), list(accepted - here - refused), why)

    def has_spare_room(self, size: int = 0) -> bool:
        """Return whether this host can keep so many more bytes until their owners have them.

        They would be passed on when a job needs their room, so they leave it a second working room.
        """
        return self.local.room_bytes() - self._arriving_bytes - size >= self.local.working_bytes()

    @contextlib.contextmanager
    def _reserving(self, size: int) -> Iterator[None]:
        """Count bytes that are about to arrive as taken."""
        self._arriving_bytes += size
        try:
            yield
        finally:
            self._arriving_bytes -= size

    def hold(self, sizes: Mapping[str, int], writer: str | None) -> None:
        """Protect blobs that a writer is about to name from the collection of replaced ones."""
        now_s = time.monotonic()
        for name, size in sizes.items():
            if writer is not None and not is_image(name) and not 0 < size < REPLACED_BYTES_MIN:
                self.local.rules.hold(name, writer, now_s)

    async def _without_room(self, order: Order, *, is_writer: bool) -> set[str]:
        """Make room for the copies that are new to this host, and return those that do not fit."""
        local, sizes = self.local, order.sizes

        def room() -> int:
            return local.room_bytes() - self._arriving_bytes

        def costs() -> dict[str, int]:
            found = {}
            for name, size in sizes.items():
                if not local.has(name):
                    found[name] = size
                elif not is_image(name) and (
                    local.rules.is_borrowed(name)
                    or (is_writer and local.secured_at_s(name) == -math.inf)
                ):
                    found[name] = 0  # It lies in the working room, which it must leave again.
            return found

        if room() >= sum(sizes.values()):
            return set()
        new = await local.in_thread(costs)
        largest = self._cas.largest_blob_bytes()
        fitting = [size for size in new.values() if size <= largest]
        if fitting and self.room and order.may_make_room:
            await self.room.make_room(lambda: sum(fitting) - room(), Pressure.HIGH)
        refused, left = set(), room()
        for name in sorted(new, key=new.__getitem__):
            if (left := left - new[name]) < 0:
                refused.add(name)
        return refused

    async def fetch(self, sizes: Mapping[str, int]) -> None:
        """Bring blobs and manifests to this host. One that is lost does not hold up the others.

        Raises:
            Error: why the first one could not be had.
        """
        with contextlib.suppress(BlobError, HolderAwayError):
            await self._fetcher.fetch_all({Digest(e): size for e, size in sizes.items() if size})
        failure: Error | None = None
        wasted_s = 0.0
        for name in await self.local.in_thread(lambda: [e for e in sizes if not self.local.has(e)]):
            began_s = time.monotonic()
            try:
                if is_image(name):
                    text = await self._fetcher.fetch_manifest(ImageId(name))
                    await self.local.in_thread(self._images.adopt, name, text)
                else:
                    await self._fetcher.fetch(Digest(name))
            except BlobError as error:
                failure = failure or error
            except HolderAwayError as error:
                failure = failure or error
                wasted_s += time.monotonic() - began_s
                if wasted_s > self._fetcher.timeout_s:  # Each of the rest would wait as long.
                    break
        if failure is not None:
            raise failure

    async def export(self, sizes: Mapping[str, int], *, is_new: bool = False) -> Taken:
        """Put what the external store lacks into it. New small blobs are sent without asking."""
        rest = dict(sizes)
        self._exports += 1
        try:
            if self._external is None:
                raise ConflictError("this host's settings name no bucket or directory")
            small = {name for name, size in sizes.items() if 0 < size <= RESENT_BYTES_MAX}
            there = await self._external.confirm(sizes.keys() - small)
            if not is_new:
                there |= await self._external.confirm(small, with_trash=False)
            for name in there:
                del rest[name]
            for batch in messages.batches(dict(rest), self.local.working_bytes()):
                # The store takes bytes unchecked, so a rotten copy is replaced before it is sent.
                await self.find(Names(list(batch), check="hash"))
                with contextlib.suppress(BlobError, HolderAwayError):
                    await self.fetch(batch)
                here = (await self.find(Names(list(batch)))).names
                await self._external.save(here)
                for name in here:
                    del rest[name]
        except (Error, OSError) as error:
            return Taken(without_room=list(rest), why=str(error))
        finally:
            self._exports -= 1
        return Taken(missing=list(rest), why="no host gave it" if rest else "")

    async def _bring_whole(self, _host: HostId, wanted: Images) -> Nothing:
        """Fetch the build steps of a leaving host. Those that cannot be had are left out."""
        for image in wanted.images:
            with contextlib.suppress(BlobMissingError, HolderAwayError, NotFoundError):
                await have_index(self._images, self._fetcher, image)
                sizes = await asyncio.to_thread(self._images.blob_sizes, image)
                await self._fetcher.fetch_all(sizes)
        await asyncio.to_thread(self._cas.sync)
        return Nothing()

    # --- questions -------------------------------------------------------------------------------

    async def confirm(self, asked: Names) -> Names:
        """Return the copies on which the asker may rely when it drops its own."""
        return Names(list(await self.local.in_sync_thread(self.local.confirm, asked.names)))

    async def find(self, asked: Names) -> Names:
        """Return those that are here, and pass the check that is asked for."""
        names = await self.local.find(asked.names, asked.check)
        return Names(names, is_partial=bool(self._cas.disks.silent()))

    async def in_use(self, asked: Names) -> Names:
        """Return those that this host's own work needs, whether it has a copy or not."""
        await self.local.read_roots()
        blobs = await self.local.in_thread(self.local.in_use.among, asked.names)
        return Names([*blobs, *self.local.root_images.intersection(asked.names)])

    async def note_replaced(self, told: Names) -> Nothing:
        """Let blobs go without a grace period, once the state has stopped naming them."""
        for name in (await self.find(told)).names:
            self.local.rules.replace(name, told.writer, time.monotonic())
        return Nothing()

    async def summary(self, _asked: Nothing) -> Summary:
        """Describe this host's store."""

        def read() -> Summary:
            manifests = self._manifests_by_partition()
            versions = [hash((self.local.version(n), *manifests[n])) for n in range(PARTITIONS)]
            return Summary(
                self._capacity_bytes(),
                self._set_bytes >= 0,
                versions,
                self._cas.disks.silent(),
                len(self._cas.quarantined()),
            )

        return await self.local.in_thread(read)

    async def listing(self, asked: ListRequest) -> Listing:
        """List some partitions as they are on the disks."""

        def read() -> Listing:
            found, manifests = Listing([], {}), self._manifests_by_partition()
            for number in paced(asked.partitions):
                found.names.extend((*self._cas.names(number), *manifests[number]))
            for name in asked.unsized:
                with contextlib.suppress(BlobMissingError):
                    found.sizes[name] = self._cas.size(Digest(name))
            return found

        return await self.local.in_thread(read)

    def _manifests_by_partition(self) -> list[list[str]]:
        if (version := settled(self._images.root.stat().st_mtime_ns)) != self._manifests[0]:
            found: list[list[str]] = [[] for _ in range(PARTITIONS)]
            for image in paced(self._images.list()):
                found[partition_of(image)].append(image)
            self._manifests = version, found
        return self._manifests[1]

    def _capacity_bytes(self) -> int:
        if self._set_bytes >= 0:
            return self._set_bytes
        if time.monotonic() - self._measured_at_s > MEASURE_EVERY_S:
            # A full disk keeps its host among the holders, so that the lack of copies is reported.
            self._measured_bytes = max(self.local.used_bytes() + self.local.room_bytes(), 1)
            self._measured_at_s = time.monotonic()
        return self._measured_bytes
