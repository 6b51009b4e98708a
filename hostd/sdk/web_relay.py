"""Makes the host's loopback addresses of web endpoints and tunnels work in a container.

A thread listens on the same port of the container's own loopback and carries each connection
through the container's socket to the API, which lets it reach what is of its own environment.
"""

from __future__ import annotations

import socket
import threading
import time
from contextlib import suppress
from urllib.parse import urlsplit

from hostd.errors import Error, NotFoundError
from hostd.sdk.client import Client
from hostd.sdk.websocket import BINARY, WebSocket

CHUNK_BYTES = 64 * 1024
LOOPBACK = ("127.0.0.1", "localhost")
ASK_S = 2.0
"""For the daemon to say whether a port leads somewhere."""
UNKNOWN_S = 1.0
"""How long a port that leads nowhere is not asked for again: programs poll their own servers."""
LOOK_S = 30.0
"""How often a port without connections is given up if its tunnel has gone."""

_asked: dict[int, float] = {}
"""When ports were last found to lead nowhere."""


def offer(url: str) -> None:
    """Let this process and its children reach the address, if it is one of the loopback."""
    place = urlsplit(url)
    if place.hostname in LOOPBACK and place.port is not None:
        _listen(place.port)


def offer_if_known(port: int) -> bool:
    """Listen on a port if the host has an endpoint or tunnel there; whether somebody listens."""
    if time.monotonic() < _asked.get(port, -UNKNOWN_S) + UNKNOWN_S:
        return False
    try:
        Client.shared().request("GET", _path(port), timeout=ASK_S)
    except Error:
        _asked[port] = time.monotonic()
        return False
    _listen(port)
    return True


def _path(port: int) -> str:
    return f"/api/v1/web-relay?port={port}"


def _listen(port: int) -> None:
    with suppress(OSError):  # It is offered already, by this process or another one.
        listener = socket.create_server(("127.0.0.1", port))
        listener.settimeout(LOOK_S)
        threading.Thread(
            target=_accept, args=(listener, port), name="hostd-web", daemon=True
        ).start()


def _accept(listener: socket.socket, port: int) -> None:
    with listener:
        while True:
            try:
                connection = listener.accept()[0]
            except socket.timeout:
                if _has_gone(port):
                    return
            else:
                threading.Thread(target=_carry, args=(connection, port), daemon=True).start()


def _has_gone(port: int) -> bool:
    try:
        Client.shared().request("GET", _path(port), timeout=ASK_S)
    except Error as error:
        return isinstance(error, NotFoundError)
    return False


def _carry(connection: socket.socket, port: int) -> None:
    with connection, suppress(OSError):
        try:
            relay = Client.shared().websocket(_path(port))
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
