"""Write small blobs behind the back of whoever makes them.

Half of the time of an archive's small file goes into making, filling and renaming a file. A process
does that here (``behind_program.py``) while the caller reads on; a thread would wait for the
interpreter's lock after each system call. The bytes go through a ring of shared memory, which
bounds what is under way. Fewer blobs than fill one group need no process.
"""

from __future__ import annotations

import marshal
import mmap
import os
import socket
import subprocess
import sys
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from types import TracebackType
from typing import Final, Self

from blake3 import blake3

from hostd import libc
from hostd.errors import Error
from hostd.fs import behind_program
from hostd.fs.behind_program import MESSAGE_BYTES_MAX, Group, Written, write_group
from hostd.fs.cas import CAS
from hostd.fs.disks.directory import StoreDirectory
from hostd.fs.durable import storage_errors
from hostd.fs.stamps import STAMP
from hostd.ids import Digest, digest

BLOB_BYTES_MAX: Final = 1 << 20
GROUP_BLOBS: Final = 64
GROUP_BYTES: Final = 1 << 20
"""A group is handed over when it has so many blobs, or bytes."""
SLOTS: Final = 6
SLOT_BYTES: Final = GROUP_BYTES + BLOB_BYTES_MAX
GROUPS_PER_SYNC: Final = 32
"""The disk writes meanwhile, so that little is left for the caller's sync."""
GROUP_TIMEOUT_S: Final = 600.0


class WriteBehind:
    """``with WriteBehind(cas) as blobs: name = blobs.put(data)``.

    When the block has ended, all blobs are in their places, and on disk after the next
    ``CAS.sync``. Not for several threads at once.
    """

    def __init__(self, cas: CAS) -> None:
        self._cas = cas
        self._scratches = {each: each.scratch.name() for each in cas.disks.all}
        self._used: set[StoreDirectory] = set()
        self._group: Group = []
        self._begin = self._end = 0
        """Of the group in the memory."""
        self._under_way: deque[Group] = deque()
        self._pending: set[Digest] = set()
        self._link: socket.socket | None = None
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
        """End the process and free the memory; for a caller that has no ``with`` block."""
        self._stack.close()

    def put(self, data: bytes | memoryview) -> Digest:
        """The digest of content that will be stored, of at most ``BLOB_BYTES_MAX``.

        Raises:
            StorageFullError: there was no space for earlier content.
        """
        assert len(data) <= BLOB_BYTES_MAX
        text = blake3(data).hexdigest()
        name = digest(text)
        if name not in self._pending and not self._cas.is_verified(name):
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
        self._wait(0)
        if self._group:
            with memoryview(self._memory) as memory:
                written = write_group(memory, self._group, *self._place())
            self._note(self._group, written)
            self._group, self._end = [], self._begin
        self._used.clear()
        self._wait_for_disk()

    def _place(self) -> tuple[str, str]:
        """Return the ``objects`` that has room for the group, and a path for unfinished files."""
        self._cas.check_room(size := self._end - self._begin)
        directory = self._cas.directory_for(size)
        self._used.add(directory)
        return str(directory.objects), self._scratches[directory]

    def _hand_over(self) -> None:
        place = self._place()
        self._link = self._link or self._start()
        with suppress(ConnectionError):  # ``_wait`` tells of it.
            self._link.send(marshal.dumps((self._group, *place)))
        self._under_way.append(self._group)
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

    def _start(self) -> socket.socket:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._stack.enter_context(ours).settimeout(GROUP_TIMEOUT_S)
        arguments = (str(self._memory_fd), str(self._cas.objects))  # The second shows in ps.
        with theirs:
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", behind_program.__file__, *arguments],
                stdin=theirs.fileno(),
                pass_fds=[self._memory_fd],
                process_group=0,  # Ctrl-C is for the daemon.
            )
        self._stack.callback(process.wait, GROUP_TIMEOUT_S)
        self._stack.callback(process.kill)
        return ours

    def _wait(self, left: int) -> None:
        """Until at most so many groups are under way."""
        while self._link is not None and len(self._under_way) > left:
            try:
                answer = marshal.loads(self._link.recv(MESSAGE_BYTES_MAX))
            except (EOFError, ConnectionError, TimeoutError):
                raise Error(
                    "the process that stores small files has ended, or hangs",
                    hint="try again; dmesg on the host tells of a lack of memory or a bad disk",
                ) from None
            if isinstance(answer, int):
                raise OSError(answer, os.strerror(answer))
            self._note(self._under_way.popleft(), answer)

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
        for directory, path in self._scratches.items():
            directory.unlink(path)
