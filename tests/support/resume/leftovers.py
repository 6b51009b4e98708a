"""Stops the processes of a run that was killed. Its daemons would keep the data directories locked."""

import os
import select
import signal
import threading
import time
from contextlib import suppress
from pathlib import Path

from hostd.linux import libc

VARIABLE = "RESUMABLE_TEST_RUN"
"""Holds the checkout and the pid of the run. Tests hide names with ``HOSTD_`` from daemons."""
GRACE_PERIOD_S = 60
READ_TIMEOUT_S = 10


def mark_children(root):
    os.environ[VARIABLE] = f"{root}:{os.getpid()}"


def stop_leftovers(root):
    """Stop what the ended runs of this checkout have started, and return how many there were."""
    count = len(_leftovers(root))
    deadline = time.monotonic() + GRACE_PERIOD_S
    while found := _leftovers(root):
        is_late = time.monotonic() > deadline
        # Parents go first, because a daemon needs its helpers to remove its containers and mounts.
        chosen = [pid for pid, parent in found.items() if is_late or parent not in found]
        _stop(chosen, signal.SIGKILL if is_late else signal.SIGTERM, deadline)
        if is_late:
            break
    return count


def _stop(pids, number, deadline):
    handles = []
    for pid in pids:
        with suppress(ProcessLookupError):
            handles.append(libc.pidfd_open(pid))
            libc.pidfd_send_signal(handles[-1], number)
    for handle in handles:
        select.select([handle], [], [], max(1, deadline - time.monotonic()))
        os.close(handle)


def _leftovers(root):
    """Return the pid of each such process, with that of its parent."""
    prefix = os.fsencode(f"{VARIABLE}={root}:")
    found = {}
    for process, variables in environments(Path("/proc").glob("[0-9]*")).items():
        with suppress(OSError):  # The process has ended.
            runs = [int(each.removeprefix(prefix)) for each in variables if each.startswith(prefix)]
            if runs and not Path(f"/proc/{runs[0]}").exists():
                _state, parent, *_ = (process / "stat").read_bytes().rpartition(b")")[2].split()
                found[int(process.name)] = int(parent)
    return found


def environments(processes, timeout_s=READ_TIMEOUT_S):
    """Return the variables of those processes whose environment can be read in time.

    The read needs the lock of a process's memory, which a page fault on a hung mount can hold.
    """
    found = {}

    def read(process):
        with suppress(OSError):  # The process has ended, or is another user's.
            found[process] = (process / "environ").read_bytes().split(b"\0")

    readers = [threading.Thread(target=read, args=[each], daemon=True) for each in processes]
    for reader in readers:
        reader.start()
    deadline = time.monotonic() + timeout_s
    for reader in readers:
        reader.join(max(0, deadline - time.monotonic()))
    return found.copy()
