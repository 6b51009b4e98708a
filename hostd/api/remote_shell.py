"""One host as the client of another host's shell, in the messages of ``terminal_session.py``."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

import aiohttp
import msgspec
from aiohttp import WSMsgType

from hostd.agent.entry.session import NOTICE, STARTED, Session
from hostd.api.problems import PROBLEM
from hostd.api.route import V1
from hostd.errors import ConnectionError, from_problem
from hostd.ids import HostId
from hostd.model import Record
from hostd.model.containers import ShellResumption

STDIN = b"\0"
CHANNELS = {"stdout": b"\1", "stderr": b"\2", NOTICE: b"\3"}
"""The first byte of a binary message names its stream."""
_STREAMS = {channel: stream for stream, channel in CHANNELS.items()}


async def connect_shell(
    client: aiohttp.ClientSession, host_id: HostId, wanted: Record, query: str
) -> aiohttp.ClientWebSocketResponse:
    """Open the WebSocket of another host's ``/shell``, and send its first message."""
    try:
        socket = await client.ws_connect(f"http://localhost{V1}/shell?{query}", compress=0)
        await socket.send_str(msgspec.json.encode(wanted).decode())
    except (aiohttp.ClientError, OSError) as error:
        headers = error.headers if isinstance(error, aiohttp.ClientResponseError) else None
        if headers and PROBLEM in headers:
            raise from_problem(msgspec.json.decode(headers[PROBLEM])) from None
        raise ConnectionError(f"host {host_id} did not answer: {error}") from error
    return socket


@contextlib.asynccontextmanager
async def remote_shell(
    client: aiohttp.ClientSession, host_id: HostId, wanted: ShellResumption
) -> AsyncIterator[Session]:
    """Yield the session of a shell through a client of its host, and close that client.

    Raises:
        ConnectionError: the host does not answer.
    """
    async with client:
        yield _RemoteSession(await connect_shell(client, host_id, wanted, "resume=1"), host_id)


class _RemoteSession:
    """A command on another host. ``read`` raises what went wrong there or on the way."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse, host_id: HostId) -> None:
        self._socket = socket
        self._host_id = host_id
        self._status: int | None = None

    async def read(self) -> tuple[str, bytes] | None:
        message = await self._socket.receive()
        if message.type is WSMsgType.BINARY:
            return _STREAMS.get(message.data[:1], "stderr"), message.data[1:]
        if message.type is not WSMsgType.TEXT:
            raise ConnectionError(f"the connection to host {self._host_id} has broken")
        told = msgspec.json.decode(message.data)
        if "problem" in told:
            raise from_problem(told["problem"])
        if "shell" in told:
            return STARTED, b""
        self._status = int(told["exit_code"])
        return None

    async def write(self, data: bytes) -> bool:
        try:
            await self._socket.send_bytes(STDIN + data)
        except aiohttp.ClientError, OSError:
            return False
        return True

    async def write_eof(self) -> None:
        await self._tell({"eof": True})

    async def resize(self, rows: int, columns: int) -> None:
        await self._tell({"resize": [rows, columns]})

    async def wait(self) -> int:
        assert self._status is not None, "the output is read first"
        return self._status

    async def _tell(self, control: dict[str, object]) -> None:
        with contextlib.suppress(aiohttp.ClientError, OSError):  # ``read`` reports the break.
            await self._socket.send_str(msgspec.json.encode(control).decode())
