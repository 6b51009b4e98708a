"""Where containers take up web requests.

Who has a request for a function gives its input a key and expects the key here. The runner that got
the input connects to its container's socket and names the key; from then on the connection belongs
to whoever expected it. Keys are random: a container can only take up what was given to it.
A key begins with the end of the id of the host that expects it, so other hosts know where it goes.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path

from hostd.log import get_logger

log = get_logger(__name__)

SOCKET_NAME = "web.sock"
KEY_CHARS = 32
HOST_CHARS = 8
"""So many of them name the host."""
KEY_TIMEOUT_S = 5.0
"""For a runner to name its key after it has connected."""
BACKLOG = 1_000
WaitCommitted = Callable[[], Awaitable[None]]


class FarConnection(socket.socket):
    """Stands for the connection of a container on another host."""

    has_ended = False
    """Whether that host has sent all. Until then, an end of this socket is a loss on the way."""


class WritingConnection(socket.socket):
    """The connection of a container on this host that has volumes."""

    wait_committed: WaitCommitted
    """A response must not reach its client before this has returned."""


class WebHub:
    """Keys that are expected, and the connections that came for them. On the event loop."""

    def __init__(self) -> None:
        self._expected: dict[str, asyncio.Future[socket.socket]] = {}
        self.elsewhere: Callable[[str, socket.socket], Awaitable[None]] | None = None
        """Takes connections whose key nobody here expects; see ``remote_web``."""

    def expect(self, host_id: str) -> tuple[str, asyncio.Future[socket.socket]]:
        """A new key, and the connection that will come for it; ``forget`` it in the end."""
        key = new_key(host_id)
        coming = self._expected[key] = asyncio.get_running_loop().create_future()
        return key, coming

    def expects(self, key: str) -> bool:
        """Return whether a request on this host waits for the connection with this key."""
        return key in self._expected

    def forget(self, key: str) -> None:
        """Nobody waits for this key any more; a connection that came unseen is closed."""
        coming = self._expected.pop(key, None)
        if coming is None:
            return
        if coming.done() and not coming.cancelled():
            coming.result().close()
        coming.cancel()

    async def serve(
        self, listener: socket.socket, wait_committed: WaitCommitted | None = None
    ) -> None:
        """Take connections of one container, for as long as it lives."""
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as tasks:
            while True:
                connection, _ = await loop.sock_accept(listener)
                if wait_committed is not None:
                    connection = WritingConnection(fileno=connection.detach())
                    connection.setblocking(False)
                    connection.wait_committed = wait_committed
                tasks.create_task(self._welcome(connection))

    async def _welcome(self, connection: socket.socket) -> None:
        """Read the key and hand the connection over."""
        loop, key = asyncio.get_running_loop(), b""
        try:
            async with asyncio.timeout(KEY_TIMEOUT_S):
                while len(key) < KEY_CHARS:
                    data = await loop.sock_recv(connection, KEY_CHARS - len(key))
                    if not data:
                        break
                    key += data
        except OSError, TimeoutError:
            pass
        except BaseException:
            connection.close()
            raise
        text = key.decode("latin-1")
        if text not in self._expected and self.elsewhere is not None:
            await self.elsewhere(text, connection)
        else:
            self.hand_over(text, connection)

    def hand_over(self, key: str, connection: socket.socket) -> bool:
        """Give a connection to who expects its key; False, and it is closed: nobody does."""
        coming = self._expected.pop(key, None)
        if coming is None or coming.done():
            connection.close()  # The request was given up meanwhile.
            return False
        coming.set_result(connection)
        return True


def new_key(host_id: str) -> str:
    """Return a key that names a host and cannot be guessed."""
    return host_id[-HOST_CHARS:] + secrets.token_hex((KEY_CHARS - HOST_CHARS) // 2)


def names_host(key: str, host_id: str) -> bool:
    """Return whether a key names a host."""
    return key[:HOST_CHARS] == host_id[-HOST_CHARS:]


def listen(directory: Path) -> socket.socket:
    """The socket of one container in the directory that it sees; blocking."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    descriptor = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        path = f"/proc/self/fd/{descriptor}/{SOCKET_NAME}"
        Path(path).unlink(missing_ok=True)  # Of an earlier daemon.
        listener.bind(path)
        Path(path).chmod(0o666)
        listener.listen(BACKLOG)
        listener.setblocking(False)
    except BaseException:
        listener.close()
        raise
    finally:
        os.close(descriptor)
    return listener
