"""An SSH connection to an instance whose key the lab has made, for the event loop.

No known_hosts is read or written: clouds give one address to many machines in turn.
"""

from __future__ import annotations

import asyncio
import io
import itertools
import os
import shlex
import socket
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, closing
from functools import partial

import paramiko

from hostd.cloud.bootstrap.boot import BootError
from hostd.cloud.bootstrap.ssh_client import FAILURES, Client, fingerprint_of, marked
from hostd.cloud.bootstrap.user_data import Keys
from hostd.errors import ConnectionError

DIAL_S = 1.0
"""A machine that boots answers nothing, and TCP would ask less and less often."""
SILENCE_S = 60
OUTPUT_BYTES_MAX = 2**20
"""Of a command's output the end is kept."""
HEAD_BYTES = 4_096
"""A script says what it waits for within so many bytes. A stranger's machine can say no more."""


class Session:
    """Runs shell scripts on a machine."""

    def __init__(
        self,
        client: Client,
        *,
        sudo: str = "",
        preamble: str = "",
        silence_s: float | None = None,
        say: Callable[[str], None] = lambda _: None,
    ) -> None:
        """``sudo`` precedes each command and ``preamble`` its input, as ``ssh.py`` finds them.

        ``say`` gets each line that begins with ``waiting:`` at once, in another thread.
        """
        self._say = say
        self._client = client
        self._sudo = sudo
        self._preamble = preamble.encode()
        self._silence_s = silence_s

    async def run(self, what: str, script: str, stdin: Iterable[bytes] = ()) -> str:
        """What a shell script prints. It is on a command line: secrets belong into ``stdin``.

        Raises:
            BootError: it failed; the message begins with ``what``.
            ConnectionError: the connection was lost.
        """
        tail = bytearray()

        def keep(piece: bytes) -> None:
            if len(tail) < HEAD_BYTES:
                unfinished = tail.rpartition(b"\n")[2]
                *lines, _ = (unfinished + piece[:HEAD_BYTES]).decode(errors="replace").split("\n")
                for reason in marked(lines, "waiting"):
                    self._say(f"waiting: {reason}")
            tail.extend(piece)
            del tail[:-OUTPUT_BYTES_MAX]

        command = f"exec {self._sudo}sh -euc {shlex.quote(script)}"
        pieces = itertools.chain([self._preamble], stdin)
        try:
            status = await asyncio.to_thread(
                self._client.run, command, pieces, keep, silence_s=self._silence_s
            )
        except FAILURES as error:
            why = str(error) or "the machine fell silent"
            raise ConnectionError(f"the connection was lost: {why}") from error
        output = tail.decode(errors="replace")
        if status:
            lines = output.strip().splitlines()
            said, hints = marked(lines, "error"), marked(lines, "hint")
            why = "; ".join(said or lines[-3:])[-1000:] or f"exit status {status}"
            raise BootError(f"{what} failed: {why}", hint=hints[0][:300] if hints else None)
        return output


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
        with closing(Client(partial(_check_key, address, keys))) as client:
            try:
                key = paramiko.Ed25519Key(file_obj=io.StringIO(keys.client))
                await asyncio.to_thread(client.log_in, "root", (address, port), key=key, sock=sock)
            except FAILURES as error:
                raise ConnectionError(f"no login at {address}:{port}: {error}") from error
            yield Session(client)


def _check_key(address: str, keys: Keys, shown: paramiko.PKey) -> None:
    if f"{shown.get_name()} {shown.get_base64()}" != keys.host_public:
        raise BootError(
            f"the sshd at {address} has the key {fingerprint_of(shown)}, not that of this launch",
            hint="the image may use the pool's SSH port itself, or somebody stands between",
        )
