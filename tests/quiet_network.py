"""A network namespace for a browser, from which chosen ports of this machine's loopback are reached.

Chromium fails the requests in flight (ERR_NETWORK_CHANGED) whenever an address of its network comes
or goes, as with each container that starts. The daemon cannot share the quiet namespace when its
containers need the package registries.
"""

from __future__ import annotations

import os
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from hostd.runtime import syscalls

OWN = "/proc/thread-self/ns/net"


class QuietNetwork(ExitStack):
    """The namespace lasts as long as the block."""

    def __enter__(self) -> QuietNetwork:
        with _coming_back():
            syscalls.unshare(syscalls.CLONE_NEWNET)
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True, timeout=60)
            self._fd = os.open(OWN, os.O_RDONLY)
        self.callback(os.close, self._fd)
        return self

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Put this thread, and what it starts, into the namespace."""
        with _coming_back():
            syscalls.setns(self._fd, syscalls.CLONE_NEWNET)
            yield

    def reach(self, port: int) -> None:
        """Let a port inside lead to the same port outside."""
        with self.entered():
            listener = self.enter_context(socket.create_server(("127.0.0.1", port)))
        self.callback(listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=_accept, args=(listener, port), daemon=True).start()


@contextmanager
def _coming_back() -> Iterator[None]:
    with open(OWN) as outside:
        try:
            yield
        finally:
            syscalls.setns(outside.fileno(), syscalls.CLONE_NEWNET)


def _accept(listener: socket.socket, port: int) -> None:
    with suppress(OSError):
        while True:
            threading.Thread(target=_relay, args=(listener.accept()[0], port), daemon=True).start()


def _relay(inside: socket.socket, port: int) -> None:
    with suppress(OSError), inside, socket.create_connection(("127.0.0.1", port)) as outside:
        back = threading.Thread(target=_copy, args=(outside, inside), daemon=True)
        back.start()
        _copy(inside, outside)
        back.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65_536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
