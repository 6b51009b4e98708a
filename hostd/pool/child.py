"""The daemon's side of one process of the pool."""

from __future__ import annotations

import ctypes
import os
import resource
import select
import socket
import subprocess
import sys
import time
from contextlib import suppress
from typing import Any, Final

from hostd.linux import libc
from hostd.pool import worker
from hostd.pool.tasks import Task

CHECK_EVERY_S: Final = 0.1
"""A cancelled task runs on for at most this long."""
TRANSFER_TIMEOUT_S: Final = 120.0
"""A large request waits for the start of a process, which is slow on an overloaded host."""
KEPT_BYTES_MAX: Final = 128 << 20
"""A process that holds more after a task is ended, since that would count against the next task."""


class Child:
    """A running worker. The kernel kills it when the thread that has started it ends."""

    def __init__(self) -> None:
        self._link, theirs = socket.socketpair()
        self._link.settimeout(TRANSFER_TIMEOUT_S)
        options = ["-S", "-P", "-u", f"-Xutf8={sys.flags.utf8_mode}"]
        try:
            self._process = subprocess.Popen(
                [sys.executable, *options, "-m", worker.__name__, str(os.getpid())],
                stdin=theirs.fileno(),
                stdout=2,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
                process_group=0,  # Ctrl-C is for the daemon.
            )
        except OSError:
            self._link.close()
            raise
        finally:
            theirs.close()

    def run(self, task: Task[Any]) -> bytearray:
        """Return the reply to a task. After an exception, the process must be killed.

        Raises:
            EOFError, OSError: the process has died.
            TaskLostError: the task was cancelled, or hangs.
        """
        self._limit_memory(task.memory_bytes)
        worker.send(self._link, task.request, task.descriptors)
        replies = select.poll()
        replies.register(self._link, select.POLLIN)
        used_ns = 0
        stalled_s = 0.0
        while not replies.poll(CHECK_EVERY_S * 1_000):
            if task.is_cancelled:
                raise task.lost("was cancelled")
            before_ns = used_ns
            used_ns = self._processor_ns()
            # Checks are counted, so that a pause of the whole machine is not taken for a hang.
            stalled_s = stalled_s + CHECK_EVERY_S if used_ns == before_ns else 0.0
            if stalled_s >= task.stall_s:
                raise task.lost(f"has made no progress for {task.stall_s:g} s")
        return worker.receive(self._link)[0]

    def kill(self, wait_s: float | None) -> None:
        """Kill the process, and wait for its end. A hung disk can delay that end for ever."""
        self._link.close()
        self._process.kill()
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(wait_s)

    def is_bloated(self) -> bool:
        """Return whether the process has kept much of the memory that its last task has used."""
        try:
            with open(f"/proc/{self._process.pid}/statm", "rb") as file:
                data_pages = int(file.read().split()[5])
        except OSError:
            return False
        return data_pages * resource.getpagesize() > KEPT_BYTES_MAX

    def _limit_memory(self, limit_bytes: int) -> None:
        """Limit the heap and the private mappings. Files mapped for reading do not count."""
        _, hard = resource.getrlimit(resource.RLIMIT_DATA)
        soft = limit_bytes if hard == resource.RLIM_INFINITY else min(limit_bytes, hard)
        resource.prlimit(self._process.pid, resource.RLIMIT_DATA, (soft, hard))

    def _processor_ns(self) -> int:
        clock = ctypes.c_int()
        if libc.c.clock_getcpuclockid(self._process.pid, ctypes.byref(clock)):
            raise EOFError
        return time.clock_gettime_ns(clock.value)
