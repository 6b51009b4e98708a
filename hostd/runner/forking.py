"""What every template does once it is loaded: it forks a copy for each new container.

    daemon: LOAD (``wire``)   template: one line, with a report or the reason why it cannot be one
    daemon: ORDER with a socket: fork; the child speaks on that socket (``agent/functions/fork.py``)
    daemon: ORDER with a pid: collect that child, whose exit status it has read

A child is PID 1 of a new PID namespace. It enters the container that the daemon has made around it,
gives up what only a template may do, and forks the process that does the container's work.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import struct
from contextlib import suppress
from typing import NoReturn

from hostd.runner import wire
from hostd.runner.inheritance import Inheritance
from hostd.runner.namespaces import Kernel
from hostd.runner.seeds import Seeds

_FD = struct.Struct("i")
_RUNNER_SIGNALS = (signal.SIGUSR1, signal.SIGTERM, signal.SIGCHLD)


def connect(directory: str) -> tuple[socket.socket, list[memoryview]]:
    """Return the connection to the daemon, and the fields that say what to load."""
    daemon = socket.socket(socket.AF_UNIX)
    daemon.connect(directory + "/runner.sock")
    frame = wire.Connection(daemon).receive()
    if frame is None:
        os._exit(0)
    return daemon, frame[2]


def refuse(daemon: socket.socket, reason: str) -> NoReturn:
    """Tell the daemon why this process cannot be a template, and end."""
    line = " ".join(reason.split()).encode(errors="replace")
    daemon.sendall(line[: wire.REASON_BYTES_MAX] + b"\n")
    os._exit(1)


def fork_copies(
    daemon: socket.socket,
    kernel: Kernel,
    inheritance: Inheritance,
    seeds: Seeds,
    report: bytes = b"",
) -> list[str]:
    """Be the template until the daemon is gone. Returns in each copy, with that one's arguments."""
    gc.freeze()  # A collection in a copy would write to every page that holds an object.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    handlers = {number: signal.getsignal(number) for number in _RUNNER_SIGNALS}
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    daemon.setblocking(True)
    daemon.sendall(wire.DONE + report + b"\n")
    arguments = _become_copy(_fork_on_order(daemon, kernel), kernel, inheritance)
    seeds.renew()
    inheritance.resume()
    for number, handler in handlers.items():
        if handler is not None:
            signal.signal(number, handler)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return arguments


def _fork_on_order(daemon: socket.socket, kernel: Kernel) -> socket.socket:
    """Serve the daemon until it is gone. Returns in each child, with that child's socket."""
    while True:
        order, descriptors = _receive(daemon, wire.ORDER.size, 1)
        if not order:
            os._exit(0)
        if not descriptors:
            with suppress(ChildProcessError):
                os.waitpid(wire.ORDER.unpack(order)[0], os.WNOHANG)
            continue
        line = socket.socket(fileno=descriptors[0])
        line.setblocking(True)
        try:
            if not kernel.fork_as_init():
                daemon.close()
                return line
        except OSError as error:
            with suppress(OSError):
                line.send(f"fork: {error.strerror}".encode())
        line.close()


def _become_copy(line: socket.socket, kernel: Kernel, inheritance: Inheritance) -> list[str]:
    """Enter the new container. Returns in its runner; this process stays as its PID 1."""
    try:
        line.send(wire.DONE)  # The kernel adds the pid, as the daemon sees it.
        message, descriptors = _receive(line, wire.VARIABLES_BYTES_MAX, 8)
        stdout, stderr, *namespaces = descriptors
        kernel.enter(zip(namespaces, wire.NAMESPACES.values()))
        inheritance.restore(kernel, stdout, stderr)
        count, *words = message.split(b"\0")[:-1]
        _change_variables(words[int(count) :])
        line.send(wire.DONE)
        if line.recv(len(wire.DONE)) != wire.DONE:
            os._exit(1)
        line.close()
        os.setsid()
        if runner := os.fork():
            os.chdir("/")
            os.closerange(3, inheritance.descriptors_end)  # Open files keep volumes from a reload.
            be_init(runner, ends_with_child=True)
        os.setpgid(0, 0)  # As under catatonit: a signal to its own group does not reach PID 1.
    except Exception as error:  # noqa: BLE001 - this process must never go on as the template.
        with suppress(OSError):
            line.send(str(error).encode(errors="replace")[: wire.REASON_BYTES_MAX])
        os._exit(1)
    return [os.fsdecode(each) for each in words[: int(count)]]


def _change_variables(changes: list[bytes]) -> None:
    """Take the copy's own variables, unless the user's code has set them."""
    words = iter(changes)
    for name, before, now in zip(words, words, words):
        if os.environb.get(name) == (before[1:] if before else None):
            os.environb.pop(name, None)
            if now:
                os.environb[name] = now[1:]


def _receive(sender: socket.socket, size: int, descriptors_max: int) -> tuple[bytes, list[int]]:
    try:
        data, rights, _, _ = sender.recvmsg(size, socket.CMSG_SPACE(descriptors_max * _FD.size))
    except ConnectionError:
        return b"", []
    return data, [fd for _, _, packed in rights for (fd,) in _FD.iter_unpack(packed)]


def be_init(child: int, *, ends_with_child: bool) -> NoReturn:
    """Do what a PID 1 must: pass signals on to its child, and collect orphans.

    That of a template ends with the last process, since its end would be that of all copies.
    """
    signals, code = signal.valid_signals(), None
    signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            os._exit(code or 0)
        if pid == child and code is None:
            code = os.WEXITSTATUS(status) if os.WIFEXITED(status) else 128 + os.WTERMSIG(status)
            if ends_with_child:
                os._exit(code)
        elif not pid and (number := signal.sigwait(signals)) != signal.SIGCHLD and code is None:
            os.kill(child, number)
