"""A bucket of an S3 service, or a directory on a NAS, as a holder of the lab's content.

It is an ``ExternalStore`` for saves and counts, and the last ``BlobSource`` for reads. Answers come
from the place itself, because other hosts write there too. What lies in the trash is still there:
it is read and listed, and ``confirm`` takes it out again.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from blake3 import blake3

from hostd.cloud.buckets.blob_place import (
    DAMAGED,
    IMAGES,
    TRASH,
    BlobPlace,
    Entry,
    Progress,
    directory_of,
    name_at,
    path_of,
)
from hostd.cloud.buckets.bucket_options import BucketOptions
from hostd.cloud.buckets.confirmations import Confirmations
from hostd.cloud.buckets.nas_directory import NASDirectory
from hostd.errors import BlobMissingError, StorageFullError
from hostd.fs import ImageStore
from hostd.fs.place_threads import SILENCE_S, PlaceThreads, for_all
from hostd.fs.reclaim.partitions import PARTITIONS, is_image, partition_of
from hostd.fs.sources import Gate, Sink, announce_size
from hostd.ids import Digest, ImageId, digest, hex_of
from hostd.log import get_logger
from hostd.model.disk import BucketCollected
from hostd.peer.storage.external import Role

log = get_logger(__name__)

ADDRESS: Final = "s3://"
LISTED_PER_REQUEST: Final = 20
"""Listing so many objects takes about as long as asking for one."""
ASSUMED_ENTRIES: Final = 200
"""The size of a directory that has not been listed yet."""
QUICK_HASH_BYTES: Final = 1 << 20
CHECK_WAIT_S: Final = 2.0
MANIFESTS_FRESH_S: Final = 5.0
"""All manifests lie in one directory, whose listing serves each partition once within this time."""


def options_of(address: str, endpoint: str, environ: Mapping[str, str]) -> BucketOptions:
    """``s3://bucket/prefix``, with the keys that the daemon's environment has."""
    bucket, _, prefix = address.removeprefix(ADDRESS).partition("/")
    return BucketOptions(
        bucket=bucket,
        endpoint_url=endpoint or None,
        key_prefix=f"{prefix.strip('/')}/" if prefix.strip("/") else "",
        force_path_style=bool(endpoint),
        env={key: value for key, value in environ.items() if key.startswith("AWS_")},
    )


def open_blob_place(address: str, endpoint: str, environ: Mapping[str, str]) -> BlobPlace:
    """Return the bucket or directory of ``peer.bucket``, without touching it."""
    if not address.startswith(ADDRESS):
        return NASDirectory(Path(address))
    # boto3 costs 40 MB and a quarter of a second, so only a lab with a bucket loads it.
    from hostd.cloud.buckets.bucket import Bucket  # noqa: PLC0415

    return Bucket(options_of(address, endpoint, environ))


class BlobBucket:
    """Holds blobs and manifests in a ``BlobPlace``. Use it from the event loop."""

    def __init__(
        self, address: str, place: BlobPlace, images: ImageStore, *, silence_s: float = SILENCE_S
    ) -> None:
        self.name = f"{'bucket' if address.startswith(ADDRESS) else 'directory'} {address}"
        self.role: Role = "extra"
        self.place = place
        self.may_have_trash = True
        """The flag is false while garbage has never been collected here, which saves requests."""
        self.last_count: BucketCollected | None = None
        """What the last collection or dry run on this host has found."""
        self.uploads_problem = ""
        """Why abandoned uploads could not be aborted at the last try."""
        self.refusal = ""
        """Why the lab must not rely on the place at present. Reads are tried all the same."""
        self.has_failed = asyncio.Event()
        """Is set when a call fails, so that the place is checked before its usual time."""
        self._confirmations = Confirmations()
        self.requests = PlaceThreads(silence_s)
        """For short calls, which must not queue behind transfers."""
        self._reads, self._writes = PlaceThreads(silence_s), PlaceThreads(silence_s)
        self._images, self._cas = images, images.cas
        self._entry_counts: dict[str, int] = {}
        self._manifests: dict[int, set[str]] = {}
        self._manifests_until_s = 0.0
        self._listing_manifests = asyncio.Lock()
        self._checks: dict[Digest, asyncio.Task[bool]] = {}

    @contextlib.contextmanager
    def explaining(self) -> Iterator[None]:
        """Turn the failures of the place into StorageFullError."""
        try:
            yield
        except OSError as error:
            self.has_failed.set()
            raise StorageFullError(
                f"{self.name} cannot be used: {error.strerror or error}",
                hint="hostctl cluster check shows which hosts reach it",
            ) from error

    def _check_usable(self) -> None:
        if self.refusal:
            raise OSError(errno.EIO, self.refusal)

    # --- ExternalStore --------------------------------------------------------------------------

    def confirmed_lately(self, names: Collection[str], within_s: float) -> set[str]:
        """Return those that this host has saved or confirmed within this time."""
        return set() if self.refusal else self._confirmations.among(names, within_s)

    async def confirm(self, names: Collection[str], *, with_trash: bool = True) -> set[str]:
        """Return those that are there, with the size that they have on this host."""
        if not names and not self.refusal:
            return set()
        began_s = time.monotonic()
        with_trash = with_trash and self.may_have_trash
        by_directory = await asyncio.to_thread(_by_directory, names)
        sizes, unlisted = dict[str, int](), list[str]()

        async def check_directory(directory: str) -> None:
            wanted = by_directory[directory]
            cost = 1 + self._entry_counts.get(directory, ASSUMED_ENTRIES) / LISTED_PER_REQUEST
            if len(wanted) <= cost or isinstance(self.place, NASDirectory):
                unlisted.extend(wanted)
                return
            found = await self.contents(directory)
            sizes.update((name, found[name].size) for name in wanted & found.keys())
            if with_trash and (absent := wanted - found.keys()):
                unlisted.extend(absent.intersection(await self.contents(TRASH + directory)))

        async def check(name: str) -> None:
            if found := await self.requests.run(partial(self._find, path_of(name), with_trash)):
                sizes[name] = found.size

        with self.explaining():
            self._check_usable()
            await for_all(by_directory, check_directory)
            await for_all(unlisted, check)
        whole = await asyncio.to_thread(lambda: {e for e in sizes if self._is_whole(e, sizes[e])})
        self._confirmations.add(whole, began_s)
        return whole

    def _find(self, path: str, with_trash: bool, progress: Progress) -> Entry | None:
        if (found := self.place.stat(path)) is not None or not with_trash:
            return found
        return self.place.stat(path) if self.take_from_trash(path, progress) else None

    def take_from_trash(self, path: str, progress: Progress) -> bool:
        """Put a file back from the trash, and return whether it was there. Blocks."""
        if self.place.stat(TRASH + path) is None:
            return False
        try:
            # The copy in the trash stays, since the collector's deletion may still be on its way.
            self.place.move(TRASH + path, path, progress, may_keep=True)
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise
        return True

    def _is_whole(self, name: str, size: int) -> bool:
        try:
            return size > 0 if is_image(name) else size == self._cas.size(Digest(name))
        except BlobMissingError:
            return True

    async def save(self, names: Collection[str]) -> None:
        """Store these durably, the manifests last."""
        with self.explaining():
            self._check_usable()
            await for_all((Digest(e) for e in names if not is_image(e)), self._save_blob)
            await for_all(map(ImageId, filter(is_image, names)), self._save_manifest)

    async def _save_blob(self, name: Digest) -> None:
        def store(progress: Progress) -> None:
            with os.fdopen(self._cas.open(name), "rb") as file:
                self.place.store(path_of(name), file, progress)

        # Verifying a large blob is silent for long, so that happens outside the time limit.
        if self._cas.size(name) > QUICK_HASH_BYTES:
            await asyncio.to_thread(self._cas.is_whole, name)
        began_s = time.monotonic()
        await self._writes.run(store)
        self._confirmations.add([name], began_s)

    async def _save_manifest(self, image: ImageId) -> None:
        await self.requests.run(
            lambda _: self.place.write(path_of(image), self._images.text(image))
        )
        self._manifests.get(partition_of(image), set()).add(image)

    async def listing(self, partition: int) -> set[str]:
        """Return all names of a partition."""
        with self.explaining():
            self._check_usable()
            began_s = time.monotonic()
            names = await self._manifests_of(partition) | await self._names(directory_of(partition))
        self._confirmations.keep_only(partition, names, began_s)
        return names

    async def _manifests_of(self, partition: int) -> set[str]:
        async with self._listing_manifests:
            if partition not in self._manifests or time.monotonic() > self._manifests_until_s:
                self._manifests = await asyncio.to_thread(_by_partition, await self._names(IMAGES))
                self._manifests_until_s = time.monotonic() + MANIFESTS_FRESH_S
            return self._manifests.pop(partition)

    async def _names(self, directory: str) -> set[str]:
        found = set(await self.contents(directory))
        return found.union(await self.contents(TRASH + directory) if self.may_have_trash else ())

    async def contents(self, directory: str) -> dict[str, Entry]:
        """Return the blobs or manifests of one directory by their names. Raises OSError."""

        def read(progress: Progress) -> dict[str, Entry]:
            found = {}
            for entry in self.place.entries(directory):
                progress()
                if not entry.is_directory and (name := name_at(f"{directory}/{entry.name}")):
                    found[name] = entry
            return found

        found = await self.requests.run(read)
        self._entry_counts[directory] = len(found)
        return found

    # --- BlobSource -----------------------------------------------------------------------------

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        """Write a blob, or a range of it, to the sink."""
        gate = Gate()

        def copy(progress: Progress) -> None:
            for piece in self._pieces(d, offset, length, partial(announce_size, sink)):
                progress()
                gate.write(sink, piece)

        try:
            await self._reads.run(copy)
        except OSError:
            self.has_failed.set()
            raise
        finally:
            gate.close()

    async def fetch_batch(
        self, digests: Sequence[Digest], deliver: Callable[[Digest, bytes], None]
    ) -> None:
        """Deliver the small blobs that are there."""

        async def bring(d: Digest) -> None:
            with contextlib.suppress(BlobMissingError):
                deliver(d, await self._reads.run(partial(self._read, d)))

        await for_all(digests, bring)

    def signed_address(self, d: Digest, life_s: int) -> str | None:
        """Return an address at which a blob can be read for so long. A NAS has none. Blocks."""
        sign: Callable[[str, int], str] | None = getattr(self.place, "signed_address", None)
        if sign is None:
            return None
        with self.explaining():
            return sign(path_of(d), life_s)

    async def suspect(self, d: Digest) -> None:
        """See ``MayRot``. The check of a large blob goes on after the wait."""
        await asyncio.wait([self._check(d)], timeout=CHECK_WAIT_S)

    async def without_damaged(self, names: Collection[str]) -> set[str]:
        """See ``ExternalStore``. An S3 service checks its own disks, and charges for each read."""
        damaged = set()

        async def check(d: Digest) -> None:
            if not await asyncio.shield(self._check(d)):
                damaged.add(d)

        if isinstance(self.place, NASDirectory):
            await for_all((Digest(name) for name in names if not is_image(name)), check)
        return set(names) - damaged

    def _check(self, d: Digest) -> asyncio.Task[bool]:
        if d not in self._checks:
            self._checks[d] = asyncio.get_running_loop().create_task(self._verify(d))
            self._checks[d].add_done_callback(lambda _: self._checks.pop(d))
        return self._checks[d]

    async def _verify(self, d: Digest) -> bool:
        """Return whether the place has a blob whole. A damaged one is moved out of the store."""

        def hash_of(progress: Progress) -> Digest:
            hasher = blake3()
            for piece in self._pieces(d, 0, None, lambda _: None):
                progress()
                hasher.update(piece)
            return digest(hasher.hexdigest())

        try:
            if (found := await self._reads.run(hash_of)) == d:
                return True
            # It may be the last copy, and a faulty link does not give the same wrong bytes twice.
            if await self._reads.run(hash_of) == found:
                self._confirmations.forget(d)
                move = partial(self.place.move, path_of(d), DAMAGED + hex_of(d), may_keep=False)
                await self._writes.run(move)
                log.error("a damaged blob was set aside", blob=d, store=self.name)
        except (BlobMissingError, OSError) as error:
            log.warning("a blob cannot be checked", blob=d, store=self.name, why=str(error))
        return False

    async def fetch_manifest(self, image: ImageId) -> bytes:
        """Return an image's manifest."""
        return await self.requests.run(partial(self._read, image))

    def _read(self, name: str, progress: Progress) -> bytes:
        pieces = []
        for piece in self._pieces(name, 0, None, lambda _: None):
            progress()
            pieces.append(piece)
        return b"".join(pieces)

    def _pieces(
        self, name: str, offset: int, length: int | None, on_size: Callable[[int], None]
    ) -> Iterator[bytes]:
        path = path_of(name)
        # The third try finds a file that has left the trash between the first two.
        for each in (path, TRASH + path, path):
            with contextlib.closing(self.place.pieces(each, offset, length, on_size)) as pieces:
                try:
                    first = next(pieces, b"")
                except OSError as error:
                    if error.errno != errno.ENOENT:
                        raise
                    continue
                yield first
                yield from pieces
                return
        self._check_usable()  # A service that has lost sight of the bucket says 404 too.
        raise BlobMissingError(f"{self.name} lacks {name}")


def _by_directory(names: Collection[str]) -> dict[str, set[str]]:
    found = defaultdict(set)
    for name in names:
        found[path_of(name).rpartition("/")[0]].add(name)
    return found


def _by_partition(names: Collection[str]) -> dict[int, set[str]]:
    found = {number: set[str]() for number in range(PARTITIONS)}
    for name in names:
        found[partition_of(name)].add(name)
    return found
