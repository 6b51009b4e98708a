"""Stores files that programs may be writing, and notices when a copy is torn.

A copy is *quiet* if the file did not change while it was read, or was only appended to. A copy that
is not quiet never replaces an earlier one. An SQLite database and its journal are read as one unit,
because copies of them from different moments make a corrupt database.
"""

from __future__ import annotations

import errno
import os
import stat
import time
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, NamedTuple

from blake3 import blake3

from hostd.errors import StorageFullError
from hostd.fs.batch import SMALL_MAX, Batch
from hostd.fs.cas import CAS, PIECE_BYTES
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.saving.batch_room import BatchRoom
from hostd.fs.saving.linking import NAME_BYTES_MAX, Linker
from hostd.fs.saving.overlay import METACOPY, LowerLayers, Origin
from hostd.fs.saving.small_files import JOURNALS, O_FILE, SQLITE_HEADER, has_writer
from hostd.fs.saving.source_sync import SourceSync
from hostd.fs.saving.stat_cache import SETTLED_NS, UNKNOWN, stamp_of
from hostd.fs.saving.updates import GONE
from hostd.fs.tree import Node, Tree, whiteout
from hostd.fs.versions.compare import content_digest
from hostd.fs.versions.pieces import pieces_of
from hostd.fs.writer import hole_at
from hostd.ids import Digest, hex_of

REWRITE_NS: Final = 2_000_000_000
"""An open file that has shrunk and was written so shortly ago is taken to be half rewritten."""
TRIES: Final = 10
RETRYING_S: Final = 0.5
"""One reading spends at most so long on further tries to get quiet copies."""
O_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
REPLACED: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO, errno.EWOULDBLOCK)
"""Opening a name fails so if it has just become something else, or a program has a lease on it."""
_KEPT: Final = ("user.", "trusted.", "security.", "system.posix_acl_")
_OVERLAY: Final = ("trusted.overlay.", "user.overlay.")
_SELINUX: Final = "security.selinux"
"""SELinux labels every file by the policy of its host."""


class Found(NamedTuple):
    """What a reading has found under a name that is no directory."""

    node: Node | None
    """None: the saved copy stays."""
    stamp: int
    is_open: bool = False
    """Somebody may write to the file through a mapping or another name, without an event here."""
    is_quiet: bool = True


@dataclass
class OpenDirectory:
    """A directory whose files are being read, and what was saved of it."""

    fd: int
    path: bytes
    origin: Origin
    stamps: Mapping[bytes, int]
    saved_tree: Tree
    saved_path: bytes
    """This path differs from ``path`` if the directory has been renamed."""

    @cached_property
    def saved(self) -> Mapping[bytes, Node]:
        """The saved entries by name."""
        node = self.saved_tree.lookup(self.saved_path)
        return {} if node is None else node.children


class _IsDatabase(Exception):
    """The file must be read together with its journal."""


class _LeftOut(Exception):
    """The file is known not to fit."""


@dataclass(kw_only=True)
class FileReader:
    """Reads the files of one reading into its batch."""

    cas: CAS
    batch: Batch
    room: BatchRoom
    source_sync: SourceSync
    linker: Linker
    lower: LowerLayers
    now_ns: int
    is_last: bool
    """No program runs any more, so every file is taken as it is."""
    is_background: bool
    """Nobody has asked for this reading, so it may pass over a half-rewritten file."""
    is_dry: bool
    """Only the sizes of files are wanted."""
    is_plain: bool
    """Extended attributes, devices, pipes and sockets are left out."""
    unconfirmed: Mapping[int, Found]
    """What the reading before has stored, by stamp, if that reading was not saved."""
    on_opened: Callable[[bytes], None]
    allows_partial: bool = False
    """A file that does not fit is left out, and fails no reading."""
    waits_for_leases: bool = False
    is_cancelled: Callable[[], bool] = lambda: False

    def __post_init__(self) -> None:
        self.stored: dict[int, Found] = {}
        """What this reading has stored, by stamp."""
        self.hard_links: set[int] = set()
        """The stamps of the files with several names that were read. All names get one node."""
        self._retrying_s = 0.0
        self._storing = b"", 0
        """The path and size of the file that is being stored."""

    def read(self, directory: OpenDirectory, name: bytes) -> dict[bytes, Found]:
        """Read a regular file, and return it together with any that belong to it."""
        self.before_file()
        savepoint, stored = self.batch.savepoint(), len(self.stored)
        try:
            return self._with_its_unit(directory, name)
        except _LeftOut:
            self._roll_back(savepoint, stored)
        except StorageFullError:
            self._roll_back(savepoint, stored)
            if self.room.offload():
                return self.read(directory, name)
            if not self.allows_partial:
                raise
            self.room.note_refused(*self._storing)
        return {name: Found(None, UNKNOWN, is_open=True)}

    def before_file(self) -> None:
        """End a reading that was cancelled, and keep its batch within bounds."""
        if self.is_cancelled():
            raise InterruptedError(errno.EINTR, "the save was cancelled")
        self.room.before_file()

    def _roll_back(self, savepoint: int, stored: int) -> None:
        self.batch.roll_back(savepoint)
        while len(self.stored) > stored:
            self.stored.popitem()

    def _with_its_unit(self, directory: OpenDirectory, name: bytes) -> dict[bytes, Found]:
        if self.is_last or self.is_dry:
            return {name: self._file(directory, name, is_in_unit=True)}
        try:
            return self._quietly(directory, [name], is_unit=False)
        except _IsDatabase:
            database = name.rpartition(b"-")[0] if name.endswith(JOURNALS) else name
            journals = (database + suffix for suffix in JOURNALS)
            unit = [database, *(each for each in journals if _may_be_file(directory.fd, each))]
            return self._quietly(directory, unit, is_unit=True)

    def special(self, directory: OpenDirectory, name: bytes, status: os.stat_result) -> Found:
        """Read a link, whiteout, device, pipe or socket."""
        stamp, is_link = self.settled_stamp(status), stat.S_ISLNK(status.st_mode)
        if is_whiteout(status) or (self.is_plain and not is_link):
            return Found(whiteout(), stamp)
        try:
            return Found(special_node(directory.fd, name, status, self.xattrs), stamp)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EINVAL):
                raise
            return Found(None, UNKNOWN, is_open=True)

    def note_changed(self, directory_fd: int) -> None:
        """Have a directory synced, whose entries are about to be saved."""
        self.source_sync.add(directory_fd)

    def settled_stamp(self, status: os.stat_result) -> int:
        """Return a file's stamp, if any further change is sure to alter it."""
        return stamp_of(status) if status.st_ctime_ns < self.now_ns - SETTLED_NS else UNKNOWN

    def xattrs(self, file: int | bytes, names: list[str]) -> dict[bytes, bytes]:
        """Return the extended attributes that are saved."""
        if self.is_plain or not names:
            return {}
        return kept_xattrs(file, names)

    def _quietly(
        self, directory: OpenDirectory, names: Sequence[bytes], *, is_unit: bool
    ) -> dict[bytes, Found]:
        """Read files until none of them has changed meanwhile, or keep their earlier copies."""
        savepoint, stored = self.batch.savepoint(), len(self.stored)
        for tries_left in reversed(range(TRIES)):
            started_s = time.monotonic()
            stamps = _stamps(directory.fd, names) if is_unit else None
            found = {name: self._file(directory, name, is_in_unit=is_unit) for name in names}
            if all(each.is_quiet for each in found.values()) and (
                not is_unit or stamps == _stamps(directory.fd, names)
            ):
                return found
            self._retrying_s += time.monotonic() - started_s
            gives_up = not tries_left or self._retrying_s > RETRYING_S
            if gives_up and not is_unit and self._earlier(directory, names[0]) is None:
                return found  # A torn copy, marked as such, is worth more than none.
            self._roll_back(savepoint, stored)
            if gives_up:
                break
        return {name: Found(None, UNKNOWN, True, is_quiet=name != names[0]) for name in names}

    def _earlier(self, directory: OpenDirectory, name: bytes) -> Node | None:
        """Return the copy of a file that was saved last, or with which its container began."""
        node = directory.saved.get(name) or self.lower.node(directory.origin.child(name))
        return node if node is not None and stat.S_ISREG(node.mode) else None

    def _file(self, directory: OpenDirectory, name: bytes, *, is_in_unit: bool) -> Found:
        if not is_in_unit and _is_journal(directory.fd, name):
            raise _IsDatabase
        try:
            fd = self._open(directory.fd, name)
        except OSError as error:
            if error.errno not in REPLACED:
                raise
            return Found(GONE if error.errno == errno.ENOENT else None, UNKNOWN, is_open=True)
        try:
            self.on_opened(directory.path + b"/" + name)
            return self._opened(directory, name, fd, is_in_unit=is_in_unit)
        finally:
            os.close(fd)

    def _open(self, parent: int, name: bytes) -> int:
        try:
            return os.open(name, O_FILE, dir_fd=parent)
        except BlockingIOError:
            pinned = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)
            try:
                if not (self.waits_for_leases and stat.S_ISREG(os.fstat(pinned).st_mode)):
                    raise
                return os.open(
                    f"/proc/self/fd/{pinned}", os.O_RDONLY
                )  # The kernel bounds the wait.
            finally:
                os.close(pinned)

    def _opened(self, directory: OpenDirectory, name: bytes, fd: int, *, is_in_unit: bool) -> Found:
        status = os.fstat(fd)
        if not stat.S_ISREG(status.st_mode):
            return Found(None, UNKNOWN, is_open=True)
        stamp, is_open = stamp_of(status), not self.is_last and has_writer(fd)
        # An open file has the inverse stamp, so it is read once more after it is closed.
        known = directory.stamps.get(name, UNKNOWN)
        is_moved_link = status.st_nlink > 1 and directory.saved_path != directory.path
        is_unchanged = known == stamp or (is_open and known == ~stamp)
        if is_unchanged and stamp not in self.hard_links and not is_moved_link:
            return Found(None, known, is_open or status.st_nlink > 1)
        if not is_in_unit and os.pread(fd, len(SQLITE_HEADER), 0) == SQLITE_HEADER:
            raise _IsDatabase
        if status.st_nlink > 1:
            self.hard_links.add(stamp)
        found = self.stored.get(stamp) or self._stored_before(stamp)
        if found is None and is_open and not is_in_unit and self._shrinks(directory, name, status):
            return Found(None, UNKNOWN, is_open, is_quiet=False)
        found = found or self._copy(directory, name, fd, status, is_open=is_open)
        is_reusable = found.stamp == stamp and status.st_size > INLINE_MAX and not self.is_last
        if is_reusable or (status.st_nlink > 1 and found.is_quiet):
            self.stored[stamp] = found
        return found._replace(is_open=True) if status.st_nlink > 1 else found

    def _stored_before(self, stamp: int) -> Found | None:
        found = self.unconfirmed.get(stamp)
        if found is None or found.node is None or found.stamp != stamp:
            return None
        return found if has_content(self.cas, found.node) else None

    def _shrinks(self, directory: OpenDirectory, name: bytes, status: os.stat_result) -> bool:
        """Return whether a file seems half rewritten. Its last whole content is worth more."""
        if not self.is_background or status.st_ctime_ns < self.now_ns - REWRITE_NS:
            return False
        saved = directory.saved.get(name)
        return saved is not None and saved.digest is not None and status.st_size < saved.size

    def _copy(
        self,
        directory: OpenDirectory,
        name: bytes,
        fd: int,
        status: os.stat_result,
        *,
        is_open: bool,
    ) -> Found:
        """Store a file, and check afterwards whether the copy is quiet."""
        stamp, xattrs = self.settled_stamp(status), os.listxattr(fd)
        node = node_of(status, xattrs=self.xattrs(fd, xattrs))
        if METACOPY in xattrs:
            data = self.lower.content(directory.origin.of_entry(name, fd, xattrs), status.st_size)
            node = node.replace(
                digest=data.digest, inline=data.inline, size=data.size, pieces=data.pieces
            )
            return Found(None, UNKNOWN, is_open) if is_open else Found(node, stamp)
        if self.is_dry:
            return Found(node.replace(size=status.st_size), UNKNOWN, is_open)
        if is_open and stamp != UNKNOWN and status.st_size > SMALL_MAX:
            os.fdatasync(fd)  # Only a write to a clean page of a mapping changes the file's times.
            stamp = ~stamp
        elif is_open:
            stamp = UNKNOWN
        node = self._with_content(node, directory, name, fd, status, has_xattrs=bool(xattrs))
        found = self._checked(directory, name, fd, status, Found(node, stamp, is_open))
        if found.is_quiet:
            self.source_sync.add(fd)
        return found

    def _checked(
        self, directory: OpenDirectory, name: bytes, fd: int, status: os.stat_result, copy: Found
    ) -> Found:
        """Return a copy with whether it is quiet. ``status`` is from before it was made."""
        node, stamp, is_open, _ = copy
        assert node is not None, name
        if self.is_last:
            return Found(node, stamp)
        if stamp_of(os.fstat(fd)) == stamp_of(status):
            return Found(node, stamp, is_open, not is_open or begins_with(fd, node))
        earlier = self._earlier(directory, name)
        has_grown = earlier is None or (earlier.size <= node.size and begins_with(fd, earlier))
        return Found(node, UNKNOWN, True, is_quiet=has_grown and begins_with(fd, node))

    def _with_content(
        self,
        node: Node,
        directory: OpenDirectory,
        name: bytes,
        fd: int,
        status: os.stat_result,
        *,
        has_xattrs: bool,
    ) -> Node:
        if status.st_size > INLINE_MAX:
            # A file in pieces can lie only in a patch, and hard links only in an index.
            before = self._earlier(directory, name) if status.st_nlink == 1 else None
            path = directory.path + b"/" + name
            self._storing = path, status.st_size
            if not self.room.admits(path, status.st_size):
                raise _LeftOut
            stored = self.linker.stored(
                node, fd, path, self.batch, before=before, has_xattrs=has_xattrs
            )
            if stored.size > INLINE_MAX:
                return stored
        data = os.pread(fd, min(status.st_size, INLINE_MAX), 0)
        return node.replace(inline=data, size=len(data))


def node_of(status: os.stat_result, **content: Any) -> Node:
    """Return a node with the attributes of a file."""
    mtime_ns = min(max(status.st_mtime_ns, 0), 2**63 - 1)
    return Node(
        mode=status.st_mode, uid=status.st_uid, gid=status.st_gid, mtime_ns=mtime_ns, **content
    )


def kept_xattrs(at: int | bytes, names: list[str]) -> dict[bytes, bytes]:
    """Return those of a file's extended attributes that are its own and fit an index."""
    found = {}
    for name in names:
        if name.startswith(_KEPT) and not name.startswith(_OVERLAY) and name != _SELINUX:
            follow = isinstance(at, int)
            found[os.fsencode(name)] = os.getxattr(at, name, follow_symlinks=follow)
    return found


def is_whiteout(status: os.stat_result) -> bool:
    """Return whether a file is the character device 0:0, by which an overlay hides a name."""
    return stat.S_ISCHR(status.st_mode) and not status.st_rdev


def special_node(
    parent: int,
    name: bytes,
    status: os.stat_result,
    read_xattrs: Callable[[bytes, list[str]], dict[bytes, bytes]],
) -> Node:
    """Return the node of a link, device, pipe or socket in an open directory."""
    place = b"/proc/self/fd/%d/%b" % (parent, name)
    target = os.readlink(name, dir_fd=parent) if stat.S_ISLNK(status.st_mode) else b""
    xattrs = read_xattrs(place, os.listxattr(place, follow_symlinks=False))
    return node_of(status, xattrs=xattrs, rdev=status.st_rdev, target=target, size=len(target))


def has_content(cas: CAS, node: Node, elsewhere: Container[Digest] = ()) -> bool:
    """Return whether this host's store has all blobs of a node, undamaged."""
    absent = cas.invalid(each.digest for each in pieces_of(node) if each.digest)
    return all(name in elsewhere for name in absent)


def begins_with(fd: int, node: Node) -> bool:
    """Return whether an open file begins with the content of a node."""
    hasher, offset, status = blake3(), 0, os.fstat(fd)
    while (length := min(PIECE_BYTES, node.size - offset)) and (
        piece := hole_at(fd, status, offset, length) or os.pread(fd, length, offset)
    ):
        hasher.update(piece)
        offset += len(piece)
    return hasher.hexdigest() == hex_of(content_digest(node))


def status_of(parent: int, name: bytes) -> os.stat_result | None:
    """Return the status of a name in an open directory, or None if it is absent."""
    try:
        return os.lstat(name, dir_fd=parent)
    except FileNotFoundError:
        return None


def _stamps(parent: int, names: Sequence[bytes]) -> list[int | None]:
    return [stamp_of(status) if (status := status_of(parent, name)) else None for name in names]


def _may_be_file(parent: int, name: bytes) -> bool:
    """Return whether a name is free or that of a regular file."""
    if len(name) > NAME_BYTES_MAX:
        return False
    return (status := status_of(parent, name)) is None or stat.S_ISREG(status.st_mode)


def _is_journal(parent: int, name: bytes) -> bool:
    if not name.endswith(JOURNALS):
        return False
    database = status_of(parent, name.rpartition(b"-")[0])
    return database is not None and stat.S_ISREG(database.st_mode)
