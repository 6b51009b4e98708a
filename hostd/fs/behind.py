"""Write small blobs behind the back of whoever makes them.

Half of the time of an archive's small file goes into making, filling and renaming a file. The pool
does that here (``behind_program.py``) while the caller reads on; a thread would wait for the
interpreter's lock after each system call. The bytes go through a ring of shared memory, which
bounds what is under way. The caller writes the first groups itself, so few blobs need no process.
"""

from __future__ import annotations

import mmap
import os
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack
from functools import partial
from types import TracebackType
from typing import Final, NamedTuple, Self

from blake3 import blake3

from hostd.fs.behind_program import Group, Written, write_group, write_shared_group
from hostd.fs.cas import CAS
from hostd.fs.disks.directory import StoreDirectory
from hostd.fs.durable import storage_errors
from hostd.fs.stamps import STAMP
from hostd.ids import Digest, digest
from hostd.linux import libc
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane, Task

BLOB_BYTES_MAX: Final = 1 << 20
GROUP_BLOBS: Final = 128
GROUP_BYTES: Final = 1 << 20
"""A group is handed over when it has so many blobs, or bytes."""
SLOTS: Final = 6
SLOT_BYTES: Final = GROUP_BYTES + BLOB_BYTES_MAX
GROUPS_PER_SYNC: Final = 32
"""The disk writes meanwhile, so that little is left for the caller's sync."""
OWN_GROUPS: Final = 8
"""Writing so many groups takes about as long as starting a process."""


class _UnderWay(NamedTuple):
    group: Group
    task: Task[Written]


class WriteBehind:
    """``with WriteBehind(cas) as blobs: name = blobs.put(data)``.

    When the block has ended, all blobs are in their places, and on disk after the next
    ``CAS.sync``. Not for several threads at once.
    """

    def __init__(self, cas: CAS) -> None:
        self._cas = cas
        self._scratches = {
            each: [each.scratch.name() for _ in range(SLOTS)] for each in cas.disks.all
        }
        self._used: set[StoreDirectory] = set()
        self._group: Group = []
        self._begin = self._end = 0
        """Of the group in the memory."""
        self._under_way: deque[_UnderWay] = deque()
        self._pending: set[Digest] = set()
        self._own_groups_left = OWN_GROUPS
        self._unsynced = 0
        """Groups."""
        self._syncing: Future[bool] | None = None
        with ExitStack() as stack:
            self._disk = stack.enter_context(ThreadPoolExecutor(1, "hostd-sync"))
            stack.callback(self._remove_unfinished)
            self._memory_fd = libc.memfd_create("hostd-blobs")
            stack.callback(os.close, self._memory_fd)
            os.ftruncate(self._memory_fd, SLOTS * SLOT_BYTES)
            self._memory = stack.enter_context(mmap.mmap(self._memory_fd, 0))
            stack.callback(self._cancel)
            self._stack = stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        with self._stack:
            if error is None:
                self.finish()

    def finish(self) -> None:
        """Wait until all blobs so far are in their places. More may be put afterwards."""
        with storage_errors():
            self._finish()

    def close(self) -> None:
        """Stop the writing and free the memory; for a caller that has no ``with`` block."""
        self._stack.close()

    def put(self, data: bytes | memoryview) -> Digest:
        """The digest of content that will be stored, of at most ``BLOB_BYTES_MAX``.

        Raises:
            StorageFullError: there was no space for earlier content.
        """
        assert len(data) <= BLOB_BYTES_MAX
        text = blake3(data).hexdigest()
        name = digest(text)
        if name not in self._pending and not self._cas.can_reuse(name, sync=True):
            begin, self._end = self._end, self._end + len(data)
            self._memory[begin : self._end] = data
            self._group.append((text, begin, self._end))
            self._pending.add(name)
            if len(self._group) >= GROUP_BLOBS or self._end - self._begin >= GROUP_BYTES:
                with storage_errors():
                    self._hand_over()
        return name

    def _finish(self) -> None:
        """The last group is written here."""
        if self._group:
            self._write_here()
        self._wait(0)
        self._used.clear()
        self._wait_for_disk()

    def _write_here(self) -> None:
        with memoryview(self._memory) as memory:
            written = write_group(memory, self._group, *self._place())
        self._note(self._group, written)
        self._group, self._end = [], self._begin

    def _place(self) -> tuple[str, str]:
        """Return the ``objects`` that has room for the group, and a path for unfinished files."""
        self._cas.check_room(size := self._end - self._begin)
        directory = self._cas.directory_for(size)
        self._used.add(directory)
        return str(directory.objects), self._scratches[directory][self._begin // SLOT_BYTES]

    def _hand_over(self) -> None:
        if self._own_groups_left:
            self._own_groups_left -= 1
            self._write_here()
            return
        objects, scratch = self._place()
        task = POOL.submit(
            partial(write_shared_group, self._group, objects, scratch),
            Lane("storing small files", objects),
            descriptors=[self._memory_fd],
        )
        self._under_way.append(_UnderWay(self._group, task))
        self._group = []
        self._begin = self._end = (self._begin + SLOT_BYTES) % len(self._memory)
        self._wait(SLOTS - 1)
        self._unsynced += 1
        if self._unsynced >= GROUPS_PER_SYNC and (self._syncing is None or self._syncing.done()):
            self._wait_for_disk()
            self._syncing, self._unsynced = self._disk.submit(self._cas.sync_for, ()), 0

    def _wait_for_disk(self) -> None:
        """The kernel tells of a failed write once, so no sync's error may be dropped."""
        if self._syncing is not None:
            self._syncing.result()

    def _cancel(self) -> None:
        """Return when no process writes any more, so that unfinished files can be removed."""
        for each in self._under_way:
            POOL.cancel(each.task)
        wait([each.task.outcome for each in self._under_way])

    def _wait(self, left: int) -> None:
        """Until at most so many groups are under way."""
        while len(self._under_way) > left:
            group, task = self._under_way[0]
            self._note(group, task.result())
            self._under_way.popleft()

    def _note(self, group: Group, written: Written) -> None:
        for each in self._used:
            each.writes += 1
        keys = (bytes.fromhex(text) for text, _, _ in group)
        self._cas.record(
            zip(keys, (STAMP.pack(*each) for each in written), strict=True), persist=False
        )
        self._cas.count_written(len(group), sum(size for _, size, _, _ in written))
        self._pending.difference_update(digest(text) for text, _, _ in group)

    def _remove_unfinished(self) -> None:
        for directory, paths in self._scratches.items():
            for path in paths if directory in self._used else ():
                directory.unlink(path)
