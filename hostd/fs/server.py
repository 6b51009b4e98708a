"""hostd-fs: the process that answers the kernel's file system requests, at <run_dir>/fs.

    /fault/ab/<62 hex>, /data/ab/<62 hex>    layers below EROFS roots; see ``faultfs.py``
    /check/ab/<62 hex>                       another one, after a restart; see ``checkfs.py``
    /img/<image id>/…                        whole images, the other way; see ``treefs.py``
    /changing/<name>/…                       a workspace's /jobs; see ``changing/serving.py``

A process of its own, with this one mount: pyfuse3 keeps its session in module globals, and a busy
Python thread beside it makes every request wait for the interpreter lock (up to ten times slower;
DESIGN.md). Only this module, ``handover.py`` and ``link.py`` import trio and pyfuse3.

It holds no state that cannot be had again: handles are inode numbers, inode numbers are computed,
images are named by the daemon. So another process can go on where this one was killed; see
``handover.py``. It never opens a file below its own mount. It outlives its daemon (``link.py``); it
ends when one says so, or when none comes and nobody needs it (``desertion.py``). Every handler
turns every exception into an errno: pyfuse3 ends the whole session when anything but a FUSEError
escapes.

    python -m hostd.fs.server --run-dir DIR --cas DIR --control SOCKET --fuse FD
"""

from __future__ import annotations

import argparse
import contextlib
import errno
import functools
import gc
import os
import resource
import stat
import sys
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any

import pyfuse3
import trio

from hostd import log as logging
from hostd.fs import control, desertion, turns
from hostd.fs.bigfiles import INODE_BIT, BigFiles
from hostd.fs.cas import CAS
from hostd.fs.changing import notes
from hostd.fs.changing.serving import CHANGING, ChangingFS
from hostd.fs.checkfs import CHECK, CheckFS
from hostd.fs.deputizing import keep_deputy
from hostd.fs.faultfs import DATA, FAULT, FaultFS
from hostd.fs.handover import connect
from hostd.fs.index import Attributes
from hostd.fs.link import DaemonLink, reading_thread
from hostd.fs.recording import REC, RecordFS
from hostd.fs.treefs import IMG, TREE_INODE_MIN, TreeFS
from hostd.ids import ImageId

log = logging.get_logger(__name__)

ROOT = pyfuse3.ROOT_INODE
FOR_EVER_S = 1e9
"""Timeout of names and attributes: content-addressed trees do not change."""

CHANGING_S = 1.0
"""The kernel keeps the attributes below /changing, and the names of directories, for so long."""

TASKS_MAX = 1_000
"""Requests at the same time. pyfuse3's 99 could all wait for fetches while local reads queue."""

BRIEFING_TIMEOUT_S = 5.0

ENTRIES_MAX = 32_768
"""Attributes kept as pyfuse3 wants them, about 300 bytes each; making them is most of a listing."""

LISTINGS_MAX = 512
LISTING_NAMES_MAX = 1_000
"""Directories of images whose names are kept when nobody lists them; only those of this size."""

IDLE_FILES_SHARE = 4
"""One in so many of the descriptors that this process may have is for files nobody has open."""

IDLE_FILE_S = 120.0
"""How long they stay: until then a disk over its budget cannot let go of their blobs."""

OOM_SCORE_ADJ = "-900"
"""The kernel should choose a container before the process that serves all of them."""

type Handler[T] = Callable[..., Coroutine[Any, Any, T]]


def guarded[T](handler: Handler[T]) -> Handler[T]:
    """Let nothing but FUSEError out of a handler, and count the request."""
    kind = handler.__name__

    @functools.wraps(handler)
    async def run(self: HostdFS, *arguments: Any) -> T:
        self.requests[kind] += 1
        try:
            return await handler(self, *arguments)
        except pyfuse3.FUSEError:
            raise
        except OSError as error:
            raise pyfuse3.FUSEError(error.errno or errno.EIO) from None
        except Exception:
            # The root of a request: the bug is logged, and the session lives on for all the others.
            log.exception("handler failed", kind=kind)
            raise pyfuse3.FUSEError(errno.EIO) from None

    return run


class HostdFS(pyfuse3.Operations):
    """Routes requests by inode number to the directories here, FaultFS and TreeFS."""

    supports_dot_lookup = False
    enable_acl = True
    """The kernel then keeps access lists, which it otherwise asks for at every permission check: a
    quarter of all requests of an import through an overlay (counted, Linux 6.18)."""

    def __init__(
        self,
        faults: FaultFS,
        checks: CheckFS,
        records: RecordFS,
        trees: TreeFS,
        big: BigFiles,
        *,
        changing: ChangingFS,
        has_xattrs: bool,
    ) -> None:
        super().__init__()
        self._has_xattrs = has_xattrs
        self._faults = faults
        self._checks = checks
        self._records = records
        self._big = big
        self._changing = changing
        self._trees = trees
        self._listings: dict[int, list[tuple[bytes, int]]] = {}
        self._tree_entry = functools.lru_cache(ENTRIES_MAX)(self._make_tree_entry)
        self.requests: Counter[str] = Counter()
        self.briefed = trio.Event()
        """The daemon has named the images that were there before this process."""

    # --- for the daemon --------------------------------------------------------------------------

    def obey(self, message: control.ToServer) -> control.Message | None:
        """Do what the daemon says; returns the answer, if it has one."""
        match message:
            case control.Serve():
                return control.Served(token=message.token, problem=self._add_image(message))
            case control.Collect():
                return control.Served(token=message.token, problem=self._collect(message))
            case control.Ping():
                return control.Pong(value=message.value, requests=dict(self.requests))
            case control.Drop():
                self._trees.drop(ImageId(message.image))
            case control.Briefed():
                self.briefed.set()
            case control.FetchDone() | control.Stop():
                pass  # Of the link itself.
        return None

    def _add_image(self, message: control.Serve) -> str:
        """Offer an image; returns what is wrong, if anything is."""
        try:
            self._trees.add(
                ImageId(message.image),
                Path(message.path),
                slot=message.slot,
                recorded=message.recorded,
            )
        except Exception as error:
            # Whatever is wrong with one image, the others are served.
            log.exception("image cannot be served", image=message.image)
            return str(error) or type(error).__name__
        return ""

    def _collect(self, message: control.Collect) -> str:
        """Write down what was read; returns what is wrong, if anything is."""
        if message.name.isdigit():
            reads = self._records.take(int(message.name))
        else:
            reads = self._trees.take(ImageId(message.name))
        try:
            Path(message.path).write_text("".join(f"{d}\n" for d in reads))
        except OSError as error:
            return str(error)
        return ""

    # --- names and attributes --------------------------------------------------------------------

    @guarded
    async def lookup(self, parent: int, name: bytes, ctx: Any) -> pyfuse3.EntryAttributes:
        """Find a name; absent ones are remembered by the kernel only where they stay absent."""
        if parent in (ROOT, IMG):
            return self._entry(_top(name) if parent == ROOT else self._trees.image_root(name))
        if parent == CHANGING or self._changing.has(parent):
            reading_thread.set(ctx.pid)
            return self._entry(await self._changing.lookup(parent, name))
        if self._faults.has(parent):
            reading_thread.set(ctx.pid)
            return self._entry(await self._faults.lookup(parent, name))
        if self._checks.has(parent):
            found = await self._checks.lookup(parent, name)
            return _negative_entry() if found is None else self._entry(found)
        if self._records.has(parent):
            return self._entry(self._records.lookup(parent, name))
        try:
            return self._entry(self._trees.lookup(parent, name))
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise
            return _negative_entry()

    @guarded
    async def getattr(self, inode: int, ctx: Any) -> pyfuse3.EntryAttributes:
        """What stat shows."""
        if self._changing.has(inode):
            reading_thread.set(ctx.pid)
            await self._changing.refresh(inode)
        return self._entry(inode)

    def _entry(self, inode: int) -> pyfuse3.EntryAttributes:
        if self._changing.has(inode):
            return _changing_entry(inode, self._changing.attributes(inode))
        if TREE_INODE_MIN <= inode < INODE_BIT:
            return self._tree_entry(inode)
        if self._is_own_directory(inode):
            return _directory_entry(inode)
        size = self._big.served_size(self._big.name(inode)) or 0
        return _file_entry(inode, _BLOB_ATTRIBUTES._replace(size=size))

    def _make_tree_entry(self, inode: int) -> pyfuse3.EntryAttributes:
        return _file_entry(inode, self._trees.attributes(inode))

    def _is_own_directory(self, inode: int) -> bool:
        return inode in (ROOT, IMG, CHANGING) or any(
            part.has(inode) for part in (self._faults, self._checks, self._records)
        )

    @guarded
    async def readlink(self, inode: int, ctx: Any) -> bytes:
        """Where a symbolic link points."""
        if self._changing.has(inode):
            return self._changing.readlink(inode)
        return self._trees.readlink(inode)

    @guarded
    async def getxattr(self, inode: int, name: bytes, ctx: Any) -> bytes:
        """An extended attribute; ENODATA."""
        if not self._has_xattrs:
            # The kernel never asks again. An overlay asks for each file, in each new root.
            raise pyfuse3.FUSEError(errno.ENOSYS)
        value = self._xattrs(inode).get(name)
        if value is None:
            raise pyfuse3.FUSEError(pyfuse3.ENOATTR)
        return value

    @guarded
    async def listxattr(self, inode: int, ctx: Any) -> Sequence[bytes]:
        """Names of extended attributes."""
        return list(self._xattrs(inode))

    def _xattrs(self, inode: int) -> dict[bytes, bytes]:
        has_none = inode & INODE_BIT or self._changing.has(inode) or self._is_own_directory(inode)
        return {} if has_none else self._trees.xattrs(inode)

    @guarded
    async def statfs(self, ctx: Any) -> pyfuse3.StatvfsData:
        """A full, read-only file system; overlayfs refuses a layer that does not answer this."""
        data = pyfuse3.StatvfsData()
        data.f_bsize = data.f_frsize = 4096
        data.f_namemax = 255
        return data

    # --- directories -----------------------------------------------------------------------------

    @guarded
    async def opendir(self, inode: int, ctx: Any) -> int:
        """Begin to list a directory; its handle is its inode, which the next hostd-fs knows too."""
        return inode

    def _listing(self, inode: int) -> list[tuple[bytes, int]]:
        """The names of a directory, always in the same order."""
        names = self._listings.get(inode)
        if names is None:
            names = self._listings[inode] = self._names(inode)
        return names

    def _names(self, inode: int) -> list[tuple[bytes, int]]:
        if inode == ROOT:
            return list(_TOP.items())
        if inode == IMG:
            return self._trees.images()
        if self._faults.has(inode):
            return list(self._faults.names(inode))
        if inode == CHANGING or self._records.has(inode) or self._checks.has(inode):
            return []
        return self._trees.entries(inode)

    @guarded
    async def readdir(self, handle: int, start: int, token: pyfuse3.ReaddirToken) -> None:
        """Entries from a position on, with their attributes, as many as the kernel takes."""
        if self._changing.has(handle):
            for position, name, inode in await self._changing.entries(handle, start):
                if not pyfuse3.readdir_reply(token, name, self._entry(inode), position):
                    break
            return
        names = self._listing(handle)
        for position in range(start, len(names)):
            name, inode = names[position]
            if not pyfuse3.readdir_reply(token, name, self._entry(inode), position + 1):
                break

    @guarded
    async def releasedir(self, handle: int) -> None:
        """Forget the listing, unless it is one of an image that may soon be wanted again."""
        names = self._listings.pop(handle, None)
        if names is not None and handle >= TREE_INODE_MIN and len(names) <= LISTING_NAMES_MAX:
            self._listings[handle] = names
            if len(self._listings) > LISTINGS_MAX:
                del self._listings[next(iter(self._listings))]

    # --- contents --------------------------------------------------------------------------------

    @guarded
    async def open(self, inode: int, flags: int, ctx: Any) -> pyfuse3.FileInfo:
        """Open a file for reading; its cached pages stay good."""
        if flags & os.O_ACCMODE != os.O_RDONLY:
            raise pyfuse3.FUSEError(errno.EROFS)
        if inode & INODE_BIT:
            self._big.open(self._big.name(inode))
        elif self._changing.has(inode):
            self._changing.open(inode)
        else:
            reading_thread.set(ctx.pid)
            await self._trees.open(inode)
        return pyfuse3.FileInfo(fh=inode, keep_cache=True)

    @guarded
    async def read(  # type: ignore[override]  # any buffer will do, its stubs say bytes
        self, handle: int, offset: int, size: int
    ) -> bytes | memoryview:
        """Bytes of an open file."""
        if handle & INODE_BIT:
            return await self._big.read(self._big.name(handle), offset, size)
        reading_thread.set(0)
        if self._changing.has(handle):
            return await self._changing.read(handle, offset, size)
        return await self._trees.read(handle, offset, size)

    @guarded
    async def release(self, handle: int) -> None:
        """The last user of an open file is gone."""
        if handle & INODE_BIT:
            self._big.release(self._big.name(handle))
        elif self._changing.has(handle):
            self._changing.release(handle)
        else:
            self._trees.release(handle)

    async def flush(self, handle: int) -> None:
        """Nothing is ever written; ENOSYS once, and the kernel never asks again."""
        raise pyfuse3.FUSEError(errno.ENOSYS)

    async def access(self, inode: int, mode: int, ctx: Any) -> bool:
        """The kernel checks permissions itself (default_permissions)."""
        return True


_BLOB_ATTRIBUTES = Attributes(stat.S_IFREG | 0o444, 0, 0, 0, 0, 1, 0)
_TOP = {
    b"img": IMG,
    b"fault": FAULT,
    b"data": DATA,
    b"check": CHECK,
    b"rec": REC,
    notes.TOP.encode(): CHANGING,
}


def _top(name: bytes) -> int:
    if name not in _TOP:
        raise OSError(errno.ENOENT, "no such entry")
    return _TOP[name]


def _negative_entry() -> pyfuse3.EntryAttributes:
    entry = pyfuse3.EntryAttributes()
    entry.st_ino = 0
    entry.entry_timeout = FOR_EVER_S
    return entry


def _directory_entry(inode: int) -> pyfuse3.EntryAttributes:
    entry = pyfuse3.EntryAttributes()
    entry.st_ino = inode
    entry.st_mode = stat.S_IFDIR | 0o755
    entry.st_nlink = 2
    entry.entry_timeout = entry.attr_timeout = FOR_EVER_S
    return entry


def _file_entry(inode: int, attributes: Attributes) -> pyfuse3.EntryAttributes:
    entry = pyfuse3.EntryAttributes()
    entry.st_ino = inode
    entry.st_mode = attributes.mode
    entry.st_nlink = attributes.nlink
    entry.st_uid = attributes.uid
    entry.st_gid = attributes.gid
    entry.st_rdev = attributes.rdev
    entry.st_size = attributes.size
    entry.st_blksize = 4096
    entry.st_blocks = (attributes.size + 511) // 512
    entry.st_mtime_ns = entry.st_ctime_ns = entry.st_atime_ns = attributes.mtime_ns
    entry.entry_timeout = entry.attr_timeout = FOR_EVER_S
    return entry


def _changing_entry(inode: int, attributes: Attributes) -> pyfuse3.EntryAttributes:
    entry = _file_entry(inode, attributes)
    entry.attr_timeout = CHANGING_S
    entry.entry_timeout = CHANGING_S if stat.S_ISDIR(attributes.mode) else 0
    return entry


async def serve(arguments: argparse.Namespace) -> None:
    """Take the connection, say so, answer until a daemon says stop or nobody needs this process."""
    link = DaemonLink(arguments.control, fetch_timeout_s=arguments.fetch_timeout_s)
    cas = CAS(arguments.cas, reads_stamps_gradually=True)
    big = BigFiles(
        cas,
        fetch_chunk=link.fetch,
        released=link.released,
        read_in_thread=trio.to_thread.run_sync,
    )
    trees = TreeFS(
        cas,
        big=big,
        fetch=link.fetch,
        in_thread=trio.to_thread.run_sync,
        read_in_thread=trio.to_thread.run_sync,
        idle_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0] // IDLE_FILES_SHARE,
    )
    changing = ChangingFS(
        arguments.changing or arguments.run_dir / notes.TOP,
        cas,
        trees,
        in_thread=trio.to_thread.run_sync,
        pause=trio.lowlevel.checkpoint,
    )
    filesystem = HostdFS(
        FaultFS(link.fetch, big),
        CheckFS(cas, big, in_thread=trio.to_thread.run_sync),
        RecordFS(),
        trees,
        big,
        changing=changing,
        has_xattrs=arguments.xattrs,
    )
    pyfuse3.trio = turns.trio_with_turns()  # type: ignore[attr-defined]
    await connect(filesystem, arguments.fuse, arguments.run_dir / "fs.init")

    async def is_needed() -> bool:
        return not await trio.to_thread.run_sync(desertion.clear, arguments.run_dir)

    async def follow(scope: trio.CancelScope) -> None:
        await link.run(filesystem.obey, is_needed)
        scope.cancel()

    try:
        async with trio.open_nursery() as nursery:
            await link.call()
            nursery.start_soon(follow, nursery.cancel_scope)
            nursery.start_soon(link.send_notes)
            nursery.start_soon(keep_deputy, link, arguments.run_dir)
            nursery.start_soon(_close_idle, trees, changing, cas)
            nursery.start_soon(_read_stamps, cas)
            # Before the first request is read: those that wait may be for images.
            with trio.move_on_after(BRIEFING_TIMEOUT_S):
                await filesystem.briefed.wait()
            await pyfuse3.main(max_tasks=TASKS_MAX)
            nursery.cancel_scope.cancel()
    finally:
        pyfuse3.close(unmount=False)


async def _read_stamps(cas: CAS) -> None:
    """Read the stamps between requests: millions at once take longer than the watchdog allows."""
    while True:
        await trio.sleep(0.02 if cas.has_unread_stamps() else 1.0)
        if cas.has_unread_stamps():
            cas.refresh()


async def _close_idle(trees: TreeFS, changing: ChangingFS, cas: CAS) -> None:
    while True:
        await trio.sleep(1.0)
        changing.forget_removed()
        space = cas.space()  # An open blob cannot give way when the disks are short.
        trees.close_idle(IDLE_FILE_S if space.free_bytes * 5 > space.total_bytes else 0)


def main(arguments: Sequence[str]) -> None:
    """The process's entry point."""
    parser = argparse.ArgumentParser(prog="hostd-fs", description="hostd's file system server")
    parser.add_argument("--run-dir", type=Path, required=True)
    parser.add_argument("--cas", type=Path, required=True)
    parser.add_argument("--control", type=Path, required=True)
    parser.add_argument("--changing", type=Path, help="the notes of the changing directories")
    parser.add_argument("--fuse", type=int, required=True, help="descriptor of /dev/fuse")
    parser.add_argument("--xattrs", action="store_true", help="serve extended attributes")
    parser.add_argument("--fetch-timeout-s", type=float, default=20.0)
    parser.add_argument("--code", help="which code this is; only for whoever reads the command")
    parser.add_argument("--directory", action="append", help="likewise, the added directories")
    parser.add_argument("--log-level", default="info")
    chosen = parser.parse_args(arguments)
    sys.stderr = _Stderr()
    logging.configure(chosen.log_level)
    _prepare_process()
    trio.run(serve, chosen)


class _Stderr:
    """Standard error, which was the daemon's: its reader may be gone, and that is no error here."""

    def write(self, text: str) -> int:
        with contextlib.suppress(OSError):
            os.write(2, text.encode("utf-8", "backslashreplace"))
        return len(text)

    def flush(self) -> None:
        """Nothing is held back."""

    def isatty(self) -> bool:
        return os.isatty(2)


def _prepare_process() -> None:
    """Make room for open files, and ask the kernel to spare this process."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text(OOM_SCORE_ADJ)
    gc.freeze()


if __name__ == "__main__":
    main(sys.argv[1:])
