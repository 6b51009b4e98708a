"""Stores the files of an ended container without copying: each is hashed and linked where it lies.

    <layer>/upper    keeps all of its names, so a save that fails or is killed can be repeated
    <layer>/linked   the attributes that linked files had, by inode number; a run of
                     MessagePack maps, each after its length

Nothing may write to a file that has become a blob. So the overlay is made read-only first, which
also stops a process that was handed a descriptor from inside the container. A file that somebody
still has mapped for writing is copied. All files are copied if the overlay cannot be made
read-only, or if the layer lies on another mount than the store.

A blob has the store's owner, mode and time, and no extended attributes. The file's own are noted
before they are taken away, and a later reading gets them from the note.

Making a durable overlay read-only syncs its whole file system, and so waits for the writes of all
other programs. A few small files are therefore copied instead.
"""

from __future__ import annotations

import contextlib
import os
import stat
import struct
from collections.abc import Callable, Collection, Iterator
from functools import cached_property
from pathlib import Path
from typing import Final

import msgspec
from blake3 import blake3

from hostd.errors import StorageFullError
from hostd.fs import mounting
from hostd.fs.batch import FILES_MAX, SMALL_MAX, Batch, copy_sparse
from hostd.fs.cas import CAS, SMALL_BYTES, hash_fd
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES, ChunkList, ChunkStore
from hostd.fs.durable import storage_errors, sync_directory
from hostd.fs.saving.small_files import has_writer
from hostd.fs.stamps import stamp_of
from hostd.fs.tree import Node
from hostd.fs.versions.pieces import grown_file, stored_file
from hostd.fs.versions.rewritten import rewritten_file
from hostd.fs.writer import hole_at
from hostd.ids import Digest, digest, hex_of
from hostd.log import get_logger

log = get_logger(__name__)

NOTE: Final = "linked"
LINKS_MAX: Final = 1_000
"""A file with more names is copied, since file systems limit their number (ext4 to 65,000)."""
NOTED_AT_ONCE: Final = 1_000
"""So many files are noted together, and then linked while the reading goes on."""
STAMPS_AT_ONCE: Final = 64
"""While a layer is deleted, at most so many of its blobs lack a valid stamp."""
COPIED_BYTES_MAX: Final = 64 << 20
"""Up to this size in all, copying the files of a durable overlay costs less than sealing it."""
NAME_BYTES_MAX: Final = 255
_LENGTH: Final = struct.Struct("<Q")


class _Original(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file as its container left it."""

    digest: Digest
    mode: int
    uid: int
    gid: int
    mtime_ns: int
    xattrs: dict[bytes, bytes]


class Linker:
    """Stores the files of one overlay's writable layer. Blocking; not for several threads."""

    def __init__(self, root: Path | None, upper: Path, cas: CAS) -> None:
        """``root`` is the mount point of the overlay, or None if no overlay exists any more."""
        self._root, self._upper, self._cas = root, upper, cas
        self._top = os.fsencode(upper)
        self._unnoted: dict[int, _Original] = {}
        self._can_append = False
        """The note is known to end with a whole part."""
        self._has_ended = False
        self._can_link: bool | None = None
        self._hard_links: dict[int, Node] = {}
        """The nodes of this reading's files that have several names."""
        self._is_durable = False
        self._copied_sizes: list[int] = []
        self._checked_bytes = 0

    @cached_property
    def _originals(self) -> dict[int, _Original]:
        return _read_note(self._upper)

    def finish(self) -> None:
        """Link files from now on, because the container has ended."""
        self._has_ended = True
        self._is_durable = not mounting.is_volatile(self._upper.with_name("work"))

    @contextlib.contextmanager
    def reading(self) -> Iterator[Batch]:
        """Give the batch for one reading of the layer, and commit it at the end of the block.

        Raises:
            StorageFullError: no space is left, or the disk is filled into its reserve.
        """
        self._hard_links, self._can_link = {}, None
        self._copied_sizes = []
        self._checked_bytes = 0
        with Batch(self._cas, move=False) as batch:
            yield batch
            self._write_note()
            batch.commit()

    def stored(
        self,
        node: Node,
        fd: int,
        path: bytes,
        batch: Batch,
        *,
        before: Node | None,
        has_xattrs: bool,
    ) -> Node:
        """Return a node with the content of a file of over 1 KiB, like ``pieces.stored_file``.

        Args:
            node: the file's present attributes.
            fd: the file in the writable layer itself, open for reading.
            path: its absolute path within that layer.
            has_xattrs: it has extended attributes, also such that the node leaves out.
        """
        place = self._top + path
        may_link = self._has_ended and len(place) < mounting.PATH_BYTES_MAX
        may_link = may_link and not self._is_cheaper_to_copy(fd)
        is_quiet = may_link and self._is_sealed(place) and not has_writer(fd)
        status = os.fstat(fd)
        if (same := self._hard_links.get(status.st_ino)) is not None:
            return same
        if (was := self._originals.get(status.st_ino)) is not None:
            node = node.replace(
                mode=was.mode, uid=was.uid, gid=was.gid, mtime_ns=was.mtime_ns, xattrs=was.xattrs
            )
        if not is_quiet or status.st_nlink > LINKS_MAX:
            node = stored_file(node, fd, batch, self._cas, before)
        elif (grown := self._grown(node, fd, before)) is not None:
            node = grown
        else:
            if self._checked_bytes <= SMALL_BYTES:  # Beyond that, all files get the same answer.
                self._cas.check_data_disk(0, so_far=self._checked_bytes + status.st_size)
                self._checked_bytes += status.st_size
            batch.write_back(fd, status)
            # A file in pieces is linked too, so that this host's next mount need not join them.
            node = self._rewritten(node, fd, batch, before) or node.replace(
                digest=self._hashed(fd, status), size=status.st_size
            )
            self.link(node, status, path, batch, has_xattrs=has_xattrs)
        if self._has_ended and status.st_nlink > 1:
            self._hard_links[status.st_ino] = node
        return node

    def can_link_in(self, directory: bytes, name: bytes) -> bool:
        """Return whether a directory's files are to be linked, and try that with one of them."""
        prefix = self._top + directory + b"/"
        is_short = len(prefix) + NAME_BYTES_MAX < mounting.PATH_BYTES_MAX
        return self._has_ended and is_short and self._is_sealed(prefix + name)

    def has_noted(self, inode: int) -> bool:
        """Return whether a file may have lost its attributes, so that it needs ``stored``."""
        return inode in self._originals

    def link(
        self, node: Node, status: os.stat_result, path: bytes, batch: Batch, *, has_xattrs: bool
    ) -> None:
        """Make a hashed file of the sealed layer a blob, and note the attributes that it loses."""
        assert node.digest is not None, path
        batch.add_link(node.digest, status, self._top + path, has_xattrs=has_xattrs)
        original = _Original(node.digest, node.mode, node.uid, node.gid, node.mtime_ns, node.xattrs)
        if original != self._originals.get(status.st_ino):
            self._unnoted[status.st_ino] = original
        self._originals[status.st_ino] = original
        if len(self._unnoted) >= NOTED_AT_ONCE:
            self._write_note()
            batch.link_ahead()

    def _grown(self, node: Node, fd: int, before: Node | None) -> Node | None:
        """Store only the new end of a file that has grown, if there is room for that copy."""
        try:
            return grown_file(node, fd, self._cas, before)
        except StorageFullError:
            return None

    def _rewritten(self, node: Node, fd: int, batch: Batch, before: Node | None) -> Node | None:
        """Store the changed pieces of a file, if there is room for those copies."""
        savepoint = batch.savepoint()
        try:
            return rewritten_file(node, fd, batch, self._cas, before)
        except StorageFullError:
            batch.roll_back(savepoint)
            return None

    def _is_cheaper_to_copy(self, fd: int) -> bool:
        if not self._is_durable or self._root is None or self._can_link is not None:
            return False
        sizes = self._copied_sizes
        sizes.append(os.fstat(fd).st_size)
        is_little = len(sizes) <= FILES_MAX and sum(sizes) <= COPIED_BYTES_MAX
        return is_little and self._cas.room(self._cas.disks.home) > 2 * sum(sizes)

    def _is_sealed(self, place: bytes) -> bool:
        """Return whether files can be linked. The first call makes the overlay read-only."""
        if self._can_link is None:
            try:
                os.link(place, trial := self._cas.scratch_name(), follow_symlinks=False)
                os.unlink(trial)
                if self._root is not None:
                    mounting.seal_overlay(self._root)
                self._can_link = True
            except OSError as error:
                log.info("a layer is saved by copying", layer=str(self._upper), why=error.strerror)
                self._can_link = False
        return self._can_link

    def _hashed(self, fd: int, status: os.stat_result) -> Digest:
        """Hash a file; the chunks of a big one are hashed in the same pass, for its manifest."""
        # No file is mapped: on a full disk, shedding may truncate it at any time.
        if status.st_size <= SMALL_MAX:
            return digest(blake3(os.pread(fd, status.st_size, 0)).hexdigest())
        if status.st_size < BIG_BLOB_MIN:
            return digest(hash_fd(fd, status, may_shrink=True))
        whole, chunks, size = blake3(max_threads=blake3.AUTO), [], 0
        buffer = memoryview(bytearray(CHUNK_BYTES))
        while size % CHUNK_BYTES == 0 and (
            chunk := hole_at(fd, status, size, CHUNK_BYTES)
            or buffer[: os.preadv(fd, [buffer], size)]
        ):
            size += len(chunk)
            whole.update(chunk)
            chunks.append(blake3(chunk, max_threads=blake3.AUTO).digest())
        name = digest(whole.hexdigest())
        ChunkStore(self._cas).keep(name, ChunkList(size, b"".join(chunks)))
        return name

    def _write_note(self) -> None:
        if not self._unnoted:
            return
        note, fresh = self._upper.with_name(NOTE), self._upper.with_name(f"{NOTE}.new")
        can_append, self._can_append = self._can_append, False
        part = msgspec.msgpack.encode(self._unnoted if can_append else self._originals)
        with storage_errors():
            with note.open("ab") if can_append else fresh.open("wb") as file:
                file.write(_LENGTH.pack(len(part)) + part)
                if self._is_durable:  # After a power cut, only the note has the files' attributes.
                    file.flush()
                    os.fdatasync(file.fileno())
            if not can_append:
                fresh.replace(note)
                if self._is_durable:
                    sync_directory(str(note.parent))
        self._unnoted, self._can_append = {}, True


def _read_note(upper: Path) -> dict[int, _Original]:
    """Return the whole parts of a note. A full disk, a kill or a power cut may tear the last."""
    originals: dict[int, _Original] = {}
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, msgspec.DecodeError):
        rest = memoryview(upper.with_name(NOTE).read_bytes())
        while len(rest) > _LENGTH.size:
            end = _LENGTH.size + _LENGTH.unpack_from(rest)[0]
            originals |= msgspec.msgpack.decode(rest[_LENGTH.size : end], type=dict[int, _Original])
            rest = rest[end:]
    return originals


def linked_inodes(upper: Path) -> Collection[int]:
    """Return the inodes of a layer's files whose content is in the store, or on its way there."""
    return _read_note(upper).keys()


def _noted_files(upper: Path) -> Iterator[tuple[str, int, _Original]]:
    """Yield path, inode and original of each name of a noted file, wherever in the layer it is."""
    originals = _read_note(upper)
    waiting = [str(upper)] if originals else []
    while waiting:
        entries: list[os.DirEntry[str]] = []
        with contextlib.suppress(OSError), os.scandir(waiting.pop()) as found:
            entries = list(found)
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                waiting.append(entry.path)
            elif entry.is_file(follow_symlinks=False) and entry.inode() in originals:
                yield entry.path, entry.inode(), originals[entry.inode()]


def unlink_blobs(upper: Path, cas: CAS, is_cancelled: Callable[[], bool] = lambda: False) -> None:
    """Remove a layer's names of blobs, before the rest of it is deleted.

    Removing a name changes the file's ctime and with it the blob's stamp. The stamp is renewed
    here, so that the blob need not be hashed again.
    """
    stamps: dict[Digest, bytes] = {}

    def record() -> None:
        cas.record([(bytes.fromhex(hex_of(name)), stamp) for name, stamp in stamps.items()])
        stamps.clear()

    for path, inode, was in _noted_files(upper):
        if is_cancelled():
            break
        name = was.digest
        is_whole = name in stamps or (
            cas.is_verified(name, is_wanted=False) and not cas.unhashed([name])
        )
        with contextlib.suppress(OSError):  # The blob is gone, or the path is too long.
            os.unlink(path)
            if is_whole and (status := os.stat(cas.disks.home.file(name))).st_ino == inode:
                stamps[name] = stamp_of(status)
        if len(stamps) >= STAMPS_AT_ONCE:
            record()
    record()


def separate(upper: Path, cas: CAS) -> None:
    """Give the linked files of a layer that is kept inodes of their own, and their attributes.

    Whoever gets the layer may write to it. A file for whose copy there is no room stays a
    read-only name of its blob, until the garbage collection has removed the blob.
    """
    copies: dict[int, str] = {}
    for path, inode, was in _noted_files(upper):
        temporary = str(upper.with_name(f"{NOTE}.copy"))
        try:
            if inode in copies:
                os.link(copies[inode], temporary)
            elif _is_blob(cas, was.digest, inode):
                _copy(cas, path, temporary)
                _restore(temporary, was)
            else:
                _restore(path, was)
                continue
            os.rename(temporary, path)
            copies[inode] = path
        except (StorageFullError, OSError) as error:
            log.warning("an unsaved file stays linked to the store", path=path, why=str(error))
            with contextlib.suppress(FileNotFoundError):
                os.unlink(temporary)


def _is_blob(cas: CAS, name: Digest, inode: int) -> bool:
    try:
        return os.stat(cas.disks.home.file(name)).st_ino == inode
    except FileNotFoundError:
        return False


def _copy(cas: CAS, source: str, target: str) -> None:
    with open(source, "rb") as old:
        status = os.fstat(old.fileno())
        cas.check_data_disk(status.st_blocks * 512)
        with open(target, "wb") as new:
            copy_sparse(old.fileno(), new.fileno(), status.st_size)


def _restore(path: str, was: _Original) -> None:
    os.chown(path, was.uid, was.gid)
    os.chmod(path, stat.S_IMODE(was.mode))
    for name, value in was.xattrs.items():
        os.setxattr(path, name, value)
    os.utime(path, ns=(was.mtime_ns, was.mtime_ns))
