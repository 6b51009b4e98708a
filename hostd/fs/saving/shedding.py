"""Making room on a full disk by dropping files of writable layers that nobody has saved yet.

What is dropped is noted. Whoever saves that layer takes these files for unchanged, and deletes
nothing else either: a dropped file may have been an old one's successor.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from hostd.fs.saving.linking import linked_inodes
from hostd.fs.saving.walk import Scope
from hostd.fs.tree import Node

BLOCK_BYTES: Final = 4096
Saved = Sequence[str] | Callable[[bytes], bool]
"""The directories of a layer that are saved, or a function that tells this of each file."""

_dropped: dict[Path, set[bytes]] = {}
"""By layer, until it is on the disk: that may have no room for a note before files have gone."""


def _files(upper: Path) -> Iterator[tuple[int, bytes, int]]:
    """Yield the space, absolute path and change time of each regular file that is no blob."""
    top, linked = os.fsencode(upper), linked_inodes(upper)
    for directory, _, names, fd in os.fwalk(top):
        for name in names:
            with contextlib.suppress(OSError):
                status = os.stat(name, dir_fd=fd, follow_symlinks=False)
                is_blob = status.st_nlink > 1 and status.st_ino in linked
                if stat.S_ISREG(status.st_mode) and not is_blob:
                    path = directory.removeprefix(top) + b"/" + name
                    yield (
                        max(status.st_blocks * 512, status.st_size and BLOCK_BYTES),
                        path,
                        status.st_ctime_ns,
                    )


def shed(
    layers: Sequence[tuple[Path, Saved]],
    lacking_bytes: int,
    *,
    for_inodes: bool = False,
    since_ns: int = 0,
    prefixes: Mapping[Path, str] | None = None,
) -> list[str]:
    """Drop files to free so much plus the size of the rest; return those that would be saved.

    The rest goes into the store, and must not keep the disk full. The largest go first, but
    before them all that are not saved anyway. Blocking.

    Args:
        layers: each with the part of it that is saved. Nothing may run in them.
        for_inodes: the smallest go first, and each counts as one block.
        since_ns: when the disk last had enough room. Files that would be saved stay if they are
            older, as they would on a plain disk. All of them stay if others have filled the disk.
        prefixes: what stands before the returned paths of some layers.
    """
    found = []
    for upper, saved in layers:
        saves = saved if callable(saved) else Scope(saved).contains
        with contextlib.suppress(OSError):  # It has gone.
            for size, path, changed_ns in _files(upper):
                if not (is_saved := saves(path)) or changed_ns >= since_ns:
                    found.append((is_saved, size, path, upper))
    if since_ns and 2 * sum(size for is_saved, size, _, _ in found if is_saved) < lacking_bytes:
        found = [each for each in found if not each[0]]
    found.sort(key=lambda each: (each[0], each[1] if for_inodes else -each[1]))
    if for_inodes:
        found = [(is_saved, BLOCK_BYTES, path, upper) for is_saved, _, path, upper in found]
    lacking_bytes += sum(size for is_saved, size, _, _ in found if is_saved)
    lost = []
    for is_saved, size, path, upper in found:
        if is_saved and lacking_bytes <= 0:
            break
        lacking_bytes -= 2 * size if is_saved else size
        if is_saved:
            _dropped.setdefault(upper, set()).add(path)
            lost.append((prefixes or {}).get(upper, "") + os.fsdecode(path))
        with contextlib.suppress(OSError):
            fd = os.open(os.fsencode(upper) + path, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
            try:
                os.unlink(os.fsencode(upper) + path)
                if not os.fstat(fd).st_nlink:
                    os.ftruncate(fd, 0)  # The overlay holds on to files that it has seen.
            finally:
                os.close(fd)
    for upper, _ in layers:
        with contextlib.suppress(OSError, KeyError):
            upper.with_name("dropped").write_bytes(b"\0".join(_dropped[upper] | _noted(upper)))
            del _dropped[upper]
    return lost


def _noted(upper: Path) -> set[bytes]:
    try:
        return set(upper.with_name("dropped").read_bytes().split(b"\0")) - {b""}
    except FileNotFoundError:
        return set()


def spare_dropped(upper: Path, layer: Node, before: Node | None) -> Node:
    """A layer that was just read; if files of it were dropped, with all that it had before."""
    dropped = _dropped.get(upper, set()).copy() | _noted(upper)
    return _spared(layer, before, b"", dropped) if dropped else layer


def _spared(node: Node, before: Node | None, path: bytes, dropped: set[bytes]) -> Node:
    children = dict(before.children) if before is not None else {}
    for name, child in node.children.items():
        if child.is_dir:
            children[name] = _spared(child, children.get(name), path + b"/" + name, dropped)
        elif child.mode and not child.is_whiteout and path + b"/" + name not in dropped:
            children[name] = child
    return node.replace(children=children, opaque=before is not None and before.opaque)
