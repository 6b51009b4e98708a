"""The shim: the parent of commands in sandboxes, which outlives the daemon.

``shim_program.py SECONDS``, with a listening socket as standard input. Only its parent can keep
the exit status of a process, and pipes and terminals close with their last descriptor. So this
process starts the commands, leaves them as zombies until the daemon has seen their end, and holds
copies of descriptors. No output passes through it. Standard library and
``hostd.linux.libc`` only.

Each message is a JSON array with descriptors. An upgraded daemon talks to the old shim, so they
never change their meaning.

    ["spawn", name, args, env]   three standard streams and a pipe, which gets the pid or -errno;
                                 no new zombie is reaped until "hold" or "drop" of that name.
                                 If the name is held already, that lasts through a restart of the
                                 daemon
    ["spawn", name, args, env, mount]   the same, in a mount namespace that hides this mount
    ["hold", name, pid]          keep these descriptors, and the zombie of this pid (0: none)
    ["drop", name]               undo it, also for all names that begin with "name/"
    ["list"]                     answer [name, pid] with the descriptors for all that is held,
                                 ["exited/" + id, microseconds] for each job that has exited while
                                 no daemon was there, and then ["", own pid]

When no daemon was there for SECONDS, the shim kills the processes whose pidfds it holds, and ends.
But while it holds a job that had exited by then, it waits for the next daemon without a limit,
because nothing else has that job's exit status and last output.
"""

import contextlib
import ctypes
import json
import os
import resource
import select
import signal
import socket
import sys
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2]))  # The shim starts without site-packages.
from hostd.linux import libc

MESSAGE_BYTES_MAX = 65_536
DESCRIPTORS_MAX = 8
PR_SET_CHILD_SUBREAPER = 36
CLONE_NEWNS, MS_REC, MS_SLAVE = 0x20000, 0x4000, 0x80000
HELD_CONTAINERS = "container/"
"""With its id, the name of a job's container. Its first descriptor is a pidfd of its PID 1."""
HELD_SECRETS = "secrets/"
"""With its id, the name of the secrets that are hidden in a container's output."""
EXITED = "exited/"
EXIT_WAIT_S = 2.0
"""How long processes get to end after a signal."""


def receive(connection: socket.socket) -> tuple[bytes, list[int]]:
    """The next message, empty at the end, and its descriptors, which no child inherits."""
    room = socket.CMSG_LEN(4 * DESCRIPTORS_MAX)
    data, more, _, _ = connection.recvmsg(MESSAGE_BYTES_MAX, room, socket.MSG_CMSG_CLOEXEC)
    return data, [fd for _, _, rights in more for fd in memoryview(rights).cast("i")]


class Holdings:
    """Descriptors and children."""

    def __init__(self) -> None:
        self.held: dict[str, tuple[int, list[int]]] = {}
        self._spawning: set[str] = set()
        self._zombies: dict[int, set[str]] = {}
        """By pid, the spawns that it may belong to."""
        self._exited_at_us: dict[str, int] = {}
        """By the names of jobs, on the wall clock."""

    def wait_for_daemon(self, listener: socket.socket, wait_s: float) -> bool:
        """Return whether a daemon has come in time, and note when jobs exit meanwhile."""
        known = self._exited_at_us = {n: t for n, t in self._exited_at_us.items() if n in self.held}
        running = {fd: name for name, fd in self._inits().items() if name not in known}
        poll, until_s = select.poll(), time.monotonic() + wait_s
        for fd in (listener.fileno(), *running):
            poll.register(fd, select.POLLIN)
        while ready := dict(poll.poll(max(until_s - time.monotonic(), 0.0) * 1000)):
            for fd in ready.keys() & running.keys():
                known[running[fd]] = time.time_ns() // 1000
                poll.unregister(fd)
            if listener.fileno() in ready:
                return True
        return False

    def _inits(self) -> dict[str, int]:
        return {n: fds[0] for n, (_, fds) in self.held.items() if n.startswith(HELD_CONTAINERS)}

    def serve(self, daemon: socket.socket, signals: int) -> None:
        """Obey one daemon until it has gone."""
        self._spawning &= self.held.keys()
        poll = select.poll()
        poll.register(daemon, select.POLLIN)
        poll.register(signals, select.POLLIN)
        while True:
            self._reap()
            if signals in dict(poll.poll()):
                os.read(signals, 4096)
                continue
            data, fds = receive(daemon)
            if not data:
                return
            self._obey(daemon, data, fds)

    def _obey(self, daemon: socket.socket, data: bytes, fds: list[int]) -> None:
        match json.loads(data):
            case ["spawn", name, args, env, *hidden]:
                self._spawning.add(name)
                with contextlib.suppress(BrokenPipeError):
                    os.write(fds[3], b"%d" % _spawn(args, env, fds[:3], *hidden))
            case ["hold", name, pid]:
                self._spawning.discard(name)
                self.held[name], fds = (pid, fds), self.held.get(name, (0, []))[1]
            case ["drop", name]:
                self._spawning.discard(name)
                for each in [n for n in self.held if n == name or n.startswith(f"{name}/")]:
                    self._spawning.discard(each)
                    fds += self.held.pop(each)[1]
            case ["list"]:
                for name, (pid, held) in self.held.items():
                    socket.send_fds(daemon, [json.dumps([name, pid]).encode()], held)
                for name, at_us in self._exited_at_us.items():
                    exited = EXITED + name.removeprefix(HELD_CONTAINERS)
                    daemon.send(json.dumps([exited, at_us]).encode())
                daemon.send(json.dumps(["", os.getpid()]).encode())
            case _:
                pass  # Of a later version.
        for fd in fds:
            os.close(fd)

    def _reap(self) -> None:
        """Collect the zombies that nobody will ask about."""
        children = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
        for pid in set(map(int, children)) - {pid for pid, _ in self.held.values()}:
            if os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
                continue
            if self._zombies.setdefault(pid, set(self._spawning)).isdisjoint(self._spawning):
                os.waitpid(pid, 0)
                del self._zombies[pid]

    def give_up(self) -> None:
        """Kill the processes whose pidfds are held, and drop all but the jobs that have exited."""
        inits = self._inits()
        # The daemon stops the init of a job that it signals, which then cannot pass a status on.
        _signal_and_wait([fd for fd in inits.values() if _is_stopped(fd)], signal.SIGCONT)
        exited = [name for name, pidfd in inits.items() if _has_exited(pidfd)]
        secrets = [HELD_SECRETS + name.removeprefix(HELD_CONTAINERS) for name in exited]
        kept = {name: self.held.pop(name) for name in (*exited, *secrets) if name in self.held}
        # A template has the zombies of its copies, so it stays with them.
        spared = {0, *(_pid_of(fd) for _, fds in kept.values() for fd in fds)}
        dropped = [fd for _, fds in self.held.values() for fd in fds]
        _signal_and_wait([fd for fd in dropped if _pid_of(fd) not in spared], signal.SIGKILL)
        for fd in dropped:
            os.close(fd)
        self.held, self._spawning = kept, set()
        self._reap()


def _pid_of(fd: int) -> int:
    """Return the process of a pidfd, or 0 for any other descriptor."""
    lines = Path(f"/proc/self/fdinfo/{fd}").read_text().splitlines()
    return next((int(line.split()[1]) for line in lines if line.startswith("Pid:")), 0)


def _is_stopped(pidfd: int) -> bool:
    try:
        status = Path(f"/proc/{_pid_of(pidfd)}/stat").read_bytes()
    except OSError:
        return False
    return status.rpartition(b")")[2].split()[:1] == [b"T"]


def _has_exited(pidfd: int, timeout_s: float = 0.0) -> bool:
    poll = select.poll()  # select(2) takes no descriptor above 1,023.
    poll.register(pidfd, select.POLLIN)
    return bool(poll.poll(max(timeout_s, 0.0) * 1000))


def _signal_and_wait(pidfds: list[int], number: int) -> None:
    for pidfd in pidfds:
        with contextlib.suppress(OSError):  # It has ended.
            libc.pidfd_send_signal(pidfd, number)
    until_s = time.monotonic() + EXIT_WAIT_S
    for pidfd in pidfds:
        _has_exited(pidfd, until_s - time.monotonic())


def _spawn(args: list[str], env: dict[str, str], stdio: list[int], hidden: str = "") -> int:
    ignored = (signal.SIGPIPE, signal.SIGXFSZ)
    try:
        with hiding(hidden) if hidden else contextlib.nullcontext():
            return libc.spawn_in_session(
                args[0], args, env=env, stdio=stdio, default_signals=ignored
            )
    except OSError as error:
        return -(error.errno or 1)


@contextlib.contextmanager
def hiding(path: str) -> Iterator[None]:
    """Inside the block, this thread sees an empty tmpfs at a path.

    crun insists on making a directory for each container where the hidden control groups were. The
    tmpfs takes those along when crun ends. Underneath the mount nobody could remove them, and
    systemd makes that place read-only.
    """
    with open("/proc/thread-self/ns/mnt", "rb", 0) as home:
        try:
            if (
                libc.c.unshare(CLONE_NEWNS)
                or libc.c.mount(b"none", b"/", None, ctypes.c_ulong(MS_REC | MS_SLAVE), None)
                or libc.c.mount(b"none", os.fsencode(path), b"tmpfs", ctypes.c_ulong(0), None)
            ):
                raise OSError(ctypes.get_errno(), path)
            yield
        finally:
            libc.c.setns(home.fileno(), CLONE_NEWNS)


def main(wait_s: float) -> None:
    """Serve one daemon after the other."""
    libc.c.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    signals, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    listener, holdings = socket.socket(fileno=0), Holdings()
    while True:
        if not holdings.wait_for_daemon(listener, wait_s if holdings.held else 0):
            holdings.give_up()
            if not holdings.held:
                return
        with listener.accept()[0] as daemon, contextlib.suppress(ConnectionError):
            holdings.serve(daemon, signals)


if __name__ == "__main__":
    main(float(sys.argv[1]))
