"""hostctl forward: a port of this machine that leads to one of a running container.

Each connection is a WebSocket of the API, so it works wherever hostctl does.
"""

from __future__ import annotations

import socket
import threading
from contextlib import closing, suppress
from typing import TYPE_CHECKING
from urllib.parse import quote

import click

from hostd.cli.group import Command
from hostd.cli.job_refs import container_id
from hostd.cli.settings import Settings
from hostd.errors import ConflictError, ConnectionError, Error

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.websocket import WebSocket

LOOPBACK = "127.0.0.1"
CHUNK_BYTES = 64 * 1024
SILENT_S = 90.0
"""The host says every 20 s that the container runs."""


@click.command(cls=Command)
@click.argument("id")
@click.argument("port", type=click.IntRange(1, 65_535))
@click.option(
    "--local-port",
    type=click.IntRange(0, 65_535),
    metavar="PORT",
    help="Listen here; 0: on any free port. Default: PORT if it is free.",
)
@click.pass_obj
def command(settings: Settings, id: str, port: int, local_port: int | None) -> None:
    """Give a port of a container or sandbox an address until Ctrl-C.

    The address is on this machine's loopback. The server must listen on 0.0.0.0.
    """
    client = settings.client()
    path = f"/api/v1/containers/{quote(container_id(settings, id), safe='')}/ports/{port}"
    states = client.lines("GET", path, timeout=SILENT_S)
    if not next(states, {}).get("is_running"):
        raise ConflictError(f"container {id} does not run")
    with _listen(port, local_port) as listener:
        print(f"{LOOPBACK}:{listener.getsockname()[1]}", flush=True)
        threading.Thread(target=_accept, args=(listener, client, path), daemon=True).start()
        if all(state["is_running"] for state in states):
            raise ConnectionError("the host closed the connection", hint="run the command again")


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


def _accept(listener: socket.socket, client: Client, path: str) -> None:
    with suppress(OSError):  # It was closed.
        while True:
            local, _ = listener.accept()
            threading.Thread(target=_carry, args=(local, client, path), daemon=True).start()


def _carry(local: socket.socket, client: Client, path: str) -> None:
    """One connection, until both directions have ended or one side has broken."""
    with local:
        try:
            remote = client.websocket(path)
        except Error as error:
            click.echo(f"connection not forwarded: {error.text}", err=True)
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
