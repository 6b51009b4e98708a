"""The hostd-fs of an earlier daemon, which lives on: found, and its connection to the kernel taken.

The descriptor of /dev/fuse is copied out of the process (pidfd_getfd(2), Linux 5.6). So that works
with a hostd-fs of any version, and with one that hangs. Whoever has the descriptor can let another
hostd-fs take over (``handover.py``).
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from hostd.linux import libc
from hostd.log import get_logger

log = get_logger(__name__)

KILL_TIMEOUT_S: Final = 2.0
_PIDFD_GETFD: Final = 438
"""The same number on every architecture."""


@dataclass(frozen=True, slots=True)
class Leftover:
    """A running hostd-fs that this process did not start."""

    pid: int
    pidfd: int
    command: Sequence[str]
    fuse_there: int
    """Number of the descriptor in that process, which its command names."""
    fuse: int
    """Our copy."""


def find(pid_file: Path, run_dir: Path) -> Leftover | None:
    """The hostd-fs of this run directory, if it runs; one without a connection is killed."""
    try:
        pid = int(pid_file.read_text())
        pidfd = libc.pidfd_open(pid)
    except OSError, ValueError:
        return None
    command = _command(pid)
    if "hostd.fs.server" not in command or str(run_dir) not in command:
        os.close(pidfd)  # The number belongs to another program by now.
        return None
    there = int(command[command.index("--fuse") + 1])
    try:
        fuse = libc.syscall(_PIDFD_GETFD, pidfd, there, 0)
    except OSError as error:
        log.warning("hostd-fs has no connection to give", why=error.strerror)
        kill(pidfd)
        os.close(pidfd)
        return None
    return Leftover(pid, pidfd, command, there, fuse)


def kill(pidfd: int) -> None:
    """Kill a process that may not be our child, and wait until it has ended."""
    with contextlib.suppress(ProcessLookupError):
        libc.pidfd_send_signal(pidfd, signal.SIGKILL)
    poll = select.poll()  # select(2) takes no descriptor above 1,023.
    poll.register(pidfd, select.POLLIN)
    poll.poll(KILL_TIMEOUT_S * 1000)


def _command(pid: int) -> Sequence[str]:
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return ()
    return [os.fsdecode(word) for word in words[:-1]]
