"""Serves one bucket as a file system: ``python -m hostd.cloud.buckets.bucketfs MOUNTPOINT``.

A process of its own (pyfuse3 has one mount per process, and a slow service must not stall the
daemon). Options come as one line of JSON on standard input, so that credentials show in no list of
processes; ``ready`` goes to standard output. It outlives the daemon, and ends when the bucket is
mounted nowhere any more.

Reading asks for the bytes that are read, more of them the longer a file is read in order. Writing
goes to a temporary file, which is uploaded whole when the program closes it: ``close`` reports what
went wrong. A file that others replace is seen anew after a second. No links, no owners; directories
cannot be renamed (EXDEV: ``mv`` copies them).
"""

from __future__ import annotations

import errno
import itertools
import os
import stat
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, BinaryIO, Final

import msgspec
import pyfuse3
import trio

from hostd.cloud.buckets.blob_place import Entry
from hostd.cloud.buckets.bucket import Bucket, BucketError
from hostd.cloud.buckets.bucket_options import BucketOptions

FRESH_S: Final = 1.0
"""How long names and sizes are believed."""
AHEAD_MIN: Final = 128 << 10
AHEAD_MAX: Final = 8 << 20
"""Bytes of one request: doubled while a file is read in order."""
THREADS: Final = 16
BLOCK: Final = 4096


@dataclass(slots=True)
class OpenFile:
    """A file that a program has open."""

    path: str
    size: int = 0
    spool: BinaryIO | None = None
    """What was written so far; None: it is only read."""
    is_dirty: bool = False
    start: int = 0
    data: bytes = b""
    ahead: int = AHEAD_MIN
    lock: trio.Lock = field(default_factory=trio.Lock)


class BucketFS(pyfuse3.Operations):
    """Inodes are numbers for paths, valid while the kernel remembers them."""

    supports_dot_lookup = False
    enable_writeback_cache = False

    def __init__(self, bucket: Bucket) -> None:
        super().__init__()
        self._bucket = bucket
        self._paths: dict[int, str] = {pyfuse3.ROOT_INODE: ""}
        self._inodes: dict[str, int] = {"": pyfuse3.ROOT_INODE}
        self._lookups: Counter[int] = Counter()
        self._known: dict[int, tuple[float, Entry]] = {}
        self._files: dict[int, OpenFile] = {}
        self._listings: dict[int, tuple[str, list[Entry]]] = {}
        self._numbers = itertools.count(pyfuse3.ROOT_INODE + 1)
        self._born_ns = time.time_ns()
        self._threads = trio.CapacityLimiter(THREADS)

    async def _ask[T](self, call: Callable[..., T], *arguments: Any) -> T:
        """The service's answer, from a thread; its errors become the program's."""
        try:
            return await trio.to_thread.run_sync(call, *arguments, limiter=self._threads)
        except OSError as error:
            if isinstance(error, BucketError) and error.errno != errno.ENOENT:
                print(error, file=sys.stderr, flush=True)  # noqa: T201 - into the daemon's log
            raise pyfuse3.FUSEError(error.errno or errno.EIO) from None

    # --- names ---------------------------------------------------------------------------------

    async def _find(self, path: str) -> Entry:
        """What lies at a path, from memory when it was asked for just now."""
        for file in self._files.values():
            if file.path == path and file.spool is not None:
                return Entry(_name(path), size=file.size, mtime_ns=time.time_ns())
        fresh_until, entry = self._known.get(self._inodes.get(path, 0), (0.0, None))
        if entry is not None and fresh_until > time.monotonic():
            return entry
        found = await self._ask(self._bucket.find, path)
        if found is None:
            raise pyfuse3.FUSEError(errno.ENOENT)
        return found

    def _below(self, parent: int, name: bytes) -> str:
        above = self._paths[parent]
        return f"{above}/{os.fsdecode(name)}" if above else os.fsdecode(name)

    def _attributes(self, path: str, entry: Entry) -> pyfuse3.EntryAttributes:
        inode = self._inodes.get(path)
        if inode is None:
            inode = self._inodes[path] = next(self._numbers)
            self._paths[inode] = path
        self._known[inode] = (time.monotonic() + FRESH_S, entry)
        found = pyfuse3.EntryAttributes()
        found.st_ino = inode
        found.st_mode = (stat.S_IFDIR | 0o777) if entry.is_directory else (stat.S_IFREG | 0o666)
        found.st_nlink = 1
        found.st_size = entry.size
        found.st_blocks = -(-entry.size // 512)
        found.st_blksize = BLOCK
        found.st_atime_ns = found.st_mtime_ns = found.st_ctime_ns = entry.mtime_ns or self._born_ns
        found.entry_timeout = found.attr_timeout = FRESH_S
        return found

    def _given(self, path: str, entry: Entry) -> pyfuse3.EntryAttributes:
        """Attributes with which the kernel also gets a name that it will ``forget``."""
        attributes = self._attributes(path, entry)
        self._lookups[attributes.st_ino] += 1
        return attributes

    async def lookup(self, parent: int, name: bytes, ctx: Any) -> pyfuse3.EntryAttributes:
        """A name in a directory."""
        path = self._below(parent, name)
        return self._given(path, await self._find(path))

    async def forget(self, inodes: Sequence[tuple[int, int]]) -> None:
        """The kernel remembers these no more."""
        for inode, count in inodes:
            self._lookups[inode] -= count
            if self._lookups[inode] <= 0 and inode != pyfuse3.ROOT_INODE:
                del self._lookups[inode]
                self._known.pop(inode, None)
                path = self._paths.pop(inode, None)
                if path is not None and self._inodes.get(path) == inode:
                    del self._inodes[path]

    async def getattr(self, inode: int, ctx: Any) -> pyfuse3.EntryAttributes:
        """Size and time."""
        path = self._paths[inode]
        return self._attributes(path, await self._find(path))

    async def setattr(
        self, inode: int, attr: Any, fields: Any, fh: int | None, ctx: Any
    ) -> pyfuse3.EntryAttributes:
        """Change the size; owners, permissions and times are accepted and not kept."""
        path = self._paths[inode]
        if fields.update_size:
            open_files = [f for f in self._files.values() if f.path == path and f.spool is not None]
            file = open_files[0] if open_files else OpenFile(path)
            await self._spool(file, keep=attr.st_size > 0)
            assert file.spool is not None, path
            file.spool.truncate(attr.st_size)
            file.size, file.is_dirty = attr.st_size, True
            if not open_files:
                await self._store(file)
                file.spool.close()
        return self._attributes(path, await self._find(path))

    async def opendir(self, inode: int, ctx: Any) -> int:
        """List a directory once for all the calls that read it."""
        path = self._paths[inode]
        entries = await self._ask(lambda: list(self._bucket.entries(path)))
        handle = next(self._numbers)
        self._listings[handle] = (path, entries)
        return handle

    async def readdir(self, handle: int, start: int, token: pyfuse3.ReaddirToken) -> None:
        """Give names from a position on."""
        above, entries = self._listings[handle]
        for position, entry in enumerate(entries[start:], start + 1):
            path = f"{above}/{entry.name}" if above else entry.name
            attributes = self._attributes(path, entry)
            if not pyfuse3.readdir_reply(token, os.fsencode(entry.name), attributes, position):
                return
            self._lookups[attributes.st_ino] += 1

    async def releasedir(self, handle: int) -> None:
        """Forget a listing."""
        del self._listings[handle]

    async def statfs(self, ctx: Any) -> pyfuse3.StatvfsData:
        """A bucket is never full."""
        data = pyfuse3.StatvfsData()
        data.f_bsize = data.f_frsize = BLOCK
        data.f_blocks = data.f_bfree = data.f_bavail = 1 << 40
        data.f_files = data.f_ffree = data.f_favail = 1 << 40
        data.f_namemax = 1024
        return data

    # --- content -------------------------------------------------------------------------------

    async def open(self, inode: int, flags: int, ctx: Any) -> pyfuse3.FileInfo:
        """Open a file; for writing, its content comes here first."""
        file = OpenFile(self._paths[inode])
        if flags & os.O_ACCMODE != os.O_RDONLY:
            await self._spool(file, keep=not flags & os.O_TRUNC)
        else:
            file.size = (await self._find(file.path)).size
        return self._opened(file)

    def _opened(self, file: OpenFile) -> pyfuse3.FileInfo:
        handle = next(self._numbers)
        self._files[handle] = file
        return pyfuse3.FileInfo(fh=handle)

    async def create(
        self, parent: int, name: bytes, mode: int, flags: int, ctx: Any
    ) -> tuple[pyfuse3.FileInfo, pyfuse3.EntryAttributes]:
        """Make a file; others see it when it is closed."""
        file = OpenFile(self._below(parent, name), is_dirty=True)
        await self._spool(file, keep=False)
        info = self._opened(file)
        return info, self._given(file.path, Entry(os.fsdecode(name), mtime_ns=time.time_ns()))

    async def _spool(self, file: OpenFile, *, keep: bool) -> None:
        """Give a file a temporary one to be written to."""
        if file.spool is not None:
            return
        spool = tempfile.TemporaryFile(prefix="hostd-bucket-")  # noqa: SIM115 - release closes it
        if keep:
            await self._ask(self._bucket.download, file.path, spool)
            spool.flush()
        file.size = os.fstat(spool.fileno()).st_size
        file.spool = spool

    async def read(self, fh: int, off: int, size: int) -> bytes:
        """Bytes of a file, with more behind them for the next call."""
        file = self._files[fh]
        if file.spool is not None:
            return os.pread(file.spool.fileno(), size, off)
        size = min(size, file.size - off)
        if size <= 0:
            return b""
        async with file.lock:
            at = off - file.start
            if not 0 <= at <= len(file.data) - size:
                is_next = off == file.start + len(file.data)
                file.ahead = min(AHEAD_MAX, 2 * file.ahead) if is_next else AHEAD_MIN
                length = min(file.size - off, max(size, file.ahead))
                file.data = await self._ask(self._bucket.read, file.path, off, length)
                file.start, at = off, 0
            return file.data[at : at + size]

    async def write(self, fh: int, off: int, buf: bytes) -> int:
        """Into the temporary file."""
        file = self._files[fh]
        if file.spool is None:
            raise pyfuse3.FUSEError(errno.EBADF)
        done = os.pwrite(file.spool.fileno(), buf, off)
        file.size, file.is_dirty = max(file.size, off + done), True
        return done

    async def flush(self, fh: int) -> None:
        """A program closes the file: what it wrote goes to the bucket now."""
        await self._store(self._files[fh])

    async def fsync(self, fh: int, datasync: bool) -> None:
        """The same without closing it."""
        await self._store(self._files[fh])

    async def _store(self, file: OpenFile) -> None:
        async with file.lock:
            if file.spool is None or not file.is_dirty:
                return
            file.is_dirty = False
            try:
                await self._ask(self._bucket.upload, file.path, file.spool)
            except BaseException:
                file.is_dirty = True
                raise

    async def release(self, fh: int) -> None:
        """Nobody has it open any more."""
        file = self._files.pop(fh)
        self._known.pop(self._inodes.get(file.path, 0), None)
        if file.spool is not None:
            file.spool.close()

    # --- changes of names ----------------------------------------------------------------------

    async def unlink(self, parent: int, name: bytes, ctx: Any) -> None:
        """Remove a file."""
        path = self._below(parent, name)
        await self._ask(self._bucket.remove, path)
        self._known.pop(self._inodes.get(path, 0), None)

    async def mkdir(self, parent: int, name: bytes, mode: int, ctx: Any) -> pyfuse3.EntryAttributes:
        """Make a directory."""
        path = self._below(parent, name)
        await self._ask(self._bucket.make_directory, path)
        return self._given(path, Entry(os.fsdecode(name), is_directory=True))

    async def rmdir(self, parent: int, name: bytes, ctx: Any) -> None:
        """Remove a directory that is empty."""
        path = self._below(parent, name)
        if await self._ask(lambda: next(self._bucket.entries(path), None)) is not None:
            raise pyfuse3.FUSEError(errno.ENOTEMPTY)
        await self._ask(lambda: self._bucket.remove(path, is_directory=True))
        self._known.pop(self._inodes.get(path, 0), None)

    async def rename(
        self,
        parent_old: int,
        name_old: bytes,
        parent_new: int,
        name_new: bytes,
        flags: int,
        ctx: Any,
    ) -> None:
        """Copy a file to its new name and remove the old one."""
        old, new = self._below(parent_old, name_old), self._below(parent_new, name_new)
        if flags:
            raise pyfuse3.FUSEError(errno.EINVAL)
        if (await self._find(old)).is_directory:
            raise pyfuse3.FUSEError(errno.EXDEV)
        open_files = [file for file in self._files.values() if file.path == old]
        for file in open_files:
            await self._store(file)
        await self._ask(self._bucket.copy, old, new)
        await self._ask(self._bucket.remove, old)
        for file in open_files:
            file.path = new
        # The kernel goes on using the inode for the new name.
        inode = self._inodes.pop(old)
        self._known.pop(inode, None)
        self._paths[inode], self._inodes[new] = new, inode


def _name(path: str) -> str:
    return path.rpartition("/")[2]


async def serve(mountpoint: str, options: BucketOptions) -> None:
    """Mount, and serve until the last mount is taken off."""
    bucket = Bucket(options)
    # Wrong names and credentials are told now, and not by the first program that looks.
    await trio.to_thread.run_sync(lambda: next(bucket.entries(""), None))
    access = {"ro"} if options.read_only else set()
    mount = {"allow_other", f"fsname={options.bucket}", "subtype=hostd-bucket", *access}
    pyfuse3.init(BucketFS(bucket), mountpoint, {*pyfuse3.default_options, *mount})
    try:
        print("ready", flush=True)  # noqa: T201 - for the daemon
        await pyfuse3.main()
    finally:
        pyfuse3.close(unmount=False)  # Another process may serve that path by now.


def main() -> int:
    """Entry point."""
    with open(0, "rb", buffering=0, closefd=False) as owner:
        options = msgspec.json.decode(owner.readline(), type=BucketOptions)
    try:
        trio.run(serve, sys.argv[1], options)
    except BucketError as error:
        print(error.strerror, flush=True)  # noqa: T201 - for the daemon
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
