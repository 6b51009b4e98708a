"""The part of hostd-fs below /changing: directories whose image is replaced while they are in use.

An overlay's lower layers must not change, so containers get these directories bound directly.

- A directory's inode number is a hash of its path, so a working directory shows every version.
- A file's number is a hash of its path and its content. An open file therefore keeps its bytes when
  a newer version replaces it, and the kernel's cached pages stay right.
- An open file follows a version that only appends to it, which ``tail -f`` and TensorBoard need.

The kernel looks a file's name up for each use. So only the numbers of directories and open files
must outlast this process, and those are in ``notes.py``. Handlers raise OSError.
"""

from __future__ import annotations

import bisect
import contextlib
import errno
import os
import stat
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from hostd.fs.cas import CAS
from hostd.fs.changing import notes
from hostd.fs.changing.content import Content
from hostd.fs.changing.versions import InThread, Versions, hash_of
from hostd.fs.chunks import ChunkStore
from hostd.fs.index import Attributes
from hostd.fs.tree import Node, directory, facts_of
from hostd.fs.treefs import TreeFS
from hostd.fs.versions.patches import PatchStore

CHANGING: Final = 7
"""The inode number of /changing."""
_SHIFT: Final = 61
"""This is the highest bit in the numbers below it."""
RECENT_MAX: Final = 10_000
"""So many closed files are remembered. For others, ESTALE makes the kernel look again."""


@dataclass(slots=True)
class _Inode:
    versions: Versions
    path: bytes
    node: Node
    users: int = 0
    content: Content | None = None
    is_replaced: bool = False
    """It is open, and its path has got another file."""


class ChangingFS:
    """Answers for all changing directories of a host, on one event loop."""

    def __init__(
        self,
        top: Path,
        cas: CAS,
        trees: TreeFS,
        *,
        in_thread: InThread,
        pause: Callable[[], Awaitable[None]],
    ) -> None:
        """Go on with what an earlier hostd-fs has noted. ``pause`` lets other requests run."""
        self._top = top
        self._cas = cas
        self._patches = PatchStore(cas, ChunkStore(cas))
        self._trees = trees
        self._in_thread = in_thread
        self._pause = pause
        self._versions: dict[str, Versions] = {}
        self._noted: dict[int, _Inode] = {}
        self._recent: OrderedDict[int, _Inode] = OrderedDict()
        self._open_at: dict[tuple[Versions, bytes], int] = {}
        for folder in top.glob("*"):
            with contextlib.suppress(OSError, msgspec.DecodeError):
                self._recall(self._versions_of(folder.name))

    def _versions_of(self, name: str) -> Versions:
        if name not in self._versions:
            folder = self._top / name
            self._versions[name] = Versions(folder, self._cas, self._patches, self._in_thread)
        return self._versions[name]

    def _recall(self, versions: Versions) -> None:
        node = directory()
        for path in (versions.folder / notes.DIRECTORIES).read_bytes().split(b"\0"):
            self._noted[_number_of(versions, path, node)] = _Inode(versions, path, node)
        for note in versions.folder.iterdir():
            if note.name.isdigit():
                fields = msgspec.msgpack.decode(note.read_bytes(), type=tuple[bytes, Node, int])
                self._noted[int(note.name)] = _Inode(versions, *fields)
                self._open_at[versions, fields[0]] = int(note.name)

    def forget_removed(self) -> None:
        """Free what is known of the directories that the daemon has removed."""
        for name, versions in list(self._versions.items()):
            if (versions.folder / notes.VERSION).exists():
                continue
            del self._versions[name]
            for table in (self._noted, self._recent):
                for number in [key for key, each in table.items() if each.versions is versions]:
                    inode = table.pop(number)
                    self._open_at.pop((versions, inode.path), None)
                    self._content(inode).keep_only()

    # --- names and attributes --------------------------------------------------------------------

    def has(self, number: int) -> bool:
        """Return whether an inode lies below /changing."""
        return number >> _SHIFT == 1

    def _inode(self, number: int) -> _Inode:
        found = self._noted.get(number) or self._recent.get(number)
        if found is None:
            raise OSError(errno.ESTALE, "no such inode")
        return found

    async def lookup(self, parent: int, name: bytes) -> int:
        """Return the inode that a name has in the newest version."""
        if parent == CHANGING:
            versions = self._versions_of(os.fsdecode(name))
            path = b""
        else:
            above = self._inode(parent)
            versions = above.versions
            path = above.path + b"/" + name
        if (versions, path) in self._open_at:
            await self.refresh(self._open_at[versions, path])
        node = await versions.find(path)
        if node is None:
            raise OSError(errno.ENOENT, "no such entry")
        return self._register(versions, path, node)

    async def entries(self, number: int, after: int) -> Iterator[tuple[int, bytes, int]]:
        """Return the position, name and inode of each entry of a directory after a position."""
        parent = self._inode(number)
        listing = await parent.versions.listing(parent.path)
        first = bisect.bisect_right(listing, after, key=lambda each: each.position)
        return (
            (position, name, self._register(parent.versions, parent.path + b"/" + name, node))
            for position, name, node in map(listing.__getitem__, range(first, len(listing)))
        )

    def _register(self, versions: Versions, path: bytes, node: Node) -> int:
        opened = self._open_at.get((versions, path))
        if opened is not None and stat.S_ISREG(node.mode) and not self._noted[opened].is_replaced:
            return opened
        number = _number_of(versions, path, node)
        if node.is_dir:
            if number not in self._noted:
                note = versions.folder / notes.DIRECTORIES
                # Only a later hostd-fs needs the note, so a full run directory fails no reader.
                with contextlib.suppress(OSError), note.open("ab") as file:
                    file.write(b"\0" + path)
            self._noted[number] = _Inode(versions, path, node)
        elif number not in self._noted:
            self._remember(number, _Inode(versions, path, node))
        return number

    def _remember(self, number: int, inode: _Inode) -> None:
        self._recent[number] = inode
        self._recent.move_to_end(number)
        if len(self._recent) > RECENT_MAX:
            self._recent.popitem(last=False)

    async def refresh(self, number: int) -> None:
        """Give a directory its newest attributes, and an open file what was appended to it."""
        inode = self._inode(number)
        new = await inode.versions.find(inode.path)
        old = inode.node
        if new is None or stat.S_IFMT(new.mode) != stat.S_IFMT(old.mode):
            return
        if new.is_dir:
            inode.node = new
        elif inode.users and not inode.is_replaced and _stored_as(new) != _stored_as(old):
            content = self._content(inode)
            content.keep_only(old, new)
            has_grown = False
            with contextlib.suppress(OSError):  # Its readers keep the version that they have.
                has_grown = await content.has_grown(old, new, self._pause)
            if inode.node is old:  # Otherwise another request has followed it meanwhile.
                inode.node = new if has_grown else old
                inode.is_replaced = not has_grown
            if inode.users:
                self._note_open(number, inode)

    def attributes(self, number: int) -> Attributes:
        """Return what stat shows."""
        node = self._inode(number).node
        size = len(node.target) or node.size
        return Attributes(node.mode, node.uid, node.gid, size, node.mtime_ns, 1, node.rdev)

    def readlink(self, number: int) -> bytes:
        """Return where a symbolic link points."""
        return self._inode(number).node.target

    # --- contents --------------------------------------------------------------------------------

    def open(self, number: int) -> None:
        """Keep a file readable until as many ``release`` calls. This fetches nothing."""
        inode = self._noted[number] = self._inode(number)
        inode.users += 1
        self._open_at[inode.versions, inode.path] = number
        self._note_open(number, inode)

    async def read(self, number: int, offset: int, size: int) -> bytes:
        """Return a range of an open file."""
        inode = self._inode(number)
        return await self._content(inode).read(inode.node, offset, size)

    def release(self, number: int) -> None:
        """Undo one ``open``."""
        inode = self._noted.get(number)
        if inode is None:
            return
        inode.users -= 1
        if inode.users:
            self._note_open(number, inode)
            return
        self._content(inode).keep_only()
        self._remember(number, self._noted.pop(number))
        if self._open_at.get((inode.versions, inode.path)) == number:
            del self._open_at[inode.versions, inode.path]
        (inode.versions.folder / str(number)).unlink(missing_ok=True)

    def _content(self, inode: _Inode) -> Content:
        if inode.content is None:
            inode.content = Content(self._trees)
            inode.content.keep_only(inode.node)
        return inode.content

    def _note_open(self, number: int, inode: _Inode) -> None:
        self._content(inode).keep_only(inode.node)
        with contextlib.suppress(OSError):
            notes.write(inode.versions.folder / str(number), (inode.path, inode.node, inode.users))


def _stored_as(node: Node) -> object:
    """A later version may hold the same content in other pieces, and then the earlier ones go."""
    return facts_of(node), node.pieces


def _number_of(versions: Versions, path: bytes, node: Node) -> int:
    facts = () if node.is_dir else facts_of(node)
    return 1 << _SHIFT | hash_of(repr((versions.folder.name, path, facts)).encode())
