"""Making one backup: a copy of the state, then all that this very copy names, then the manifest.

Nothing is held back from the garbage collection meanwhile. What it takes was dropped from the state
after the copy, so a newer copy does not name it; what is missing twice is lost, and is recorded.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
from blake3 import blake3

from hostd import __version__
from hostd.backup.keys import PassphraseKey, read_keys
from hostd.backup.repository import Backup, Blob, Contents, Manifest, Repository, for_each
from hostd.clock import Clock
from hostd.errors import BlobError, NotFoundError, TimeoutError
from hostd.fs import CAS, Fetcher, ImageStore
from hostd.fs.arrival import have_index
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.streaming.blocking import BlockingReader
from hostd.fs.streaming.reader import SMALL_BYTES, ContentReader, groups
from hostd.fs.tree import blob_file
from hostd.fs.versions.census import Census
from hostd.ids import Digest, ImageId, digest
from hostd.model.backups import BackupRun, BackupSummary
from hostd.store import recovery, snapshot
from hostd.store.files.holders import Holders
from hostd.store.location import state_path
from hostd.store.mentions import Mentioned, Mentions
from hostd.store.reading import Reader

SCRATCH = "backup-scratch"
STATE_PIECE_BYTES = 1 << 20
PASSES_MAX = 3
NAMED_MAX = 20
_LOST = (BlobError, HolderAwayError, NotFoundError, TimeoutError)


class Saver:
    """One run. The caller holds the repository's lock."""

    def __init__(
        self,
        repository: Repository,
        run: BackupRun,
        *,
        data_dir: Path,
        images: ImageStore,
        fetcher: Fetcher,
        clock: Clock,
        outdated_count: int = 0,
    ) -> None:
        self._repository = repository
        self._run = run
        self._outdated_count = outdated_count
        self._data_dir = data_dir
        self._scratch = data_dir / SCRATCH
        self._images = images
        self._fetcher = fetcher
        self._reader = ContentReader(images.cas, fetcher)
        self._clock = clock
        self._saved: dict[Digest, int] = {}
        """Blobs that the repository has."""
        self._unread: dict[Digest, int] = {}
        """Those that count only when they have been read back."""
        self._lost: set[Digest] = set()
        self._added_bytes = 0

    async def save(self, key: PassphraseKey) -> BackupSummary:
        """Make the backup; its summary says whether it is whole."""
        await asyncio.to_thread(shutil.rmtree, self._scratch, ignore_errors=True)
        self._scratch.mkdir(0o700, exist_ok=True)
        try:
            return await self._save(key)
        finally:
            await asyncio.to_thread(shutil.rmtree, self._scratch, ignore_errors=True)

    async def _pass(self, copy: Path) -> tuple[int, Contents, set[str]]:
        """Copy the state and save what it names: the time, the content, and what is missing."""
        at_us = self._clock.wall_us()
        await snapshot.until_cancelled(
            partial(snapshot.copy_state, state_path(self._data_dir), copy)
        )
        return at_us, *await self._save_content(copy)

    async def _save(self, key: PassphraseKey) -> BackupSummary:
        earlier = [backup for backup, _ in (await self._repository.backups())[0]]
        await self._look(earlier)
        copy = self._scratch / "state.db"
        at_us, contents, missing = await self._pass(copy)
        before = set[str]()
        for _ in range(PASSES_MAX - 1):
            if not missing or missing == before:
                break
            before = missing
            at_us, contents, missing = await self._pass(copy)
        await snapshot.until_cancelled(partial(recovery.verify, copy))
        state = []
        with copy.open("rb") as file:
            while piece := await asyncio.to_thread(file.read, STATE_PIECE_BYTES):
                state.append(await self._save_bytes(piece))
        listed = await self._save_bytes(msgspec.msgpack.encode(contents, order="deterministic"))
        summary = BackupSummary(
            id=self._run.id,
            at_us=at_us,
            version=__version__,
            size_bytes=sum(size for _, size in (*state, listed, *contents.blobs.items())),
            added_bytes=self._added_bytes,
            missing_count=len(missing),
            missing=tuple(sorted(missing)[:NAMED_MAX]),
            outdated_count=self._outdated_count,
        )
        number = earlier[0].number + 1 if earlier else 1
        backup = Backup(number=number, summary=summary, state=tuple(state), contents=listed)
        text = msgspec.json.encode(backup)
        keys = key.seal(await asyncio.to_thread(read_keys, self._data_dir), text)
        manifest = Manifest(backup=msgspec.Raw(text), salt=key.salt, keys=keys)
        await self._repository.commit(backup, contents, manifest)
        return summary

    async def _look(self, earlier: list[Backup]) -> None:
        """A blob is trusted if it has the size that the last backup noted; others are read."""
        there, noted = await self._repository.blobs(), dict[Digest, int]()
        for backup in earlier[:1]:
            with suppress(BlobError):
                noted = (await self._repository.contents(backup)).blobs
        for name, size in there.items():
            is_trusted = not self._run.verify and noted.get(name) == size
            (self._saved if is_trusted else self._unread)[name] = size

    async def _save_content(self, copy: Path) -> tuple[Contents, set[str]]:
        """What was saved, and the objects that lack something."""
        reader = await Reader.open(copy)
        try:
            named = await Mentions(reader).all(uploads_since_us=self._clock.wall_us())
            contents, whole = await self._save_named(named)
            holders = Holders(reader)
            lacking = await holders.of(await holders.names() - whole)
        finally:
            await reader.close()
        return contents, {holder for each in lacking.values() for holder in each}

    async def _save_named(self, named: Mentioned) -> tuple[Contents, set[str]]:
        """Return what was saved, and the blobs and images that are whole."""
        self._lost.clear()
        contents, whole = Contents(), set[str](named.blobs)
        await self._save_blobs(named.blobs)
        whole -= self._lost
        contents.blobs = {name: self._saved[name] for name in named.blobs - self._lost}
        census = Census(self._images, contents.blobs.__contains__)
        # Build steps too: without them every image would be built from its beginning.
        for image in sorted(named.images | named.cached_images):
            if await self._save_image(image, contents, census):
                whole.add(image)
        return contents, whole

    async def _save_image(self, image: ImageId, contents: Contents, census: Census) -> bool:
        """Save as much of it as there is; whether that is all."""
        try:
            await have_index(self._images, self._fetcher, image)
            text = await asyncio.to_thread(self._images.text, image)
            blobs = await asyncio.to_thread(lambda: set(self._images.blobs(image, census)))
        except _LOST:
            return False
        manifest, size = await self._save_bytes(text)
        await self._save_small_of_others(image, blobs)
        await self._save_blobs(blobs)
        contents.blobs.update({name: self._saved[name] for name in blobs - self._lost})
        contents.blobs[manifest] = size
        contents.images[image] = manifest
        return not blobs & self._lost

    async def _save_small_of_others(self, image: ImageId, blobs: set[Digest]) -> None:
        # Subtracting the keys of a dict would go through all of them, for each image.
        new = {name for name in blobs if name not in self._saved and name not in self._unread}
        if not (new := new - self._lost):
            return

        def absent() -> list[Blob]:
            sizes, cas = self._images.blob_sizes(image), self._images.cas
            small = ((d, n) for d, n in sizes.items() if d in new and n <= SMALL_BYTES)
            return [blob for blob in small if not cas.has(blob[0])]

        wanted: list[Blob] = []
        with suppress(*_LOST):
            wanted = await asyncio.to_thread(absent)
        for group in groups(wanted, lambda blob: blob[1]):
            found = await self._reader.small_blobs(dict(group), may_lack=True)
            await for_each(found.items(), lambda e: self._upload_stream(e[0], len(e[1]), [e[1]]))

    async def _save_blobs(self, names: Iterable[Digest]) -> None:
        wanted = [name for name in names if name not in self._saved and name not in self._lost]
        await for_each(wanted, self._save_blob)

    async def _save_blob(self, name: Digest) -> None:
        if await self._is_there(name):
            return
        cas = self._images.cas
        try:
            with suppress(BlobError):  # Absent or damaged here: others may have it.
                if cas.has(name) and await asyncio.to_thread(cas.verify, name):
                    return await self._upload(name, cas)
            await self._save_from_others(name)
        except _LOST:
            self._lost.add(name)

    async def _save_from_others(self, name: Digest) -> None:
        size = await self._reader.size_of(name)
        pieces = BlockingReader(self._reader).file(blob_file(name, size))
        await self._upload_stream(name, size, pieces)

    async def _upload_stream(self, name: Digest, size: int, pieces: Iterable[bytes]) -> None:
        await self._repository.upload_stream((name, size), pieces)
        self._saved[name] = size
        self._added_bytes += size

    async def _upload(self, name: Digest, cas: CAS) -> None:
        size = cas.size(name)
        await self._repository.upload((name, size), lambda: os.fdopen(cas.open(name), "rb"))
        self._saved[name] = size
        self._added_bytes += size

    async def _save_bytes(self, data: bytes) -> Blob:
        name = digest(blake3(data).hexdigest())
        if not await self._is_there(name):
            await self._repository.put(name, data)
            self._saved[name] = len(data)
            self._added_bytes += len(data)
        return name, len(data)

    async def _is_there(self, name: Digest) -> bool:
        if (size := self._unread.pop(name, None)) is not None:
            with suppress(BlobError):
                await self._repository.read((name, size), len)
                self._saved[name] = size
        return name in self._saved
