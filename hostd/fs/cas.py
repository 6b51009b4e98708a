"""The content-addressed store: files named by the BLAKE3 of their bytes.

    root/objects/ab/<62 hex>   blobs; a data-only layer of every container's overlay
    root/late/ab/<62 hex>      hard links of blobs fetched on demand: overlayfs refuses a directory
                               twice, and a blob that appears during a lookup is found here
    root/tmp/<process>/        unfinished files, gone with their process (``scratch.py``)
    root/quarantine/<64 hex>   damaged blobs, the last of each name, for a person to look at
    root/verified              stamps of blobs that were found whole (``stamps.py``)

Promises:

- A name appears in ``objects`` in one step, with all of its bytes, and these are on disk by then: a
  process or a machine that dies in the middle of anything leaves unfinished files only.
- A damaged blob is never handed out: ``read`` hashes what it returns, ``open`` hashes at the first
  use since the file system was mounted and whenever the file's stamp has changed, ``invalid`` only
  when no process has ever hashed this very file. What does not fit its name is moved to
  ``quarantine``, so that whoever needs it fetches or builds it again. An existing blob whose stamp
  is unknown counts as absent when the same content is stored again, which heals damage without
  anybody's noticing it.

Methods are synchronous and thread-safe, and several processes may use one root.
"""

from __future__ import annotations

import errno
import itertools
import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from blake3 import blake3

from hostd import libc
from hostd.errors import BlobCorruptError, BlobMissingError, StorageFullError
from hostd.fs.durable import storage_errors, sync_directory, syncfs
from hostd.fs.recent import Recent
from hostd.fs.scratch import Scratch
from hostd.fs.stamps import Stamps, era_of, stamp_of
from hostd.fs.writer import BLOB_MODE, BlobWriter
from hostd.ids import Digest, digest, hex_of

__all__ = ["CAS", "BlobWriter", "CASStatistics", "hash_fd"]

MMAP_MIN: Final = 8 << 20
"""From this size on hashing uses all cores; below, threads cost more than they bring (measured)."""
PIECE_BYTES: Final = 1 << 20
SMALL_BYTES: Final = 64 << 10
"""Content up to this size may use half of the reserve: removing files stores a patch."""
WANTED_S: Final = 3600.0
"""A build step, or an upload, names its blobs well within this time after it stored them."""
_FAN_OUT: Final = tuple(f"{number:02x}" for number in range(256))


@dataclass(frozen=True, slots=True, kw_only=True)
class CASStatistics:
    """What a store did since its process started."""

    blobs_written: int
    bytes_written: int
    blobs_hashed: int
    """To verify them."""
    blobs_quarantined: int
    stamps: int
    """Blobs known to be whole."""


class Space(NamedTuple):
    """The size of a store's disks, and what is free there, including the reserve."""

    total_bytes: int
    free_bytes: int


class Reclaimer(Protocol):
    """Deletes garbage and spare copies for a write that lacks room."""

    async def make_room(self, lacking: Callable[[], int]) -> None:
        """Delete until ``lacking`` returns no more than 0 bytes, or nothing else can go."""
        ...

    def make_room_from_thread(self, lacking: Callable[[], int]) -> None:
        """Block while ``make_room`` runs. On the event loop, only start it."""
        ...

    def note_fetched(self, digests: Collection[Digest]) -> None:
        """Learn that these blobs are about to be stored as copies of others. Thread-safe."""
        ...


def hash_fd(fd: int, status: os.stat_result, *, may_shrink: bool = False) -> str:
    """The BLAKE3, in hexadecimal, of an open regular file with this status.

    Args:
        may_shrink: others can write to the file. It is not mapped then, since reading a mapping
            beyond the end of its file kills the process with SIGBUS.
    """
    is_big = status.st_size >= MMAP_MIN
    hasher = blake3(max_threads=blake3.AUTO if is_big else 1)
    if is_big and not may_shrink and status.st_blocks * 512 >= status.st_size:
        return hasher.update_mmap(f"/proc/self/fd/{fd}").hexdigest()
    # A file with holes is read: mapping them would fill a tmpfs with zeros (seen on 6.18).
    length, offset = MMAP_MIN if is_big else PIECE_BYTES, 0
    while piece := os.pread(fd, length, offset):
        hasher.update(piece)
        offset += len(piece)
    return hasher.hexdigest()


class CAS:
    """A store of blobs below one directory."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.objects = root / "objects"
        self.late = root / "late"
        self._objects = str(self.objects)
        self._late = str(self.late)
        self._quarantine = root / "quarantine"
        with storage_errors():
            for part in (root, self.objects, self.late, self._quarantine):
                part.mkdir(mode=0o700, parents=True, exist_ok=True)
            _make_fan_out(self._objects)
            self._scratch = Scratch(root / "tmp")
        self._stamps = Stamps(root / "verified", era_of(root))
        self._wanted = Recent(WANTED_S)
        self._counters = {name: itertools.count() for name in ("written", "hashed", "quarantined")}
        self._bytes_written = 0
        self.refused_bytes = 0
        """The size of the largest blob that found no room. Whoever makes room resets it."""
        self.reserve_bytes = 0
        """Of the disk, which content leaves free."""
        self.reclaimer: Reclaimer | None = None

    def close(self) -> None:
        """Remove the unfinished files. Not needed: the next start does it as well."""
        self._scratch.close()

    def path(self, name: Digest) -> Path:
        """Where the blob lies, or would."""
        return Path(self._file(name))

    def has(self, name: Digest) -> bool:
        """Whether the blob is here; says nothing of its bytes."""
        return os.access(self._file(name), os.F_OK)

    def size(self, name: Digest) -> int:
        """The blob's size in bytes.

        Raises:
            BlobMissingError: it is not here.
        """
        try:
            return os.stat(self._file(name)).st_size
        except FileNotFoundError:
            raise _missing(name) from None

    def space(self) -> Space:
        """Return the size of the store's disks, and what is free there."""
        disk = os.fstatvfs(self._scratch.fd)
        return Space(disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize)

    def check_room(self, size: int, *, so_far: int = 0) -> None:
        """Refuse so many more bytes of a blob if they reach into the reserve; StorageFullError.

        Outside the event loop, it first waits while garbage and spare copies are deleted.
        """
        if self._lacking(size, so_far) > 0:
            if self.reclaimer is not None:
                self.reclaimer.make_room_from_thread(lambda: self._lacking(size, so_far))
            self._refuse_without_room(size, so_far)

    async def wait_for_room(self, size: int) -> None:
        """Do on the event loop what ``check_room`` does in a thread."""
        if self._lacking(size, 0) > 0:
            if self.reclaimer is not None:
                await self.reclaimer.make_room(lambda: self._lacking(size, 0))
            self._refuse_without_room(size, 0)

    def note_fetched(self, digests: Collection[Digest]) -> None:
        """Announce that these blobs are about to be stored as copies of those of other holders."""
        if self.reclaimer is not None:
            self.reclaimer.note_fetched(digests)

    def _lacking(self, size: int, so_far: int) -> int:
        if not self.reserve_bytes:
            return 0
        reserve = self.reserve_bytes // (2 if so_far + size <= SMALL_BYTES else 1)
        return reserve + size - self.space().free_bytes

    def _refuse_without_room(self, size: int, so_far: int) -> None:
        if self._lacking(size, so_far) > 0:
            self.refused_bytes = max(self.refused_bytes, so_far + size)
            raise StorageFullError(
                f"no space is left for {size:,} more bytes: hostd keeps the last"
                f" {self.reserve_bytes >> 20} MiB of this disk for its state",
                hint="hostctl disk shows what takes it",
            )

    def put_bytes(self, data: bytes, *, sync: bool = True) -> Digest:
        """Store content; it is on disk when this returns (with ``sync``; see ``writer``).

        Raises:
            StorageFullError: no space is left.
        """
        data = bytes(data)  # A view may be of memory that its owner changes meanwhile.
        name = digest(blake3(data).hexdigest())
        if not self.is_verified(name):
            with storage_errors():
                self.check_room(len(data))
                stamp = self._put(name, data, sync=sync)
            self._stamps.record([(_key(name), stamp)], persist=sync)
        return name

    def put_hashed(self, blobs: Mapping[Digest, bytes]) -> None:
        """Store small blobs that the caller has just hashed; on disk after the next ``sync``.

        Raises:
            StorageFullError: no space is left. Some of them may have been stored.
        """
        stamps = []
        try:
            with storage_errors():
                self.check_room(sum(map(len, blobs.values())))
                for name, data in blobs.items():
                    stamps.append((_key(name), self._put(name, data, sync=False)))
        finally:
            self._stamps.record(stamps, persist=False)

    def _put(self, name: Digest, data: bytes, *, sync: bool) -> bytes:
        """Write what was hashed; the file's stamp."""
        path = self._scratch.name()
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, BLOB_MODE)
        try:
            done = os.write(fd, data)
            while done < len(data):
                done += os.write(fd, data[done:])
            if sync:
                os.fdatasync(fd)
            status = self.adopt(name, path)
        except BaseException:
            with suppress(FileNotFoundError):
                os.unlink(path)
            raise
        finally:
            os.close(fd)
        if sync:
            sync_directory(self.directory_of(name))
        return stamp_of(status)

    def writer(
        self, *, expected: Digest | None = None, size_max: int | None = None, sync: bool = True
    ) -> BlobWriter:
        """Store content that comes in pieces; see :class:`BlobWriter`.

        Args:
            expected: the name the content must have.
            size_max: more bytes than this are refused.
            sync: False for content that can be had again: quicker, but it may be gone (never
                wrong) after a power failure, until somebody calls ``CAS.sync``.
        """
        return BlobWriter(self, expected=expected, size_max=size_max, sync=sync)

    def read(self, name: Digest) -> bytes:
        """The whole blob, verified.

        Raises:
            BlobMissingError: it is not here.
            BlobCorruptError: it was damaged, and is in quarantine now.
        """
        fd = self._open(name)
        try:
            status = os.fstat(fd)
            data = _read_all(fd, status.st_size)
        except OSError:
            data = b""
            status = os.fstat(fd)
        finally:
            os.close(fd)
        next(self._counters["hashed"])
        if digest(blake3(data).hexdigest()) != name:
            raise self._damaged(name)
        self._stamps.record([(_key(name), stamp_of(status))])
        return data

    def open(self, name: Digest) -> int:
        """A descriptor of the verified blob; the caller closes it.

        Raises:
            BlobMissingError: it is not here.
            BlobCorruptError: it was damaged, and is in quarantine now.
        """
        fd = self._open(name)
        try:
            is_known = self._stamps.is_verified_lately(_key(name), stamp_of(os.fstat(fd)))
            if not is_known and not self._hash_matches(name, fd):
                raise self._damaged(name)
        except BaseException:
            os.close(fd)
            raise
        return fd

    def is_whole(self, name: Digest) -> bool:
        """Whether ``open`` succeeds."""
        try:
            os.close(self.open(name))
        except (BlobMissingError, BlobCorruptError):
            return False
        return True

    def is_cached(self, name: Digest) -> bool:
        """Whether the blob's first page, and so probably all of it, is in memory.

        Raises:
            BlobMissingError: it is not here.
        """
        fd = self._open(name)
        try:
            return libc.read_cached(fd, bytearray(1), 0) == 1
        except OSError:
            return False
        finally:
            os.close(fd)

    def refresh(self) -> None:
        """Learn which blobs other processes have hashed meanwhile."""
        self._stamps.refresh()

    def unhashed(self, digests: Iterable[Digest]) -> list[Digest]:
        """Those that nobody has hashed since the file system was mounted, here or not. 0.3 µs each.

        ``invalid`` takes them for whole if they were before: it cannot know what the medium did.
        """
        return [d for d in dict.fromkeys(digests) if not self._stamps.was_hashed_lately(_key(d))]

    def verify(self, name: Digest) -> bool:
        """Hash the blob now. False: it was damaged, and is in quarantine now.

        Raises:
            BlobMissingError: it is not here.
        """
        fd = self._open(name)
        try:
            is_whole = self._hash_matches(name, fd)
        finally:
            os.close(fd)
        if not is_whole:
            self.quarantine(name)
        return is_whole

    def is_verified(self, name: Digest, *, is_wanted: bool = True) -> bool:
        """Whether the blob is here and this very file was found whole before; hashes nothing."""
        text = hex_of(name)
        key = bytes.fromhex(text)
        if not self._stamps.is_known(key):
            return False
        if is_wanted:
            self._wanted.add(key)
        try:
            status = os.stat(f"{self._objects}/{text[:2]}/{text[2:]}")
        except FileNotFoundError:
            return False
        return self._stamps.is_verified(key, stamp_of(status))

    def was_wanted(self, name: Digest) -> bool:
        """Whether somebody asked lately if the blob is here, maybe in order not to store it."""
        return time.monotonic() - self.wanted_at_s(name) < 2 * WANTED_S

    def wanted_at_s(self, name: Digest) -> float:
        """Return the monotonic time of the last such question, or minus infinity."""
        return self._wanted.seen_at_s(_key(name))

    def invalid(self, digests: Iterable[Digest], *, is_wanted: bool = True) -> list[Digest]:
        """Those that are missing, or damaged and therefore in quarantine now.

        About 4 µs for a blob that was verified before and has not been touched; the rest is hashed.
        A caller whose blobs are kept by other means sets ``is_wanted`` false (``was_wanted``).
        """
        return [name for name in dict.fromkeys(digests) if not self._is_valid(name, is_wanted)]

    def quarantine(self, name: Digest) -> None:
        """Take a blob out of the store and keep its bytes aside."""
        self._stamps.forget(_key(name))
        with suppress(FileNotFoundError):
            os.rename(self._file(name), self._quarantine / hex_of(name))
            next(self._counters["quarantined"])
        with suppress(FileNotFoundError):
            os.unlink(self._late_file(name))

    def delete(self, name: Digest) -> None:
        """Remove a blob; no error if it is not here."""
        self._stamps.forget(_key(name))
        for path in (self._late_file(name), self._file(name)):
            with suppress(FileNotFoundError):
                os.unlink(path)

    def link_late(self, name: Digest) -> None:
        """Show the blob in ``late`` too. Use this and not link(2): a link changes the file's stamp.

        Raises:
            BlobMissingError: it is not here.
        """
        was_verified = self.is_verified(name)
        with storage_errors():
            with suppress(FileExistsError):
                os.mkdir(f"{self._late}/{name[7:9]}", 0o700)
            try:
                os.link(self._file(name), self._late_file(name))
            except FileExistsError:
                if os.path.samefile(self._file(name), self._late_file(name)):
                    return
                temporary = self._scratch.name()
                os.link(self._file(name), temporary)
                os.rename(temporary, self._late_file(name))
            except FileNotFoundError:
                raise _missing(name) from None
        if was_verified:
            self._stamps.record([(_key(name), stamp_of(os.stat(self._file(name))))])

    def sync(self) -> None:
        """Put on disk whatever was stored so far without ``sync`` (syncfs(2)).

        Raises:
            StorageFullError: the file system found out only now that it has no space left.
        """
        held = self._stamps.take_held()
        with storage_errors():
            syncfs(self._scratch.fd)
        self._stamps.record(held)

    def __iter__(self) -> Iterator[Digest]:
        """Every blob, in no order; those that come or go meanwhile may be left out."""
        for partition in range(len(_FAN_OUT)):
            yield from self.names(partition)

    def names(self, partition: int) -> list[Digest]:
        """Return the blobs whose digests begin with this byte."""
        part = _FAN_OUT[partition]
        found = os.listdir(f"{self._objects}/{part}")
        return [Digest(f"blake3:{part}{name}") for name in found if len(name) == 62]

    def files(self, partition: int) -> Iterator[tuple[Digest, os.stat_result]]:
        """Yield the blobs of a partition, each with the status of its file."""
        for name in self.names(partition):
            with suppress(FileNotFoundError):
                yield name, os.stat(self._file(name))

    def changed_at_ns(self, partition: int) -> int:
        """Return the wall time at which a blob of a partition last came or went."""
        return os.stat(f"{self._objects}/{_FAN_OUT[partition]}").st_mtime_ns

    def statistics(self) -> CASStatistics:
        """Counters since the start of this process."""
        return CASStatistics(
            blobs_written=_value(self._counters["written"]),
            bytes_written=self._bytes_written,
            blobs_hashed=_value(self._counters["hashed"]),
            blobs_quarantined=_value(self._counters["quarantined"]),
            stamps=len(self._stamps),
        )

    # --- for batch.py, behind.py and writer.py --------------------------------------------------

    def scratch_name(self) -> str:
        """A path for an unfinished file."""
        return self._scratch.name()

    def adopt(self, name: Digest, source: str | bytes) -> os.stat_result:
        """Move a finished file into place; the caller has hashed and synced it.

        The caller syncs the directory afterwards, and then calls ``record``.
        """
        target = self._file(name)
        os.rename(source, target)
        status = os.stat(target)
        self.count_written(1, status.st_size)
        return status

    def count_written(self, blobs: int, size: int) -> None:
        """For ``statistics``."""
        for _ in range(blobs):
            next(self._counters["written"])
        self._bytes_written += size

    def record(self, stamps: Iterable[tuple[bytes, bytes]], *, persist: bool = True) -> None:
        """Note that these blobs are whole."""
        self._stamps.record(stamps, persist=persist)

    def directory_of(self, name: Digest) -> str:
        """The directory that holds the blob."""
        return f"{self._objects}/{name[7:9]}"

    # --- within ----------------------------------------------------------------------------------

    def _file(self, name: Digest) -> str:
        text = hex_of(name)
        return f"{self._objects}/{text[:2]}/{text[2:]}"

    def _late_file(self, name: Digest) -> str:
        text = hex_of(name)
        return f"{self._late}/{text[:2]}/{text[2:]}"

    def _open(self, name: Digest) -> int:
        try:
            return os.open(self._file(name), os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        except FileNotFoundError:
            raise _missing(name) from None

    def _hash_matches(self, name: Digest, fd: int) -> bool:
        """Hash an open blob; notes its stamp if it is whole. A read error counts as damage."""
        next(self._counters["hashed"])
        before = stamp_of(status := os.fstat(fd))
        try:
            is_whole = digest(hash_fd(fd, status)) == name
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return False
        if is_whole and stamp_of(os.fstat(fd)) == before:
            self._stamps.record([(_key(name), before)])
        return is_whole

    def _is_valid(self, name: Digest, is_wanted: bool) -> bool:
        try:
            return self.is_verified(name, is_wanted=is_wanted) or self.verify(name)
        except BlobMissingError:
            return False

    def _damaged(self, name: Digest) -> BlobCorruptError:
        self.quarantine(name)
        return BlobCorruptError(
            f"blob {name} does not have the content of its name; it is in quarantine",
            hint="build the image again, or fetch the blob from another host",
            digest=name,
        )


def _make_fan_out(root: str) -> None:
    present = set(os.listdir(root))
    for part in _FAN_OUT:
        if part not in present:
            with suppress(FileExistsError):
                os.mkdir(f"{root}/{part}", 0o700)
    if len(present) < len(_FAN_OUT):
        sync_directory(root)


def _read_all(fd: int, size: int) -> bytes:
    pieces = []
    while piece := os.read(fd, size + 1):
        pieces.append(piece)
    return b"".join(pieces)


def _key(name: Digest) -> bytes:
    return bytes.fromhex(hex_of(name))


def _value(counter: itertools.count[int]) -> int:
    return int(repr(counter)[6:-1])


def _missing(name: Digest) -> BlobMissingError:
    return BlobMissingError(f"blob {name} is not in the store", digest=name)
