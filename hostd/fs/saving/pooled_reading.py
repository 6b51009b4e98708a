"""Hands the small files of a large reading to the pool, a few tasks ahead of the daemon."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Sequence
from concurrent.futures import wait
from functools import partial
from typing import Final

from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.saving.file_reader import FileReader, Found, OpenDirectory, node_of
from hostd.fs.saving.small_files import (
    SIZE_BYTES_MAX,
    Request,
    SmallFile,
    read_small_files,
    remove_copy,
)
from hostd.fs.saving.stat_cache import UNKNOWN
from hostd.ids import digest
from hostd.log import get_logger
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane, Task, TaskLostError

log = get_logger(__name__)

POOLED_FILES_MIN: Final = 2_000
"""Reading fewer files takes about as long as starting a process."""
DIRECTORY_FILES_MIN: Final = 16
"""Reading fewer files takes about as long as a task's round trip."""
FILES_PER_TASK: Final = 256
TASKS_AHEAD: Final = 4
ROOM_BYTES_MIN: Final = 4 * TASKS_AHEAD * FILES_PER_TASK * SIZE_BYTES_MAX
"""On a fuller disk the daemon stores each file itself, because only it can make room."""


class PooledReading:
    """Serves one walk. Its methods block."""

    def __init__(self, files: FileReader, top: bytes) -> None:
        self._files = files
        self._lane = Lane("reading changed files", repr(top))
        self._count = 0
        # A reading that follows a failed save finds most of its files stored.
        self._is_useful = not (files.is_dry or files.unconfirmed)
        self._tasks: deque[tuple[Task[list[SmallFile | None]], list[Request]]] = deque()

    def read(self, directory: OpenDirectory, names: Sequence[bytes]) -> dict[bytes, Found]:
        """Store as many of these regular files as the pool can. The caller reads the others."""
        self._count += len(names)
        found: dict[bytes, Found] = {}
        if (
            not self._is_useful
            or self._count < POOLED_FILES_MIN
            or len(names) < DIRECTORY_FILES_MIN
        ):
            return found
        # This makes the overlay read-only, which must come before any file is hashed for a link.
        links = self._files.linker.can_link_in(directory.path, names[0])
        try:
            for start in range(0, len(names), FILES_PER_TASK):
                if len(self._tasks) == TASKS_AHEAD:
                    self._take_oldest(directory, found)
                self._submit(directory, names[start : start + FILES_PER_TASK], links=links)
            while self._tasks:
                self._take_oldest(directory, found)
        except TaskLostError as error:
            log.warning("the daemon reads a directory's files itself", why=str(error))
            self._is_useful = False
        finally:
            self._abandon()
        return found

    def _submit(self, directory: OpenDirectory, names: Sequence[bytes], *, links: bool) -> None:
        cas = self._files.cas
        store = cas.disks.home if links else cas.directory_for(ROOM_BYTES_MIN)
        if cas.room(store) < ROOM_BYTES_MIN:
            return
        requests = [
            (name, directory.stamps.get(name, UNKNOWN), "" if links else store.scratch.name())
            for name in names
        ]
        read = partial(read_small_files, requests)
        self._tasks.append((POOL.submit(read, self._lane, descriptors=[directory.fd]), requests))

    def _take_oldest(self, directory: OpenDirectory, found: dict[bytes, Found]) -> None:
        task, requests = self._tasks[0]
        for (name, _, copy_path), file in zip(requests, task.result(), strict=True):
            if file is None:
                continue
            if (stored := self._store(directory.path + b"/" + name, file, copy_path)) is not None:
                found[name] = stored
            else:
                remove_copy(copy_path)
        self._tasks.popleft()

    def _store(self, path: bytes, file: SmallFile, copy_path: str) -> Found | None:
        files, status = self._files, file.status
        files.before_file()
        files.source_sync.add_unopened()
        stamp = files.settled_stamp(status)
        if status.st_size <= INLINE_MAX:
            return Found(node_of(status, inline=file.content, size=status.st_size), stamp)
        if files.linker.has_noted(status.st_ino) or not files.room.admits(path, status.st_size):
            return None
        name = digest(file.content.hex())
        node = node_of(status, digest=name, size=status.st_size)
        if file.copy is not None:
            files.batch.adopt_copy(name, os.fsencode(copy_path), file.copy)
        else:
            files.linker.link(node, status, path, files.batch, has_xattrs=file.has_label)
        found = Found(node, stamp)
        if stamp != UNKNOWN and not files.is_last:
            files.stored[stamp] = found
        return found

    def _abandon(self) -> None:
        """Stop the tasks that are left, and then delete their copies."""
        for task, _ in self._tasks:
            POOL.cancel(task)
        while self._tasks:
            task, requests = self._tasks.popleft()
            wait([task.outcome])
            for _, _, copy_path in requests:
                remove_copy(copy_path)
