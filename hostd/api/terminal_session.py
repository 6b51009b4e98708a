"""The messages of an interactive command over a WebSocket, for exec and for shells.

The first message (text) is the request. Then binary messages carry bytes: their first byte is the
channel (0 stdin, 1 stdout, 2 stderr; a terminal has 0 and 1 only). Text from the client is
``{"resize": [rows, columns]}`` or ``{"eof": true}``. The server ends with ``{"exit_code": n}`` or
``{"problem": {…}}`` as text. When the client goes, the command is killed. A shell that waits
for a host says why on channel 2, with a terminal too.

A client that opens a shell with ``resumable=1`` gets ``{"shell": id, "key": key}`` when it has
started, and hostd's own lines on channel 3. If a daemon on the way is lost, that client connects
with ``resume=1`` and sends a ``ShellResumption``. Other hosts reach the shell's host in that way.
A command that borrows GPUs may first get ``{"ticket": text}``, which keeps its place in the queue.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import msgspec
from aiohttp import WSCloseCode, WSMessage, WSMsgType, web

from hostd.agent.entry.session import NOTICE, STARTED, Session
from hostd.api.auth.admission import is_on_own_socket
from hostd.api.auth.open_access import IS_ENDED
from hostd.api.forwarding import RELAYED
from hostd.api.links.grace import grace_of
from hostd.api.links.transport import LinkTransport
from hostd.api.problems import problem_of
from hostd.api.remote_shell import CHANNELS, STDIN
from hostd.api.route import decode_body
from hostd.api.shell_placement import PLACED
from hostd.control.hosts.host_client import HERE
from hostd.errors import InvalidError, to_problem
from hostd.model import ExecRequest, Record, ShellRequest
from hostd.model.containers import ShellResumption

FIRST_MESSAGE_TIMEOUT_S = 10.0
MESSAGE_BYTES_MAX = 2**20
PING_S = 15.0
MESSAGES_KEPT_MAX = 64
"""Of the client, until the command takes them."""
CONTROL_C, INTERRUPTED = b"\3", 130


class Control(Record, frozen=True, kw_only=True):
    """A text message of the client."""

    resize: tuple[int, int] | None = None
    eof: bool = False


async def converse[R: (ExecRequest, ShellRequest, ShellResumption)](
    request: web.Request,
    record: type[R],
    start: Callable[[R, Client], AbstractAsyncContextManager[Session]],
) -> web.StreamResponse:
    """Read the request, run the command, connect it to the client."""
    # Pings find a client that has vanished from the network, but would also end a slow one. A link
    # decides that by itself. The Unix socket, which other hosts use too, closes with its client.
    grace_s = grace_of(request)
    ping_s = None if grace_s is not None or is_on_own_socket(request) else PING_S
    if isinstance(request.transport, LinkTransport):
        request.transport.drops_unread = True
    socket = web.WebSocketResponse(max_msg_size=MESSAGE_BYTES_MAX, heartbeat=ping_s, compress=False)
    await socket.prepare(request)
    try:
        async with asyncio.timeout(FIRST_MESSAGE_TIMEOUT_S + (grace_s or 0)):
            first = await socket.receive()
        if first.type is not WSMsgType.TEXT:
            raise InvalidError(f"the first message must be a {record.__name__} as text")
        wanted = await decode_body(request, first.data.encode(), record)
        async with asyncio.TaskGroup() as tasks:
            client = Client(request, socket, tasks, has_terminal=wanted.tty)
            running = tasks.create_task(client.run(start(wanted, client)))
            receiving = tasks.create_task(client.receive())
            try:
                await asyncio.wait((running, receiving), return_when=asyncio.FIRST_COMPLETED)
            finally:
                client.is_over = not running.done()
            running.cancel()
            receiving.cancel()
        await _end(socket, {"exit_code": INTERRUPTED if running.cancelled() else running.result()})
    except Exception as error:  # noqa: BLE001 - the root of a session: every error is told
        cause: BaseException = error
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        await _end(socket, {"problem": to_problem(problem_of(cause))})
    return socket


class Client:
    """The WebSocket of a session. It is read from the start: pings come while a shell waits."""

    def __init__(
        self,
        request: web.Request,
        socket: web.WebSocketResponse,
        tasks: asyncio.TaskGroup,
        *,
        has_terminal: bool,
    ) -> None:
        self.can_resume = HERE in request.headers or "1" in (
            request.query.get("resumable"),
            request.query.get("resume"),
        )
        self.is_over = False
        """The connection has ended before the command did."""
        self.count_traffic: Callable[[int], None] = lambda _: None
        """Gets the size of each piece of input and output."""
        self._request = request
        self._is_interrupted = False
        self._offer: dict[str, str] | None = None
        self._socket = socket
        self._tasks = tasks
        self._has_terminal = has_terminal
        self._is_waiting = False
        self._messages: asyncio.Queue[WSMessage] = asyncio.Queue(MESSAGES_KEPT_MAX)

    @property
    def has_left(self) -> bool:
        """Whether the client has gone or lost its access, and not a host that relayed it."""
        if self._request.get(IS_ENDED):
            return True
        is_cut = RELAYED in self._request.headers and self._socket.close_code != WSCloseCode.OK
        return self._is_interrupted or ((self.is_over or self._socket.closed) and not is_cut)

    def offer(self, shell_id: str, key: str) -> None:
        """Take what the client is told when its shell has started, if it can resume one."""
        self._offer = {"shell": shell_id, "key": key} if self.can_resume else None

    async def give_ticket(self, ticket: str) -> None:
        """Send what the client must show when it asks again after a break."""
        await self._socket.send_json({"ticket": ticket})

    def tell_wait(self, reason: str) -> None:
        """Show why the command has not begun."""
        self._is_waiting = True
        line = f"hostd: {reason}" + ("\r\n" if self._has_terminal else "\n")
        self._tasks.create_task(self._socket.send_bytes(self._channel(NOTICE) + line.encode()))

    async def receive(self) -> None:
        """Take messages until the client goes, or ends the wait with Ctrl-C."""
        async for message in self._socket:
            is_typed = self._has_terminal and message.type is WSMsgType.BINARY
            if self._is_waiting and is_typed and CONTROL_C in message.data:
                self._is_interrupted = True
                return
            await self._messages.put(message)

    async def run(self, opening: AbstractAsyncContextManager[Session]) -> int:
        """Pass bytes both ways until the command ends; its exit status."""
        async with opening as session, asyncio.TaskGroup() as tasks:
            self._is_waiting = False
            feeding = tasks.create_task(self._feed(session))
            while (piece := await session.read()) is not None:
                stream, data = piece
                self.count_traffic(len(data))
                if stream == PLACED:
                    await self._socket.send_str(data.decode())
                elif stream != STARTED:
                    await self._socket.send_bytes(self._channel(stream) + data)
                elif self._offer is not None:
                    await self._socket.send_str(msgspec.json.encode(self._offer).decode())
            status = await session.wait()
            feeding.cancel()
        return status

    def _channel(self, stream: str) -> bytes:
        return CHANNELS["stderr" if stream == NOTICE and not self.can_resume else stream]

    async def _feed(self, session: Session) -> None:
        while True:
            message = await self._messages.get()
            if message.type is WSMsgType.BINARY:
                self.count_traffic(len(message.data))
            await _take(message, session)


async def _take(message: WSMessage, session: Session) -> None:
    if message.type is WSMsgType.BINARY and message.data[:1] == STDIN:
        await session.write(message.data[1:])
    elif message.type is WSMsgType.TEXT:
        control = msgspec.json.decode(message.data, type=Control)
        if control.resize is not None and (resizing := session.resize(*control.resize)):
            await resizing
        if control.eof:
            await session.write_eof()
    else:
        raise InvalidError("a message of a session is stdin bytes, resize or eof")


async def _end(socket: web.WebSocketResponse, last: dict[str, Any]) -> None:
    """Send the last message and close; a client that is gone needs neither."""
    try:
        await socket.send_str(msgspec.json.encode(last).decode())
        await socket.close()
    except ConnectionError:
        return
