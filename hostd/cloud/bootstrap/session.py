"""An SSH connection to an instance whose key the lab has made, for the event loop.

No known_hosts is read or written: clouds give one address to many machines in turn.
"""

from __future__ import annotations

import asyncio
import io
import logging
import os
import socket
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

import paramiko

from hostd.cloud.bootstrap.boot import BootError
from hostd.cloud.bootstrap.ssh import CONNECT_TIMEOUT_S, fingerprint_of
from hostd.cloud.bootstrap.user_data import Keys
from hostd.errors import ConnectionError

DIAL_S = 1.0
"""A machine that boots answers nothing, and TCP would ask less and less often."""
SILENCE_S = 60
OUTPUT_BYTES_MAX = 2**20
"""Of a command's output the end is kept."""
_LOST = (OSError, EOFError, paramiko.SSHException)

# paramiko logs a traceback for each connection that ends early; here that is raised as well.
logging.getLogger(__name__).setLevel(logging.CRITICAL)


class Session:
    """Runs commands as root."""

    def __init__(self, transport: paramiko.Transport) -> None:
        self._transport = transport

    async def run(self, what: str, script: str, stdin: Iterable[bytes] = ()) -> str:
        """What a shell script prints. It is on a command line: secrets belong into ``stdin``.

        Raises:
            BootError: it failed; the message begins with ``what``.
            ConnectionError: the connection was lost.
        """
        try:
            status, output = await asyncio.to_thread(self._run, script, stdin)
        except _LOST as error:
            raise ConnectionError(f"the connection was lost: {error}") from error
        if status < 0:
            raise ConnectionError("the connection was lost")
        if status:
            lines = output.strip().splitlines()
            said = [line.removeprefix("error: ") for line in lines if line.startswith("error: ")]
            hints = [line.removeprefix("hint: ") for line in lines if line.startswith("hint: ")]
            why = "; ".join(said or lines[-3:])[-1000:] or f"exit status {status}"
            raise BootError(f"{what} failed: {why}", hint=hints[0][:300] if hints else None)
        return output

    def _run(self, script: str, stdin: Iterable[bytes]) -> tuple[int, str]:
        with self._transport.open_session(timeout=CONNECT_TIMEOUT_S) as channel:
            channel.set_combine_stderr(True)
            channel.exec_command(f"set -eu\n{script}")
            for piece in stdin:
                try:
                    channel.sendall(piece)
                except OSError:
                    break  # The script has ended, or the connection: the status tells which.
            channel.shutdown_write()
            output = b""
            while piece := channel.recv(65_536):
                output = (output + piece)[-OUTPUT_BYTES_MAX:]
            return channel.recv_exit_status(), output.decode(errors="replace")


@asynccontextmanager
async def connect(address: str, port: int, keys: Keys) -> AsyncIterator[Session]:
    """Log in. Leaving the block, also by cancellation, ends the connection and its threads.

    Raises:
        BootError: the machine there has another key; nothing was sent to it.
        ConnectionError: no sshd answers, or it does not let the lab in.
    """
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as sock:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, SILENCE_S * 1000)
        try:
            async with asyncio.timeout(DIAL_S):
                await asyncio.get_running_loop().sock_connect(sock, (address, port))
        except OSError as error:
            why = os.strerror(error.errno) if error.errno else "no answer"
            raise ConnectionError(f"no sshd at {address}:{port}: {why}") from error
        transport = paramiko.Transport(sock)
        transport.set_log_channel(__name__)
        try:
            try:
                await asyncio.to_thread(_log_in, transport, address, keys)
            except _LOST as error:
                raise ConnectionError(f"no login at {address}:{port}: {error}") from error
            yield Session(transport)
        finally:
            transport.close()


def _log_in(transport: paramiko.Transport, address: str, keys: Keys) -> None:
    transport.start_client(timeout=CONNECT_TIMEOUT_S)
    shown = transport.get_remote_server_key()
    if f"{shown.get_name()} {shown.get_base64()}" != keys.host_public:
        raise BootError(
            f"the sshd at {address} has the key {fingerprint_of(shown)}, not that of this launch",
            hint="the image may use the pool's SSH port itself, or somebody stands between",
        )
    transport.auth_publickey("root", paramiko.Ed25519Key(file_obj=io.StringIO(keys.client)))
    transport.set_keepalive(SILENCE_S // 4)
