"""Byte streams to sockets of other hosts: what connects to a path here talks to a socket there.

So any program and library that speaks through unix sockets (the API's client above all) can reach
another host without knowing how hosts are connected. Each connection is one channel.

A guest reaches one socket only, whatever it names: the API's for containers, on which nobody is
anybody without a credential.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hostd.errors import ConnectionError, Error, NotFoundError
from hostd.ids import HostId, is_guest
from hostd.log import get_logger
from hostd.peer.channel import Channel

if TYPE_CHECKING:
    from hostd.peer.peers import Peers

log = get_logger(__name__)

CONNECT, GUEST_API = "relay.connect", "guest.api"
PIECE_BYTES = 256 * 1024
BACKLOG = 1_000

Spawn = Callable[[Coroutine[Any, Any, None]], object]


class Relay:
    """Carries connections in both directions. Use it from the event loop."""

    def __init__(
        self, peers: Peers, directory: Path, targets: Mapping[str, Path], spawn: Spawn
    ) -> None:
        """Args:
        peers: the other hosts.
        directory: for the sockets of this side; only root may enter it.
        targets: unix sockets of this host that others may reach, by name.
        spawn: runs a task for as long as the hosts are connected.
        """
        self._peers = peers
        self._directory = directory
        self._targets = targets
        self._spawn = spawn
        self._listeners: dict[Path, socket.socket] = {}
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        peers.serve(CONNECT, self._accept)

    def offer_to_guests(self, path: Path) -> None:
        """Let guests reach this socket."""

        async def accept(channel: Channel) -> None:
            await channel.receive()
            await _carry_to(channel, path, "of containers")

        self._peers.serve(GUEST_API, accept)

    def path(self, host_id: HostId, target: str) -> Path:
        """A unix socket here that leads to the target of that host."""
        path = self._directory / f"{host_id[-12:]}-{target}"
        if path not in self._listeners:
            path.unlink(missing_ok=True)
            listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            listener.bind(str(path))
            listener.listen(BACKLOG)
            listener.setblocking(False)
            self._listeners[path] = listener
            self._spawn(self._serve(listener, host_id, target))
        return path

    def close(self) -> None:
        """Take no more connections; the tasks end with their group."""
        for path, listener in self._listeners.items():
            listener.close()
            path.unlink(missing_ok=True)
        self._listeners.clear()

    async def _serve(self, listener: socket.socket, host_id: HostId, target: str) -> None:
        while True:
            connection, _ = await asyncio.get_running_loop().sock_accept(listener)
            self._spawn(self._connect(connection, host_id, target))

    async def _connect(self, connection: socket.socket, host_id: HostId, target: str) -> None:
        try:
            channel = self._peers.open(
                host_id, GUEST_API if is_guest(self._peers.host_id) else CONNECT
            )
        except ConnectionError as error:
            log.info("host cannot be reached", host=host_id, why=str(error))
            connection.close()
            return
        channel.send_nowait(target.encode())
        try:
            await carry(channel, connection)
        finally:
            channel.reset()

    async def _accept(self, channel: Channel) -> None:
        target = (await channel.receive() or b"").decode()
        path = self._targets.get(target)
        if path is None:
            raise NotFoundError(f"there is no socket {target!r} for other hosts")
        await _carry_to(channel, path, target)


async def _carry_to(channel: Channel, path: Path, target: str) -> None:
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.setblocking(False)
    try:
        await asyncio.get_running_loop().sock_connect(connection, str(path))
    except OSError as error:
        connection.close()
        raise ConnectionError(f"socket {target} does not answer: {error.strerror}") from error
    await carry(channel, connection)


async def carry(
    channel: Channel,
    connection: socket.socket,
    *,
    ends_both: bool = False,
    before_first: Callable[[], Awaitable[None]] | None = None,
    after_piece: Callable[[], Callable[[], Awaitable[None]] | None] = lambda: None,
    receive_rest: Callable[[], Awaitable[None]] | None = None,
    on_end: Callable[[], None] = lambda: None,
) -> None:
    """Pass on bytes until both sides have ended, or the channel is lost; then close the connection.

    No asyncio stream: those forget what they have read when the other end closes in a hurry.

    Args:
        channel: to the other host.
        connection: a socket that does not block.
        ends_both: once the other side has ended, writes to the socket fail too.
        before_first: holds up the socket's first bytes. If it raises ``Error``, none is sent.
        after_piece: may return a function that sends the socket's further bytes another way.
        receive_rest: writes such bytes to the socket, once an empty message has announced them.
        on_end: is called when the socket has got all, just before it learns of the end.
    """
    loop = asyncio.get_running_loop()

    async def out() -> None:
        piece, wait = b"?", before_first
        while piece:
            try:
                piece = await loop.sock_recv(connection, PIECE_BYTES)
            except OSError:
                piece = b""
            if piece:
                if wait is not None:
                    await wait()
                    wait = None
                await channel.send(piece)
                if (send_rest := after_piece()) is not None:
                    await channel.send(b"")
                    await send_rest()
                    break
        channel.end()

    async def back() -> None:
        async for piece in channel:
            if not piece and receive_rest is not None:
                await receive_rest()
            # A socket that takes no more may still have something to say: the other way goes on.
            with contextlib.suppress(OSError):
                await loop.sock_sendall(connection, piece)
        on_end()
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR if ends_both else socket.SHUT_WR)

    try:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(out())
            tasks.create_task(back())
    except* Error:
        pass  # The channel is lost: whoever is at the socket sees its end.
    finally:
        connection.close()
