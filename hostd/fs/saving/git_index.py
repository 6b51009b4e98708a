"""Tells whether two copies of git's index differ only in what git has cached of ``stat``.

``git status``, ``git diff`` and ``git describe --dirty`` rewrite the index in each container,
because inode numbers differ there. That must not collide with anything (gitformat-index(5)).
"""

from __future__ import annotations

import stat
import struct
from typing import Final

from hostd.errors import Error
from hostd.fs.cas import CAS
from hostd.fs.saving.restoring import content_of
from hostd.fs.tree import Node

SIZE_BYTES_MAX: Final = 64 << 20
_HEADER: Final = struct.Struct(">4sII")
_ENTRY: Final = struct.Struct(">24xI12x20sH")
"""The mode, the object's id and the flags, without the cached times, inode, owner and size."""
_IS_EXTENDED: Final = 0x4000


def have_same_entries(cas: CAS, one: Node | None, other: Node | None) -> bool:
    """Return whether two files are indexes that stage the same. Unreadable ones are not. Blocks."""
    try:
        entries = _entries_of(cas, one)
        return entries is not None and entries == _entries_of(cas, other)
    except Error, OSError, ValueError, struct.error:
        return False


def _entries_of(cas: CAS, node: Node | None) -> list[tuple[int, bytes, int, bytes]] | None:
    if node is None or not stat.S_ISREG(node.mode) or node.size > SIZE_BYTES_MAX:
        return None
    data = b"".join(content_of(cas, node))
    signature, version, count = _HEADER.unpack_from(data)
    if signature != b"DIRC" or version not in (2, 3):
        return None
    entries, at = [], _HEADER.size
    for _ in range(count):
        mode, object_id, flags = _ENTRY.unpack_from(data, at)
        rest = at + _ENTRY.size
        end = data.index(b"\0", rest + (2 if flags & _IS_EXTENDED else 0))
        entries.append((mode, object_id, flags, data[rest:end]))
        at += (end - at + 8) & ~7
    # A split index has most of its entries in another file.
    return None if data.startswith(b"link", at) else entries
