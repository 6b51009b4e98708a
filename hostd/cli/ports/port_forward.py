"""A port of this machine's loopback that leads to a port on a container's loopback.

Each connection is a WebSocket of the API, so it works wherever hostctl does.
"""

from __future__ import annotations

import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from hostd.errors import ConflictError, ConnectionError, Error

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.websocket import WebSocket

LOOPBACK = "127.0.0.1"
CHUNK_BYTES = 64 * 1024
SILENT_S = 90.0
"""The host says every 20 s that the container runs."""


class ForwardedPort:
    """A local port whose connections are being carried to a container."""

    def __init__(self, port: int, states: Iterator[dict[str, Any]]) -> None:
        self.port = port
        self.address = f"{LOOPBACK}:{port}"
        self._states = states

    def wait(self) -> None:
        """Return when the container has ended.

        Raises:
            ConnectionError: the host has closed the connection, as it does when access is revoked.
        """
        if all(state["is_running"] for state in self._states):
            raise ConnectionError("the host closed the connection", hint="run the command again")


@contextmanager
def forwarded_port(
    client: Client, container_id: str, port: int, local_port: int | None = None
) -> Iterator[ForwardedPort]:
    """Listen on this machine's loopback during the block, and carry each connection to a container.

    Args:
        port: on the container's loopback. Its server may begin to listen later.
        local_port: where to listen. 0 takes any free port; None takes ``port`` if that is free.

    Raises:
        ConflictError: the container does not run, or the local port is taken.
    """
    path = f"/api/v1/containers/{quote(container_id, safe='')}/ports/{port}"
    states = client.lines("GET", path, timeout=SILENT_S)
    if not next(states, {}).get("is_running"):
        raise ConflictError(f"container {container_id} does not run")
    with carried_port(client, path, local_port, usual=port) as listening:
        yield ForwardedPort(listening, states)


@contextmanager
def carried_port(
    client: Client, path: str, local_port: int | None, *, usual: int = 0
) -> Iterator[int]:
    """Yield a local port, and carry each connection to it over the WebSocket of a route.

    Raises:
        ConflictError: ``local_port`` is taken. If it is None, ``usual`` or any free port is used.
    """
    with served_port(partial(_carry, client=client, path=path), local_port, usual=usual) as port:
        yield port


@contextmanager
def served_port(
    serve: Callable[[socket.socket], None], local_port: int | None, *, usual: int = 0
) -> Iterator[int]:
    """Yield a local port, and call ``serve`` for each connection to it in a thread of its own."""
    with _listen(usual, local_port) as listener:
        threading.Thread(target=_accept, args=(listener, serve), daemon=True).start()
        try:
            yield listener.getsockname()[1]
        finally:
            with suppress(OSError):  # On Linux, closing alone does not wake the accepting thread.
                listener.shutdown(socket.SHUT_RDWR)


def _listen(port: int, local_port: int | None) -> socket.socket:
    if local_port is None:
        with suppress(OSError):
            return socket.create_server((LOOPBACK, port))
    try:
        return socket.create_server((LOOPBACK, local_port or 0))
    except OSError as error:
        raise ConflictError(
            f"port {local_port} of this machine cannot be used: {error.strerror}",
            hint="--local-port 0 takes a free one",
        ) from error


def _accept(listener: socket.socket, serve: Callable[[socket.socket], None]) -> None:
    with suppress(OSError):  # It was closed.
        while True:
            local, _ = listener.accept()
            threading.Thread(target=serve, args=(local,), daemon=True).start()


def _carry(local: socket.socket, client: Client, path: str) -> None:
    """One connection, until both directions have ended or one side has broken."""
    with local:
        try:
            remote = client.websocket(path)
        except Error as error:
            print(f"connection not forwarded: {error.text}", file=sys.stderr)
            return
        sending = threading.Thread(target=_send, args=(local, remote), daemon=True)
        sending.start()
        with closing(remote), suppress(OSError):
            local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            _receive(remote, local)
            sending.join()
        with suppress(OSError):
            local.shutdown(socket.SHUT_RDWR)  # Wakes the other thread.


def _send(local: socket.socket, remote: WebSocket) -> None:
    try:
        while data := local.recv(CHUNK_BYTES):
            remote.send([data])
        remote.send([b""])
    except OSError:
        remote.abort()


def _receive(remote: WebSocket, local: socket.socket) -> None:
    from hostd.sdk.websocket import BINARY

    while True:
        message = remote.receive()
        if message is None:
            remote.ping()  # A NAT router forgets connections that are silent.
        elif message[0] == BINARY:
            if not message[1]:
                break
            local.sendall(message[1])
    local.shutdown(socket.SHUT_WR)
