"""An SSH server on the loopback that stands for the sshd of a rented machine."""

from __future__ import annotations

import asyncio
import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import asyncssh

from hostd.peer.directories import kept_secret
from hostd.peer.joining import parse_address
from hostd.store import Sealer
from hostd.store.cloud.rented import Rental

WAIT_S = 30


@dataclass(frozen=True)
class Door:
    address: str
    host_key: asyncssh.SSHKey
    lab_key: asyncssh.SSHKey

    def rental(self, data_dir: Path) -> Rental:
        """Return what the lab with this data directory records of the machine."""
        sealer = Sealer(kept_secret(data_dir / "secret-key", lambda: secrets.token_hex(32)))
        pair = {
            "private": self.lab_key.export_private_key().decode(),
            "public": self.lab_key.export_public_key().decode().strip(),
        }
        host_key = self.host_key.export_public_key().decode().strip()
        return Rental(account="lab", host_key=host_key, sealed_key=sealer.seal_text(pair))


@contextmanager
def ssh_door(daemon_address: str) -> Iterator[Door]:
    """Serve SSH, and lead every forwarded connection to the test's own guest."""
    host_key, lab_key = (asyncssh.generate_private_key("ssh-ed25519") for _ in range(2))
    connections: list[asyncssh.SSHServerConnection] = []

    class Server(asyncssh.SSHServer):
        def connection_made(self, conn: asyncssh.SSHServerConnection) -> None:
            self.connection = conn
            connections.append(conn)

        def connection_requested(self, *_: object) -> Any:
            return self.connection.forward_connection(*parse_address(daemon_address))

    async def listen() -> asyncssh.SSHAcceptor:
        keys = asyncssh.import_authorized_keys(lab_key.export_public_key().decode())
        return await asyncssh.create_server(
            Server, "127.0.0.1", 0, server_host_keys=[host_key], authorized_client_keys=keys
        )

    async def close(server: asyncssh.SSHAcceptor) -> None:
        server.close()
        for each in connections:
            each.abort()
            await each.wait_closed()

    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        server = asyncio.run_coroutine_threadsafe(listen(), loop).result(WAIT_S)
        try:
            yield Door(f"127.0.0.1:{server.get_port()}", host_key, lab_key)
        finally:
            asyncio.run_coroutine_threadsafe(close(server), loop).result(WAIT_S)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join(WAIT_S)
        loop.close()
