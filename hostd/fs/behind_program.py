"""The task that writes blobs for ``behind.py``. It imports little, so that it starts at once."""

from __future__ import annotations

import mmap
import os
from contextlib import suppress

Group = list[tuple[str, int, int]]
"""Of each blob its hash in hexadecimal, and where it begins and ends in the memory."""
Written = list[tuple[int, int, int, int]]
"""Of each file its inode, size, mtime and ctime."""


def write_group(memory: memoryview, group: Group, objects: str, scratch: str) -> Written:
    """Each name appears with all of its bytes. A failure may leave a file at ``scratch``."""
    written = []
    for name, begin, end in group:
        fd = os.open(scratch, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o444)
        try:
            at = begin
            while at < end:
                at += os.write(fd, memory[at:end])
            target = f"{objects}/{name[:2]}/{name[2:]}"
            if os.access(target, os.F_OK):
                os.fdatasync(fd)  # The blob that it replaces may have been promised as durable.
            os.rename(scratch, target)
            status = os.fstat(fd)
        finally:
            os.close(fd)
        written.append((status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns))
    return written


def write_shared_group(group: Group, objects: str, scratch: str, memory_fd: int) -> Written:
    """Write a group from shared memory, also after a process was killed while it did so."""
    with suppress(FileNotFoundError):
        os.unlink(scratch)
    with mmap.mmap(memory_fd, 0, prot=mmap.PROT_READ) as mapped, memoryview(mapped) as memory:
        return write_group(memory, group, objects, scratch)
