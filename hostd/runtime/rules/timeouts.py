"""Kills all that one command has started, and nothing else in its container.

A process belongs to a command if it carries the command's mark, or shares a session with such a
process, or is a child of one. The mark finds daemons, which leave both the session and the parent.

The mark is the soft limit of file locks. Linux has ignored that limit since 2.4, and every process
inherits it, also through ``env -i``. A control group for each command would hide the container's
limits from programs that read them, such as Java. gVisor does not show that limit to the host, so
the mark is a variable there.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import re
import resource
import signal
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hostd.errors import ContainerStartError
from hostd.log import get_logger
from hostd.runtime.oci.bundle import UNLIMITED
from hostd.runtime.rules.ending import Program, programs_of

if TYPE_CHECKING:
    from hostd.runtime.container import Container

log = get_logger(__name__)

LIMIT_S = 30.0
"""How long the processes of one command are looked for and waited for."""
POLL_S = 0.01
QUIET_LOOKS = 2
"""So many looks in a row must find no new process, because one look can miss a fork."""
VARIABLE = "HOSTD_COMMAND_MARK"
_RLIMIT_LOCKS = 10
_LOCKS_LINE = re.compile(rb"^Max file locks +(\d+)", re.MULTILINE)


def mark_of(name: str) -> int:
    """Return the mark of a command. It is far above any number of locks."""
    return 2**56 + int.from_bytes(hashlib.sha256(name.encode()).digest()[:7], "big")


def add_mark(process: dict[str, Any], mark: int, *, has_gvisor: bool) -> None:
    """Put a mark into the OCI ``process`` object of a command."""
    if has_gvisor:
        process["env"].append(f"{VARIABLE}={mark}")
    elif resource.getrlimit(_RLIMIT_LOCKS)[1] == resource.RLIM_INFINITY:
        process["rlimits"].append({"type": "RLIMIT_LOCKS", "soft": mark, "hard": UNLIMITED})


def with_relatives(known: Iterable[int], family: Mapping[int, tuple[int, int]]) -> set[int]:
    """Return these processes with their descendants and the other members of their sessions.

    Args:
        family: the parent and the session of each process that runs.
    """
    members = set(known) & family.keys()
    while True:
        sessions = {family[pid][1] for pid in members}
        related = {
            pid
            for pid, (parent, session) in family.items()
            if parent in members or session in sessions
        }
        if related <= members:
            return members
        members |= related


def kill_on_host(container: Container, first_pid: int, mark: int) -> None:
    """Kill a command's processes, and wait until they have ended. Blocks.

    All are stopped before the first is killed. A stopped process keeps its children and its place
    below the limit of processes, so a fork bomb cannot grow into the room of those that are killed.
    """
    deadline_s = time.monotonic() + LIMIT_S
    stopped: dict[int, Program] = {}
    quiet_looks = 0
    while quiet_looks < QUIET_LOOKS and time.monotonic() < deadline_s:
        programs = {each.pid: each for each in programs_of(container)}
        known = {first_pid, *stopped}
        known |= {pid for pid in programs.keys() - known if _has_mark(pid, mark)}
        family = {pid: (each.parent, each.session) for pid, each in programs.items()}
        new = with_relatives(known, family) - stopped.keys()
        for pid in new:
            programs[pid].send(signal.SIGSTOP)
            stopped[pid] = programs[pid]
        quiet_looks = 0 if new else quiet_looks + 1
    for pid in stopped.keys() & container.others():
        stopped[pid].send(signal.SIGKILL)
    while stopped.keys() & container.others() and time.monotonic() < deadline_s:
        time.sleep(POLL_S)


def _has_mark(pid: int, mark: int) -> bool:
    try:
        found = _LOCKS_LINE.search(Path(f"/proc/{pid}/limits").read_bytes())
    except OSError:  # It has ended.
        return False
    return found is not None and int(found[1]) == mark


async def kill_in_gvisor(container: Container, first_pid: int, mark: int) -> None:
    """Kill a command's processes through the OCI runtime. ``first_pid`` is one of gVisor's."""
    known = {first_pid}
    try:
        async with asyncio.timeout(LIMIT_S):
            while known := await _members_in_gvisor(container, known, mark):
                for pid in sorted(known):  # Parents go first, so that they start no more.
                    with contextlib.suppress(ContainerStartError):  # It has ended.
                        await container.signal_inner(pid, signal.SIGKILL)
    except (ContainerStartError, TimeoutError) as error:
        if container.is_running:
            log.warning("a command's processes may still run", id=container.id, why=repr(error))


async def _members_in_gvisor(container: Container, known: set[int], mark: int) -> set[int]:
    found = {each.pid: each for each in await container.inner_details() if each.pid != 1}
    marked = {pid for pid, each in found.items() if f"{VARIABLE}={mark}" in each.env}
    family = {pid: (each.parent, each.session) for pid, each in found.items()}
    return with_relatives(known | marked, family)
