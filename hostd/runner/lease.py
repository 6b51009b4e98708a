"""The watchdog that kills the runner of an exclusive function when its lease has ended.

The daemon keeps the end of the lease in the file ``lease`` (``wire.LEASE``), and moves it for as
long as a leader follows the container. The watchdog is a process of its own: user code may hold the
interpreter lock, or take over signals and timers. The container ends with its runner.
"""

from posix import _exit, close, fork, getpid, kill, waitpid
from time import monotonic_ns, sleep

from hostd.runner.wire import LEASE, Connection

POLL_INTERVAL_S = 0.25
SIGKILL = 9


def watch(path: str, connection: Connection) -> None:
    """Start the watchdog. It is no child of the runner, whose children are the user's."""
    runner = getpid()
    child = fork()
    if child:
        if waitpid(child, 0)[1]:
            raise SystemExit("hostd: the watchdog of the lease cannot be started")
        return
    status = 1
    try:
        if not fork():
            for descriptor in (0, 1, 2, connection.fileno()):
                close(descriptor)
            _guard(path, runner)
        status = 0
    finally:
        _exit(status)


def _guard(path: str, runner: int) -> None:
    while monotonic_ns() < _end_ns(path):
        kill(runner, 0)  # Raises when the runner has ended.
        sleep(POLL_INTERVAL_S)
    kill(runner, SIGKILL)


def _end_ns(path: str) -> int:
    try:
        with open(path, "rb") as file:
            return int(LEASE.unpack(file.read())[0])
    except OSError:
        return 0
