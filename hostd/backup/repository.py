"""The backups of one lab in one place: their layout, their lock, their retention.

    hostd-backups.json      the format, and whose they are
    blobs/ab/<62 hex>       named by their BLAKE3 and shared by all backups
    backups/<id>.json       a manifest; written last, so a backup is there whole or not at all
    locks/<host id>         of the host that writes

Use it from an event loop; OSError comes from the place.
"""

from __future__ import annotations

import asyncio
import errno
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from typing import Any, BinaryIO

import msgspec
from blake3 import blake3

from hostd.backup.places import Place
from hostd.clock import Clock
from hostd.errors import (
    BlobCorruptError,
    BlobError,
    BlobMissingError,
    ConflictError,
    NotFoundError,
    VersionMismatchError,
)
from hostd.ids import Digest, ImageId, digest, hex_of
from hostd.model.backups import BackupSummary

FORMAT = 1
MARKER = "hostd-backups.json"
PARALLEL = 8
PIECE_BYTES = 8 << 20
WAIT_S = 900.0
SLOWEST_BYTES_S = 100_000
"""A place has ``WAIT_S`` for each answer, and time for a file's bytes at this rate."""
LOCK_RENEW_S = 60.0
LOCK_US = 600 * 1_000_000
"""A lock that is not renewed ends after this time; its holder trusts it for half as long."""
_BLOB = re.compile(r"blobs/([0-9a-f]{2})/([0-9a-f]{62})")

Blob = tuple[Digest, int]
"""Name and size."""


class Writer(msgspec.Struct, frozen=True):
    """Tells apart the clusters that recoveries and restores have made of one lab."""

    token: str = ""
    """A random text that a cluster draws when it takes the place over."""
    epoch: int = 0


class Marker(msgspec.Struct, frozen=True):
    """Content of ``MARKER``."""

    format: int
    lab: str
    """Follows from the cluster's secret key, so a restored cluster is the same lab."""
    writer: Writer = Writer()
    """The one cluster that may add and delete backups."""


class Contents(msgspec.Struct):
    """The content of one backup. A blob itself, in MessagePack."""

    blobs: dict[Digest, int] = {}
    images: dict[ImageId, Digest] = {}
    """The blobs with their manifests."""


class Backup(msgspec.Struct, frozen=True, kw_only=True):
    """Names every byte of a backup, by hashes."""

    number: int
    """Their order, whatever the clocks said."""
    summary: BackupSummary
    state: tuple[Blob, ...]
    """A copy of the state, in pieces."""
    contents: Blob


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """A backup with the cluster's keys, which open only beside these very bytes."""

    backup: msgspec.Raw
    salt: bytes
    keys: bytes
    checksum: str = ""
    """Tells damage from a wrong passphrase."""

    def summed(self) -> Manifest:
        """With the right checksum."""
        checksum = blake3(bytes(self.backup) + self.salt + self.keys).hexdigest()
        return msgspec.structs.replace(self, checksum=checksum)


class Repository:
    """One place with backups; ``close`` lets its threads end."""

    def __init__(self, name: str, place: Place, clock: Clock) -> None:
        self.name = name
        self._place = place
        self._clock = clock
        self._threads = ThreadPoolExecutor(PARALLEL + 1, "hostd-backup")
        self._locked_at_us = 0
        self._writer: Writer | None = None

    def close(self) -> None:
        """Drop the work that has not begun."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def call[T](self, work: Callable[..., T], *arguments: Any, size: int = 0) -> T:
        """Do something with the place, in a thread and within a time limit."""
        limit_s = WAIT_S + size / SLOWEST_BYTES_S
        future = asyncio.get_running_loop().run_in_executor(self._threads, work, *arguments)
        listed = -1
        try:
            while listed != self._place.listed:  # A listing takes as long as it finds files.
                listed = self._place.listed
                if (await asyncio.wait([future], timeout=limit_s))[0]:
                    return future.result()
        finally:
            future.cancel()
        raise OSError(errno.EIO, f"no answer within {limit_s:.0f} s")

    async def _read_small(self, path: str) -> bytes:
        """Empty: it is not there."""
        try:
            return await self.call(self._place.read, path, 0, PIECE_BYTES)
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise
            return b""

    # --- whose it is ------------------------------------------------------------------------------

    async def claim(self, lab: str) -> None:
        """Make an empty place this lab's; see that it is, and that it can be written."""
        writer = Writer()
        if await self._read_small(MARKER):
            await self.require(lab)
            writer = await self.writer()
        elif found := await self.call(self._place.sizes, ""):
            raise ConflictError(
                f"{self.name} is not empty: it has {min(found)!r}",
                hint="backups need a directory or prefix of their own: they delete files in it",
            )
        await self.set_writer(lab, writer)

    async def writer(self) -> Writer:
        """Return the cluster that may write here."""
        try:
            return msgspec.json.decode(await self._read_small(MARKER), type=Marker).writer
        except msgspec.DecodeError:
            raise BlobCorruptError(f"{MARKER} in {self.name} is missing or damaged") from None

    async def set_writer(self, lab: str, writer: Writer) -> None:
        """Let only this cluster write here from now on."""
        await self.call(self._place.write, MARKER, msgspec.json.encode(Marker(FORMAT, lab, writer)))

    async def require_writer(self, writer: Writer) -> None:
        """See that this cluster may write here, now and again before a commit."""
        self._writer = writer
        if await self.writer() != writer:
            raise ConflictError(
                f"another copy of this lab, from a recovery or a restore, writes to {self.name}",
                hint="if this is the real lab, hostctl backup resume takes the destination over",
            )

    async def require(self, lab: str = "") -> None:
        """See that the place has backups that this version reads; with ``lab``, that lab's."""
        if not (text := await self._read_small(MARKER)):
            raise NotFoundError(
                f"{self.name} has no backups: {MARKER} is not there",
                hint="is the disk mounted, and the name right?",
            )
        try:
            marker = msgspec.json.decode(text, type=Marker)
        except msgspec.DecodeError:
            if not lab:
                return  # Backups prove themselves.
            raise BlobCorruptError(f"{MARKER} in {self.name} is damaged") from None
        if marker.format > FORMAT:
            raise VersionMismatchError(f"a newer hostd made the backups in {self.name}")
        if lab and marker.lab != lab:
            raise ConflictError(
                f"{self.name} has the backups of another cluster",
                hint="choose another destination; hostd restore brings that cluster back",
            )

    @asynccontextmanager
    async def locked(self, holder: str) -> AsyncIterator[None]:
        """Be the only writer: another one would delete blobs that this one counts on.

        Each writes its lock and then looks for others, so of two at least one steps back.
        """
        path, failure = f"locks/{holder}", None
        await self._write_lock(path)
        async with asyncio.TaskGroup() as tasks:
            renewing = tasks.create_task(self._renew_lock(path))
            try:
                await self._refuse_others(path)
                yield
            except Exception as error:  # noqa: BLE001 - raised below, outside of a group
                failure = error
            renewing.cancel()
        with suppress(OSError):
            await self.call(self._place.remove, path)
        if failure is not None:
            raise failure

    async def _write_lock(self, path: str) -> None:
        now_us = self._clock.wall_us()
        await self.call(self._place.write, path, str(now_us).encode())
        self._locked_at_us = now_us

    async def _renew_lock(self, path: str) -> None:
        while True:
            await asyncio.sleep(LOCK_RENEW_S)
            with suppress(OSError, ConflictError):
                self._require_lock()
                await self._write_lock(path)

    async def _refuse_others(self, own: str) -> None:
        for path in (await self.call(self._place.sizes, "locks")).keys() - {own}:
            text = await self._read_small(path)
            if text.isdigit() and int(text) + LOCK_US > self._clock.wall_us():
                raise ConflictError(
                    f"host {path.removeprefix('locks/')} is writing to {self.name}",
                    hint="if it has stopped, its lock ends within ten minutes",
                )
            await self.call(self._place.remove, path)

    def _require_lock(self) -> None:
        if self._clock.wall_us() - self._locked_at_us > LOCK_US // 2:
            raise ConflictError(f"the lock on {self.name} was not renewed in time")

    # --- blobs ------------------------------------------------------------------------------------

    async def blobs(self) -> dict[Digest, int]:
        """All that are there, with their sizes."""
        sizes = await self.call(self._place.sizes, "blobs")
        matches = ((_BLOB.fullmatch(path), size) for path, size in sizes.items())
        return {digest(match[1] + match[2]): size for match, size in matches if match}

    async def put(self, name: Digest, data: bytes) -> None:
        """Store a blob that is in memory."""
        await self.call(self._place.write, _path(name), data, size=len(data))

    async def upload(self, blob: Blob, opener: Callable[[], BinaryIO]) -> None:
        """Store a blob that is a file."""

        def work() -> None:
            with opener() as file:
                self._place.upload(_path(blob[0]), file)

        await self.call(work, size=blob[1])

    async def upload_stream(self, blob: Blob, pieces: Iterable[bytes]) -> None:
        """Store a blob whose pieces are read in a thread; BlobCorruptError if they are not it."""
        name, size = blob

        def checked() -> Iterator[bytes]:
            hasher = blake3()
            for piece in pieces:
                hasher.update(piece)
                yield piece
            if digest(hasher.hexdigest()) != name:
                raise BlobCorruptError(f"another host has sent other bytes than blob {name}")

        await self.call(self._place.upload_stream, _path(name), checked(), size, size=size)

    async def read(self, blob: Blob, take: Callable[[bytes], object]) -> None:
        """Give a blob's pieces to ``take``, in a thread; they count only if this returns.

        Raises:
            BlobMissingError, BlobCorruptError: the place lacks it, or has other bytes.
        """
        (name, size), hasher = blob, blake3()

        def work(offset: int) -> None:
            piece = self._place.read(_path(name), offset, min(PIECE_BYTES, size - offset))
            hasher.update(piece)
            take(piece)

        try:
            for offset in range(0, size, PIECE_BYTES):
                await self.call(work, offset)
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise
            raise BlobMissingError(f"{self.name} lacks {_path(name)}") from None
        if digest(hasher.hexdigest()) != name:
            raise BlobCorruptError(f"{_path(name)} in {self.name} is damaged")

    def pieces(self, blob: Blob, start: int) -> Iterator[bytes]:
        """Yield a blob from an offset on, to a thread whose receiver checks it; BlobError."""
        path, size = _path(blob[0]), blob[1]
        for offset in range(start, size, PIECE_BYTES):
            try:
                piece = self._place.read(path, offset, length := min(PIECE_BYTES, size - offset))
            except OSError as error:
                raise BlobMissingError(f"{path} in {self.name} cannot be read: {error}") from None
            if len(piece) < length:
                raise BlobCorruptError(f"{path} in {self.name} is damaged")
            yield piece

    async def get(self, blob: Blob) -> bytes:
        """A blob that fits in memory; errors as ``read``."""
        data = bytearray()
        await self.read(blob, data.extend)
        return bytes(data)

    # --- backups ----------------------------------------------------------------------------------

    async def backups(self) -> tuple[list[tuple[Backup, Manifest]], list[str]]:
        """All, newest first; and the paths of manifests that are damaged."""
        found, damaged = [], []
        for path, size in (await self.call(self._place.sizes, "backups")).items():
            if not path.endswith(".json"):
                continue
            try:
                text = await self._read_small(path) if size else b""
                manifest = msgspec.json.decode(text, type=Manifest)
                backup = msgspec.json.decode(manifest.backup, type=Backup)
            except msgspec.DecodeError, UnicodeDecodeError:
                damaged.append(path)
                continue
            if manifest == manifest.summed() and path == _manifest_path(backup):
                found.append((backup, manifest))
            else:
                damaged.append(path)
        return sorted(found, key=lambda each: -each[0].number), sorted(damaged)

    async def contents(self, backup: Backup) -> Contents:
        """What a backup holds besides the state; errors as ``read``."""
        data = await self.get(backup.contents)
        return await asyncio.to_thread(lambda: msgspec.msgpack.decode(data, type=Contents))

    async def commit(self, backup: Backup, contents: Contents, manifest: Manifest) -> None:
        """Make a backup count, if all of its blobs are there.

        Raises:
            BlobMissingError: one of them has vanished.
        """
        there = await self.blobs()
        for name, size in (*backup.state, backup.contents, *contents.blobs.items()):
            if there.get(name) != size:
                raise BlobMissingError(f"{_path(name)} has vanished from {self.name}")
        if self._writer is not None:
            await self.require_writer(self._writer)
        self._require_lock()
        text = msgspec.json.encode(manifest.summed())
        await self.call(self._place.write, _manifest_path(backup), text)

    async def prune(self, keep: int) -> None:
        """Keep the newest ``keep`` whole backups, and incomplete ones among the newest ``keep``.

        Raises:
            BlobError: what some backup needs cannot be told, so no blob was deleted.
        """
        found, damaged = await self.backups()
        backups = [backup for backup, _ in found]
        whole = [each for each in backups if not each.summary.missing_count]
        kept = {each.summary.id for each in (*backups[:keep], *whole[:keep])}
        needed: set[str] = set()
        for backup in backups:
            if backup.summary.id not in kept:
                await self._remove(_manifest_path(backup))
                continue
            try:
                contents = await self.contents(backup)
            except BlobError:
                damaged.append(_manifest_path(backup))
                continue
            needed.update(map(_path, (*contents.blobs, *dict(backup.state), backup.contents[0])))
        if damaged:
            raise BlobCorruptError(
                f"the backup {damaged[0]} in {self.name} is damaged, so no space is freed",
                hint="delete that file",
            )
        await for_each((await self.call(self._place.sizes, "blobs")).keys() - needed, self._remove)

    async def _remove(self, path: str) -> None:
        self._require_lock()
        await self.call(self._place.remove, path)


async def for_each[T](items: Iterable[T], work: Callable[[T], Awaitable[object]]) -> None:
    """Do ``PARALLEL`` at a time; the first error ends all, and is raised."""
    rest = iter(items)

    async def worker() -> None:
        for item in rest:
            await work(item)

    try:
        async with asyncio.TaskGroup() as tasks:
            for _ in range(PARALLEL):
                tasks.create_task(worker())
    except ExceptionGroup as group:
        raise group.exceptions[0] from None


def _path(name: Digest) -> str:
    digits = hex_of(name)
    return f"blobs/{digits[:2]}/{digits[2:]}"


def _manifest_path(backup: Backup) -> str:
    return f"backups/{backup.summary.id}.json"
