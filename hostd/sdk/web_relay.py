"""Makes a loopback address of web endpoints work in a container, whose loopback is its own.

A thread listens on the same port there and carries each connection through the container's socket
to the API, which lets it reach the endpoints of its own environment.
"""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from urllib.parse import urlsplit

from hostd.errors import Error
from hostd.sdk.client import Client
from hostd.sdk.websocket import BINARY, WebSocket

CHUNK_BYTES = 64 * 1024


def offer(url: str) -> None:
    """Let this process and its children reach the address, if it is one of the loopback."""
    place = urlsplit(url)
    if place.hostname not in ("127.0.0.1", "localhost") or place.port is None:
        return
    with suppress(OSError):  # It is offered already, by this process or another one.
        listener = socket.create_server(("127.0.0.1", place.port))
        threading.Thread(target=_accept, args=(listener,), name="hostd-web", daemon=True).start()


def _accept(listener: socket.socket) -> None:
    while True:
        threading.Thread(target=_carry, args=(listener.accept()[0],), daemon=True).start()


def _carry(connection: socket.socket) -> None:
    with connection, suppress(OSError):
        try:
            relay = Client.shared().websocket("/api/v1/web-relay")
        except Error as error:
            connection.recv(CHUNK_BYTES)
            connection.sendall(f"HTTP/1.0 502 Bad Gateway\r\n\r\n{error}\n".encode())
            return
        threading.Thread(target=_send, args=(connection, relay), daemon=True).start()
        try:
            while (message := relay.receive()) is None or message[0] != BINARY or message[1]:
                if message is not None and message[0] == BINARY:
                    connection.sendall(message[1])
        finally:
            relay.close()
            connection.shutdown(socket.SHUT_RDWR)  # The other thread may be reading.


def _send(connection: socket.socket, relay: WebSocket) -> None:
    """An empty message ends this direction."""
    with suppress(OSError):
        while data := connection.recv(CHUNK_BYTES):
            relay.send([data])
    with suppress(OSError):
        relay.send([b""])
