"""The function and the results of batch jobs that are stored as calls.

Nothing submits such calls any more. Stored apps and pickles name this module, so it keeps its path
(see "Jobs of 0.1.0" in ``hostd/migrations/DESIGN.md``).

``run`` is the function of the job's app; it starts the command, whose output is the container's.
The command's exit status is the call's result: 0 is its success, any other one its failure, which
the job's retries count like every failure.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import FrameType

GRACE_S = 30.0
"""After SIGTERM, when the job is cancelled or its time is over; then SIGKILL."""
POLL_S = 0.05
CGROUP = "/sys/fs/cgroup"
"""The container's own."""
_MEMORY_FILES = (
    ("memory.events", "memory.peak", "memory.max"),
    (
        "memory/memory.oom_control",
        "memory/memory.max_usage_in_bytes",
        "memory/memory.limit_in_bytes",
    ),
)
"""Kills, peak and limit, in versions 2 and 1 of cgroups."""
_NO_LIMIT = 2**60


class CommandFailed(Exception):
    """The command of a job did not succeed."""

    cause = ""
    """What is known besides its status. It is no argument, because stored pickles have two."""

    def __init__(self, status: int, command: str) -> None:
        super().__init__(status, command)
        self.status = status
        """Its exit status; 128 and the number of the signal that ended it."""

    def __str__(self) -> str:
        ended = f"{self.args[1]} ended with exit status {self.status}"
        return f"{ended}: {self.cause}" if self.cause else ended


class ExitStatus:
    """The result of a job that succeeded."""

    code = 0

    def __repr__(self) -> str:
        return "<exit status 0>"


def run(command: Sequence[str], directory: str) -> ExitStatus:
    """Run a command to its end.

    Raises:
        CommandFailed: its exit status is not 0, or it could not be started (126, 127 as in shells).
    """
    group = _Group()
    env = {"PYTHONUNBUFFERED": "1", **os.environ}
    try:
        status = group.run(command, directory, env)
    except OSError as error:
        print(f"{command[0]}: {error.strerror}", flush=True)  # noqa: T201 - the job's own output
        raise CommandFailed(
            127 if isinstance(error, FileNotFoundError) else 126, command[0]
        ) from None
    if not status:
        return ExitStatus()
    failed = CommandFailed(status if status > 0 else 128 - status, command[0])
    failed.cause = _out_of_memory() or _signal_text(-status)
    if failed.cause:
        _say(str(failed))
    raise failed


class _Group:
    """The process group of a command.

    The runner asks for the end by exceptions from its signal handlers. They are held back here
    until the group has ended, so that a second request cannot cut the grace short.
    """

    def __init__(self) -> None:
        self._id = 0
        self._requests: list[BaseException] = []
        self._is_killed = False
        found = {number: signal.getsignal(number) for number in (signal.SIGUSR1, signal.SIGTERM)}
        self._handlers = {int(number): each for number, each in found.items() if callable(each)}

    def run(self, command: Sequence[str], directory: str, env: dict[str, str]) -> int:
        """The status of the command as ``subprocess`` has it; raises a request for the end."""
        for number in self._handlers:
            signal.signal(number, self._on_signal)
        try:
            process = subprocess.Popen(command, cwd=directory, env=env, start_new_session=True)
            self._id = process.pid
            if self._requests:
                self._terminate()
            status = process.wait()
        finally:
            # After a request they stay: nothing shall interrupt the upload of files.
            for number, handler in () if self._requests else self._handlers.items():
                signal.signal(number, handler)
        if not self._requests:
            return status
        while not self._is_killed and self._signal(0):
            time.sleep(POLL_S)
        signal.setitimer(signal.ITIMER_REAL, 0)
        if self._is_killed:
            _say(f"the job was killed: it still ran after SIGTERM and {GRACE_S:g} s")
        # A cancellation before SystemExit: the runner answers it, and uploads the files first.
        raise min(self._requests, key=lambda request: isinstance(request, SystemExit))

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        try:
            self._handlers[number](number, frame)
        except BaseException as request:  # noqa: BLE001 - raised again by run
            self._requests.append(request)
            if self._id and self._requests[0] is request:
                self._terminate()

    def _terminate(self) -> None:
        self._signal(signal.SIGTERM)
        signal.signal(signal.SIGALRM, self._kill)
        signal.setitimer(signal.ITIMER_REAL, GRACE_S)

    def _kill(self, number: int, frame: FrameType | None) -> None:
        self._is_killed = self._signal(signal.SIGKILL)

    def _signal(self, number: int) -> bool:
        """Send a signal to the group; whether a process is left in it."""
        try:
            os.killpg(self._id, number)
        except (ProcessLookupError, PermissionError):
            return False
        return True


def _say(text: str) -> None:
    print(f"hostd: {text}", file=sys.stderr, flush=True)  # noqa: T201 - the job's own output


def _signal_text(number: int) -> str:
    if number not in set(signal.Signals):
        return ""
    return f"killed by {signal.Signals(number).name} ({signal.strsignal(number)})"


def _out_of_memory() -> str:
    """The sentence on it if the kernel has killed a process of this container for memory."""
    for files in _MEMORY_FILES:
        events, peak, limit = (_words(f"{CGROUP}/{name}") for name in files)
        if dict(zip(events[::2], events[1::2])).get("oom_kill", "0") == "0":
            continue
        peak_bytes = int(peak[0]) if peak else _largest_child_bytes()
        text = f"out of memory at a peak of {peak_bytes / 2**20:.0f} MiB"
        if limit and limit[0].isdigit() and int(limit[0]) < _NO_LIMIT:
            return f"{text}, with --memory {int(limit[0]) // 2**20}M; submit it with more"
        return f"{text}: its host had no more; --memory reserves some"
    return ""


def _largest_child_bytes() -> int:
    import resource

    return resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024


def _words(path: str) -> list[str]:
    try:
        with open(path, encoding="ascii") as file:
            return file.read().split()
    except OSError:
        return []
