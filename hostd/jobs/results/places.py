"""Finds the files of metrics in a directory that an attempt writes to.

The container controls all names there, so no link is followed and only regular files are opened.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Final

from blake3 import blake3

from hostd.fs import ImageStore, Node
from hostd.fs.saving.overlay import METACOPY
from hostd.fs.versions.compare import content_digest
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId, hex_of
from hostd.jobs.elsewhere import NOT_SEARCHED
from hostd.jobs.results.followed_file import PIECE_BYTES, kind_of
from hostd.jobs.results.stored import FILES, HOME
from hostd.model.job_results import SourceKind
from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs

DIRECTORIES_MAX: Final = 2_000
NAMES_MAX: Final = 10_000
"""So many names of one directory are looked at."""
SIMILAR_MAX: Final = 20
"""More files than this whose names differ only in their digits are data."""
COMPARED_BYTES_MAX: Final = 256 << 20
SETTLED_NS: Final = 1_000_000_000
"""A directory that has changed more recently may change again without getting a new time."""
_SKIPPED = re.compile(r"\.(?!cache$).*|__pycache__|site-packages|node_modules|wandb|checkpoint-\d+")


def own_directories(directory: str, output: str, home: str) -> dict[str, tuple[str, str]]:
    """Return the label and the access of each directory that is read in a job's own layer."""
    tops = {directory: ("", FILES), output: ("$HOSTD_OUTPUT/", FILES), home: ("~/", HOME)}
    tops.setdefault("/", ("/", HOME))
    return {top: shown for top, shown in tops.items() if top}


def earlier_file(images: ImageStore, layers: Sequence[ImageId], top: str, path: str) -> Node | None:
    """Return what the topmost of some layers has at a path below a directory."""
    for image in layers:
        node = view_of(images, image).tree.lookup(os.fsencode(top + path))
        if node is not None:
            return node
    return None


@dataclass(kw_only=True)
class Place:
    """One such directory. Its methods block."""

    root: Path
    """A writable layer, or the mount of a live volume."""
    top: str
    """The absolute path of the directory below that."""
    label: str = ""
    """What people see in place of ``top``."""
    access: str
    """As in ``StoredCurve``."""
    earlier: Callable[[str], Node | None]
    """Returns the file that a path had when the attempt began."""
    skipped: Collection[str] = ()
    is_layer: bool = True
    live_volume_id: str = ""
    since_ns: int = 0
    """Older files are not the attempt's."""
    only_named: str = ""
    """If others write here too, only the files with this text in their names are the attempt's."""
    problem: str = ""
    """Why nothing is read here, as a sentence for the job's owner."""
    _waiting: deque[str] = field(default_factory=deque)
    _visited: int = 0
    _listings: dict[str, tuple[int, list[str], list[str]]] = field(default_factory=dict)

    def shown(self, path: str) -> str:
        """Return a file's path as people know it."""
        text = self.label + path.removeprefix(self.top).lstrip("/")
        return os.fsencode(text).decode(errors="backslashreplace")

    def kind_of(self, name: str) -> SourceKind | None:
        """Return how a file of this name is read, or None if it is not."""
        return kind_of(name)

    @property
    def is_searched(self) -> bool:
        """Whether the last search has reached its end."""
        return not self._waiting

    def search(self, until_s: float, *, from_top: bool) -> Iterator[str]:
        """Yield paths, the topmost first. At a processor time, pause until the next call."""
        if from_top or not self._waiting:
            self._waiting = deque([self.top])
            self._visited = 0
        if len(self._listings) > 2 * DIRECTORIES_MAX:
            self._listings.clear()
        while self._waiting and time.thread_time() < until_s:
            self._visited += 1
            with contextlib.suppress(OSError):  # It is gone, or nothing was written there yet.
                directories, files = self._list(self._waiting.popleft())
                # One wide directory must leave room for those beside it.
                room = (DIRECTORIES_MAX - self._visited - len(self._waiting)) // 2
                self._waiting += directories[:room]
                yield from (each for each in files if self.only_named in each)

    def _list(self, path: str) -> tuple[list[str], list[str]]:
        with self._opened(path, os.O_RDONLY | os.O_DIRECTORY) as fd:
            changed_ns = os.fstat(fd).st_ctime_ns
            known = self._listings.get(path)
            if known is not None and known[0] == changed_ns:
                return known[1:]
            is_settled = time.time_ns() - changed_ns > SETTLED_NS
            with os.scandir(fd) as entries:
                names = ((each.name, each.is_dir(follow_symlinks=False)) for each in entries)
                listing = self._choose(path, names)
        if is_settled:
            self._listings[path] = (changed_ns, *listing)
        return listing

    def _choose(self, path: str, names: Iterable[tuple[str, bool]]) -> tuple[list[str], list[str]]:
        """Return the directories to search and the files to read among a directory's entries."""
        directories = []
        similar: dict[str, list[str]] = {}
        for name, is_directory in islice(names, NAMES_MAX):
            inner = f"{path.rstrip('/')}/{name}"
            is_system = self.label == "/" and inner in NOT_SEARCHED
            if is_system or inner in self.skipped or _SKIPPED.fullmatch(name):
                continue
            if is_directory:
                directories.append(inner)
            elif kind := kind_of(name):
                shape = name if kind == "events" else re.sub(r"\d+", "", name)
                similar.setdefault(shape, []).append(inner)
        files = [each for group in similar.values() if len(group) <= SIMILAR_MAX for each in group]
        return sorted(directories)[:DIRECTORIES_MAX], sorted(files, key=len)[: 5 * SIMILAR_MAX]

    @contextlib.contextmanager
    def _opened(self, path: str, flags: int) -> Iterator[int]:
        with rootfs.opened(self.root) as root_fd:
            fd = syscalls.open_beneath(root_fd, path.lstrip("/") or ".", flags)
        try:
            yield fd
        finally:
            os.close(fd)

    @contextlib.contextmanager
    def file(self, path: str) -> Iterator[int]:
        """Open a regular file that the attempt has written. Raises OSError for anything else."""
        with self._opened(path, os.O_PATH) as handle:
            status = os.fstat(handle)
            if not stat.S_ISREG(status.st_mode) or status.st_mtime_ns < self.since_ns:
                raise FileNotFoundError(path)
            fd = os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_NONBLOCK)
        try:
            if self.is_layer and METACOPY in os.listxattr(fd):
                raise FileNotFoundError(path)  # Only its attributes have changed.
            yield fd
        finally:
            os.close(fd)

    def inherited_bytes(self, path: str, fd: int) -> int:
        """Return how much of a file an earlier attempt or a trial has written."""
        node = self.earlier(path)
        status = os.fstat(fd)
        if node is None or not stat.S_ISREG(node.mode) or node.size > status.st_size:
            return 0
        if node.size == status.st_size:  # A run that repeats another writes the same bytes.
            return node.size if node.mtime_ns == status.st_mtime_ns else 0
        if node.size > COMPARED_BYTES_MAX:
            return node.size
        hasher = blake3()
        for at in range(0, node.size, PIECE_BYTES):
            hasher.update(os.pread(fd, min(PIECE_BYTES, node.size - at), at))
        return node.size if hasher.hexdigest() == hex_of(content_digest(node)) else 0
