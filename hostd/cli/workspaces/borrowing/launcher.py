"""The parent of a borrowed command, in the container that has the GPUs: ``launcher.py ADDRESS``.

It connects to hostctl, takes the command with the caller's descriptors and settings, and starts it.
It then passes hostctl's signals on, and reports when the command stops or ends. The daemon carries
none of this, so its restart changes nothing. Both sides run the same Python, which this side starts
without site-packages, so this file imports only the standard library.
"""

from __future__ import annotations

import errno
import fcntl
import marshal
import os
import resource
import select
import signal
import socket
import struct
import sys
import termios
import time
from contextlib import suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from typing import Any, NoReturn

HANDOVER_TIMEOUT_S = 60.0
"""The GPUs go back if hostctl takes longer, as one does that was suspended while it waited."""
NO_HANDOVER = os.EX_TEMPFAIL
"""The launcher's exit status in that case."""
LOOK_EVERY_S = 0.2
"""How often the launcher checks whether hostctl was stopped by a signal that it cannot pass on."""
LEFTOVER_WAIT_S = 1.0
"""Helpers such as multiprocessing's resource tracker end by themselves just after their parent."""
OWN_FAILURE, NOT_EXECUTABLE, NOT_FOUND = 125, 126, 127
OWN_VARIABLES = b"HOSTD_GPU_RUN_"
"""The variables with this prefix are for hostd and the launcher, and the command gets none."""
CATCHABLE = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
ENDING = signal.SIGPWR
"""With this signal, hostd tells the launcher that it ends the container's programs."""
_HEADER = struct.Struct("I")
_FDS_PER_MESSAGE = 200
_IOPRIO_CALLS = {"x86_64": (251, 252), "aarch64": (30, 31)}
"""The numbers of ioprio_set and ioprio_get, for which the C library has no functions."""
_IOPRIO_WHO_PROCESS = 1


class Channel:
    """Carries values and descriptors over the socket between hostctl and the launcher."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        self.peer_pid, self.peer_uid, _ = struct.unpack("iII", credentials)

    def send(self, *message: Any) -> None:
        """Send a message. If the other side is gone, the next ``receive`` says so."""
        data = marshal.dumps(message)
        with suppress(OSError):
            self.socket.sendall(_HEADER.pack(len(data)) + data)

    def receive(self) -> tuple[Any, ...]:
        """Return the next message, or ``("gone",)``."""
        try:
            (size,) = _HEADER.unpack(self._read(_HEADER.size))
            return tuple(marshal.loads(self._read(size)))
        except (EOFError, OSError):
            return ("gone",)

    def send_fds(self, fds: Sequence[int]) -> None:
        """Send descriptors, whose number the other side knows."""
        for first in range(0, len(fds), _FDS_PER_MESSAGE):
            socket.send_fds(self.socket, [b"\0"], fds[first : first + _FDS_PER_MESSAGE])

    def receive_fds(self, count: int) -> list[int]:
        """Return so many descriptors, or raise EOFError."""
        fds: list[int] = []
        while len(fds) < count:
            if not (more := socket.recv_fds(self.socket, 1, _FDS_PER_MESSAGE)[1]):
                raise EOFError
            fds += more
        return fds

    def _read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            if not (more := self.socket.recv(size - len(data))):
                raise EOFError
            data += more
        return data


def read_proc(pid: int | str, name: str) -> bytes:
    """Return a file of a process, which is empty if the process has ended."""
    try:
        with open(f"/proc/{pid}/{name}", "rb") as file:
            return file.read()
    except OSError:
        return b""


def parse_variables(environ: bytes) -> dict[bytes, bytes]:
    """Return the variables of a process's ``environ`` file."""
    pairs = (each.partition(b"=") for each in environ.split(b"\0"))
    return {name: value for name, separator, value in pairs if name and separator}


def rename_process(name: str) -> None:
    """Keep this process from ``pkill python``, which would end the command with it."""
    with suppress(OSError), open("/proc/self/comm", "w", encoding="ascii") as file:
        file.write(name)


def io_priority(new: int | None = None) -> int:
    """Return this process's I/O class and level as ionice(1) sets them, after setting any new."""
    try:
        import ctypes
    except ImportError:  # This Python was built without it.
        return 0
    set_call, get_call = _IOPRIO_CALLS[os.uname().machine]
    call = ctypes.CDLL(None).syscall
    if new is not None:
        call(set_call, _IOPRIO_WHO_PROCESS, 0, new)
    return int(call(get_call, _IOPRIO_WHO_PROCESS, 0))


def watch_signals(numbers: set[signal.Signals]) -> int:
    """Catch signals, and return a pipe that yields one byte with the number of each."""
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    for number in numbers:
        signal.signal(number, lambda *_: None)
    return reader


def wait_readable(fds: Sequence[int], timeout_s: float | None) -> set[int]:
    """Return the descriptors that have data or have ended."""
    poll = select.poll()
    for fd in fds:
        poll.register(fd, select.POLLIN)
    return {fd for fd, _ in poll.poll(None if timeout_s is None else timeout_s * 1000)}


def _status_fields(pid: int | str) -> list[bytes]:
    """Return the fields of proc_pid_stat(5) from the state on, or none after the process's end."""
    return read_proc(pid, "stat").rpartition(b")")[2].split()


def _variables(order: dict[str, Any]) -> dict[bytes, bytes]:
    """Return the caller's variables with the changes that hostd has made for the GPUs and cores."""
    given, asked = parse_variables(read_proc("self", "environ")), set(order["asked"])
    variables = {k: v for k, v in order["variables"].items() if k in given or k not in asked}
    for name, value in given.items():
        is_default = name in (b"PATH", b"HOME") and name not in asked
        if not is_default and not name.startswith(OWN_VARIABLES):
            variables[name] = value
    return variables


def _take_descriptors(sources: dict[int, int]) -> None:
    """Give each descriptor its number, and let ``exec`` close all others."""
    above = max([2, *sources]) + 1
    moved = {n: fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, above) for n, fd in sources.items()}
    for fd in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError):  # The listing's own descriptor is closed already.
            os.set_inheritable(fd, False)
    for number, fd in moved.items():
        os.dup2(fd, number)


def _take_settings(order: dict[str, Any]) -> None:
    os.umask(order["umask"])
    with suppress(PermissionError):  # The daemon's own priority is lower still.
        os.setpriority(os.PRIO_PROCESS, 0, order["niceness"])
    if order["policy"] in (os.SCHED_BATCH, os.SCHED_IDLE):  # A container can have no other.
        os.sched_setscheduler(0, order["policy"], os.sched_param(0))
    if order["io_priority"] > 0:
        io_priority(order["io_priority"])
    os.sched_setaffinity(0, order["cores"])
    for kind, limits in order["limits"].items():
        resource.setrlimit(kind, limits)
    if sorted(order["groups"]) != sorted(os.getgroups()):
        os.setgroups(order["groups"])
    os.setresgid(*order["gids"])
    os.setresuid(*order["uids"])


def _execute(words: list[bytes], variables: dict[bytes, bytes]) -> NoReturn:
    """Do what execvp(3) does, which Python's version does not for a script without ``#!``."""
    name = words[0]
    directories = [b""] if b"/" in name else variables.get(b"PATH", b"/bin:/usr/bin").split(b":")
    failure = errno.ENOENT
    for directory in directories if name else ():
        path = os.path.join(directory, name)
        try:
            os.execve(path, words, variables)  # noqa: S606
        except OSError as error:
            if error.errno == errno.ENOEXEC:
                os.execve(b"/bin/sh", [b"/bin/sh", path, *words[1:]], variables)  # noqa: S606
            if error.errno and (b"/" in name or error.errno not in (errno.ENOENT, errno.ENOTDIR)):
                failure = error.errno
    with suppress(OSError):
        os.write(2, b"hostctl: %s: %s\n" % (name, os.strerror(failure).encode()))
    os._exit(NOT_FOUND if failure == errno.ENOENT else NOT_EXECUTABLE)


def _become_command(order: dict[str, Any], directory: int, sources: dict[int, int]) -> None:
    variables = _variables(order)
    signal.set_wakeup_fd(-1)
    os.fchdir(directory)  # This serves if the directory is deleted, or is not in this container.
    with suppress(OSError):
        if os.path.samefile(order["directory"], "."):
            os.chdir(order["directory"])
    _take_descriptors(sources)
    _take_settings(order)
    for number in CATCHABLE:
        signal.signal(number, signal.SIG_IGN if number in order["ignored"] else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, order["blocked"])
    _execute(order["words"], variables)


class Command:
    """The running command, as its parent sees it."""

    def __init__(self, channel: Channel, order: dict[str, Any], fds: list[int]) -> None:
        """Start it. ``fds`` has its directory, then its terminal if any, then its descriptors."""
        self._channel = channel
        self._terminal = fds.pop(1) if order["has_terminal"] else None
        self._is_ending = False
        """hostd has begun to end the container's programs."""
        self._is_held = False
        """The launcher has stopped the command because hostctl is stopped."""
        self._group_signals: set[int] = set()
        self._signals = watch_signals({signal.SIGCHLD, signal.SIGTERM, ENDING})
        with suppress(PermissionError):  # It leads a session already.
            os.setsid()
        # The child must get no signal before it has the caller's handling of them.
        signal.pthread_sigmask(signal.SIG_SETMASK, CATCHABLE)
        if self._terminal is not None:
            fcntl.ioctl(self._terminal, termios.TIOCSCTTY, 0)
        self._start(order, fds[0], {n: fds[1 + at] for at, n in enumerate(order["numbers"])})
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD, signal.SIGTERM, ENDING})
        for fd in fds:
            os.close(fd)

    def _start(self, order: dict[str, Any], directory: int, sources: dict[int, int]) -> None:
        # setsid(2) fails in a group's leader, so the command leads its group only if hostctl does.
        self._group = 0
        if not order["leads_group"]:
            if (founder := os.fork()) == 0:
                os._exit(0)
            os.setpgid(founder, founder)
            self._group = founder
        self._pid = os.fork()
        if self._pid == 0:
            try:
                os.setpgid(0, self._group)
                if self._terminal is not None and order["is_in_foreground"]:
                    os.tcsetpgrp(self._terminal, os.getpgrp())
                _become_command(order, directory, sources)
            except (OSError, ValueError) as error:
                os.write(2, f"hostctl: the command cannot be started: {error}\n".encode())
            finally:
                os._exit(OWN_FAILURE)
        with suppress(OSError):  # The child was faster.
            os.setpgid(self._pid, self._group)
        if self._group:
            os.waitpid(self._group, 0)
        self._group = self._group or self._pid

    def follow(self) -> int:
        """Serve hostctl until it or the command ends, and return the status for hostd's records."""
        link = self._channel.socket.fileno()
        while True:
            ready = wait_readable([self._signals, link], LOOK_EVERY_S)
            with suppress(BlockingIOError):
                self._is_ending |= ENDING in os.read(self._signals, 4096)
            pid, status = os.waitpid(self._pid, os.WNOHANG | os.WUNTRACED)
            if pid and not os.WIFSTOPPED(status):
                return self._finish(os.waitstatus_to_exitcode(status))
            if pid and not (self._is_ending or self._is_held):
                self._channel.send("stopped", os.WSTOPSIG(status))
            if link not in ready:
                self._stop_with_hostctl()
            elif (message := self._channel.receive())[0] == "gone":
                return 128 + signal.SIGKILL  # hostd ends the command, with a grace period.
            elif message[0] == "signal":
                self._pass_on(*message[1:])
            elif message[0] == "foreground" and self._terminal is not None:
                with suppress(OSError):
                    os.tcsetpgrp(self._terminal, self._group)

    def _pass_on(self, number: int, is_for_group: bool) -> None:
        if number == signal.SIGTERM and self._is_ending:  # A second one could spoil a checkpoint.
            return
        if number == signal.SIGCONT and self._is_held:
            self._is_held, is_for_group = False, True
        with suppress(ProcessLookupError):
            os.kill(-self._group if is_for_group else self._pid, number)
        if is_for_group:
            self._group_signals.add(number)

    def _stop_with_hostctl(self) -> None:
        if self._is_ending or self._is_held:
            return
        if _status_fields(self._channel.peer_pid)[:1] == [b"T"]:
            self._is_held = True
            with suppress(ProcessLookupError):
                os.killpg(self._group, signal.SIGSTOP)

    def _finish(self, code: int) -> int:
        """Wait for the programs that are about to end, and report the command's end."""
        if self._terminal is not None:
            with suppress(OSError):  # The launcher's exit hangs up on the foreground group.
                os.tcsetpgrp(self._terminal, os.getpgrp())
        # A shell may die of Ctrl-C at once, while the program that it has started still saves.
        grace_s = float(os.environ.get("HOSTD_GPU_RUN_GRACE_S", LEFTOVER_WAIT_S))
        began_s, left = time.monotonic(), []
        while not self._is_ending and (left := list(_leftovers())):
            is_saving = -code in self._group_signals and any(
                int(each[2]) == self._group and int(each[31]) >> (-code - 1) & 1 for each in left
            )
            if time.monotonic() - began_s >= (grace_s if is_saving else LEFTOVER_WAIT_S):
                break
            if wait_readable([self._signals], 0.02):
                self._is_ending |= ENDING in os.read(self._signals, 4096)
        self._channel.send("ended", code, len(left))
        return code if code >= 0 else 128 - code


def _leftovers() -> Iterator[list[bytes]]:
    """Yield the status fields of the container's processes, except for its init and this one."""
    own = read_proc("self", "cgroup")
    for pid in filter(str.isdigit, os.listdir("/proc")):
        if int(pid) != os.getpid() and read_proc(pid, "cgroup") == own:
            fields = _status_fields(pid)
            if fields and fields[0] != b"Z" and fields[1] != b"0":  # The init's parent is outside.
                yield fields


def main(address: str) -> int:
    """Take the command from hostctl, and run it."""
    rename_process("hostd-launcher")
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(HANDOVER_TIMEOUT_S)
        try:
            connection.connect(f"\0{address}")
            channel = Channel(connection)
            if (message := channel.receive())[0] != "run":
                return NO_HANDOVER
            order = message[1]
            fds = channel.receive_fds(1 + order["has_terminal"] + len(order["numbers"]))
        except (EOFError, OSError):
            return NO_HANDOVER
        connection.settimeout(None)
        return Command(channel, order, fds).follow()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
