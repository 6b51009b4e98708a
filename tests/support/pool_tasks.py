"""Functions for the tests of the pool, in a module that its processes can import quickly."""

import os
import signal
import time


def hang(mark):
    """Make a link at ``mark`` that names this process, and then use no processor time."""
    os.symlink(str(os.getpid()), mark)
    time.sleep(600)


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def read_after_one_death(mark, fd):
    if not os.path.exists(mark):
        os.mkdir(mark)
        die()
    return os.pread(fd, 100, 0)


def fail(error):
    raise error


_kept = []


def use_memory(size_bytes, *, is_kept=False):
    data = bytearray(size_bytes)
    if is_kept:
        _kept.append(data)
    return len(data)


def fill_memory():
    small_objects = []
    while True:
        small_objects.append({"number": len(small_objects)})
