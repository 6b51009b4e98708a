"""The server's first process: ``python -m hostd.ssh_server WORKING_DIRECTORY``.

Its standard input is a socket to the daemon, which sends one descriptor for each connection. It
forks for each, so only a container's first connection waits for the imports. It listens nowhere,
and ends when the daemon closes that socket. The processes of open connections go on.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import json
import os
import signal
import socket
import sys
from typing import NoReturn

from hostd.ssh_server import LATE_MODULES, READY, REPLACED, SERVER_VARIABLES
from hostd.ssh_server.connection import Server

JOB_WARNINGS = (signal.SIGUSR1, signal.SIGUSR2)
"""A job's ``--signal`` goes to all its processes."""


def main(working_directory: str) -> None:
    """Serve the connections that the daemon sends."""
    for name in LATE_MODULES:
        importlib.import_module(name)
    server = Server()
    _restore_variables()
    for number in JOB_WARNINGS:  # Commands would inherit SIG_IGN, but not a handler.
        signal.signal(number, lambda *_: None)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel collects ended connections.
    daemon = socket.socket(fileno=os.dup(0))
    with open(os.devnull, "r+b") as nothing:
        for standard in range(3):
            os.dup2(nothing.fileno(), standard)
    gc.freeze()  # A collection would copy every page into each connection's process.
    daemon.sendall(READY)
    try:
        _accept(daemon, server, working_directory)
    except Exception as error:  # noqa: BLE001 - standard error is closed, so the daemon reports it
        daemon.sendall(f"{type(error).__name__}: {error}".encode(errors="replace"))


def _accept(daemon: socket.socket, server: Server, working_directory: str) -> None:
    while descriptors := socket.recv_fds(daemon, 1, 1)[1]:
        # At the container's limit of processes this connection ends, and the next may work.
        with socket.socket(fileno=descriptors[0]) as connection, contextlib.suppress(OSError):
            if os.fork() == 0:
                daemon.close()
                _serve(server, connection, working_directory)


def _restore_variables() -> None:
    for name in SERVER_VARIABLES:
        del os.environ[name]
    os.environ.update(json.loads(os.environ.pop(REPLACED)))


def _serve(server: Server, connection: socket.socket, working_directory: str) -> NoReturn:
    try:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        for directory in (working_directory, os.environ.get("HOME", "/")):
            with contextlib.suppress(OSError):  # It may have been deleted.
                os.chdir(directory)
                break
        server.serve(connection)
    except Exception as error:  # noqa: BLE001 - the daemon reports what comes in place of a greeting
        connection.sendall(f"{type(error).__name__}: {error}".encode(errors="replace"))
    finally:
        os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1])
