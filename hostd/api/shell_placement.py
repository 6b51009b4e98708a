"""Lets the leader place a shell whose bytes another host carries.

The host that the client has reached sends the ``ShellRequest`` to the leader's ``/shell``, with the
header ``Hostd-Refer``. The leader checks and places it, and answers with a ``Placement`` in place
of the output. That connection then only holds the allocation, so its loss ends nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

import aiohttp
import msgspec
from aiohttp import WSMsgType

from hostd.api.remote_shell import connect_shell
from hostd.control.work.shells import Placement
from hostd.errors import ConnectionError, from_problem
from hostd.ids import HostId
from hostd.model import ShellRequest

PLACED = "placed"
"""The stream whose one piece is a ``Placement``, which is sent as text."""
RELEASE_TIMEOUT_S = 1.0


class PlacedSession:
    """What the leader serves in place of a shell's session. It ends when the shell has ended."""

    def __init__(self, placement: Placement) -> None:
        self._placement: Placement | None = placement
        self._has_ended = asyncio.Event()

    async def read(self) -> tuple[str, bytes] | None:
        """Return the placement, and then nothing until the end."""
        if (placement := self._placement) is None:
            await self._has_ended.wait()
            return None
        self._placement = None
        return PLACED, msgspec.json.encode(placement)

    async def write(self, data: bytes) -> bool:
        """Take no input, which goes straight to the shell's host."""
        return False

    async def write_eof(self) -> None:
        """Note that the shell has ended."""
        self._has_ended.set()

    def resize(self, rows: int, columns: int) -> None:
        """Do nothing, because the terminal is not here."""

    async def wait(self) -> int:
        """Return success. The other host knows the command's status."""
        return 0


@asynccontextmanager
async def placed_by_leader(
    client: aiohttp.ClientSession,
    leader: HostId,
    wanted: ShellRequest,
    on_wait: Callable[[str], None],
    *,
    is_resumable: bool,
) -> AsyncIterator[Placement]:
    """Yield where the leader has placed a shell, and close the client of the leader afterwards."""
    async with client:
        socket = await connect_shell(client, leader, wanted, f"resumable={is_resumable:d}")
        yield await _receive_placement(socket, on_wait)
        # This frees the GPUs at once. Otherwise the next report of the shell's host does.
        with suppress(aiohttp.ClientError, OSError):
            await socket.send_json({"eof": True})
            await socket.receive(RELEASE_TIMEOUT_S)


async def _receive_placement(
    socket: aiohttp.ClientWebSocketResponse, on_wait: Callable[[str], None]
) -> Placement:
    while (message := await socket.receive()).type is WSMsgType.BINARY:
        on_wait(message.data[1:].decode().removeprefix("hostd: ").rstrip())
    if message.type is not WSMsgType.TEXT:
        raise ConnectionError(
            "the leader changed while the shell waited", hint="run the command again"
        )
    answer = msgspec.json.decode(message.data)
    if "problem" in answer:
        raise from_problem(answer["problem"])
    return msgspec.convert(answer, Placement)
