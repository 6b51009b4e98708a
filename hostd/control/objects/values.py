"""Values that clients store: small ones in the request, large ones as blobs they uploaded."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import TypeVar

from hostd.clock import Clock
from hostd.control.objects.unfinished_uploads import UnfinishedUploads
from hostd.control.objects.upload_groups import UploadGroups
from hostd.errors import BlobMissingError, InvalidError, NotFoundError
from hostd.fs import CAS, FileSystem
from hostd.fs.image import SourceEntry
from hostd.ids import Digest
from hostd.model import BlobReply, SourceFile, Value
from hostd.peer import Cluster
from hostd.peer.storage.copies import Copies
from hostd.store import RecordUploads, Store, Upload
from hostd.store.access import uploaders

_SHA256 = re.compile(r"sha256:[0-9a-f]{64}")
LOOKS_ON_LOOP = 100
"""Checking whether more than this many blobs are here would hold up the event loop."""
T = TypeVar("T")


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

    @cached_property
    def _groups(self) -> UploadGroups:
        return UploadGroups(self.cas)

    async def store_upload(
        self, owner: str, name: str, chunks: AsyncIterable[bytes], offset: int | None
    ) -> BlobReply:
        """Stream an upload into the content store; it is kept only when it hashes to its name."""
        if _SHA256.fullmatch(name) is None:
            raise InvalidError(
                f"upload name {name[:80]!r} is not sha256: and 64 hexadecimal digits"
            )
        digest, size = await self.unfinished.receive(owner, name, chunks, offset)
        await self._record(owner, (Upload(name, digest, size),))
        return BlobReply(digest=digest, size_bytes=size)

    async def store_group(self, owner: str, body: AsyncIterable[Sequence[bytes]]) -> int:
        """Store the small files of one request together, all or none, and return their number."""
        uploads = await self._groups.store(body)
        if uploads:
            await self._record(owner, uploads)
        return len(uploads)

    async def _record(self, owner: str, uploads: tuple[Upload, ...]) -> None:
        await self.copies.secure(blobs=[each.digest for each in uploads])
        at_us = self.clock.wall_us()
        if self.store.all_hosts_know(uploaders.SCHEMA):
            key = await self.store.user_names.cache_key(owner)
            await self.store.propose(
                uploaders.RecordUploadsOf(uploader=key, uploads=uploads, at_us=at_us)
            )
        else:
            await self.store.propose(RecordUploads(uploads=uploads, at_us=at_us))

    async def with_entries(
        self, files: Sequence[SourceFile], make: Callable[[list[SourceEntry]], T]
    ) -> T:
        """Return what ``make``, in a thread, makes of a client's files with their blobs.

        ``make`` looks at every blob, and raises BlobMissingError for one that is not on this host.
        Only then are blobs sought on other hosts, and it runs once more.

        Raises:
            NotFoundError: a file was not uploaded.
        """
        names = [file.digest for file in files if file.digest is not None]

        def make_with(blobs: Mapping[str, Digest]) -> T:
            return make([_entry_of(file, blobs) for file in files])

        with suppress(BlobMissingError):
            return await asyncio.to_thread(make_with, await self._recorded(names))
        return await asyncio.to_thread(make_with, await self.digests_of(names))

    async def _recorded(self, names: Iterable[str]) -> dict[str, Digest]:
        """Return the blobs that were uploaded under these names, which need not be on this host."""
        wanted = set(names)
        found = {name: Digest(name) for name in wanted if name.startswith("blake3:")}
        return found | await self.store.images.uploads(wanted - found.keys())

    async def digests_of(self, names: Iterable[str]) -> dict[str, Digest]:
        """What the store has under names like ``sha256:…`` and ``blake3:…``; the rest is left out.

        What another host has is brought here.
        """
        found = await self._recorded(names)
        absent = await self._absent(set(found.values()))
        if absent and self.cluster.peers is not None:
            await asyncio.gather(*map(self.fs.have_blob, absent), return_exceptions=True)
            absent = await self._absent(absent)
        return {name: blob for name, blob in found.items() if blob not in absent}

    async def _absent(self, blobs: set[Digest]) -> set[Digest]:
        def look() -> set[Digest]:
            return {blob for blob in blobs if not self.cas.has(blob)}

        return look() if len(blobs) <= LOOKS_ON_LOOP else await asyncio.to_thread(look)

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
            hint="PUT /api/v1/blobs/{digest} what POST /api/v1/blobs/missing names",
        )
    return file.path, blob, file.mode, file.kind, file.target
