"""Writes the index of a patched image without decoding the entries that no patch has changed.

The new index begins with the bytes of the old one, and the patch's inodes are appended. A changed
directory keeps its inode, because its subdirectories refer to that, and gets new blocks at the end.
Replaced inodes stay in the file, where no name leads to them.

The result is valid EROFS, but ``write_index`` would lay the same tree out differently. So it serves
only as a host's private copy (``flats.py``, ``derived_indexes.py``), which no other host validates.
"""

from __future__ import annotations

import bisect
import io
import itertools
import stat
from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import BinaryIO, Final

from hostd.fs import erofs_format as erofs
from hostd.fs.erofs import StreamingWriter, block_starts, check_names
from hostd.fs.index import IndexReader, first_name, parse_block
from hostd.fs.tree import Node, Tree, merge_layer

_DIRECTORY: Final = erofs.FILE_TYPES[stat.S_IFDIR]
_Entries = dict[bytes, tuple[int, int]]
"""The nid and the file type of each name in a directory."""


class NotAmendable(Exception):
    """The patch replaces the root, or changes the extended attributes of an existing directory."""


class Amender(StreamingWriter):
    """Its method ``write`` takes a patch, and writes the amended index to an empty file."""

    def __init__(self, base: IndexReader, out: BinaryIO, *, added_entries: int) -> None:
        super().__init__(out, io.BytesIO(), self._note_xattrs, lambda _: None)
        self._base = base
        self._added_entries = added_entries
        self.has_added_xattrs = False

    def _note_xattrs(self, nodes: Collection[Node]) -> None:
        self.has_added_xattrs |= any(each.xattrs for each in nodes)

    def _place_all(self, root: Node) -> int:
        if root.opaque:
            raise NotAmendable
        self.out.seek(0)
        self._base.copy_to(self.out)
        self.end = self._base.size_bytes
        self._amend(self._base.root_nid, root)
        self.inodes = max(self._base.inodes + self._added_entries, 1)
        return self._base.root_nid

    def _amend(self, nid: int, patch: Node) -> None:
        """Apply a patch's directory to the same directory of the index."""
        if patch.xattrs != self._base.xattrs(nid):  # They lie between this inode and the next.
            raise NotAmendable
        check_names(patch.children)
        old_blocks = self._base.directory_blocks(nid)
        first_names = [first_name(each) for each in old_blocks]
        changed = defaultdict[int, list[bytes]](list)
        for name in sorted(patch.children):
            changed[max(bisect.bisect_right(first_names, name) - 1, 0)].append(name)
        blocks = []
        nlink = self._base.stat(nid).nlink
        for number, block in enumerate(old_blocks):
            if number not in changed:
                blocks.append(block)
                continue
            entries = dict(parse_block(block))
            nlink -= _count_directories(entries)
            for name in changed[number]:
                self._change_entry(nid, entries, name, patch.children[name])
            nlink += _count_directories(entries)
            blocks.extend(_blocks_of(entries))
        self._replace_content(nid, patch, blocks, nlink)

    def _change_entry(self, parent_nid: int, entries: _Entries, name: bytes, node: Node) -> None:
        self._note_xattrs([node])
        if node.is_whiteout:
            entries.pop(name, None)
        elif not node.is_dir:
            record, behind, is_free = erofs.record_of(node)
            nid = self._append_free(record) if is_free else self._append(record)
            if behind:
                self.behind.append((nid * erofs.SLOT, behind))
            entries[name] = nid, erofs.FILE_TYPES[stat.S_IFMT(node.mode)]
        elif not node.opaque and name in entries and entries[name][1] == _DIRECTORY:
            self._amend(entries[name][0], node)
        else:
            without_marks = merge_layer(Tree(), Tree(node)).root
            entries[name] = self._place_tree(without_marks, parent_nid), _DIRECTORY

    def _replace_content(self, nid: int, node: Node, blocks: list[bytes], nlink: int) -> None:
        self.with_blocks.append((nid * erofs.SLOT, self.spare_blocks))
        self.spare.seek(self.spare_blocks * erofs.BLOCK)
        self.spare.writelines(each.ljust(erofs.BLOCK, b"\0") for each in blocks)
        self.spare_blocks += len(blocks)
        inode = erofs.inode_bytes(
            node,
            erofs.LAYOUT_PLAIN,
            xattr_bytes=len(erofs.xattr_area(node)),
            size=(len(blocks) - 1) * erofs.BLOCK + len(blocks[-1].rstrip(b"\0")),
            union=0,
            nlink=nlink,
        )
        self._overwrite(nid * erofs.SLOT, inode)


def _count_directories(entries: _Entries) -> int:
    return sum(kind == _DIRECTORY for _, kind in entries.values())


def _blocks_of(entries: _Entries) -> Iterator[bytes]:
    """Yield the blocks for a run of a directory's names. A block need not be full."""
    names = sorted(entries)
    if not names:
        return
    for first, last in itertools.pairwise([*block_starts(names), len(names)]):
        table = []
        offset = erofs.DIRENT.size * (last - first)
        for name in names[first:last]:
            nid, kind = entries[name]
            table.append(erofs.DIRENT.pack(nid, offset, kind))
            offset += len(name)
        yield b"".join(table + names[first:last])
