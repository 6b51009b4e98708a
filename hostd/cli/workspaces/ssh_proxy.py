"""ssh's ProxyCommand: standard input and output, joined to the SSH server of a container."""

from __future__ import annotations

import os
import threading
from contextlib import closing, suppress
from typing import TYPE_CHECKING
from urllib.parse import quote

from hostd.errors import ConnectionError, Error, LinkLostError
from hostd.sdk.platform.streams import enlarge_pipes

if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.websocket import WebSocket

CHUNK_BYTES = 256 * 1024


def carry_standard_streams(client: Client, container_id: str) -> None:
    """Carry bytes until ssh or the server ends the connection.

    Raises:
        Error: the host refused, or the connection to it broke.
    """
    path = f"/api/v1/containers/{quote(container_id, safe='')}/ssh"
    remote = client.websocket(path)
    enlarge_pipes()
    with closing(remote):
        threading.Thread(target=_send, args=(remote,), daemon=True).start()
        try:
            _receive(remote)
        except LinkLostError:
            raise
        except ConnectionError as error:
            raise ConnectionError(
                "the connection to hostd has ended",
                hint="a daemon was restarted, the network failed, or your access has ended",
            ) from error


def _send(remote: WebSocket) -> None:
    with suppress(OSError, Error):  # The other thread reports a broken connection.
        while data := os.read(0, CHUNK_BYTES):
            remote.send([data])
        remote.send([b""])


def _receive(remote: WebSocket) -> None:
    from hostd.sdk.websocket import BINARY

    while True:
        message = remote.receive()
        if message is None:
            remote.ping()  # A NAT router forgets connections that are silent.
        elif message[0] == BINARY:
            if not (data := message[1]):
                return
            while data:
                data = data[os.write(1, data) :]
