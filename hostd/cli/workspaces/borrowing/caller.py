"""What a program inherits from its caller, as hostctl has got it."""

from __future__ import annotations

import binascii
import os
import re
import resource
import shutil
import signal
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from hostd.cli.workspaces.borrowing.launcher import (
    CATCHABLE,
    io_priority,
    parse_variables,
    read_proc,
)

NOTES = b"HOSTD_CALLER_"
"""In variables with this prefix, the script that starts hostctl notes what it has inherited."""
LIMIT_KINDS = 16
VARIABLE_BYTES_MAX = 16 * 1024
"""hostd changes no longer variable, so the request leaves those out."""


def inherited_fds() -> list[int]:
    """Return the descriptors that the caller has left open. Python's own close at ``exec``."""
    found = []
    for fd in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):  # The listing's own descriptor is closed already.
            if os.get_inheritable(fd):
                found.append(fd)
    return sorted(found)


def inherited_variables() -> dict[bytes, bytes]:
    """Return the variables before a shell or Python has dropped or added any."""
    variables = parse_variables(read_proc("self", "environ"))
    if noted := variables.get(NOTES + b"VARIABLES"):
        variables = parse_variables(binascii.a2b_base64(noted))
    return {name: value for name, value in variables.items() if not name.startswith(NOTES)}


def for_request(variables: dict[bytes, bytes]) -> dict[str, str]:
    """Return the variables that the API can carry, so that hostd sees what the caller has set."""
    found = {}
    for name, value in variables.items():
        if re.fullmatch(rb"[A-Za-z_]\w*", name) and len(value) <= VARIABLE_BYTES_MAX:
            with suppress(UnicodeDecodeError):
                found[name.decode()] = value.decode()
    return found


def with_own_tmux_server(
    variables: dict[bytes, bytes], words: Sequence[str], *, is_shell: bool
) -> dict[bytes, bytes]:
    """Keep tmux away from the workspace's server, whose windows have no GPU."""
    if shutil.which("tmux") is None:
        return variables
    variables = {**variables, b"TMUX_TMPDIR": b"/dev/shm"}  # Each container has its own.
    if is_shell or any("tmux" in word for word in words):
        variables.pop(b"TMUX", None)  # It names the server in whose window hostctl runs.
    return variables


def inherited_signals() -> tuple[list[int], list[int]]:
    """Return the signals that the caller ignores, and those that it blocks."""
    if (ignored := _noted_signals(b"IGNORES")) is not None:
        return ignored, _noted_signals(b"BLOCKS") or []
    own = CATCHABLE - {signal.SIGPIPE, signal.SIGXFSZ}  # Python ignores these by itself.
    ignored = [int(each) for each in own if signal.getsignal(each) == signal.SIG_IGN]
    return ignored, [int(each) for each in signal.pthread_sigmask(signal.SIG_BLOCK, ())]


def _noted_signals(name: bytes) -> list[int] | None:
    if (mask := os.environb.get(NOTES + name)) is None:
        return None
    return [int(each) for each in CATCHABLE if int(mask, 16) >> (each - 1) & 1]


def inherited_settings() -> dict[str, Any]:
    """Return the other attributes of this process, under the names that the launcher reads."""
    os.umask(umask := os.umask(0o077))
    directory = b""
    with suppress(OSError):  # It is deleted.
        directory = os.getcwdb()
    # A container with GPUs may lock more memory than the workspace, which NCCL needs.
    kinds = (each for each in range(LIMIT_KINDS) if each != resource.RLIMIT_MEMLOCK)
    return {
        "directory": directory,
        "umask": umask,
        "limits": {kind: resource.getrlimit(kind) for kind in kinds},
        "niceness": os.getpriority(os.PRIO_PROCESS, 0),
        "policy": os.sched_getscheduler(0),
        "io_priority": io_priority(),
        "cores": os.sched_getaffinity(0),
        "uids": os.getresuid(),
        "gids": os.getresgid(),
        "groups": os.getgroups(),
        "leads_group": os.getpgrp() == os.getpid(),
    }
