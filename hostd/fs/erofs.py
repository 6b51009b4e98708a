"""Write a tree as an EROFS image: the index of an image, which the kernel mounts as it is.

The index holds every attribute, directory and link target, and files up to 1 KiB. A larger file is
an inode without data (one chunk, a hole) with two attributes that overlayfs understands:
``trusted.overlay.metacopy`` (empty) and ``trusted.overlay.redirect`` = ``/ab/<62 hex>``, the path
of its blob in a data-only lower layer. One such file is 192 bytes.

Format: https://docs.kernel.org/filesystems/erofs.html and ``fs/erofs/erofs_fs.h``; of overlayfs:
https://docs.kernel.org/filesystems/overlayfs.html (data-only lower layers). What we use of it:

- 4 KiB blocks, 64-byte inodes only, at block 0 (``meta_blkaddr`` = 0), so nid = offset / 32.
- Directory by directory, depth first: its inode, then its files by name: first those with content
  beside the inode (a record of up to 4 KiB never crosses a block, which the kernel demands of
  inline data), then those without. The latter may lie anywhere, so they are one run of bytes.
- Directories: full blocks lie behind all inodes, the last piece inline when it fits beside its
  inode.
- The same tree gives the same bytes: names sorted, no times of our own, no random UUID. ``i_ino``
  stays 0, since Linux numbers inodes by nid.

A build step changes a few directories of a large image. What depends on a directory's children only
(their records, the names' table) is therefore kept with the directory's node, which trees
share: writing 25,000 entries again takes a third of the first time.

A directory is written when everything below it has its place, and is then forgotten. A tree whose
nodes are read on demand (``view.py``) thus needs memory only for the directories on one path.
"""

from __future__ import annotations

import functools
import io
import itertools
import shutil
import stat
from collections.abc import Callable, Collection
from struct import Struct
from typing import BinaryIO, Final, NamedTuple, Self

import msgspec

from hostd.errors import InvalidError
from hostd.fs.erofs_format import (
    BLOB_RECORD,
    BLOCK,
    BLOCK_BITS,
    DIRENT,
    FEATURE_COMPAT_MTIME,
    FEATURE_INCOMPAT_CHUNKED_FILE,
    FILE_TYPES,
    FIRST_OFFSET,
    INODE_BYTES,
    LAYOUT_INLINE,
    LAYOUT_PLAIN,
    MAGIC,
    NAME_MAX,
    NLINK,
    NLINK_OFFSET,
    SLOT,
    SUPER,
    SUPER_OFFSET,
    UNION_OFFSET,
    BlobFiles,
    inode_bytes,
    is_file_with_blob,
    record_of,
    xattr_area,
)
from hostd.fs.tree import Node, Tree
from hostd.ids import Digest
from hostd.shared.file_names import quoted

_DIRECTORY_TYPE: Final = FILE_TYPES[stat.S_IFDIR]
_STRUCTS_MAX: Final = 512
"""More entries than this (340) do not fit a block."""


def write_index(tree: Tree) -> bytes:
    """The EROFS image of a tree; equal trees give equal bytes.

    Raises:
        InvalidError: the tree cannot be an image: a name or attribute that does not fit, a file
            without content, a directory in two places, a mark that belongs to layers.
    """
    out = io.BytesIO()
    write_index_to(tree, out)
    return out.getvalue()


def write_index_to(tree: Tree, out: BinaryIO) -> None:
    """Write what ``write_index`` returns to an empty file."""
    _Writer(out, io.BytesIO()).write(tree.root)


def stream_index(
    tree: Tree,
    out: BinaryIO,
    spare: BinaryIO,
    count: Callable[[Collection[Node]], object],
    copied: Callable[[Node], BlobFiles | None],
    linked: Collection[Node] = (),
) -> None:
    """Write what ``write_index`` returns to an empty file, and keep nothing with the nodes.

    Args:
        spare: another empty file, for the blocks that belong at the end of the index.
        count: is given the nodes of each directory once. They are not kept.
        copied: may return a directory's files as another index has them. Their records are then
            taken over unchecked, and ``count`` does not see them.
        linked: all nodes that have several names. A tree with such nodes must be in memory.
    """
    StreamingWriter(out, spare, count, copied, linked).write(tree.root)


class DirectorySums(NamedTuple):
    """What a directory's children add up to, without all that lies further down."""

    subdirectories: list[Node]
    file_sizes: dict[int, int]
    """The sizes of the regular files by their nodes' ``id``, so that hard links count once."""
    blob_sizes: dict[Digest, int]
    has_xattrs: bool


def directory_sums(directory: Node) -> DirectorySums:
    """Return a directory's sums. They are kept with its records, for all trees that share it."""
    listing = _listing(directory)
    if listing.sums is None:
        files = [each for each in listing.nodes if stat.S_ISREG(each.mode)]
        listing.sums = DirectorySums(
            [listing.nodes[at] for at in listing.below],
            {id(each): each.size for each in files},
            {each.digest: each.size for each in files if each.digest and is_file_with_blob(each)},
            any(each.xattrs for each in listing.nodes),
        )
    return listing.sums


class _Listing:
    """What of an image depends on a directory's children alone: names, their files' records."""

    __slots__ = (
        "below", "blocks", "dots", "file_at", "file_ids", "free", "free_slots", "has_twins",
        "names", "nodes", "sums", "tight",
    )  # fmt: skip

    def __init__(self, children: dict[bytes, Node]) -> None:
        check_names(children)
        self.names = sorted(children)
        self.nodes = [children[name] for name in self.names]
        self.sums: DirectorySums | None = None
        self.below: list[int] = []
        """Which children are directories."""
        self.tight: list[tuple[bytes, bytes]] = []
        """Records with data beside the inode, and data that lies elsewhere."""
        free = io.BytesIO()  # Joining a list would hold all records twice.
        self.free_slots = [0]
        tight_at, free_at = [], []
        kinds = []
        for at, node in enumerate(self.nodes):
            kind = FILE_TYPES.get(node.mode & 0o170000, 0)
            kinds.append(kind)
            if kind == _DIRECTORY_TYPE:
                self.below.append(at)
                continue
            record, behind, is_free = record_of(node)
            if is_free:
                slots = free.write(record + bytes(-len(record) % SLOT)) // SLOT
                self.free_slots.append(self.free_slots[-1] + slots)
                free_at.append(at)
            else:
                self.tight.append((record, behind))
                tight_at.append(at)
        self.free = free.getvalue()
        self.file_at = tight_at + free_at
        self.file_ids = [id(self.nodes[at]) for at in self.file_at]
        self.has_twins = len(set(self.file_ids)) < len(self.file_ids)
        self._make_table(kinds)

    @classmethod
    def of_blob_files(cls, files: BlobFiles) -> Self:
        """Return the listing of files whose records exist. It has no nodes."""
        listing, count, step = cls({}), len(files.names), BLOB_RECORD.size // SLOT
        listing.names, listing.free = files.names, files.records
        listing.free_slots = list(range(0, (count + 1) * step, step))
        listing.file_at = list(range(count))
        listing._make_table([FILE_TYPES[stat.S_IFREG]] * count)
        return listing

    def _make_table(self, kinds: list[int]) -> None:
        """Everything of the directory's content except nids."""
        one = sum(name < b"." for name in self.names)
        two = sum(name < b".." for name in self.names)
        self.dots = (one, two)
        names = [*self.names[:one], b".", *self.names[one:two], b"..", *self.names[two:]]
        types = [*kinds[:one], 2, *kinds[one:two], 2, *kinds[two:]]
        starts = block_starts(names)
        self.blocks: list[tuple[int, int, list[int], list[int], bytes]] = []
        for first, last in itertools.pairwise([*starts, len(names)]):
            lengths = map(len, names[first:last])
            offsets = list(itertools.accumulate(lengths, initial=DIRENT.size * (last - first)))
            text = b"".join(names[first:last])
            self.blocks.append((first, last, offsets[:-1], types[first:last], text))

    def is_of(self, children: dict[bytes, Node]) -> bool:
        """Whether it (still) describes these children; nodes do not change, dictionaries may."""
        return len(children) == len(self.nodes) and [*map(children.get, self.names)] == self.nodes

    def content(self, own: int, parent: int, nids: list[int]) -> list[bytes]:
        """The directory's blocks, given its nid, its parent's, and those of its children."""
        one, two = self.dots
        all_nids = [*nids[:one], own, *nids[one:two], parent, *nids[two:]]
        blocks = []
        for first, last, offsets, types, text in self.blocks:
            rows = zip(all_nids[first:last], offsets, types, strict=True)
            table = _table(last - first).pack(*itertools.chain.from_iterable(rows))
            blocks.append(table + text)
        return blocks


class _Directory:
    """A directory whose inode has a place and whose content is written after all below it."""

    __slots__ = ("first_block", "listing", "nids", "node", "offset", "parent_nid", "tail", "xattrs")

    def __init__(self, node: Node, listing: _Listing) -> None:
        self.node = node
        self.listing = listing
        self.xattrs = xattr_area(node) if node.xattrs else b""
        first, last, _, _, text = listing.blocks[-1]
        self.tail = DIRENT.size * (last - first) + len(text)
        self.nids = [0] * len(listing.names)
        self.offset = 0
        self.parent_nid = 0
        self.first_block = 0
        """Among the blocks of all directories."""

    @property
    def is_inline(self) -> bool:
        return INODE_BYTES + len(self.xattrs) + self.tail <= BLOCK

    @property
    def length(self) -> int:
        return INODE_BYTES + len(self.xattrs) + (self.tail if self.is_inline else 0)


class _Writer:
    """One image in the making. The directories' full blocks wait in ``spare`` until the end."""

    def __init__(self, out: BinaryIO, spare: BinaryIO) -> None:
        self.out, self.spare = out, spare
        self.end = out.write(bytes(FIRST_OFFSET))
        self.inodes = self.spare_blocks = 0
        self.nid_of: dict[int, int] = {}
        self.directories: set[int] = set()
        self.nlink_of: dict[int, int] = {}
        self.behind: list[tuple[int, bytes]] = []
        self.with_blocks: list[tuple[int, int]] = []
        """Of each directory that has full blocks: its inode's offset, and its ``first_block``."""

    def write(self, root: Node) -> None:
        if not root.is_dir:
            raise InvalidError("the root of an image is not a directory")
        root_nid = self._place_all(root)
        for nid, count in self.nlink_of.items():
            self._overwrite(nid * SLOT + NLINK_OFFSET, NLINK.pack(count))
        self._pad_to(BLOCK)
        for offset, data in self.behind:
            self._overwrite(offset + UNION_OFFSET, NLINK.pack(self.end // BLOCK))
            self.end += self.out.write(data)
            self._pad_to(BLOCK)
        for offset, first_block in self.with_blocks:
            self._overwrite(offset + UNION_OFFSET, NLINK.pack(self.end // BLOCK + first_block))
        self._write_super(root_nid, self.end // BLOCK + self.spare_blocks)
        self.spare.seek(0)
        shutil.copyfileobj(self.spare, self.out)

    def _overwrite(self, offset: int, data: bytes) -> None:
        self.out.seek(offset)
        self.out.write(data)
        self.out.seek(self.end)

    def _pad_to(self, unit: int) -> None:
        self.end += self.out.write(bytes(-self.end % unit))

    def _append(self, record: bytes) -> int:
        """Put a record where it does not cross a block; returns its nid."""
        end = self.end
        start = (end + SLOT - 1) & -SLOT
        length = len(record)
        if BLOCK - (start & (BLOCK - 1)) < length <= BLOCK:
            start = (start + BLOCK - 1) & -BLOCK
        self.end += self.out.write(bytes(start - end) + record)
        return start // SLOT

    def _append_free(self, records: bytes) -> int:
        """Put records that may lie anywhere; returns the nid of the first."""
        self._pad_to(SLOT)
        nid = self.end // SLOT
        self.end += self.out.write(records)
        return nid

    def _place_all(self, root: Node) -> int:
        """Write every inode, and return the root's nid."""
        return self._place_tree(root, None)

    def _place_tree(self, root: Node, parent_nid: int | None) -> int:
        """Write a directory with all below it, and return its nid."""
        top = self._place_directory(root, None, 0)
        if parent_nid is not None:
            top.parent_nid = parent_nid
        stack = [(top, iter(top.listing.below))]
        while stack:
            entry, below = stack[-1]
            if (at := next(below, None)) is None:
                self._fill(stack.pop()[0])
            else:
                child = self._place_directory(entry.listing.nodes[at], entry, at)
                stack.append((child, iter(child.listing.below)))
        return top.offset // SLOT

    def _place_directory(self, node: Node, parent: _Directory | None, at: int) -> _Directory:
        """Make room for a directory's inode, and write the inodes of its files."""
        if node.opaque or node.implicit:
            raise InvalidError("a directory has a mark that belongs to layers")
        entry = _Directory(node, self._listing_of(node))
        nid = self._append(bytes(entry.length))
        entry.offset, entry.first_block = nid * SLOT, self.spare_blocks
        self.spare_blocks += len(entry.listing.blocks) - entry.is_inline
        self.inodes += 1
        if parent is None:
            entry.parent_nid = nid
        else:
            entry.parent_nid = parent.offset // SLOT
            parent.nids[at] = nid
        self._place_children(entry)
        return entry

    def _listing_of(self, node: Node) -> _Listing:
        if id(node) in self.directories:
            raise InvalidError("a directory stands in two places of a tree")
        self.directories.add(id(node))
        return _listing(node)

    def _place_children(self, entry: _Directory) -> None:
        listing = entry.listing
        if listing.has_twins or not self.nid_of.keys().isdisjoint(listing.file_ids):
            self._place_linked(entry)
        else:
            self.nid_of.update(zip(listing.file_ids, self._place_files(entry), strict=True))

    def _place_files(self, entry: _Directory) -> list[int]:
        """The usual case: no file of the directory has another name. Returns their nids."""
        listing = entry.listing
        placed = []
        for record, behind in listing.tight:
            nid = self._append(record)
            placed.append(nid)
            if behind:
                self.behind.append((nid * SLOT, behind))
        if listing.free:
            base = self._append_free(listing.free)
            placed += [base + slot for slot in listing.free_slots[:-1]]
        nids = entry.nids
        for at, nid in zip(listing.file_at, placed, strict=True):
            nids[at] = nid
        self.inodes += len(placed)
        return placed

    def _place_linked(self, entry: _Directory) -> None:
        """Some file has its inode already: it gets one more link."""
        listing = entry.listing
        slots = listing.free_slots
        free = ((listing.free[a * SLOT : b * SLOT], b"") for a, b in itertools.pairwise(slots))
        records = itertools.chain(listing.tight, free)
        for number, (record, behind) in enumerate(records):
            key, at = listing.file_ids[number], listing.file_at[number]
            nid = self.nid_of.get(key)
            if nid is None:
                is_tight = number < len(listing.tight)
                nid = self._append(record) if is_tight else self._append_free(record)
                self.nid_of[key] = nid
                self.inodes += 1
                if behind:
                    self.behind.append((nid * SLOT, behind))
            else:
                self.nlink_of[nid] = self.nlink_of.get(nid, 1) + 1
            entry.nids[at] = nid

    def _fill(self, entry: _Directory) -> None:
        """Write a directory's inode and entries, now that every child has its nid."""
        listing = entry.listing
        blocks = listing.content(entry.offset // SLOT, entry.parent_nid, entry.nids)
        size = (len(blocks) - 1) * BLOCK + entry.tail
        inline = blocks.pop() if entry.is_inline else b""
        if blocks:
            self.with_blocks.append((entry.offset, entry.first_block))
            self.spare.seek(entry.first_block * BLOCK)
            self.spare.writelines(block.ljust(BLOCK, b"\0") for block in blocks)
        inode = inode_bytes(
            entry.node,
            LAYOUT_INLINE if inline else LAYOUT_PLAIN,
            xattr_bytes=len(entry.xattrs),
            size=size,
            union=0,
            nlink=2 + len(listing.below),
        )
        self._overwrite(entry.offset, inode + entry.xattrs + inline)

    def _write_super(self, root_nid: int, blocks: int) -> None:
        fields = SUPER.pack(
            MAGIC, 0, FEATURE_COMPAT_MTIME, BLOCK_BITS, 0, root_nid, self.inodes,
            0, 0, blocks, 0, 0, bytes(16), bytes(16), FEATURE_INCOMPAT_CHUNKED_FILE,
            0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
        )  # fmt: skip
        self._overwrite(SUPER_OFFSET, fields)


class StreamingWriter(_Writer):
    """Keeps no node, and so must be told which files have several names."""

    def __init__(
        self,
        out: BinaryIO,
        spare: BinaryIO,
        count: Callable[[Collection[Node]], object],
        copied: Callable[[Node], BlobFiles | None],
        linked: Collection[Node] = (),
    ) -> None:
        super().__init__(out, spare)
        self._count, self._copied = count, copied
        self._linked = set(map(id, linked))

    def _listing_of(self, node: Node) -> _Listing:
        if (files := self._copied(node)) is not None:
            return _Listing.of_blob_files(files)
        listing = _Listing(dict(node.children.items()))
        self._count(listing.nodes)
        return listing

    def _place_children(self, entry: _Directory) -> None:
        if self._linked.isdisjoint(entry.listing.file_ids):
            self._place_files(entry)
        else:
            super()._place_children(entry)


def _listing(node: Node) -> _Listing:
    """The listing of a directory, from its node if it was made before."""
    known = node.packed
    if isinstance(known, _Listing) and known.is_of(node.children):
        return known
    made = _Listing(node.children)
    # The only field of a node that may change: a cache of what the others determine.
    msgspec.structs.force_setattr(node, "packed", made)
    return made


def check_names(names: dict[bytes, Node]) -> None:
    """Raise InvalidError unless a directory can have these names."""
    for name in names:
        if not 0 < len(name) <= NAME_MAX or b"/" in name or b"\0" in name or name in (b".", b".."):
            raise InvalidError(f"{quoted(name)} cannot be the name of a file")


def block_starts(names: list[bytes]) -> list[int]:
    """Where each block's names begin: as many as fit go into one block."""
    if sum(map(len, names)) + DIRENT.size * len(names) <= BLOCK:
        return [0]
    starts, used = [0], 0
    for number, name in enumerate(names):
        need = DIRENT.size + len(name)
        if used + need > BLOCK:
            starts.append(number)
            used = 0
        used += need
    return starts


@functools.lru_cache(_STRUCTS_MAX)
def _table(count: int) -> Struct:
    return Struct("<" + "QHBx" * count)
