"""Ends the programs of a container: SIGTERM first, and SIGKILL after a grace period.

Some processes get the signal only when the others have ended, because those need them while they
save their work. The end of tmux or of an SSH server would hang up on the programs in its terminals,
and the exit hooks of a function may still talk to a server that it has started.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from hostd.errors import ContainerStartError

if TYPE_CHECKING:
    from hostd.runtime.container import Container

FIRST_POLL_S, POLL_S = 0.001, 0.05
FIRST_SHARE = 0.8
"""After this share of the grace period, every process gets the signal."""
SSH_SERVER = b"\0-m\0hostd.ssh_server\0"
GPU_RUN_LAUNCHER = b"/workspaces/borrowing/launcher.py\0"
SHELLS = ("sh", "bash", "dash", "ash", "zsh", "fish")


@dataclass(frozen=True, slots=True)
class Program:
    """A process of a container, as the host's ``/proc`` shows it."""

    pid: int
    parent: int
    group: int
    session: int
    terminal: int
    started_tick: int
    ignored: int
    caught: int
    """This and ``ignored`` have one bit for each signal."""

    def ignores(self, number: int) -> bool:
        """Return whether a signal has no effect on it."""
        return bool(self.ignored >> (number - 1) & 1)

    def catches(self, number: int) -> bool:
        """Return whether it has a handler for a signal."""
        return bool(self.caught >> (number - 1) & 1)

    def dies_of(self, number: int) -> bool:
        """Return whether a signal ends it at once."""
        return not (self.ignored | self.caught) >> (number - 1) & 1

    @property
    def leads_terminal(self) -> bool:
        """Whether its end makes the kernel hang up on the other programs of its terminal."""
        return bool(self.terminal) and self.session == self.pid

    @property
    def is_interactive_shell(self) -> bool:
        """Whether it does job control. Such a shell ignores SIGTERM, and ends at SIGHUP."""
        return bool(self.terminal) and self.ignores(signal.SIGTSTP) and self.ignores(signal.SIGTTOU)

    def send(self, *numbers: int) -> None:
        """Send it signals, unless it has ended."""
        with contextlib.suppress(ProcessLookupError):
            for number in numbers:
                os.kill(self.pid, number)


def programs_of(container: Container) -> list[Program]:
    """Return all processes but the init, oldest first.

    Signals go out in this order, because a parent whose child dies may end before it gets its own.
    """
    found = []
    for pid in container.others():
        with contextlib.suppress(OSError, IndexError):  # It has ended.
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            found.append(Program(pid, *[int(fields[n]) for n in (1, 2, 3, 4, 19, 30, 31)]))
    return sorted(found, key=lambda each: (each.started_tick, each.pid))


def signal_group(container: Container, leader: int, number: int) -> bool:
    """Signal a command with its process group, unless it would die before its children have saved.

    Returns:
        Whether the signal was sent. If not, the caller ends the container with that signal.
    """
    programs = programs_of(container)
    groups = {each.group for each in programs if each.pid == leader}
    group = [each for each in programs if each.group in groups]
    if len(group) > 1 and any(each.pid == leader and each.dies_of(number) for each in group):
        return False
    for each in group:
        each.send(number)
    return True


async def end_programs(
    container: Container,
    grace_s: float,
    *,
    ask_main: Callable[[], None] | None = None,
    number: int = signal.SIGTERM,
) -> None:
    """Signal the programs, and return when they have ended or the grace period is over.

    Args:
        ask_main: asks the main program to end in its own way. With it, that program is signalled
            before all others.
        number: the signal for the programs that heed it, if there is no ``ask_main``.
    """
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(grace_s):
            if container.spec.isolation == "gvisor":
                await _end_in_gvisor(container)
            elif not container.has_init:
                container.signal(signal.SIGTERM)
                await container.wait()
            elif ask_main is not None:
                await _end_main_first(container, grace_s, ask_main)
            else:
                await _end_terminals_last(container, grace_s, number)


async def _end_main_first(container: Container, grace_s: float, ask: Callable[[], None]) -> None:
    if not container.has_several_programs() or not (programs := programs_of(container)):
        ask()
        container.signal(signal.SIGTERM)
    else:
        with _init_held(container):
            ask()
            main = programs[0]
            main.send(signal.SIGTERM)
            await _wait_until(lambda: main.pid not in container.others(), FIRST_SHARE * grace_s)
            _terminate(each for each in programs_of(container) if each.pid != main.pid)
            await _wait_until(lambda: not container.others())
    await container.wait()


async def _end_terminals_last(container: Container, grace_s: float, number: int) -> None:
    with _init_held(container):
        programs = programs_of(container)
        later = {each.parent for each in programs if each.leads_terminal}
        parents = {each.parent for each in programs}
        inside = {container.pid, *(each.pid for each in programs)}
        for each in programs:
            is_command = each.leads_terminal or each.parent not in inside or each.parent in later
            if container.spec.pids_of and _runs(each.pid, GPU_RUN_LAUNCHER):
                each.send(signal.SIGPWR)  # This only tells it that hostd ends its command.
                later.add(each.pid)
            elif each.is_interactive_shell or each.ignores(number) or _runs(each.pid, SSH_SERVER):
                later.add(each.pid)
            elif is_command and each.pid in parents and each.dies_of(number):
                # Its end would close its children's output, and it must not begin its next command.
                each.send(signal.SIGSTOP)
                later.add(each.pid)
        _terminate((each for each in programs if each.pid not in later), number)
        await _wait_until(lambda: container.others() <= later, FIRST_SHARE * grace_s)
        _terminate((each for each in programs_of(container) if each.pid in later), number)
        await _wait_until(lambda: not container.others() and not container.pid_sharers)
    container.signal(signal.SIGTERM)  # This ends an init that only waits.
    await container.wait()


def _terminate(programs: Iterable[Program], number: int = signal.SIGTERM) -> None:
    for each in programs:
        heeded = signal.SIGTERM if each.ignores(number) else number
        each.send(signal.SIGHUP if each.is_interactive_shell else heeded, signal.SIGCONT)


def _runs(pid: int, words: bytes) -> bool:
    try:
        return words in Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False


@contextlib.contextmanager
def _init_held(container: Container) -> Iterator[None]:
    container.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        container.signal(signal.SIGCONT)


async def _wait_until(is_done: Callable[[], bool], limit_s: float | None = None) -> None:
    pause_s = FIRST_POLL_S
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            while not is_done():
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, POLL_S)


async def _end_in_gvisor(container: Container) -> None:
    """Go through the OCI runtime, because the host sees only gVisor's own processes."""

    async def programs() -> list[int]:
        return [
            int(each["PID"])
            for each in await container.inner_processes()
            if each["PID"] != "1" and (each["TTY"] == "?" or each["CMD"] not in SHELLS)
        ]

    with contextlib.suppress(ContainerStartError):  # The container has ended.
        found = await programs()
        for pid in found:
            with contextlib.suppress(ContainerStartError):
                await container.signal_inner(pid, signal.SIGTERM)
        while found and await programs():  # noqa: ASYNC110 - gVisor reports no ends
            await asyncio.sleep(2 * POLL_S)
