"""One SSH connection: what the server offers, and what it allows.

The API has admitted the client, so the server asks for no key. It runs as the container's user, so
it allows whatever that user could do with a command.
"""

from __future__ import annotations

import asyncio
import socket

import uvloop

from hostd.ssh_server.library import asyncssh
from hostd.ssh_server.session import run_session

VERSION = "hostd OpenSSH-compatible"
"""Node's ssh2, which some editors use, forwards Unix sockets only if it reads OpenSSH here."""
CIPHERS = ("aes128-gcm@openssh.com", "aes256-gcm@openssh.com")
"""asyncssh is several times slower with the others, which OpenSSH's client would prefer."""
WINDOW_BYTES = 4 * 2**20
SESSIONS_END_S = 2.0
"""For sessions to hang up on their commands after the connection has ended."""


class _Permissions(asyncssh.SSHServer):
    """Allows everybody in, and ports and Unix sockets to be forwarded in both directions."""

    def begin_auth(self, username: str) -> bool:
        return False

    def connection_requested(
        self, dest_host: str, dest_port: int, orig_host: str, orig_port: int
    ) -> bool:
        return True

    def server_requested(self, listen_host: str, listen_port: int) -> bool:
        return True

    def unix_connection_requested(self, dest_path: str) -> bool:
        return True

    def unix_server_requested(self, listen_path: str) -> bool:
        return True


class _Files(asyncssh.SFTPServer):
    def exit(self) -> None:
        """Send an exit status, without which scp reports a failure."""
        self.channel.exit(0)


class Server:
    """Holds what all connections share. Its key only completes the protocol: TLS names the host."""

    def __init__(self) -> None:
        self._options = asyncssh.SSHServerConnectionOptions(
            server_factory=_Permissions,
            server_host_keys=[asyncssh.generate_private_key("ssh-ed25519")],
            server_version=VERSION,
            encryption_algs=CIPHERS,
            process_factory=run_session,
            sftp_factory=_Files,
            encoding=None,
            line_editor=False,
            agent_forwarding=True,
            max_sessions=None,
            window=WINDOW_BYTES,
            gss_host=None,
            x509_trusted_certs=None,
        )

    def serve(self, connection: socket.socket) -> None:
        """Speak SSH on a socket until the client leaves."""
        uvloop.run(self._serve(connection))

    async def _serve(self, connection: socket.socket) -> None:
        client = await asyncssh.run_server(connection, options=self._options)
        await client.wait_closed()
        if sessions := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(sessions, timeout=SESSIONS_END_S)
