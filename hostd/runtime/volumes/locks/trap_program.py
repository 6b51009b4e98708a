"""The lock trap: answers the lock calls of containers, and outlives the daemon.

``trap_program.py DIRECTORY``. Its standard input is the listening socket for daemons, and its
standard output the one to which OCI runtimes send seccomp listeners (seccomp_unotify(2)). The
kernel does all locking: this program only decides when a call may go on. A call outside a volume
goes on at once, and so does one on a file whose *gate* the daemon has opened. The daemon is asked
about all others. Standard library and ``hostd.linux`` only.

Each message is a JSON array. An upgraded daemon talks to the old program, so they never change
their meaning. The daemon sends:

    ["listener", key]                  with a listener that an earlier program had
    ["answer", call, verdict, gate]    see ``Verdict``; a gate other than "" is opened
    ["close", serial, volume, path]    close a gate
    ["close all"]                      a new daemon begins with that too
    ["forget", volume]

This program sends:

    ["listener", key], ["ended", key]  with a copy of each listener, and when it has no processes
    ["file", volume, path]             to a new daemon, for each file that has been locked
    ["ready", pid]                     after those
    ["ask", call]
    ["closed", serial, entering]       the strongest lock that a passed call may yet take, or ""
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import queue
import re
import resource
import select
import socket
import struct
import sys
import threading
import time
from pathlib import Path
from typing import Final, Literal, NamedTuple

sys.path.append(str(Path(__file__).parents[4]))  # It starts without site-packages.
from hostd.linux import kernel, libc

CALL_NUMBERS: Final = {"x86_64": (73, 72), "aarch64": (32, 25), "riscv64": (32, 25)}
"""The numbers of flock(2) and fcntl(2) on the machines that have traps."""
MESSAGE_BYTES_MAX: Final = 1 << 17
WAIT_S_MAX: Final = 600.0
"""A call fails with ENOLCK after so long, unless it waits for a lock that is really held."""
ENTERED_NS: Final = 2_000_000
"""A thread that has computed for so long since it was passed has left its lock call."""
DESCRIPTORS_MAX: Final = 256
APPENDED_MAX: Final = 4
"""So many of a caller's descriptors are searched, for so many files that it appends to."""

_FLOCK, _FCNTL = CALL_NUMBERS.get(os.uname().machine, (-1, -1))
_PIDFD_GETFD: Final = 438
_RECEIVE, _SEND, _IS_VALID, _SET_FLAGS = 0xC0502100, 0xC0182101, 0x80082102, 0x40082104
_CONTINUE, _SYNC_WAKE_UP = 1, 1
_NOTIFICATION: Final = struct.Struct("=QIIiIQ6Q")
_RESPONSE: Final = struct.Struct("=QqiI")
_BLOCKING_COMMANDS: Final = (7, 38)
"""F_SETLKW and F_OFD_SETLKW."""
_CALLERS_MAX, _LINKS_MAX = 32, 256

Mode = Literal["", "shared", "exclusive"]
Verdict = Literal["go", "again", "held", "unlock"] | int
"""The call goes on, is asked again, or fails with this error number. With ``held``, its time limit
begins anew. With ``unlock``, its flock is dropped first, as the kernel does in a conversion."""
_MODES: Final[dict[int, Mode]] = {fcntl.F_RDLCK: "shared", fcntl.F_WRLCK: "exclusive"}
_FLOCK_MODES: Final[dict[int, Mode]] = {fcntl.LOCK_SH: "shared", fcntl.LOCK_EX: "exclusive"}


class Call(NamedTuple):
    """A lock call on a file of a volume, which waits in its trap."""

    listener: str
    id: int
    thread: int
    fd: int
    volume: str
    path: str
    mode: Mode
    is_flock: bool
    may_block: bool
    is_upgrade: bool
    """The call's descriptor has a shared lock already."""
    appended: list[str]
    """The files of the volume that the caller has open for appending."""
    began_s: float
    deadline_s: float


class Mount(NamedTuple):
    """A mount as a thread sees it."""

    point: str
    root: str
    volume: str
    """This is empty unless it is a volume whose locks are shared."""

    def path_of(self, link: str) -> str | None:
        """Return the path in the volume of a path in the container."""
        if not (link + "/").startswith(self.point + "/") or link.endswith(" (deleted)"):
            return None
        return self.root + link[len(self.point) :] or "/"


class Callers:
    """Finds the files of one listener's calls. It touches none, since a file system could hang."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._threads: dict[int, tuple[int, dict[str, Mount]]] = {}
        """By thread, its directory of descriptors, and the mount of each path that it has locked.
        The copies of a template share a listener, so a path alone does not name a volume."""

    def find(self, thread: int, fd: int) -> tuple[Mount, str]:
        """Return the mount of a descriptor, and its path in the container. Raises OSError."""
        link = ""
        if (known := self._threads.get(thread)) is not None:
            try:
                link = os.readlink(str(fd), dir_fd=known[0])
            except OSError:  # Its id may now be that of another thread.
                os.close(self._threads.pop(thread)[0])
        if known is None or not link:
            if len(self._threads) >= _CALLERS_MAX:
                self.close()
            known = self._threads[thread] = os.open(f"/proc/{thread}/fd", os.O_PATH), {}
            link = os.readlink(str(fd), dir_fd=known[0])
        if (mount := known[1].get(link)) is None:
            if len(known[1]) >= _LINKS_MAX:
                known[1].clear()
            mount = known[1][link] = self._mount_of(thread, fd)
        return mount, link

    def close(self) -> None:
        """Forget all threads."""
        while self._threads:
            os.close(self._threads.popitem()[1][0])

    def _mount_of(self, thread: int, fd: int) -> Mount:
        start = _field(_read(f"/proc/{thread}/fdinfo/{fd}"), b"mnt_id") + b" "
        for line in Path(f"/proc/{thread}/mountinfo").read_bytes().split(b"\n"):
            if line.startswith(start):
                _, _, device, root, point, *_ = map(_unescaped, line.split(b" ", 5))
                point = os.readlink(f"/proc/{thread}/root").rstrip("/") + point
                with contextlib.suppress(FileNotFoundError):
                    volume = os.readlink(f"{self._directory}/mounts/{device}")
                    return Mount(point.rstrip("/"), root.rstrip("/"), volume)
        return Mount("", "", "")


class Trap:
    """All listeners of a host. Each has a thread, so that a stuck container holds up no other."""

    def __init__(self, directory: str) -> None:
        self.connections = 0
        """So many threads serve a listener, or wait for one."""
        self._directory = directory
        self._mutex = threading.RLock()
        self._listeners: dict[str, int] = {}
        self._gates: dict[tuple[str, str], Mode] = {}
        self._entering: dict[int, tuple[tuple[str, str], Mode, int]] = {}
        """By thread, its last passed call, and its processor time when that was first checked."""
        self._asked: dict[tuple[str, int], Call] = {}
        self._outbox: queue.SimpleQueue[tuple[list[object], int] | None] | None = None

    def accept(self, runtime: socket.socket) -> None:
        """Take the listener that an OCI runtime sends once its process has loaded the filter."""
        self._count(1)
        threading.Thread(target=self._receive_listener, args=(runtime,), daemon=True).start()

    def serve(self, daemon: socket.socket) -> None:
        """Obey one daemon until it has gone."""
        outbox = queue.SimpleQueue[tuple[list[object], int] | None]()
        threading.Thread(target=_send_all, args=(daemon.dup(), outbox), daemon=True).start()
        with self._mutex:
            self._outbox, self._gates = outbox, dict.fromkeys(self._gates, "")
            for key, listener in self._listeners.items():
                self._tell(["listener", key], listener)
            for file in self._gates:
                self._tell(["file", *file])
            self._tell(["ready", os.getpid()])
            for call in self._asked.values():
                self._tell(["ask", call])
        with daemon, contextlib.suppress(OSError):
            while (message := socket.recv_fds(daemon, MESSAGE_BYTES_MAX, 1))[0]:
                self._obey(message[0], message[1])
        with self._mutex:
            outbox.put(None)
            if self._outbox is outbox:
                self._outbox = None

    @property
    def is_needed(self) -> bool:
        """Whether it has a daemon or a container."""
        return self._outbox is not None or self.connections > 0

    def expire(self) -> None:
        """Fail the calls that have waited too long for a daemon, and forget ended threads."""
        for thread in list(self._entering):
            if not os.path.exists(f"/proc/{thread}"):
                self._entering.pop(thread, None)
        with self._mutex:
            for call in [e for e in self._asked.values() if e.deadline_s < time.monotonic()]:
                self._answer(call, errno.ENOLCK, "")

    # --- containers -----------------------------------------------------------------------------

    def _count(self, change: int) -> None:
        with self._mutex:
            self.connections += change

    def _receive_listener(self, runtime: socket.socket) -> None:
        key, fds = os.urandom(8).hex(), list[int]()
        with runtime, contextlib.suppress(OSError):
            fds = socket.recv_fds(runtime, MESSAGE_BYTES_MAX, 1)[1]
            if fds:
                with self._mutex:
                    self._listeners[key] = fds[0]
                    self._tell(["listener", key], fds[0])
                # The runtime may write more, and keeps its end open in some releases.
                threading.Thread(target=_drain, args=(runtime.dup(),), daemon=True).start()
        if fds:
            self._listen(key, fds[0])
        else:
            self._count(-1)

    def _listen(self, key: str, listener: int) -> None:
        with contextlib.suppress(OSError):  # This keeps a call and its answer on one processor.
            kernel.SECCOMP_SYNC_WAKE_UP.refuse_if_hidden(errno.EINVAL)
            fcntl.ioctl(listener, _SET_FLAGS, _SYNC_WAKE_UP)
        poll, callers = select.poll(), Callers(self._directory)
        poll.register(listener, select.POLLIN)
        while not (events := poll.poll()[0][1]) & (select.POLLHUP | select.POLLNVAL):
            notification = bytearray(_NOTIFICATION.size)
            try:
                if not events & select.POLLIN:
                    continue
                fcntl.ioctl(listener, _RECEIVE, notification)
            except OSError:  # A signal has interrupted the call.
                continue
            number, thread, _, kind, _, _, *arguments = _NOTIFICATION.unpack(notification)
            try:
                is_taken = self._take(callers, key, number, thread, kind, arguments)
            except OSError, ValueError, IndexError, OverflowError:  # The kernel names the error.
                is_taken = False
            if not is_taken:
                _respond(listener, number, 0)
        callers.close()
        with self._mutex:
            os.close(self._listeners.pop(key))
            self._asked = {k: call for k, call in self._asked.items() if call.listener != key}
            self._tell(["ended", key])
            self.connections -= 1

    def _take(
        self, callers: Callers, key: str, number: int, thread: int, kind: int, arguments: list[int]
    ) -> bool:
        """Return whether a call must wait for the daemon."""
        self._entering.pop(thread, None)
        if kind not in (_FLOCK, _FCNTL):  # It comes from a 32-bit program.
            return False
        mount, link = callers.find(thread, fd := arguments[0] & 0xFFFF_FFFF)
        if not mount.volume or (path := mount.path_of(link)) is None:
            return False
        file = mount.volume, path
        with self._mutex:
            if self._gates.get(file) == "exclusive":
                self._entering[thread] = file, "exclusive", 0
                return False
        if not (mode := _mode_of(thread, kind, arguments)):
            return False
        info = _read(f"/proc/{thread}/fdinfo/{fd}")
        has_lock = b"\nlock:" in info
        with self._mutex:
            # Whoever has an exclusive lock must be able to finish while the gate is closed.
            gate = "exclusive" if b" WRITE " in info else self._gates.setdefault(file, "")
            if gate == "exclusive" or (mode == "shared" and (gate or has_lock)):
                self._entering[thread] = file, mode, 0
                return False
        is_flock, now_s = kind == _FLOCK, time.monotonic()
        command = arguments[1] & 0xFFFF_FFFF
        call = Call(
            listener=key,
            id=number,
            thread=thread,
            fd=fd,
            volume=mount.volume,
            path=path,
            mode=mode,
            is_flock=is_flock,
            may_block=not command & fcntl.LOCK_NB if is_flock else command in _BLOCKING_COMMANDS,
            is_upgrade=has_lock,
            appended=_appended(thread, mount) if mode == "exclusive" else [],
            began_s=now_s,
            deadline_s=now_s + WAIT_S_MAX,
        )
        self._ask(call)
        return True

    def _ask(self, call: Call) -> None:
        with self._mutex:
            self._gates.setdefault((call.volume, call.path), "")
            self._asked[call.listener, call.id] = call
            self._tell(["ask", call])

    # --- the daemon -----------------------------------------------------------------------------

    def _tell(self, message: list[object], fd: int = -1) -> None:
        """Queue a message, so that no container waits for a daemon that does not read."""
        if self._outbox is not None:
            self._outbox.put((message, os.dup(fd) if fd >= 0 else -1))

    def _obey(self, data: bytes, fds: list[int]) -> None:
        with self._mutex:
            match json.loads(data):
                case ["listener", key]:
                    self._listeners[key] = fds[0]
                    self.connections += 1
                    threading.Thread(target=self._listen, args=(key, fds[0]), daemon=True).start()
                case ["answer", call, verdict, gate]:
                    self._answer(Call(*call), verdict, gate)
                case ["close", serial, volume, path]:
                    self._gates[volume, path] = ""
                    self._tell(["closed", serial, self._still_entering((volume, path))])
                case ["close all"]:
                    self._gates = dict.fromkeys(self._gates, "")
                case ["forget", volume]:
                    self._gates = {k: v for k, v in self._gates.items() if k[0] != volume}
                    for thread, (file, _, _) in list(self._entering.items()):
                        if file[0] == volume:
                            self._entering.pop(thread, None)
                case _:
                    pass  # It is of a later release.

    def _answer(self, call: Call, verdict: Verdict, gate: Mode) -> None:
        self._asked.pop((call.listener, call.id), None)
        file = call.volume, call.path
        if gate:
            self._gates[file] = gate
        try:
            listener = self._listeners[call.listener]
            fcntl.ioctl(listener, _IS_VALID, struct.pack("=Q", call.id))
        except KeyError, OSError:  # A signal has interrupted the call.
            return
        if verdict == "unlock":
            try:
                _drop_flock(call.thread, call.fd)
                call = call._replace(is_upgrade=False)
            except OSError:
                verdict = errno.ENOLCK
        if isinstance(verdict, int):
            _respond(listener, call.id, verdict)
        elif verdict == "go":
            self._entering[call.thread] = file, call.mode, 0
            _respond(listener, call.id, 0)
        elif verdict == "held":
            self._ask(call._replace(deadline_s=time.monotonic() + WAIT_S_MAX))
        else:
            self._ask(call)

    def _still_entering(self, file: tuple[str, str]) -> Mode:
        """No event says when a passed call has got its lock, so look at its thread."""
        found: set[Mode] = set()
        for thread, entry in list(self._entering.items()):
            if entry[0] != file:
                continue
            is_entering, first_ns = False, entry[2]
            with contextlib.suppress(OSError):  # It has ended.
                doing = _read(f"/proc/{thread}/syscall").split()[0]
                is_entering = doing in (b"%d" % _FLOCK, b"%d" % _FCNTL)
                if doing == b"running":
                    used_ns, step_ns = _processor_time_ns(thread)
                    first_ns = first_ns or used_ns + 1
                    is_entering = used_ns < first_ns + ENTERED_NS + step_ns
                else:
                    first_ns = 0
            if self._entering.pop(thread, None) is not None and is_entering:
                self._entering[thread] = file, entry[1], first_ns
                found.add(entry[1])
        return "exclusive" if "exclusive" in found else "shared" if found else ""


def _read(path: str) -> bytes:
    fd = os.open(path, os.O_RDONLY)
    try:
        return os.read(fd, 4096)
    finally:
        os.close(fd)


def _field(text: bytes, name: bytes) -> bytes:
    return text.partition(b"\n%b:" % name)[2].split(None, 1)[0]


def _unescaped(text: bytes) -> str:
    return os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda found: bytes([int(found[1], 8)]), text))


def _mode_of(thread: int, kind: int, arguments: list[int]) -> Mode:
    """Return the lock that a call asks for. It is empty for an unlock."""
    if kind == _FLOCK:
        return _FLOCK_MODES.get(arguments[1] & 0xFFFF_FFFF & ~fcntl.LOCK_NB, "")
    memory = os.open(f"/proc/{thread}/mem", os.O_RDONLY)
    try:
        return _MODES.get(int.from_bytes(os.pread(memory, 2, arguments[2]), sys.byteorder), "")
    finally:
        os.close(memory)


def _appended(thread: int, mount: Mount) -> list[str]:
    found = []
    for fd in os.listdir(f"/proc/{thread}/fd")[:DESCRIPTORS_MAX]:
        with contextlib.suppress(OSError):  # It has been closed.
            path = mount.path_of(os.readlink(f"/proc/{thread}/fd/{fd}"))
            if (
                path
                and int(_field(_read(f"/proc/{thread}/fdinfo/{fd}"), b"flags"), 8) & os.O_APPEND
            ):
                found.append(path)
    return found[:APPENDED_MAX]


def _processor_time_ns(thread: int) -> tuple[int, int]:
    """Return a thread's processor time, and how coarse that figure may be."""
    with contextlib.suppress(FileNotFoundError):
        if used_ns := int(_read(f"/proc/{thread}/schedstat").split()[0]):
            return used_ns, 0
    tick_ns = 10**9 // os.sysconf("SC_CLK_TCK")
    fields = _read(f"/proc/{thread}/stat").rpartition(b")")[2].split()
    return (int(fields[11]) + int(fields[12])) * tick_ns, 2 * tick_ns


def _drop_flock(thread: int, fd: int) -> None:
    with contextlib.ExitStack() as stack:
        process = libc.pidfd_open(int(_field(_read(f"/proc/{thread}/status"), b"Tgid")))
        stack.callback(os.close, process)
        stack.callback(os.close, copy := libc.syscall(_PIDFD_GETFD, process, fd, 0))
        fcntl.flock(copy, fcntl.LOCK_UN)


def _respond(listener: int, number: int, error: int) -> None:
    with contextlib.suppress(OSError):  # A signal has interrupted the call.
        fcntl.ioctl(listener, _SEND, _RESPONSE.pack(number, 0, -error, 0 if error else _CONTINUE))


def _drain(connection: socket.socket) -> None:
    with connection, contextlib.suppress(OSError):
        while connection.recv(MESSAGE_BYTES_MAX):
            pass


def _send_all(
    daemon: socket.socket, outbox: queue.SimpleQueue[tuple[list[object], int] | None]
) -> None:
    with daemon:
        while (item := outbox.get()) is not None:
            message, fd = item
            with contextlib.suppress(OSError):  # The daemon has gone.
                socket.send_fds(daemon, [json.dumps(message).encode()], [fd] if fd >= 0 else [])
            if fd >= 0:
                os.close(fd)


def main(directory: str) -> None:
    """Serve one daemon after the other, until there is neither one nor a container."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    daemons, runtimes = socket.socket(fileno=0), socket.socket(fileno=1)
    trap = Trap(directory)
    while (ready := select.select([daemons, runtimes], [], [], 1.0)[0]) or trap.is_needed:
        if daemons in ready:
            threading.Thread(target=trap.serve, args=(daemons.accept()[0],), daemon=True).start()
        if runtimes in ready:
            trap.accept(runtimes.accept()[0])
        trap.expire()


if __name__ == "__main__":
    main(sys.argv[1])
