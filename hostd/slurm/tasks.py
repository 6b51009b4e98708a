"""The tasks of one step on one node: the supervisor's side of a link with srun.

    srun -> {"stdin"} with bytes, none at its end; {"signal": N}; {"size": [ROWS, COLUMNS]}
    srun <- {"task": N, "stream": 1 or 2} with bytes; {"task": N, "code": C}; {"took_stdin"}

A negative code is a signal. The tasks are killed when the link ends.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import signal
import struct
import subprocess
import termios
import threading

from hostd.slurm.container import inside
from hostd.slurm.notation import file_name
from hostd.slurm.process import open_output, signal_families, write_all

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from hostd.slurm.client import Record
    from hostd.slurm.link import Link

READ_BYTES = 65_536
_ON_TERMINAL = 'exec "$@" <>"$0" >&0 2>&0'
"""The leader of a session that opens a terminal gets it as its own."""


def in_thread(work: Callable[..., object], *arguments: object) -> threading.Thread:
    """Start a thread that does not keep the process alive."""
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


class Tasks:
    """Made from srun's request ``run``."""

    def __init__(self, link: Link, request: Record, environ: dict[str, str]) -> None:
        """``environ``: the request's, as this node needs it."""
        self._link, self._request, self._environ = link, request, environ
        self._running: dict[int, subprocess.Popen[bytes]] = {}
        self._inputs: list[int] = []
        self._terminal = -1
        self._threads: list[threading.Thread] = []

    def signal(self, number: int) -> None:
        """To the tasks and all that they have started."""
        signal_families([each.pid for each in list(self._running.values())], number)

    def start(self) -> None:
        """A task that cannot be started has ended with 1, or with the errno of its ``execve``."""
        for own in self._request["tasks"]:
            task = int(own["SLURM_PROCID"])
            try:
                outputs = self._spawn(task, {**self._environ, **own})
            except OSError as error:
                is_command = error.filename == self._command(task)[0]
                what = "execve(): " if is_command else ""
                text = f"slurmstepd: error: {what}{error.filename}: {error.strerror}\n"
                self._link.send({"task": task, "stream": 2}, os.fsencode(text))
                self._link.send({"task": task, "code": error.errno if is_command else 1})
            else:
                self._threads.append(in_thread(self._follow, task, outputs))

    def _command(self, task: int) -> list[str]:
        commands = self._request.get("commands")
        return list(commands[task] if commands else self._request["command"])

    def _spawn(self, task: int, environ: dict[str, str]) -> dict[int, int]:
        """The descriptors that its output comes from, with their streams."""
        request, command = self._request, self._command(task)
        command = inside(request.get("container"), command)
        with contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
            inputs, outputs, fds = [], {}, []
            if request["size"] and task == 0:
                master, slave = os.openpty()
                ours.callback(os.close, master)
                theirs.callback(os.close, slave)
                command = ["/bin/sh", "-c", _ON_TERMINAL, os.ttyname(slave), *command]
                self._terminal, fds = os.dup(master), [slave] * 3
                inputs, outputs = [self._terminal], {master: 1}
                self._resize(request["size"])
            for stream in range(len(fds), 3):
                pattern = request["files"][stream]
                if pattern:
                    path = os.path.join(request["directory"], file_name(pattern, environ))
                    appends = request["appends"]
                    fd = (
                        open_output(path, appends=appends) if stream else os.open(path, os.O_RDONLY)
                    )
                else:
                    pipe = os.pipe()
                    fd, own = pipe[::-1] if stream else pipe
                    ours.callback(os.close, own)
                    inputs += [] if stream else [own]
                    outputs |= {own: stream} if stream else {}
                theirs.callback(os.close, fd)
                fds.append(fd)
            self._running[task] = subprocess.Popen(
                command, stdin=fds[0], stdout=fds[1], stderr=fds[2], cwd=request["directory"],
                env=environ, umask=request["umask"], start_new_session=True,
            )  # fmt: skip
            ours.pop_all()
        self._inputs += inputs
        return outputs

    def _follow(self, task: int, outputs: dict[int, int]) -> None:
        """Pass its output on; then its end, although what it left behind may hold the pipes."""
        process, (ended, tell) = self._running[task], os.pipe()

        def wait() -> None:
            process.wait()
            os.close(tell)

        in_thread(wait)
        poll = select.poll()
        for fd in (ended, *outputs):
            poll.register(fd, select.POLLIN)
        while ready := [fd for fd, _ in poll.poll(0 if ended < 0 else None)]:
            for fd in ready:
                if fd == ended:
                    signal_families([process.pid], signal.SIGKILL)
                    ended = -1
                elif data := _read(fd):
                    self._link.send({"task": task, "stream": outputs[fd]}, data)
                    continue
                poll.unregister(fd)
                os.close(fd)
        del self._running[task]
        self._link.send({"task": task, "code": process.returncode})

    def serve(self, is_stopping: Callable[[], bool]) -> None:
        """Obey srun until it goes; return when no task is left."""
        feeding = None
        with contextlib.suppress(OSError):
            while True:
                message, data = self._link.receive()
                if "stdin" in message:
                    feeding = in_thread(self._feed, data)
                elif "size" in message and self._terminal >= 0:
                    self._resize(message["size"])
                elif "signal" in message and not (
                    message["signal"] == signal.SIGTERM and is_stopping()  # They have had it.
                ):
                    self.signal(message["signal"])
        self.signal(signal.SIGKILL)
        for thread in self._threads:
            thread.join()
        if feeding is not None:
            feeding.join(1)
        self._feed(b"")

    def _feed(self, data: bytes) -> None:
        """srun sends more only after the answer, so a signal never waits behind input."""
        for fd in list(self._inputs):
            with contextlib.suppress(OSError):
                write_all(fd, data)
        if data:
            self._link.send({"took_stdin": True})
        while self._inputs and not data:
            if (fd := self._inputs.pop()) != self._terminal or not self._running:
                os.close(fd)

    def _resize(self, size: list[int]) -> None:
        fcntl.ioctl(self._terminal, termios.TIOCSWINSZ, struct.pack("HHHH", *size, 0, 0))


def _read(fd: int) -> bytes:
    try:
        return os.read(fd, READ_BYTES)
    except OSError:  # A terminal's end.
        return b""
