"""Values that clients store: small ones in the request, large ones as blobs they uploaded."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from hostd.clock import Clock
from hostd.control.objects.unfinished_uploads import UnfinishedUploads
from hostd.control.objects.upload_groups import UploadGroup
from hostd.control.objects.used_uploads import UsedUploads
from hostd.errors import BlobError, BlobMissingError, Error, InvalidError, NotFoundError
from hostd.fs import CAS, FileSystem
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.image import UNDESCRIBED, Described, SourceEntry
from hostd.fs.reclaim.local_store import Check
from hostd.ids import Digest, is_digest
from hostd.model import BlobReply, SourceFile, Value
from hostd.peer import Cluster
from hostd.peer.storage.arriving_copies import ArrivingCopies
from hostd.peer.storage.copies import Copies
from hostd.peer.storage.uploaded_copies import UploadedCopies
from hostd.store import Store, Upload
from hostd.store.access import uploaders

_SHA256 = re.compile(r"sha256:[0-9a-f]{64}")
LOOKS_ON_LOOP = 100
"""Checking whether more than this many blobs are here would hold up the event loop."""
CACHED_BYTES_MAX = 1 << 20
"""A smaller upload is mostly code or a value, which this host will soon read, so its copy stays."""


class Sender(NamedTuple):
    """Who uploads."""

    owner: str
    warn: Callable[[str], None]
    is_restore: bool = False
    """An admin sends blobs that the state names already, by their BLAKE3. They need no records."""


@dataclass(frozen=True)
class Uploads:
    """Stores what clients upload, and finds it again by the name that they gave it."""

    store: Store
    clock: Clock
    cluster: Cluster
    cas: CAS
    fs: FileSystem
    copies: Copies
    unfinished: UnfinishedUploads
    uploaded: UploadedCopies

    @cached_property
    def used(self) -> UsedUploads:
        """The uploads on whose records clients have lately relied."""
        return UsedUploads(self.clock)

    async def store_upload(
        self,
        sender: Sender,
        name: str,
        chunks: AsyncIterable[bytes],
        offset: int | None,
        body_bytes: int | None,
    ) -> BlobReply:
        """Stream an upload into the content store; it is kept only when it hashes to its name."""
        if not (is_digest(name) if sender.is_restore else _SHA256.fullmatch(name)):
            kind = "blake3" if sender.is_restore else "sha256"
            raise InvalidError(
                f"upload name {name[:80]!r} is not {kind}: and 64 hexadecimal digits"
            )
        whole = await self.unfinished.receive(sender.owner, name, chunks, offset, body_bytes)
        errors = await self.copies.secure(blobs=[whole.blob], is_new=True, streamed_to=whole.hosts)
        upload = Upload(name, whole.blob, whole.size_bytes)
        await self._acknowledge(sender, (upload,), errors, is_streamed=bool(whole.hosts))
        self.unfinished.forget_whole(sender.owner, name)
        return BlobReply(digest=whole.blob, size_bytes=whole.size_bytes)

    async def store_group(
        self, sender: Sender, body: AsyncIterable[Sequence[bytes]], body_bytes: int | None
    ) -> int:
        """Store the small files of one request together, all or none, and return their number."""
        group = UploadGroup(self.cas, sender.owner, body_bytes or 0, by_blake3=sender.is_restore)
        uploads: list[Upload] = []
        async with ArrivingCopies(self.copies) as arriving, aclosing(group.store(body)) as stored:
            async for some in stored:
                uploads += some
                arriving.add({each.digest: each.size_bytes for each in some})
            if not uploads:
                return 0
            arriving.begin_last()
            await group.sync(uploads)
            errors = await arriving.finish()
        await self._acknowledge(sender, tuple(uploads), errors)
        return len(uploads)

    async def _acknowledge(
        self,
        sender: Sender,
        uploads: tuple[Upload, ...],
        errors: Sequence[Error],
        *,
        is_streamed: bool = False,
    ) -> None:
        """Record what has arrived and has got its copies. ``errors`` say why some lack any."""
        is_large = sum(each.size_bytes for each in uploads) > CACHED_BYTES_MAX
        if errors and is_large:
            sender.warn(
                "some of the upload has too few copies, because hosts are full or away;"
                " hostctl cluster check shows which"
            )
        if not sender.is_restore:
            await self._record(sender.owner, uploads)
        if is_large:
            await self.drop_spare((each.digest for each in uploads), is_streamed=is_streamed)

    async def drop_spare(self, blobs: Iterable[Digest], *, is_streamed: bool = False) -> None:
        """Drop this host's copies of uploads, as soon as their owners have them."""
        if not self.cluster.is_alone:
            await self.uploaded.release(set(blobs), is_streamed=is_streamed)

    async def _record(self, owner: str, uploads: tuple[Upload, ...]) -> None:
        at_us = self.clock.wall_us()
        key = await self.store.user_names.cache_key(owner)
        await self.store.propose(
            uploaders.RecordUploadsOf(uploader=key, uploads=uploads, at_us=at_us)
        )

    async def with_entries[T](
        self, files: Sequence[SourceFile], make: Callable[[list[SourceEntry], Described], T]
    ) -> T:
        """Return what ``make``, in a thread, makes of a client's files with their blobs.

        Unless all blobs are whole on this host, ``make`` gets a description of them, for which none
        is fetched.

        Raises:
            NotFoundError: a file was not uploaded.
        """
        names = [file.digest for file in files if file.digest is not None]

        def make_with(blobs: Mapping[str, Digest], described: Described) -> T:
            return make([_entry_of(file, blobs) for file in files], described)

        def make_here(blobs: Mapping[str, Digest]) -> T:
            # A copy that was cut short would give its file a wrong size.
            if lacking := self.cas.invalid(blobs.values(), is_wanted=False):
                raise BlobMissingError(f"blob {lacking[0]} is not in the store")
            return make_with(blobs, UNDESCRIBED)

        with suppress(BlobError):
            return await asyncio.to_thread(make_here, await self._recorded(names))
        blobs = await self.digests_of(names)
        sizes = await self.sizes_of(blobs.values())
        tiny = {blob: size for blob, size in sizes.items() if size <= INLINE_MAX}
        described: Described = {**sizes, **await self.fs.reader.small_blobs(tiny)}
        return await asyncio.to_thread(make_with, blobs, described)

    async def sizes_of(self, blobs: Collection[Digest]) -> dict[Digest, int]:
        """Return the sizes of blobs on any host. The size that a client states is never used."""
        sizes = await self.store.images.upload_sizes(blobs)
        for blob in set(blobs) - sizes.keys():
            sizes[blob] = await self.fs.reader.size_of(blob)
        return sizes

    async def _recorded(self, names: Iterable[str]) -> dict[str, Digest]:
        """Return the blobs that were uploaded under these names, which need not be on this host."""
        wanted = set(names)
        found = {name: Digest(name) for name in wanted if name.startswith("blake3:")}
        if others := wanted - found.keys():
            found |= await self.store.images.uploads(others)
        return found

    async def digests_of(self, names: Iterable[str], check: Check = "stamp") -> dict[str, Digest]:
        """What the store has under names like ``sha256:…`` and ``blake3:…``; the rest is left out.

        The blobs may lie on any host. ``check`` is that of ``nowhere``.
        """
        found = await self._recorded(names)
        self.used.note(found.values())
        absent = await self.nowhere(set(found.values()), check)
        return {name: blob for name, blob in found.items() if blob not in absent}

    async def nowhere(self, blobs: Collection[Digest], check: Check) -> set[Digest]:
        """Return those of the blobs of which no holder has a copy that passes a check.

        Whoever tells a client that it need not send content asks for ``hash``. The commit that
        follows asks for ``stamp``, since its content has just arrived or has just been hashed.
        """
        absent = await self._absent(blobs, check)
        if absent and self.fs.reader.fetcher.sources:
            absent -= await self.copies.locate(absent, check)
        return absent

    async def _absent(self, blobs: Collection[Digest], check: Check) -> set[Digest]:
        cas = self.cas
        if check == "stamp" and len(blobs) <= LOOKS_ON_LOOP:
            blobs = [blob for blob in blobs if not cas.is_verified(blob, is_wanted=False)]
        look = cas.unproved if check == "hash" else cas.invalid
        return set(await asyncio.to_thread(look, blobs, is_wanted=False)) if blobs else set()

    async def stored_values(self, values: Sequence[Value]) -> list[Value]:
        """The values with the names that blobs have here.

        Raises:
            NotFoundError: a blob was not uploaded.
        """
        wanted = [value.blob for value in values if value.blob is not None]
        if not wanted:
            return list(values)
        found = await self.digests_of(wanted)
        for name in wanted:
            if name not in found:
                raise NotFoundError(
                    f"value {name} was not uploaded", hint="PUT /api/v1/blobs/{digest} comes first"
                )
        return [v if v.blob is None else Value(blob=found[v.blob]) for v in values]


def _entry_of(file: SourceFile, blobs: Mapping[str, Digest]) -> SourceEntry:
    blob = blobs.get(file.digest or "")
    if blob is None and file.kind == "file":
        raise NotFoundError(
            f"file {file.path} ({file.digest}) was not uploaded",
            hint="send it again: PUT /api/v1/blobs/{digest} what POST /api/v1/blobs/missing names",
        )
    return file.path, blob, file.mode, file.kind, file.target
