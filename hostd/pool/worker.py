"""The program of the pool's processes, and the messages that it exchanges with the daemon.

Standard input is a socket. A request is a pickled callable with some descriptors, and its reply is
a pickled pair of a result and an exception. The only argument is the daemon's pid.
"""

from __future__ import annotations

import os
import pickle
import signal
import socket
import struct
import sys
from collections.abc import Sequence
from contextlib import suppress

from hostd.linux import libc

DESCRIPTORS_MAX = 250
"""One message carries at most 253 (unix(7))."""
NICENESS = 5
"""The daemon gets three times a task's share of a core, and no more, since people await tasks."""
_LENGTH = struct.Struct("<Q")
_PR_SET_PDEATHSIG = 1
_OUT_OF_MEMORY = pickle.dumps((None, MemoryError()))
"""This reply is made in advance, since there may be no memory to make it."""


def send(link: socket.socket, data: bytes, descriptors: Sequence[int] = ()) -> None:
    """Send one message."""
    socket.send_fds(link, [_LENGTH.pack(len(data))], descriptors)
    link.sendall(data)


def receive(link: socket.socket) -> tuple[bytearray, list[int]]:
    """Return the next message and its descriptors. Raises EOFError if the sender has ended."""
    head, descriptors, _, _ = socket.recv_fds(link, _LENGTH.size, DESCRIPTORS_MAX)
    if len(head) < _LENGTH.size:
        raise EOFError
    data = bytearray(_LENGTH.unpack(head)[0])
    rest = memoryview(data)
    while rest:
        count = link.recv_into(rest)
        if not count:
            raise EOFError
        rest = rest[count:]
    return data, descriptors


def _reply_to(request: bytearray, descriptors: list[int]) -> bytes:
    try:
        return pickle.dumps((pickle.loads(request)(*descriptors), None))
    except MemoryError:
        return _OUT_OF_MEMORY
    except Exception as error:  # noqa: BLE001 - the task's caller raises it
        import traceback  # noqa: PLC0415 - most processes never need it

        trace = "".join(traceback.format_exception(error))
        error.add_note(f"In a process of the pool:\n{trace}")
        try:
            return pickle.dumps((None, error))
        except pickle.PicklingError, TypeError, AttributeError:
            return pickle.dumps((None, RuntimeError(trace)))
    finally:
        for each in descriptors:
            os.close(each)


def main(daemon_pid: int) -> None:
    """Run tasks until the daemon ends this process, or ends itself."""
    # The next daemon may work on the same files, so a task must not go on without its own.
    libc.checked(libc.c.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0))
    if os.getppid() != daemon_pid:
        return
    os.nice(NICENESS)
    with suppress(OSError), open("/proc/self/oom_score_adj", "w") as score:
        score.write("0")  # A task can be repeated, so it needs none of the daemon's protection.
    with socket.socket(fileno=0) as link, suppress(EOFError, ConnectionError):
        while True:
            send(link, _reply_to(*receive(link)))


if __name__ == "__main__":
    main(int(sys.argv[1]))
