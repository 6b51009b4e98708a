"""The program of the job that ``hostctl volume import`` submits: it copies a directory.

    python -m hostd.sdk.copy_tree [--force] SOURCE TARGET

A file gets its name only when it is whole, and files that are there with the same size and time are
left out. So a job that is interrupted, or the same command again, goes on where it stopped.
"""

from __future__ import annotations

import errno
import hashlib
import os
import signal
import stat
import sys
import threading
import time
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.sdk.transfer import Transfer
from hostd.sdk.transfer.walk import Found, walk
from hostd.sdk.units import size
from hostd.shared.terminal_text import plain

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    File = tuple[str, os.stat_result]

THREADS, GROUP_FILES = 8, 32
"""A network file system answers several requests in the time of one."""
PIECE_BYTES = 8 << 20
PROGRESS_EVERY_S = 10.0
UNFINISHED = ".hostd-import.part"


class Copy:
    """Copies one directory into another."""

    def __init__(self, source: str, target: str) -> None:
        self._source, self._target = source, target
        self._transfer = Transfer("import", 0, 0)
        self._is_stopped = threading.Event()
        self._failures: list[str] = []
        self._told_s = time.monotonic()

    def run(self, *, force: bool) -> int:
        """Copy what the target lacks, and return the exit status."""
        conflicts = 0
        for path, status in self._differing(self._fail):
            if stat.S_ISREG(status.st_mode):
                self._transfer.expect(files=1, size_bytes=status.st_size)
            if not force and os.path.lexists(os.path.join(self._target, path)):
                conflicts += 1
                if conflicts == 1:
                    _say(f"error: the volume has another {path!r} already")
        if conflicts:
            _say(f"hint: nothing was copied; --force replaces the {conflicts:,} that differ")
            return 1
        self._copy_all()
        files, done = self._transfer.files, size(self._transfer.done_bytes)
        if self._failures:
            _say(f"error: {done} were copied, but {len(self._failures):,} names could not be")
            return 1
        _say(f"imported {files:,} file{'' if files == 1 else 's'}, {done}")
        return 0

    def _fail(self, path: str, why: str) -> None:
        self._failures.append(path)
        _say(f"{path or '.'!r} is left out: {why}")

    def _differing(self, fail: Callable[[str, str], None]) -> Iterator[File]:
        """Yield what the target lacks or has in another form, each directory before its content."""

        def unreadable(found: Found, error: OSError) -> None:
            fail(found.path, str(error.strerror))

        for found in walk(Found(self._source), unreadable):
            try:
                status = os.lstat(found.local)
            except OSError as error:
                unreadable(found, error)
                continue
            if stat.S_ISDIR(status.st_mode):
                found.enter()
            if not self._is_there(found.path, status):
                yield found.path, status

    def _is_there(self, path: str, status: os.stat_result) -> bool:
        source, target = os.path.join(self._source, path), os.path.join(self._target, path)
        try:
            there = os.lstat(target)
        except OSError:
            return False
        if stat.S_IFMT(there.st_mode) != stat.S_IFMT(status.st_mode):
            return False
        if stat.S_ISLNK(status.st_mode):
            return os.readlink(source) == os.readlink(target)
        is_same = (there.st_size, there.st_mtime_ns) == (status.st_size, status.st_mtime_ns)
        return is_same or stat.S_ISDIR(status.st_mode)

    def _copy_all(self) -> None:
        os.makedirs(self._target, exist_ok=True)
        under_way: set[Future[None]] = set()
        group: list[File] = []
        with ThreadPoolExecutor(THREADS) as pool:
            try:
                for path, status in self._differing(lambda *_: None):  # The first walk has told.
                    if not stat.S_ISREG(status.st_mode):
                        self._make(path, status)
                        continue
                    group.append((path, status))
                    if len(group) == GROUP_FILES or status.st_size > PIECE_BYTES:
                        under_way = self._wait(under_way, left=THREADS)
                        under_way.add(pool.submit(self._copy_files, group))
                        group = []
                self._wait({*under_way, pool.submit(self._copy_files, group)}, left=0)
            finally:
                self._is_stopped.set()

    def _wait(self, under_way: set[Future[None]], left: int) -> set[Future[None]]:
        while len(under_way) > left:
            done, under_way = wait(under_way, PROGRESS_EVERY_S, FIRST_COMPLETED)
            for each in done:
                each.result()
            if time.monotonic() - self._told_s >= PROGRESS_EVERY_S:
                self._told_s = time.monotonic()
                _say(f"importing {self._transfer.describe()}")
        return under_way

    def _make(self, path: str, status: os.stat_result) -> None:
        """Make a directory or a link."""
        if not (stat.S_ISDIR(status.st_mode) or stat.S_ISLNK(status.st_mode)):
            _say(f"{path!r} is left out: it is a socket, a pipe or a device")
            return
        target = os.path.join(self._target, path)
        try:
            with suppress(FileNotFoundError):
                os.unlink(target)
            if stat.S_ISDIR(status.st_mode):
                os.mkdir(target)
            else:
                os.symlink(os.readlink(os.path.join(self._source, path)), target)
        except OSError as error:
            self._fail(path, str(error.strerror))

    def _copy_files(self, files: list[File]) -> None:
        for path, status in files:
            target = os.path.join(self._target, path)
            # The next try finds the same name, and so replaces what a kill has left.
            name = hashlib.sha256(os.fsencode(path)).hexdigest()[:16]
            unfinished = os.path.join(os.path.dirname(target), f"{UNFINISHED}-{name}")
            try:
                if self._copy_bytes(os.path.join(self._source, path), unfinished):
                    os.chmod(unfinished, status.st_mode & 0o777)
                    os.utime(unfinished, ns=(status.st_mtime_ns, status.st_mtime_ns))
                    os.rename(unfinished, target)
                    continue
            except OSError as error:
                if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS):
                    self._is_stopped.set()
                self._fail(path, str(error.strerror))
            with suppress(OSError):
                os.unlink(unfinished)

    def _copy_bytes(self, source: str, target: str) -> bool:
        """Return False if the copy was stopped before the file's end."""
        if self._is_stopped.is_set():
            return False
        with open(source, "rb", buffering=0) as reader, open(target, "wb", buffering=0) as writer:
            while count := os.sendfile(writer.fileno(), reader.fileno(), None, PIECE_BYTES):
                self._transfer.add(count)
                if self._is_stopped.is_set():
                    return False
        return True


def _say(text: str) -> None:
    sys.stderr.write(f"{plain(text)}\n")


def main(arguments: list[str]) -> int:
    """Run the copy. SIGTERM ends it without leaving unfinished files."""
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        return Copy(*arguments[-2:]).run(force="--force" in arguments[:-2])
    except OSError as error:
        _say(f"error: {error}")
        return 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
