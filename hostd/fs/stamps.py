"""Which blobs were found whole, and by what stamp a later change to them would show.

A stamp is (inode number, size, mtime, ctime) of the blob's file. Nobody can write to a file, or
replace it, without a change of its ctime or inode, so an equal stamp means: the bytes are those
that were hashed.

A medium that rots on its own leaves the stamp as it is. So there are eras, and one begins whenever
the file system is mounted: what was hashed in an earlier one is hashed again before it is used.

Stamps are kept in a file of 64-byte records (32 digest, 4 x 8 stamp), appended, last one wins; one
with the digest ``ff…`` and an era's name instead of a stamp says that the era begins. The file is
safe to lose, to cut anywhere and to write from several processes: a record that does not fit the
blob's own stamp means that the blob is hashed once more.

Memory holds a third of each record: the beginning of the digest, and a hash of the stamp. Two blobs
whose digests begin alike have different stamps, so they can only cost each other a second hashing.
"""

from __future__ import annotations

import ctypes
import os
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from struct import Struct
from typing import Final

from blake3 import blake3

from hostd.fs.hash_table import HashTable
from hostd.linux import kernel, libc

_RECORD: Final = Struct("<32s32s")
STAMP: Final = Struct("<QQqq")
_REWRITE_FACTOR: Final = 4
_REWRITE_BYTES_MIN: Final = 1 << 20
"""The file is written anew when it is both over 1 MiB and 4 times what it says."""
_READ_BYTES: Final = 1 << 20
_ERA: Final = b"\xff" * 32
_KEY_BYTES: Final = 12
_HASH: Final = Struct("<q")
_EARLIER, _LATELY = b"e", b"l"
"""In memory, one of these follows each hash. It says whether the blob was hashed in this era."""

_STATX_MNT_ID: Final = 0x1000
_STATX_MNT_ID_UNIQUE: Final = 0x4000
_STATX_BYTES: Final = 256
_STATX_MNT_ID_AT: Final = 0x90
_AT_FDCWD: Final = -100


def era_of(directory: Path) -> bytes:
    """32 bytes that change whenever the directory's file system is mounted.

    Before Linux 6.8 the kernel reuses the ids of mounts. There a disk that is mounted again without
    a reboot may keep its era, and only the scrub finds what has rotted meanwhile.
    """
    status = ctypes.create_string_buffer(_STATX_BYTES)
    path = os.fsencode(directory)
    wanted = _STATX_MNT_ID
    if not kernel.UNIQUE_MOUNT_IDS.is_hidden():
        wanted |= _STATX_MNT_ID_UNIQUE
    if libc.c.statx(_AT_FDCWD, path, 0, wanted, status) == 0:
        answered = int.from_bytes(status.raw[:4], sys.byteorder)
        if answered & wanted:
            boot = Path("/proc/sys/kernel/random/boot_id").read_bytes()
            mount = status.raw[_STATX_MNT_ID_AT : _STATX_MNT_ID_AT + 8]
            return blake3(boot + mount).digest()
    return os.urandom(32)


def stamp_of(status: os.stat_result) -> bytes:
    """The stamp of a file."""
    return STAMP.pack(status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)


def _hash_of(stamp: bytes) -> bytes:
    """Return what stands for a stamp in this process's memory."""
    return _HASH.pack(hash(stamp))


class Stamps:
    """The stamps of verified blobs, by the 32 bytes of their hash. Thread-safe.

    Args:
        is_gradual: read at most 2 MiB of the file at a time, for a process that must keep
            answering. A blob whose stamp is still unread is hashed again when it is used.
    """

    def __init__(self, path: Path, era: bytes | None = None, *, is_gradual: bool = False) -> None:
        self._is_gradual = is_gradual
        self.has_unread = False
        """Whether a gradual read has stopped early. ``refresh`` continues it."""
        self._path = path
        self._era = era or os.urandom(32)
        self._era_began = False
        """The file says so."""
        self._lock = threading.Lock()
        self._known = HashTable(_KEY_BYTES, _HASH.size + 1)
        self._is_loaded = False
        self._inode = self._offset = 0
        """How far the file was read."""
        self._age = _EARLIER
        """Of the records from there on."""
        self._held: list[tuple[bytes, bytes]] = []
        self._syncing: dict[int, list[tuple[bytes, bytes]]] = {}

    def is_known(self, key: bytes) -> bool:
        """Whether there is any stamp of this blob: without one it needs no look at its file."""
        return self._load().get(key[:_KEY_BYTES]) is not None

    def is_verified(self, key: bytes, stamp: bytes) -> bool:
        """Whether some process found these very bytes whole, whenever that was."""
        return (self._load().get(key[:_KEY_BYTES]) or b"")[:-1] == _hash_of(stamp)

    def is_verified_lately(self, key: bytes, stamp: bytes) -> bool:
        """Whether one did since the file system was mounted."""
        return self._load().get(key[:_KEY_BYTES]) == _hash_of(stamp) + _LATELY

    def was_hashed_lately(self, key: bytes) -> bool:
        """Whether the blob was hashed since then; says nothing of later changes."""
        return (self._load().get(key[:_KEY_BYTES]) or b"").endswith(_LATELY)

    def record(self, pairs: Iterable[tuple[bytes, bytes]], *, persist: bool = True) -> None:
        """Note stamps of blobs that this process has just hashed (or written).

        ``persist=False`` is for blobs that were not synced: their stamps end with this process,
        unless whoever syncs takes them with ``taking_held`` before and records them after it.
        """
        pairs = list(pairs)
        known = self._load()
        with self._lock:
            known.update((key[:_KEY_BYTES], _hash_of(stamp) + _LATELY) for key, stamp in pairs)
            if not persist:
                self._held += pairs
            elif pairs:
                self._append(b"".join(key + stamp for key, stamp in pairs))

    @contextmanager
    def taking_held(self) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yield the stamps of what was not synced so far, to a block that syncs it."""
        with self._lock:
            held, self._held = self._held, []
            self._syncing[id(held)] = held
        try:
            yield held
        finally:
            with self._lock:
                del self._syncing[id(held)]

    def held_keys(self) -> set[bytes]:
        """Return the blobs that this process has stored, and whose sync has not ended."""
        with self._lock:
            lists = [list(each) for each in (self._held, *self._syncing.values())]
        return {key for each in lists for key, _ in each}

    def forget(self, key: bytes) -> None:
        """The blob is gone or damaged."""
        known = self._load()
        with self._lock:
            known.discard(key[:_KEY_BYTES])

    def __len__(self) -> int:
        return len(self._load())

    def refresh(self) -> None:
        """Learn what other processes have hashed meanwhile."""
        self._load()
        with self._lock:
            self._read_on()

    def _load(self) -> HashTable:
        if not self._is_loaded:
            with self._lock:
                if not self._is_loaded:
                    size = self._read_on()
                    needed = len(self._known) * _RECORD.size
                    if size % _RECORD.size or size > max(
                        _REWRITE_BYTES_MIN, _REWRITE_FACTOR * needed
                    ):
                        self._rewrite()
                    self._is_loaded = True
        return self._known

    def _read_on(self) -> int:
        """Take in what the file has got since the last time; returns its size, or 0."""
        self.has_unread = False
        try:
            with self._path.open("rb") as file:
                status = os.fstat(file.fileno())
                if status.st_ino != self._inode:  # It was written anew.
                    self._inode, self._offset, self._age = status.st_ino, 0, _EARLIER
                start = file.seek(self._offset)
                while len(data := file.read(_READ_BYTES)) == _READ_BYTES:
                    self._take_in(data)
                    if self._is_gradual and self._offset - start > _READ_BYTES:
                        self.has_unread = True
                        return 0
        except OSError:
            return 0
        cut = len(data) % _RECORD.size
        self._take_in(data[: len(data) - cut])
        return self._offset + cut

    def _take_in(self, data: bytes) -> None:
        """Learn the whole records that follow those that were read so far."""
        start = data.find(_ERA + self._era) if self._age == _EARLIER else -1
        if start >= 0 and not start % _RECORD.size:
            self._take_records(data[:start])
            self._era_began, self._age = True, _LATELY
            data = data[start:]
        self._take_records(data)

    def _take_records(self, data: bytes) -> None:
        age, records = self._age, _RECORD.iter_unpack(data)
        self._known.update(
            (key[:_KEY_BYTES], _hash_of(stamp) + age) for key, stamp in records if key != _ERA
        )
        self._offset += len(data)

    def _rewrite(self) -> None:
        """Start the file anew; what another process appends meanwhile is lost, which is safe."""

        fresh = self._path.with_suffix(f".{os.getpid()}")
        try:
            with fresh.open("wb") as file:
                file.writelines(self._valid_records(_EARLIER))
                if self._era_began:
                    file.write(_ERA + self._era)
                file.writelines(self._valid_records(_LATELY))
            fresh.replace(self._path)
        except OSError:
            fresh.unlink(missing_ok=True)

    def _valid_records(self, age: bytes) -> Iterator[bytes]:
        """Yield the file's latest record of each blob that was hashed in this age."""
        yielded = HashTable(_KEY_BYTES, 0)
        with self._path.open("rb") as file:
            while len(record := file.read(_RECORD.size)) == _RECORD.size:
                key, stamp = record[:_KEY_BYTES], record[-STAMP.size :]
                if self._known.get(key) == _hash_of(stamp) + age and yielded.get(key) is None:
                    yielded.update([(key, b"")])
                    yield record

    def _append(self, data: bytes) -> None:
        try:
            file = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError:
            return
        if not self._era_began:
            data = _ERA + self._era + data
            self._era_began = True
        try:
            os.write(file, data)
        except OSError:
            pass  # A full disk must not fail a write that is complete: the blob is hashed again.
        finally:
            os.close(file)
