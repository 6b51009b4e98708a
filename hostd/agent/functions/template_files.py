"""What a template has done with files: what it wrote, what it read of mounts, if it sought a GPU.

All of it blocks, and belongs in a thread.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import stat
import struct
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Literal

from hostd.fs import CAS, ImageStore, IndexReader, Node, RootFS, Tree, whiteout
from hostd.fs.batch import Batch
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.ingest import Content, Ingester
from hostd.fs.saving.overlay import LowerLayers
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId
from hostd.linux import libc
from hostd.model import ImageConfig
from hostd.runner import inotify
from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs

GPU_CONTROL = "/dev/nvidiactl"
"""CUDA and NVML open it before anything else."""

_FAN_OPEN = 0x20
_FAN_MODIFY, _FAN_CLOSE_WRITE, _FAN_ONDIR = 0x2, 0x8, 0x4000_0000
_FAN_CLOEXEC_NONBLOCK, _FAN_MARK_ADD_MOUNT = 0x3, 0x11
_FAN_UNLIMITED_QUEUE = 0x10
"""Without it, the kernel drops all events after the first 16,384."""
_EVENT = struct.Struct("IBBHQii")
"""``struct fanotify_event_metadata``."""

Stamp = tuple[int, int] | frozenset[str] | Literal["directory"] | None
"""Size and time of a file, the names in a directory, one whose names do not matter, or nothing."""


def written_layer(root: RootFS, placed: Collection[str], cas: CAS, images: ImageStore) -> ImageId:
    """An image with what was written to a root, to lie over the root's own images.

    Args:
        placed: paths that are left out.

    Raises:
        InvalidError: its directories nest too deep.
        StorageFullError: no space is left.
    """
    below = [images.open_index(image) for image in root.images]
    lower = LowerLayers(lambda: [view_of(images, image).tree for image in root.images])
    dropped = {os.fsencode(path) for path in placed}

    def settled(node: Node, path: bytes, hides: bool) -> Node:
        """An index cannot say that a directory is opaque: it gets whiteouts instead."""
        hides |= node.opaque
        children = {name: whiteout() for name in _names(below, path or b"/")} if hides else {}
        for name, child in node.children.items():
            if (at := path + b"/" + name) not in dropped:
                children[name] = settled(child, at, hides) if child.is_dir else child
        return node.replace(children=children, opaque=False)

    with Batch(cas, move=False, sync=False) as batch:
        written = _CopyingIngester(root.upper, batch, lower).run()
    return images.save(Tree(settled(written, b"", hides=False)), ImageConfig(), sync=False)


class _CopyingIngester(Ingester):
    """Hashes a copy of each file: the template may be writing to it."""

    def store(self, fd: int, status: os.stat_result, real: bytes, *, has_xattrs: bool) -> Content:
        data = os.read(fd, INLINE_MAX + 1)
        if len(data) <= INLINE_MAX:
            return None, data, len(data)
        digest, size = self.batch.add_copy(fd)
        return digest, None, size


def _names(indexes: Sequence[IndexReader], path: bytes) -> Iterator[bytes]:
    for index in indexes:
        if (nid := index.resolve(path)) is not None and stat.S_ISDIR(index.stat(nid).mode):
            yield from (name for name, _, _ in index.readdir(nid) if name not in (b".", b".."))


class Watch:
    """Notices what a container opens in some of its mounts, and its way to GPUs. OSError."""

    def __init__(self, pid: int, targets: Sequence[str], *, has_gpu: bool) -> None:
        """Begin, before the container starts; ``close`` must follow."""
        self._root = Path(f"/proc/{pid}/root")
        self._targets = targets
        self._files = -1
        self._gpu: inotify.Inotify | None = None
        try:
            if has_gpu:
                self._gpu = inotify.Inotify()
                self._gpu.add(f"{self._root}{GPU_CONTROL}", inotify.OPEN)
            if targets:
                flags = os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC
                options = _FAN_CLOEXEC_NONBLOCK | _FAN_UNLIMITED_QUEUE
                self._files = _checked(libc.c.fanotify_init(options, flags))
                self.mark()
        except BaseException:
            self.close()
            raise

    def mark(self) -> None:
        """Watch what is mounted now; again after a reload."""
        mask = ctypes.c_uint64(_FAN_OPEN | _FAN_MODIFY | _FAN_CLOSE_WRITE | _FAN_ONDIR)
        with rootfs.opened(self._root) as root_fd:
            for target in self._targets:
                top = syscalls.open_in_root(root_fd, target, os.O_PATH)
                try:
                    path = b"/proc/self/fd/%d" % top
                    _checked(libc.c.fanotify_mark(self._files, _FAN_MARK_ADD_MOUNT, mask, -1, path))
                finally:
                    os.close(top)

    def close(self) -> None:
        """Stop watching."""
        if self._files >= 0:
            os.close(self._files)
        if self._gpu:
            self._gpu.close()
        self._files, self._gpu = -1, None

    def has_sought_gpu(self) -> bool:
        """Whether anything has asked the driver."""
        return bool(self._gpu and self._gpu.read())

    def stamps(self) -> dict[str, Stamp]:
        """What it has read and not written, by its paths in the container, as it is now."""
        opened = set()
        written = set()
        while self._files >= 0 and (events := _read(self._files)):
            for *_, mask, descriptor, _ in _EVENT.iter_unpack(events):
                if descriptor >= 0:
                    path = os.readlink(f"/proc/self/fd/{descriptor}")
                    opened.add(path)
                    os.close(descriptor)
                    written |= {path} if mask & (_FAN_MODIFY | _FAN_CLOSE_WRITE) else set()
        with rootfs.opened(self._root) as root_fd:
            return {path: _stamp(root_fd, path) for path in opened - written}


def first_changed(stamps: Mapping[str, Stamp], sources: Mapping[str, Path]) -> str | None:
    """A path whose stamp is another one now; ``sources`` has the host's directory of each mount."""
    listed = {path for path, stamp in stamps.items() if isinstance(stamp, frozenset)}
    now = stamps_in(sources, stamps, listed)
    return next((path for path in now if now[path] != stamps[path]), None)


def stamps_in(
    sources: Mapping[str, Path], paths: Collection[str], listed: Collection[str]
) -> dict[str, Stamp]:
    """Return the stamps of those paths that lie in mounts. Names count in ``listed`` alone."""
    by_directory = defaultdict(list)
    for path in paths:
        is_opened = path in listed or path in sources
        by_directory[path if is_opened else path.rpartition("/")[0]].append(path)
    found: dict[str, Stamp] = {}
    for target in sorted(sources, reverse=True):  # A mount in a mount comes first.
        directories = [each for each in by_directory if f"{each}/".startswith(f"{target}/")]
        if not (directories and sources[target].is_dir()):
            continue
        with rootfs.opened(sources[target]) as top:
            for directory in directories:
                inside = by_directory.pop(directory)
                usual = _usual_stamps(top, target, directory, inside, lists=directory in listed)
                found |= usual
                for path in set(inside).difference(usual):
                    found[path] = _stamp(top, path[len(target) :] or "/", lists=path in listed)
    return found


def _usual_stamps(
    top: int, target: str, directory: str, paths: Sequence[str], *, lists: bool
) -> dict[str, Stamp]:
    """Stamp a directory and its regular files among these paths, with one system call for a file.

    PyTorch in a host directory has thousands, which are compared at each start.
    """
    flags = os.O_DIRECTORY | (os.O_RDONLY if lists else os.O_PATH)
    try:
        parent = syscalls.open_in_root(top, directory[len(target) :] or "/", flags)
    except OSError:
        return {}
    found: dict[str, Stamp] = {}
    try:
        for path in paths:
            try:
                if path == directory:
                    found[path] = frozenset(os.listdir(parent)) if lists else "directory"
                    continue
                status = os.lstat(path[len(directory) + 1 :], dir_fd=parent)
            except OSError:
                continue
            if stat.S_ISREG(status.st_mode):
                found[path] = status.st_size, status.st_mtime_ns
    finally:
        os.close(parent)
    return found


def _stamp(root_fd: int, path: str, *, lists: bool = True) -> Stamp:
    try:
        descriptor = syscalls.open_in_root(root_fd, path, os.O_PATH)
    except OSError:
        return None
    try:
        status = os.fstat(descriptor)
    finally:
        os.close(descriptor)
    if stat.S_ISDIR(status.st_mode):
        return frozenset(rootfs.list_directory(root_fd, path)) if lists else "directory"
    return status.st_size, status.st_mtime_ns


def _read(descriptor: int) -> bytes:
    with contextlib.suppress(BlockingIOError):
        return os.read(descriptor, 100 * _EVENT.size)
    return b""


def _checked(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"files cannot be watched: {os.strerror(number)}")
    return result
