"""Store many files at once: hashed one by one, made durable together.

A blob of its own costs an fdatasync and a directory's fsync, 0.3 ms and more. A batch syncs the
file system once, renames everything into place, and syncs once more: 40,000 files a second.
Without ``sync`` the bytes are on disk after the next ``CAS.sync``, as with ``CAS.writer``.

With ``move`` the files themselves become blobs. They must not be needed any more and nobody may
write to them (a build step's upper directory after its container is gone). A file that changed
between its hash and its place is noticed and refused. With ``add_link`` a file becomes a blob and
keeps its name; the caller makes sure that nobody can write to it (``linking.py``).
"""

from __future__ import annotations

import errno
import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from types import TracebackType
from typing import Final, Self

import msgspec
from blake3 import blake3

from hostd.errors import BlobError
from hostd.fs.cas import CAS, hash_fd
from hostd.fs.durable import changed, storage_errors, sync_directory
from hostd.fs.saving.link_ahead import LinkAhead, blob_time_ns
from hostd.fs.saving.linking_program import has_spare_blocks, make_plain, prepare_link
from hostd.fs.stamps import stamp_of
from hostd.fs.writer import BLOB_MODE
from hostd.ids import Digest, digest
from hostd.linux import libc

SMALL_MAX: Final = 1 << 20
"""Up to this size a file is read whole, once, for its hash and its copy."""
FILES_MAX: Final = 8
"""Up to so many files are synced one by one: syncfs waits for whatever others wrote, too."""
DIRECTORIES_MAX: Final = FILES_MAX
"""The same for directories that got names."""
TRUSTED_S: Final = 30.0
"""No garbage collection deletes a blob that is younger than twice this time (``GRACE_MIN_S``)."""
_O_TMP: Final = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC


class _Pending(msgspec.Struct, gc=False):
    """A file that is hashed and waits for its place."""

    path: bytes
    facts: tuple[int, int, int]
    is_copy: bool
    is_link: bool = False
    needs_cleaning: bool = False
    """Of a link: it has more to lose than its mode and its time."""


class Batch:
    """Blobs that get their names together: ``with Batch(cas, move=…) as b: b.add(…); b.commit()``.

    Not for several threads at once.
    """

    def __init__(self, cas: CAS, *, move: bool, sync: bool = True) -> None:
        self._cas = cas
        self._move = move
        self._sync = sync
        self._pending: dict[Digest, _Pending] = {}
        self._reused: set[Digest] = set()
        self._folders: set[str] = set()
        """Those that have got names."""
        self._linked_bytes = 0
        self._syncing: Future[None] | None = None
        """The sync of the whole file system that many links have begun."""
        self._for_ahead: list[Digest] = []
        self._ahead: LinkAhead | None = None
        self._disk: ThreadPoolExecutor | None = None
        self._writes: list[Future[None]] = []
        self.bytes_seen = 0
        self.copied_bytes = 0
        """About so much disk space was taken for copies since the last ``commit``."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._ahead is not None:
            self._ahead.abandon()
        for pending in self._pending.values():
            if pending.is_copy:
                with suppress(FileNotFoundError):
                    os.unlink(pending.path)
        self._pending.clear()
        if self._disk is not None:
            self._disk.shutdown(wait=False)

    def add(
        self, fd: int, status: os.stat_result, path: bytes, *, has_xattrs: bool = True
    ) -> Digest:
        """The digest of an open regular file, which will be stored from ``path`` at ``commit``.

        Args:
            fd: open for reading; stays the caller's.
            status: of the descriptor, from before anything was read.
            path: where the file lies, for the rename.
            has_xattrs: False if the file is known to have no extended attributes.
        """
        size = status.st_size
        self.bytes_seen += size
        data = None
        if size <= SMALL_MAX:
            data = _read_exactly(fd, size, path)
            name = digest(blake3(data).hexdigest())
        else:
            name = digest(hash_fd(fd, status, may_shrink=not self._move))
        if self._has(name):
            return name
        if self._move:
            make_plain(fd, status, has_xattrs=has_xattrs)
            self._pending[name] = _Pending(path, _facts(status), is_copy=False)
            return name
        with storage_errors():
            if data is None:
                self._pending[name] = self._copied(name, fd, status, path)
            else:
                self._pending[name] = self._written(data)
        return name

    def add_bytes(self, data: bytes | memoryview) -> Digest:
        """Return the digest of content that nobody changes, and store it at ``commit``."""
        name = digest(blake3(data).hexdigest())
        if not self._has(name):
            with storage_errors():
                self._pending[name] = self._written(data)
        return name

    def add_copy(self, fd: int) -> tuple[Digest, int]:
        """Store what an open file holds now, while others may write to it; its digest and size."""
        name = digest(hash_fd(fd, os.fstat(fd), may_shrink=True))
        if name not in self._pending and self._has(name):
            return name, self._cas.size(name)
        with storage_errors(), self._unfinished(os.fstat(fd).st_blocks * 512) as (path, copy):
            copy_sparse(fd, copy, os.fstat(fd).st_size)
            status = os.fstat(copy)
            name = digest(hash_fd(copy, status))
            if self._has(name):
                os.unlink(path)
            else:
                self._pending[name] = _Pending(path, _facts(status), is_copy=True)
        return name, status.st_size

    def adopt_copy(self, name: Digest, path: bytes, status: os.stat_result) -> None:
        """Take over a copy that the pool has written to a scratch directory of the store."""
        if self._has(name):
            os.unlink(path)
            return
        self._pending[name] = _Pending(path, _facts(status), is_copy=True)
        self.copied_bytes += status.st_blocks * 512

    def _has(self, name: Digest) -> bool:
        """Return whether this batch or the store has the content. A stored blob is hashed once."""
        if name in self._pending:
            return True
        if not self._cas.can_reuse(name, sync=self._sync and name not in self._reused):
            return False
        self._reused.add(name)
        return True

    def sizes(self) -> dict[Digest, int]:
        """Return the blobs that the next ``commit`` adds to the store, with their sizes."""
        return {name: pending.facts[1] for name, pending in self._pending.items()}

    def savepoint(self) -> int:
        """Return a mark for ``roll_back``."""
        return len(self._pending)

    def roll_back(self, savepoint: int) -> None:
        """Drop the copies that were added since a mark."""
        while len(self._pending) > savepoint:
            _, pending = self._pending.popitem()
            assert pending.is_copy, pending.path
            os.unlink(pending.path)

    def write_back(self, fd: int, status: os.stat_result) -> None:
        """Begin to put a large file on disk, so that the disk works while the caller hashes it."""
        if status.st_size > SMALL_MAX and len(self._writes) < FILES_MAX and not self._syncing:
            self._in_background(partial(_sync_and_close, os.dup(fd)))

    def add_link(
        self, name: Digest, status: os.stat_result, path: bytes, *, has_xattrs: bool
    ) -> None:
        """Make a file the blob of this name at ``commit``, unless the store has that content.

        The file keeps its path, and loses its attributes. Nobody may write to it any more.

        Args:
            name: the hash of the file.
            status: from before it was hashed.
            path: on the store's mount.
        """
        if self._has(name):
            return
        self._linked_bytes += status.st_size
        needs_cleaning = (
            has_xattrs or has_spare_blocks(status) or bool(status.st_uid or status.st_gid)
        )
        self._pending[name] = _Pending(
            path, _facts(status), is_copy=False, is_link=True, needs_cleaning=needs_cleaning
        )
        if status.st_nlink == 1:  # The caller may yet read a file under another name.
            self._for_ahead.append(name)
        if len(self._pending) > FILES_MAX and not self._syncing:
            self._syncing = self._in_background(partial(self._sync_disks_of, ()))

    def link_ahead(self) -> None:
        """Let the files that ``add_link`` has got so far become blobs before ``commit``.

        Raises:
            StorageFullError: linked files would keep the disk's reserve.
        """
        if self._syncing is None:
            return
        self._cas.check_data_disk(0, so_far=self._linked_bytes)
        self._ahead = self._ahead or LinkAhead(self._syncing)
        files = ((name, self._pending[name]) for name in self._for_ahead)
        self._ahead.add(
            [
                (name, (each.path, self._target(name), *each.facts[:2], each.needs_cleaning))
                for name, each in files
            ]
        )
        self._for_ahead = []

    def _in_background(self, sync: Callable[[], None]) -> Future[None]:
        self._disk = self._disk or ThreadPoolExecutor(1, "hostd-write-back")
        self._writes.append(self._disk.submit(sync))
        return self._writes[-1]

    def commit(self) -> None:
        """Put every blob in its place; on disk when this returns (with ``sync``).

        Raises:
            StorageFullError: no space is left, or linked files would keep the disk's reserve.
            ConflictError: a file changed after it was hashed.
        """
        self.copied_bytes = 0
        if not self._pending:
            return
        with storage_errors():
            stamps = self._take_linked()
            if self._move and not self._can_move():
                self._copy_all()
            if self._linked_bytes:
                self._prepare_links()
            if self._sync:
                self._sync_bytes()
            stamps += [self._place(name) for name in list(self._pending)]
            if self._sync:
                self._sync_names(self._folders)
        self._cas.record(stamps, persist=self._sync)

    def _take_linked(self) -> list[tuple[bytes, bytes]]:
        """Wait for the files that were linked ahead, and return their stamps."""
        if self._ahead is None:
            return []
        stamps = self._ahead.finish()
        if time.monotonic() - self._ahead.begun_s > TRUSTED_S:
            # Nothing names these blobs yet. Asking for one protects it, or shows that it is gone.
            self._cas.record(((_key(name), each) for name, each in stamps.items()), persist=False)
            stamps = {name: each for name, each in stamps.items() if self._cas.is_verified(name)}
        linked = [self._pending.pop(name) for name in stamps]
        self._cas.count_written(len(linked), sum(each.facts[1] for each in linked))
        self._folders.update(map(self._cas.disks.home.folder, stamps))
        return [(_key(name), stamp) for name, stamp in stamps.items()]

    def _prepare_links(self) -> None:
        """Give the files that will be linked the attributes of blobs, while the disk writes."""
        self._cas.check_data_disk(0, so_far=self._linked_bytes)
        now_ns = blob_time_ns()
        for pending in self._pending.values():
            if pending.is_link:
                inode, size, _ = pending.facts
                prepare_link(pending.path, now_ns, needs_cleaning=pending.needs_cleaning)
                pending.facts = inode, size, now_ns
        for write in self._writes:
            write.result()  # The kernel reports a failed write only once.

    def _target(self, name: Digest) -> str:
        return f"{self._cas.disks.home.folder(name)}/{name[9:]}"

    def _link(self, name: Digest, source: bytes) -> os.stat_result:
        """As ``CAS.adopt``, but the file keeps its name."""
        target = self._target(name)
        try:
            os.link(source, target, follow_symlinks=False)
        except FileExistsError:  # It has no valid stamp, or it has just come.
            if not os.path.samefile(source, target):
                os.link(source, temporary := self._cas.scratch_name(), follow_symlinks=False)
                return self._cas.adopt(name, temporary)
        status = os.stat(target)
        self._cas.count_written(1, status.st_size)
        return status

    def _place(self, name: Digest) -> tuple[bytes, bytes]:
        pending = self._pending[name]
        status = (self._link if pending.is_link else self._cas.adopt)(name, pending.path)
        del self._pending[name]
        if status.st_ino != pending.facts[0] and status.st_mode == stat.S_IFREG | BLOB_MODE:
            status = self._of_other_writer(name, pending.path)
        elif _facts(status) != pending.facts:
            self._cas.quarantine(name)
            raise changed(pending.path)
        self._folders.add(self._cas.disks.around(pending.path).folder(name))
        return _key(name), stamp_of(status)

    def _of_other_writer(self, name: Digest, source: bytes) -> os.stat_result:
        """Check the file that has just taken the place of ours, and return its status.

        The tasks of a sweep store equal files at the same moment, and each counts on its blob.
        """
        try:
            fd = self._cas.open(name)
        except BlobError:
            raise changed(source) from None
        try:
            if self._sync:
                os.fdatasync(fd)
            return os.fstat(fd)
        finally:
            os.close(fd)

    def _sync_disks_of(self, paths: Iterable[str | bytes]) -> None:
        self._cas.sync_for(set(map(self._cas.disks.around, paths)))

    def _sync_bytes(self) -> None:
        if len(self._pending) > FILES_MAX:
            self._sync_disks_of(each.path for each in self._pending.values())
            return
        for pending in self._pending.values():
            fd = os.open(pending.path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
            try:
                os.fdatasync(fd)
            finally:
                os.close(fd)

    def _sync_names(self, directories: set[str]) -> None:
        if len(directories) > DIRECTORIES_MAX:
            self._sync_disks_of(directories)
            return
        for directory in directories:
            sync_directory(directory)

    def _can_move(self) -> bool:
        """Try the first file: the same device may still be another mount (rename(2), EXDEV)."""
        first = next(iter(self._pending.values()))
        target = os.fsencode(self._cas.scratch_name())
        try:
            os.rename(first.path, target)
        except OSError as error:
            if error.errno == errno.EXDEV:
                return False
            raise
        first.path, first.is_copy = target, True
        return True

    def _copy_all(self) -> None:
        for name, pending in self._pending.items():
            fd = os.open(pending.path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
            try:
                self._pending[name] = self._copied(name, fd, os.fstat(fd), pending.path)
            finally:
                os.close(fd)

    def _copied(self, name: Digest, fd: int, status: os.stat_result, source: bytes) -> _Pending:
        """A copy of an open file, hashed from the copy."""
        with self._unfinished(status.st_blocks * 512) as (path, copy):
            copy_sparse(fd, copy, status.st_size)
            if digest(hash_fd(copy, os.fstat(copy))) != name:
                raise changed(source)
            return _Pending(path, _facts(os.fstat(copy)), is_copy=True)

    def _written(self, data: bytes | memoryview) -> _Pending:
        with self._unfinished(len(data)) as (path, copy):
            done = os.write(copy, data)
            while done < len(data):
                done += os.write(copy, data[done:])
            return _Pending(path, _facts(os.fstat(copy)), is_copy=True)

    @contextmanager
    def _unfinished(self, size: int) -> Iterator[tuple[bytes, int]]:
        """A new file, open for writing; it is removed if the block fails."""
        self._cas.check_room(size)
        path = os.fsencode(self._cas.directory_for(size).scratch.name())
        fd = os.open(path, _O_TMP, BLOB_MODE)
        try:
            yield path, fd
            self.copied_bytes += size
        except BaseException:
            os.unlink(path)
            raise
        finally:
            os.close(fd)


def copy_sparse(source: int, target: int, size: int) -> None:
    """Copy a file of this size; holes stay holes, and extents are shared where that is possible."""
    os.ftruncate(target, size)
    position = 0
    while position < size:
        try:
            start = os.lseek(source, position, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:
                return
            raise
        position = os.lseek(source, start, os.SEEK_HOLE)
        _copy_range(source, target, start, min(position, size))


def _copy_range(source: int, target: int, start: int, end: int) -> None:
    while start < end:
        try:
            done = libc.copy_file_range(source, target, offset=start, count=end - start)
        except OSError as error:
            if error.errno not in (errno.EXDEV, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS):
                raise
            done = os.pwrite(target, os.pread(source, min(SMALL_MAX, end - start), start), start)
        if not done:
            return  # The file became shorter; its hash will tell.
        start += done


def _sync_and_close(fd: int) -> None:
    try:
        os.fdatasync(fd)
    finally:
        os.close(fd)


def _key(name: Digest) -> bytes:
    return bytes.fromhex(name[7:])


def _facts(status: os.stat_result) -> tuple[int, int, int]:
    return status.st_ino, status.st_size, status.st_mtime_ns


def _read_exactly(fd: int, size: int, path: bytes) -> bytes:
    data = os.read(fd, size + 1)
    if len(data) == size:
        return data
    pieces = [data]
    while piece := os.read(fd, SMALL_MAX):
        pieces.append(piece)
    data = b"".join(pieces)
    if len(data) != size:
        raise changed(path)
    return data
