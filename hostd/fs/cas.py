"""The content-addressed store: files named by the BLAKE3 of their bytes.

    root/objects/ab/<62 hex>   blobs; a data-only layer of every container's overlay
    root/late/ab/<62 hex>      hard links of blobs fetched on demand: overlayfs refuses a directory
                               twice, and a blob that appears during a lookup is found here
    root/tmp/<process>/        unfinished files, gone with their process (``scratch.py``)
    root/quarantine/<64 hex>   damaged blobs, the last of each name, for a person to look at
    root/verified              stamps of blobs that were found whole (``stamps.py``)

Each directory of ``fs.directories`` has the first four too (``disks/``).

Promises:

- A name appears in ``objects`` in one step, with all of its bytes, and these are on disk by then: a
  process or a machine that dies in the middle of anything leaves unfinished files only.
- ``read`` and ``verify`` always hash. ``unproved`` hashes unless it has done so in the last ten
  minutes. ``open`` hashes at the first use since the file system was mounted and whenever the
  file's stamp has changed, and ``invalid`` only when no process has ever hashed this very file. So
  those two miss a medium that rots, and must not decide what leaves the lab or is acknowledged.
- What does not fit its name is moved to ``quarantine``, so that whoever needs it fetches or builds
  it again. Content that is stored again replaces a damaged blob (``can_reuse``).

Methods are synchronous and thread-safe, and several processes may use one root.
"""

from __future__ import annotations

import errno
import itertools
import mmap
import os
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from blake3 import blake3

from hostd.errors import BlobCorruptError, BlobMissingError, StorageFullError
from hostd.fs.disks.directory import FAN_OUT, Space, StoreDirectory
from hostd.fs.disks.disk_set import DiskSet
from hostd.fs.durable import storage_errors, sync_directory, syncfs
from hostd.fs.recent import Recent
from hostd.fs.stamps import Stamps, era_of, stamp_of
from hostd.fs.writer import BLOB_MODE, BlobWriter, hole_at
from hostd.ids import Digest, digest, hex_of
from hostd.linux import libc

__all__ = ["CAS", "BlobWriter", "CASStatistics", "Space", "hash_fd"]

MAPPED_BYTES_MAX: Final = 64 << 20
"""A file is hashed in parts of this size, since all mapped pages count as the daemon's memory."""
MMAP_MIN: Final = 8 << 20
"""From this size on hashing uses all cores; below, threads cost more than they bring (measured)."""
PIECE_BYTES: Final = 1 << 20
SMALL_BYTES: Final = 64 << 10
"""Content up to this size may use half of the reserve: removing files stores a patch."""
WANTED_S: Final = 3600.0
"""A build step, or an upload, names its blobs well within this time after it stored them."""
PROVED_S: Final = 600.0
"""Somebody who submits the same files again and again has them hashed once in this time."""
_removal: ContextVar[threading.Event | None] = ContextVar("removal", default=None)


@contextmanager
def removing_files() -> Iterator[None]:
    """Let the block store its patch or index in the reserve, so that a full disk can be mended."""
    is_under_way = threading.Event()
    is_under_way.set()
    token = _removal.set(is_under_way)
    try:
        yield
    finally:
        is_under_way.clear()  # Tasks that the block has started keep a copy of its context.
        _removal.reset(token)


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


class Reclaimer(Protocol):
    """Deletes garbage and spare copies for a write that lacks room."""

    async def make_room(self, lacking: Callable[[], int]) -> None:
        """Delete until ``lacking`` returns no more than 0 bytes, or nothing else can go."""
        ...

    def make_room_from_thread(self, lacking: Callable[[], int]) -> None:
        """Block while ``make_room`` runs. On the event loop, only start it."""
        ...

    def offload_from_thread(
        self, sizes: Mapping[Digest, int], store: Callable[[], None], earlier: Mapping[Digest, int]
    ) -> bool:
        """Store new blobs, move them to other holders, and return whether any has left."""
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
        size = os.fstat(fd).st_size
        for start in range(0, size, MAPPED_BYTES_MAX):
            length = min(MAPPED_BYTES_MAX, size - start)
            with mmap.mmap(fd, length, prot=mmap.PROT_READ, offset=start, trackfd=False) as part:
                hasher.update(part)
        return hasher.hexdigest()
    # A file with holes is read: mapping them would fill a tmpfs with zeros (seen on 6.18).
    length, offset = MMAP_MIN if is_big else PIECE_BYTES, 0
    while piece := hole_at(fd, status, offset, length) or os.pread(fd, length, offset):
        hasher.update(piece)
        offset += len(piece)
    return hasher.hexdigest()


class CAS:
    """A store of blobs below one directory, and in those that were attached to it."""

    def __init__(self, root: Path, *, reads_stamps_gradually: bool = False) -> None:
        self.root = root
        with storage_errors():
            self.disks = DiskSet(root)
        self._home = self.disks.home
        self.objects = self._home.objects
        self.late = self._home.late
        eras = b"".join(era_of(each.root) for each in self.disks.all)
        self._stamps = Stamps(
            root / "verified",
            blake3(eras).digest() if self.disks.added else eras,
            is_gradual=reads_stamps_gradually,
        )
        self._wanted = Recent(WANTED_S)
        self._proved = Recent(PROVED_S)
        self._counters = {name: itertools.count() for name in ("written", "hashed", "quarantined")}
        self._bytes_written = 0
        self._lost_at_ns: dict[tuple[Path, int], int] = {}
        self._returned_at_ns = 0
        self.refused_bytes = 0
        """The size of the largest blob that found no room. Whoever makes room resets it."""
        self.reserve_bytes = 0
        """Of the disk, which content leaves free."""
        self.reclaimer: Reclaimer | None = None

    def close(self) -> None:
        """Remove the unfinished files. Not needed: the next start does it as well."""
        for each in self.disks.all:
            each.scratch.close()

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
        return self.disks.space(self.reserve_bytes)

    def room(self, directory: StoreDirectory) -> int:
        """Return how many more bytes of content a directory takes. It may be negative."""
        return self.disks.room(directory, self.reserve_bytes)

    def largest_blob_bytes(self) -> int:
        """Return the size above which a blob fits no directory, whatever is deleted."""
        disks = ((each, each.disk()) for each in self.disks.writable())
        return max(self.room(each) + disk.total_bytes - disk.free_bytes for each, disk in disks)

    def directory_for(self, size: int) -> StoreDirectory:
        """Return the directory with the most room, or the store's own if none has enough.

        A disk that stalls is chosen only if no other has the room.
        """
        if not self.disks.others:
            return self._home
        rooms = {each: self.room(each) for each in self.disks.writable()}
        fitting = [each for each, room in rooms.items() if room >= size]
        well = [each for each in fitting if not self.disks.is_unwell(each)]
        return max(well or fitting, key=rooms.__getitem__, default=self._home)

    def check_room(
        self, size: int, *, so_far: int = 0, within: StoreDirectory | None = None
    ) -> None:
        """Refuse so many more bytes of a blob if they reach into the reserve; StorageFullError.

        Outside the event loop, it first waits while garbage and spare copies are deleted.

        Args:
            within: the bytes must go to this directory, not to any. They may then also take the
                containers' part of the data disk.
        """
        if self._lacking(size, so_far, within) > 0:
            if self.reclaimer is not None and size <= self._size_max(within):
                self.reclaimer.make_room_from_thread(lambda: self._lacking(size, so_far, within))
            self._refuse_without_room(size, so_far, within)

    def check_data_disk(self, size: int, *, so_far: int = 0) -> None:
        """Do ``check_room`` for bytes that are written to the data directory."""
        self.check_room(size, so_far=so_far, within=self._home)

    async def wait_for_room(self, size: int, within: StoreDirectory | None = None) -> None:
        """Do on the event loop what ``check_room`` does in a thread."""
        if self._lacking(size, 0, within) > 0:
            if self.reclaimer is not None and size <= self._size_max(within):
                await self.reclaimer.make_room(lambda: self._lacking(size, 0, within))
            self._refuse_without_room(size, 0, within)

    def has_room(self, size: int, within: StoreDirectory) -> bool:
        """Return whether ``wait_for_room`` would return at once."""
        return self._lacking(size, 0, within) <= 0

    def note_fetched(self, digests: Collection[Digest]) -> None:
        """Announce that these blobs are about to be stored as copies of those of other holders."""
        if self.reclaimer is not None:
            self.reclaimer.note_fetched(digests)

    def _size_max(self, within: StoreDirectory | None) -> int:
        """No cache is deleted for more than this, since it would be in vain."""
        return self.largest_blob_bytes() if within is None else within.disk().total_bytes

    def _lacking(self, size: int, so_far: int, within: StoreDirectory | None) -> int:
        if not self.reserve_bytes:
            return 0
        is_small = so_far + size <= SMALL_BYTES
        directory = within or self.directory_for(size)
        removal = _removal.get()
        if removal is not None and removal.is_set() and 2 * size < directory.disk().free_bytes:
            return 0
        if directory is self._home and (within is not None or is_small):
            return self.reserve_bytes // (2 if is_small else 1) + size - directory.disk().free_bytes
        return size - max(map(self.room, [within] if within else self.disks.writable()))

    def _refuse_without_room(self, size: int, so_far: int, within: StoreDirectory | None) -> None:
        if self._lacking(size, so_far, within) > 0:
            why = f"hostd keeps the last {self.reserve_bytes >> 20} MiB of this disk for its state"
            if self.disks.others and within is not self._home:
                why = "a file must fit one of this host's store directories, and none has the room"
            if size <= self._size_max(within):
                self.refused_bytes = max(self.refused_bytes, so_far + size)
            raise StorageFullError(
                f"no space is left for {size:,} more bytes: {why}",
                hint="hostctl disk shows what takes it",
            )

    def put_bytes(self, data: bytes, *, sync: bool = True) -> Digest:
        """Store content; it is on disk when this returns (with ``sync``; see ``writer``).

        Raises:
            StorageFullError: no space is left.
        """
        data = bytes(data)  # A view may be of memory that its owner changes meanwhile.
        name = digest(blake3(data).hexdigest())
        if not self.can_reuse(name, sync=sync):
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
        directory = self.directory_for(len(data))
        path = directory.scratch.name()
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
            sync_directory(directory.folder(name))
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
        self._note_whole(name, stamp_of(status))
        return data

    def open(self, name: Digest) -> int:
        """A descriptor of a blob that was hashed since the disk was mounted; the caller closes it.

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
        except BlobMissingError, BlobCorruptError:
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

    def has_unread_stamps(self) -> bool:
        """Return whether a store that reads its stamps gradually needs a further ``refresh``."""
        return self._stamps.has_unread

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
            is_replaced = not is_whole and not self._is_in_place(name, fd)
        finally:
            os.close(fd)
        if is_replaced:  # Another reader has found the damage first, and a good copy may have come.
            return self.has(name) and self.verify(name)
        if not is_whole:
            self.quarantine(name)
            return bool(self.disks.added) and self.is_verified(name, is_wanted=False)
        return is_whole

    def is_verified(self, name: Digest, *, is_wanted: bool = True) -> bool:
        """Whether the blob is here and this very file was found whole before; hashes nothing."""
        key = _key(name)
        if not self._stamps.is_known(key):
            return False
        if is_wanted:
            self._wanted.add(key)
        try:
            status = os.stat(self._file(name))
        except FileNotFoundError:
            return False
        return self._stamps.is_verified(key, stamp_of(status))

    def has_stamp(self, key: bytes, stamp: bytes, *, lately: bool) -> bool:
        """Return whether a file was found whole; with ``lately``, since the disk was mounted."""
        if lately:
            return self._stamps.is_verified_lately(key, stamp)
        return self._stamps.is_verified(key, stamp)

    def is_trusted(self, name: Digest) -> bool:
        """Return whether the blob's very file was hashed since the disk was mounted."""
        return not self.unhashed([name]) and self.is_verified(name, is_wanted=False)

    def has_silent_disk(self) -> bool:
        """Return whether a blob that was just not found may be here all the same."""
        return bool(self.disks.silent())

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

    def unproved(self, digests: Iterable[Digest], *, is_wanted: bool = False) -> list[Digest]:
        """Return those that are missing, or damaged and therefore in quarantine now.

        Unlike ``invalid``, it finds rot: it hashes each file unless it has done so in ``PROVED_S``.
        """
        return [name for name in dict.fromkeys(digests) if not self._prove(name, is_wanted)]

    def can_reuse(self, name: Digest, *, sync: bool) -> bool:
        """Return whether the stored blob can stand for equal content that is about to be dropped.

        Args:
            sync: the content cannot be had again, so the stored blob is hashed first.
        """
        try:
            return self.is_verified(name) and (not sync or self.verify(name))
        except BlobMissingError:
            return False

    def quarantine(self, name: Digest) -> None:
        """Take a blob out of the store and keep its bytes aside."""
        self._stamps.forget(_key(name))
        holder = self.disks.holder(name)
        with self.disks.removing:
            with suppress(FileNotFoundError):
                os.rename(holder.file(name), holder.quarantine / hex_of(name))
                next(self._counters["quarantined"])
            with suppress(FileNotFoundError):
                os.unlink(holder.late_file(name))
        if self.disks.added:  # The kernel would read a second file of this name unchecked.
            with suppress(BlobMissingError):
                self.verify(name)

    def quarantined(self) -> list[Path]:
        """Return the damaged files that were put aside."""
        return [e.quarantine / name for e in self.disks.all for name in e.listing(e.quarantine)]

    def damaged_file(self, name: Digest) -> Path | None:
        """Return a blob's file in quarantine. A reader with its chunk list can use parts of it."""
        paths = ((each, each.quarantine / hex_of(name)) for each in self.disks.all)
        return next((path for each, path in paths if each.exists(path)), None)

    def delete(self, name: Digest) -> None:
        """Remove a blob; no error if it is not here."""
        self._stamps.forget(_key(name))
        with self.disks.removing:
            for each in self.disks.all:
                each.remove(name)

    def link_late(self, name: Digest) -> None:
        """Show the blob in ``late`` too. Use this and not link(2): a link changes the file's stamp.

        Raises:
            BlobMissingError: it is not here.
        """
        holder = self.disks.holder(name)
        was_verified = self.is_verified(name)
        with storage_errors():
            with suppress(FileExistsError):
                os.mkdir(f"{holder.late}/{name[7:9]}", 0o700)
            try:
                os.link(holder.file(name), holder.late_file(name))
            except FileExistsError:
                if os.path.samefile(holder.file(name), holder.late_file(name)):
                    return
                temporary = holder.scratch.name()
                os.link(holder.file(name), temporary)
                os.rename(temporary, holder.late_file(name))
            except FileNotFoundError:
                raise _missing(name) from None
        if was_verified:
            self._stamps.record([(_key(name), stamp_of(os.stat(holder.file(name))))])

    def sync(self) -> None:
        """Put on disk whatever was stored so far without ``sync`` (syncfs(2)).

        Raises:
            StorageFullError: the file system found out only now that it has no space left.
        """
        self._sync([each for each in self.disks.writable() if each.writes != each.synced_writes])

    def sync_for(self, needed: Collection[StoreDirectory]) -> bool:
        """Do ``sync``, but wait for no unwell disk besides these. Return whether all is durable."""
        if self.disks.others:
            return self._sync(needed)
        self.sync()
        return True

    def unsynced(self, digests: Iterable[Digest]) -> list[Digest]:
        """Return those that this process has stored without ``sync``, and has not synced since."""
        held = self._stamps.held_keys()
        return [name for name in digests if _key(name) in held] if held else []

    def _sync(self, needed: Collection[StoreDirectory]) -> bool:
        with self._stamps.taking_held() as held, storage_errors():
            syncfs(self._home.scratch.fd)
            is_complete = self.disks.sync_added(needed)
        if is_complete:  # Otherwise the next process hashes these blobs again.
            self._stamps.record(held)
        return is_complete

    def __iter__(self) -> Iterator[Digest]:
        """Every blob, in no order; those that come or go meanwhile may be left out."""
        for partition in range(len(FAN_OUT)):
            yield from self.names(partition)

    def names(self, partition: int) -> list[Digest]:
        """Return the blobs whose digests begin with this byte."""
        found = [name for each in self.disks.all for name in each.names(partition)]
        return list(dict.fromkeys(found)) if self.disks.added else found

    def files(self, partition: int) -> Iterator[tuple[Digest, os.stat_result]]:
        """Yield the blobs of a partition, each with the status of its file."""
        for name in self.names(partition):
            with suppress(FileNotFoundError):
                yield name, os.stat(self._file(name))

    def changed_at_ns(self, partition: int) -> int:
        """Return the wall time at which a blob of a partition last came or went."""
        times = []
        for each in self.disks.all:
            status = each.ask(partial(os.stat, f"{each.objects}/{FAN_OUT[partition]}"), None)
            if status is None:
                times.append(self._lost_at_ns.setdefault((each.root, partition), time.time_ns()))
            else:
                times.append(status.st_mtime_ns)
                if self._lost_at_ns.pop((each.root, partition), None):
                    self._returned_at_ns = time.time_ns()
        return max(*times, self._returned_at_ns)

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
        """A path for an unfinished file on the data disk."""
        return self._home.scratch.name()

    def adopt(self, name: Digest, source: str | bytes) -> os.stat_result:
        """Move a finished file into place; the caller has hashed and synced it.

        The caller syncs the directory afterwards, and then calls ``record``.
        """
        directory = self.disks.around(source)
        target = directory.file(name)
        os.rename(source, target)
        directory.writes += 1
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

    # --- within ----------------------------------------------------------------------------------

    def _file(self, name: Digest) -> str:
        return self.disks.holder(name).file(name)

    def _open(self, name: Digest) -> int:
        for _ in self.disks.all:  # It may have just moved.
            with suppress(FileNotFoundError):
                return os.open(self._file(name), os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        raise _missing(name)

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
            self._note_whole(name, before)
        return is_whole

    def _is_in_place(self, name: Digest, fd: int) -> bool:
        try:
            return os.path.samestat(os.fstat(fd), os.stat(self._file(name)))
        except FileNotFoundError:
            return False

    def _note_whole(self, name: Digest, stamp: bytes) -> None:
        if not self._stamps.is_verified_lately(_key(name), stamp):
            self._stamps.record([(_key(name), stamp)])

    def _prove(self, name: Digest, is_wanted: bool) -> bool:
        if is_wanted:
            self._wanted.add(_key(name))
        try:
            file = blake3(_key(name) + stamp_of(os.stat(self._file(name)))).digest()
            if time.monotonic() - self._proved.seen_at_s(file) < PROVED_S:
                return True
            is_whole = self.verify(name)
        except FileNotFoundError, BlobMissingError:
            return False
        if is_whole:
            self._proved.add(file)
        return is_whole

    def _is_valid(self, name: Digest, is_wanted: bool) -> bool:
        try:
            if self.is_verified(name, is_wanted=is_wanted):
                return True
            # Most blobs of a new image are absent, and an exception for each would delay its start.
            return (bool(self.disks.added) or self.has(name)) and self.verify(name)
        except BlobMissingError:
            return False

    def _damaged(self, name: Digest) -> BlobCorruptError:
        self.quarantine(name)
        return BlobCorruptError(
            f"blob {name} does not have the content of its name; it is in quarantine",
            hint="build the image again, or fetch the blob from another host",
            digest=name,
        )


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
