"""Read an image's index: the EROFS file of ``erofs.py``, through mmap and without the kernel.

Opening maps the file and looks at 128 bytes. A directory is parsed at the first lookup in it and
then kept as a dictionary, so that the next costs a fraction of a microsecond; the memory for that
is bounded by :data:`NAMES_MAX`. Inodes are addressed by nid, the kernel's ``st_ino``.

The reader trusts what it reads, because an index is a blob whose digest was checked and that this
code wrote. An index from elsewhere must pass :meth:`IndexReader.validate` first: until then its
methods may raise ``struct.error``, ``IndexError`` or ``KeyError``, and ``walk`` may not end.
"""

from __future__ import annotations

import bisect
import mmap
import os
import shutil
import stat
import struct
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple, Self

from hostd.errors import BlobCorruptError, InvalidError
from hostd.fs import erofs_format as erofs
from hostd.fs.erofs import write_index
from hostd.fs.tree import Node, Tree
from hostd.ids import Digest, is_digest

NAMES_MAX = 400_000
"""Directory entries kept parsed by one reader, about 170 bytes each; the oldest go first."""
RESIDENT_NAMES_MAX = 50_000
"""After so many names a reader unmaps the pages that it has touched. They stay cached."""
NAMES_PER_FAULT = 10_000
"""The inodes of directories lie far apart, and one read can map 2 MiB, which hold so many names."""
_TYPES = {number: kind for kind, number in erofs.FILE_TYPES.items()}
_HEAD = struct.Struct("<HHHHQI")
_DIRECTORY = erofs.FILE_TYPES[stat.S_IFDIR]
_DOTS = (b".", b"..")


class Attributes(NamedTuple):
    """What stat(2) shows of an inode."""

    mode: int
    uid: int
    gid: int
    size: int
    mtime_ns: int
    nlink: int
    rdev: int


class IndexReader:
    """One index, open for reading; may be used from several threads."""

    def __init__(self, path: Path, *, names_max: int | None = None) -> None:
        """Open an index, and keep up to ``names_max`` names parsed in place of ``NAMES_MAX``.

        Raises:
            BlobCorruptError: it is not an EROFS image of ours.
        """
        self.path = path
        with open(path, "rb") as file:
            status = os.fstat(file.fileno())
            length, self._inode = status.st_size, status.st_ino
            if length < erofs.BLOCK or length % erofs.BLOCK:
                raise BlobCorruptError(f"index {path} has {length} bytes, not whole 4 KiB blocks")
            self._map = mmap.mmap(file.fileno(), length, access=mmap.ACCESS_READ)
        self.size_bytes = length
        fields = erofs.SUPER.unpack_from(self._map, erofs.SUPER_OFFSET)
        self._check_super(fields)
        self.root_nid: int = fields[5]
        self.inodes: int = fields[6]
        self._names: dict[int, dict[bytes, tuple[int, int]]] = {}
        self._names_count = self._names_read = 0
        self._names_max = names_max or NAMES_MAX
        self._lock = threading.Lock()

    @classmethod
    def of_descriptor(cls, descriptor: int) -> Self:
        """Open the index behind a descriptor, which the caller still owns."""
        return cls(Path(f"/proc/self/fd/{descriptor}"))

    @property
    def is_current(self) -> bool:
        """Whether the file at the path is still the one that is open here."""
        try:
            return os.stat(self.path).st_ino == self._inode
        except FileNotFoundError:
            return False

    def _check_super(self, fields: tuple[int, ...]) -> None:
        expected = {0: erofs.MAGIC, 2: erofs.FEATURE_COMPAT_MTIME, 3: erofs.BLOCK_BITS, 10: 0}
        expected |= {9: self.size_bytes // erofs.BLOCK, 14: erofs.FEATURE_INCOMPAT_CHUNKED_FILE}
        wrong = [place for place, value in expected.items() if fields[place] != value]
        if wrong:
            raise BlobCorruptError(
                f"index {self.path} has field {wrong[0]} of its superblock {fields[wrong[0]]:#x}, "
                f"expected {expected[wrong[0]]:#x}"
            )

    def lookup(self, nid: int, name: bytes) -> int | None:
        """The nid of a name in a directory, or None; knows ``.`` and ``..``."""
        entry = (self._names.get(nid) or self._load(nid)).get(name)
        return None if entry is None else entry[0]

    def search(self, nid: int, name: bytes) -> int | None:
        """As ``lookup``, but it reads a few blocks of the directory and keeps nothing."""
        _, _, _, _, size, first = _HEAD.unpack_from(self._map, nid * erofs.SLOT)
        blocks = (size - 1) // erofs.BLOCK + 1
        if blocks == 1 or nid in self._names:
            return self.lookup(nid, name)

        def block(number: int) -> bytes:
            length = min(erofs.BLOCK, size - number * erofs.BLOCK)
            start = (first + number) * erofs.BLOCK
            if number == blocks - 1 and self._layout(nid) == erofs.LAYOUT_INLINE:
                count = _HEAD.unpack_from(self._map, nid * erofs.SLOT)[1]
                start = nid * erofs.SLOT + erofs.INODE_BYTES + _xattr_bytes(count)
            return self._map[start : start + length]

        after = bisect.bisect_right(range(blocks), name, key=lambda n: first_name(block(n)))
        entry = dict(parse_block(block(max(after - 1, 0)))).get(name)
        return None if entry is None else entry[0]

    def stat(self, nid: int) -> Attributes:
        """The attributes of an inode."""
        fields = erofs.INODE.unpack_from(self._map, nid * erofs.SLOT)
        mode = fields[2]
        is_device = stat.S_ISCHR(mode) or stat.S_ISBLK(mode)
        return Attributes(
            mode,
            fields[7],
            fields[8],
            fields[4],
            fields[9] * 1_000_000_000 + fields[10],
            fields[11],
            fields[5] if is_device else 0,
        )

    def link_count(self, nid: int) -> int:
        """Return ``stat(nid).nlink``, at a fraction of its cost."""
        count: int = erofs.NLINK.unpack_from(self._map, nid * erofs.SLOT + erofs.NLINK_OFFSET)[0]
        return count

    def readdir(self, nid: int) -> Iterator[tuple[bytes, int, int]]:
        """Name, nid and type (``S_IFREG``, …) of each entry, sorted, without ``.`` and ``..``."""
        for name, (child, kind) in (self._names.get(nid) or self._parse(nid)).items():
            if name not in _DOTS:
                yield name, child, _TYPES[kind]

    def blob_files(self, nid: int) -> erofs.BlobFiles | None:
        """Return a directory's files without making nodes of them; None if it holds others, too."""
        names, nids = [], []
        for name, child, kind in self.readdir(nid):
            if kind != stat.S_IFREG or self._layout(child) != erofs.LAYOUT_CHUNKS:
                return None
            names.append(name)
            nids.append(child)
        step = erofs.BLOB_RECORD.size // erofs.SLOT
        if not nids or nids != list(range(nids[0], nids[0] + len(nids) * step, step)):
            return None
        records = self._map[nids[0] * erofs.SLOT : (nids[-1] + step) * erofs.SLOT]
        blobs = [
            (Digest("blake3:" + (first + rest).decode("ascii")), size)
            for _, count, size, first, rest in erofs.BLOB_RECORD.iter_unpack(records)
            if count == erofs.BLOB_XATTR_COUNT and size <= 1 << erofs.CHUNK_BITS_MAX
        ]
        return erofs.BlobFiles(names, records, blobs) if len(blobs) == len(names) else None

    def readlink(self, nid: int) -> bytes:
        """The target of a symbolic link."""
        return self._data(nid)

    def inline_data(self, nid: int) -> bytes | None:
        """The content of a file that lies in the index; None if a blob holds it."""
        if self._layout(nid) == erofs.LAYOUT_CHUNKS:
            return None
        return self._data(nid)

    def digest(self, nid: int) -> Digest | None:
        """The blob with the content of a file; None if it lies in the index or is no file."""
        start = nid * erofs.SLOT
        if self._map[start] >> 1 != erofs.LAYOUT_CHUNKS:
            return None
        path = start + erofs.REDIRECT_OFFSET
        text = self._map[path : path + erofs.REDIRECT_BYTES]
        return Digest("blake3:" + (text[1:3] + text[4:]).decode("ascii"))

    redirect = digest

    def xattrs(self, nid: int) -> dict[bytes, bytes]:
        """The extended attributes a process may see: all but ``trusted.overlay.*``."""
        _, count, *_ = _HEAD.unpack_from(self._map, nid * erofs.SLOT)
        if not count:
            return {}
        start = nid * erofs.SLOT + erofs.INODE_BYTES
        found = _parse_xattrs(self._map[start : start + _xattr_bytes(count)])
        return {name: value for name, value in found if not name.startswith(erofs.OVERLAY)}

    def resolve(self, path: bytes) -> int | None:
        """The nid at an absolute path, links not followed, or None."""
        nid: int | None = self.root_nid
        for name in path.split(b"/"):
            if nid is None or not stat.S_ISDIR(self.stat(nid).mode):
                return None
            if name:
                nid = self.lookup(nid, name)
        return nid

    def walk(self) -> Iterator[tuple[bytes, int]]:
        """Every path with its nid, the root (``/``) first, directories before what they hold."""
        stack = [(b"", self.root_nid, stat.S_IFDIR)]
        while stack:
            path, nid, kind = stack.pop()
            yield path or b"/", nid
            if kind == stat.S_IFDIR:
                children = [
                    (path + b"/" + name, at, type_) for name, at, type_ in self.readdir(nid)
                ]
                stack.extend(reversed(children))

    def hard_links(self) -> dict[int, list[bytes]]:
        """Return the paths of each file that has several, by its nid."""
        found: dict[int, list[bytes]] = {}
        for path, nid in self.walk():
            if self.link_count(nid) > 1 and not stat.S_ISDIR(self.stat(nid).mode):
                found.setdefault(nid, []).append(path)
        return found

    def digests(self) -> set[Digest]:
        """Every blob that the image needs."""
        return {name for name, _, _ in self.files_with_blobs()}

    def files_with_blobs(self) -> Iterator[tuple[Digest, int, int]]:
        """Yield the blob, size and nid for each name of a file with a blob. No name is parsed."""
        index = self._map
        unpack = erofs.BLOB_RECORD.unpack_from
        stack = [(self.root_nid, self.root_nid)]
        while stack:
            own, parent = stack.pop()
            data = self._data(own)
            for start in range(0, len(data), erofs.BLOCK):
                table = data[start : start + erofs.DIRENT.unpack_from(data, start)[1]]
                for nid, _, kind in erofs.DIRENT.iter_unpack(table):
                    if kind == _DIRECTORY:
                        if nid not in (own, parent):
                            stack.append((nid, own))
                    elif index[nid * erofs.SLOT] >> 1 == erofs.LAYOUT_CHUNKS:
                        _, _, size, first, rest = unpack(index, nid * erofs.SLOT)
                        yield Digest((b"blake3:" + first + rest).decode("ascii")), size, nid
                self._note_read(len(table) // erofs.DIRENT.size)

    def paths_with_blobs(self) -> Iterator[tuple[bytes, Digest, int]]:
        """Yield the path, blob and size of each file with a blob, in the order of ``walk``."""
        index, unpack = self._map, erofs.BLOB_RECORD.unpack_from
        for path, nid in self.walk():
            if index[nid * erofs.SLOT] >> 1 == erofs.LAYOUT_CHUNKS:
                _, _, size, first, rest = unpack(index, nid * erofs.SLOT)
                yield path, Digest((b"blake3:" + first + rest).decode("ascii")), size

    def sample_blobs(self, count: int) -> set[Digest]:
        """Return up to so many blobs from all over the index.

        They are good only for estimates, because a small file's content can look like an inode.
        """
        found = set()
        for start in range(0, self.size_bytes, -(-self.size_bytes // count)):
            # In early releases of Python 3.11, mmap.find reads beyond the mapping's end.
            rest = self._map[start : start + 4 * erofs.BLOCK].partition(erofs.BLOB_PREFIX)[2]
            found.add("blake3:" + rest[: erofs.REDIRECT_BYTES].decode("latin-1").replace("/", ""))
        self._map.madvise(mmap.MADV_DONTNEED)
        return {Digest(each) for each in found if is_digest(each)}

    def directory_blocks(self, nid: int) -> list[bytes]:
        """Return a directory's entries as they are stored."""
        data = self._data(nid)
        return [data[start : start + erofs.BLOCK] for start in range(0, len(data), erofs.BLOCK)]

    def copy_to(self, out: BinaryIO) -> None:
        """Write the index's bytes to a file."""
        with open(self.path, "rb") as file:
            shutil.copyfileobj(file, out, 1 << 20)

    def with_owner(self, uid: int, gid: int, *, spared: range = range(0)) -> bytearray:
        """Return the bytes of the same index with this owner in place of all but spared ids."""
        data, stack = bytearray(self._map), [self.root_nid]
        erofs.OWNER.pack_into(data, self.root_nid * erofs.SLOT + erofs.OWNER_OFFSET, uid, gid)
        while stack:
            for _, nid, kind in self.readdir(stack.pop()):
                place = nid * erofs.SLOT + erofs.OWNER_OFFSET
                user, group = erofs.OWNER.unpack_from(data, place)
                owner = user if user in spared else uid, group if group in spared else gid
                erofs.OWNER.pack_into(data, place, *owner)
                if kind == stat.S_IFDIR:
                    stack.append(nid)
        return data

    def to_tree(self) -> Tree:
        """The whole tree in memory; hard links become one node."""
        shared: dict[int, Node] = {}
        root = self.node(self.root_nid)
        stack = [(root, self.root_nid)]
        while stack:
            parent, parent_nid = stack.pop()
            children = parent.children
            for name, nid, kind in self.readdir(parent_nid):
                node = shared.get(nid)
                if node is None:
                    node = self.node(nid)
                    if kind == stat.S_IFDIR:
                        stack.append((node, nid))
                    else:
                        shared[nid] = node
                children[name] = node
        return Tree(root)

    def validate(self, is_as_written: Callable[[], bool] | None = None) -> None:
        """Check that the file is what ``write_index`` makes, byte for byte.

        First every offset, name, type and redirect is checked, which also proves that directories
        form a tree; then the tree is written again and compared, which leaves no room for anything
        that only another reader would see.

        Args:
            is_as_written: does the second part in another way than with the whole tree in memory.

        Raises:
            BlobCorruptError: it is not; the text names the place.
        """
        try:
            self._check_directories()
            is_right = (is_as_written or self._is_as_written)()
        except (struct.error, LookupError, ValueError, OverflowError) as error:
            raise BlobCorruptError(
                f"index {self.path} has an offset outside itself: {error}"
            ) from error
        except InvalidError as error:
            raise BlobCorruptError(f"index {self.path}: {error}") from error
        if not is_right:
            raise BlobCorruptError(f"index {self.path} is not in the form that hostd writes")

    def _is_as_written(self) -> bool:
        return write_index(self.to_tree()) == self._map[:]

    def _layout(self, nid: int) -> int:
        return int.from_bytes(self._map[nid * erofs.SLOT : nid * erofs.SLOT + 2], "little") >> 1

    def _data(self, nid: int) -> bytes:
        """The content of an inode that is not in chunks: full blocks elsewhere, the rest inline."""
        start = nid * erofs.SLOT
        format_, count, _, _, size, union = _HEAD.unpack_from(self._map, start)
        if not size:
            return b""
        if format_ >> 1 == erofs.LAYOUT_PLAIN:
            return self._map[union * erofs.BLOCK : union * erofs.BLOCK + size]
        tail = start + erofs.INODE_BYTES + _xattr_bytes(count)
        whole = (size - 1) // erofs.BLOCK * erofs.BLOCK
        before = self._map[union * erofs.BLOCK : union * erofs.BLOCK + whole] if whole else b""
        return before + self._map[tail : tail + size - whole]

    def _load(self, nid: int) -> dict[bytes, tuple[int, int]]:
        names = self._parse(nid)
        with self._lock:
            self._names[nid] = names
            self._names_count += len(names)
            while self._names_count > self._names_max and len(self._names) > 1:
                oldest = next(iter(self._names))
                self._names_count -= len(self._names.pop(oldest))
        return names

    def _parse(self, nid: int) -> dict[bytes, tuple[int, int]]:
        data = self._data(nid)
        names: dict[bytes, tuple[int, int]] = {}
        for start in range(0, len(data), erofs.BLOCK):
            names.update(parse_block(data[start : start + erofs.BLOCK]))
        self._note_read(len(names))
        return names

    def _note_read(self, names: int) -> None:
        """Give the mapped pages back to the page cache after so many names' worth of reading."""
        self._names_read += names
        if self._names_read > RESIDENT_NAMES_MAX:
            self._names_read = 0
            self._map.madvise(mmap.MADV_DONTNEED)

    def node(self, nid: int) -> Node:
        """An inode with all that it has but the names in a directory."""
        fields = erofs.INODE.unpack_from(self._map, nid * erofs.SLOT)
        mode = fields[2]
        kind = mode & 0o170000
        digest, inline, target, size, rdev = None, None, b"", 0, 0
        if kind == stat.S_IFREG:
            size = fields[4]
            digest = self.digest(nid)
            inline = None if digest is not None else self._data(nid)
        elif kind == stat.S_IFLNK:
            target = self._data(nid)
            size = len(target)
        elif kind in (stat.S_IFCHR, stat.S_IFBLK):
            rdev = fields[5]
        elif kind == stat.S_IFDIR and self.inodes > 4 * RESIDENT_NAMES_MAX:
            self._note_read(NAMES_PER_FAULT)
        has_own = fields[1] > (erofs.BLOB_XATTR_COUNT if digest is not None else 0)
        return Node(
            mode=mode,
            uid=fields[7],
            gid=fields[8],
            mtime_ns=fields[9] * 1_000_000_000 + fields[10],
            xattrs=self.xattrs(nid) if has_own else {},
            rdev=rdev,
            target=target,
            digest=digest,
            inline=inline,
            size=size,
        )

    def _check_directories(self) -> None:
        """Every directory is entered once from one parent, and every inode lies inside the file."""
        seen = {self.root_nid}
        stack = [(self.root_nid, self.root_nid)]
        while stack:
            nid, parent = stack.pop()
            self._check_inode(nid, stat.S_IFDIR)
            names = self._parse(nid)
            if names.get(b".") != (nid, 2) or names.get(b"..") != (parent, 2):
                raise BlobCorruptError(f"index {self.path}: directory {nid} has a wrong . or ..")
            for name, child, kind in self.readdir(nid):
                if kind == stat.S_IFDIR:
                    if child in seen:
                        raise BlobCorruptError(
                            f"index {self.path}: {name!r} is a second way to {child}"
                        )
                    seen.add(child)
                    stack.append((child, nid))
                else:
                    self._check_inode(child, kind)

    def _check_inode(self, nid: int, kind: int) -> None:
        start = nid * erofs.SLOT
        format_, count, mode, _, size, union = _HEAD.unpack_from(self._map, start)
        end = start + erofs.INODE_BYTES + _xattr_bytes(count)
        if format_ >> 1 != erofs.LAYOUT_CHUNKS:
            if size > self.size_bytes:
                raise BlobCorruptError(f"index {self.path}: inode {nid} has {size} bytes")
            inline = (size - 1) % erofs.BLOCK + 1 if format_ >> 1 == erofs.LAYOUT_INLINE else 0
            elsewhere = size - inline
            end = max(end + inline, union * erofs.BLOCK + elsewhere if elsewhere > 0 else 0)
        if stat.S_IFMT(mode) != kind or format_ & 1 != 1 or not self._inside(start, end):
            raise BlobCorruptError(
                f"index {self.path}: inode {nid} has mode {mode:o} and ends at {end}"
            )
        if format_ >> 1 == erofs.LAYOUT_CHUNKS and not is_digest(self.digest(nid) or ""):
            raise BlobCorruptError(f"index {self.path}: inode {nid} has no digest of a blob")

    def _inside(self, start: int, end: int) -> bool:
        return erofs.FIRST_OFFSET <= start <= end <= self.size_bytes


def _xattr_bytes(count: int) -> int:
    return len(erofs.XATTR_HEADER) + 4 * (count - 1) if count else 0


def _parse_xattrs(area: bytes) -> Iterator[tuple[bytes, bytes]]:
    position = len(erofs.XATTR_HEADER)
    while position < len(area):
        name_length, number, value_length = erofs.XATTR_ENTRY.unpack_from(area, position)
        name_at = position + erofs.XATTR_ENTRY.size
        value_at = name_at + name_length
        end = value_at + value_length
        yield erofs.PREFIX_OF[number] + area[name_at:value_at], area[value_at:end]
        position = (end + 3) & -4


def first_name(block: bytes) -> bytes:
    """Return the first name in one block of a directory."""
    start = erofs.DIRENT.unpack_from(block)[1]
    is_alone = start == erofs.DIRENT.size
    end = len(block) if is_alone else erofs.DIRENT.unpack_from(block, erofs.DIRENT.size)[1]
    return block[start:end].rstrip(b"\0")


def parse_block(block: bytes) -> Iterator[tuple[bytes, tuple[int, int]]]:
    """Names with nid and type number, as one block of a directory lists them."""
    table = int.from_bytes(block[8:10], "little")
    entries = list(erofs.DIRENT.iter_unpack(block[:table]))
    ends = [offset for _, offset, _ in entries[1:]]
    ends.append(len(block))
    for (nid, offset, kind), end in zip(entries, ends, strict=True):
        yield block[offset:end].rstrip(b"\0"), (nid, kind)
