"""The process that writes blobs for ``behind.py``; it imports little, to start at once.

The argument is the shared memory's descriptor, and standard input is a socket. A message names a
group of blobs in that memory, an ``objects`` directory and a path for unfinished files. It is
answered with the stamps of the files, or with an errno. The process ends when the socket does.
"""

from __future__ import annotations

import marshal
import mmap
import os
import sys

MESSAGE_BYTES_MAX = 64 * 1024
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


def main(memory_fd: str) -> None:
    """Write groups until there are no more, or until the daemon has gone."""
    memory = memoryview(mmap.mmap(int(memory_fd), 0, prot=mmap.PROT_READ))
    try:
        while message := os.read(0, MESSAGE_BYTES_MAX):
            answer: Written | int | None
            try:
                answer = write_group(memory, *marshal.loads(message))
            except OSError as error:
                answer = error.errno
            os.write(0, marshal.dumps(answer))
    except ConnectionError:
        pass


if __name__ == "__main__":
    main(sys.argv[1])
