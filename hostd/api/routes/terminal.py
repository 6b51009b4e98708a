"""Interactive commands over a WebSocket: in a running container, or in a new one on an image.

The first message (text) is the request. Then binary messages carry bytes: their first byte is the
channel (0 stdin, 1 stdout, 2 stderr; a terminal has 0 and 1 only). Text from the client is
``{"resize": [rows, columns]}`` or ``{"eof": true}``. The server ends with ``{"exit_code": n}`` or
``{"problem": {…}}`` as text. When the client goes, the command is killed. A shell that waits
for a host says why on channel 2, with a terminal too.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, TypeVar

import msgspec
from aiohttp import WSMessage, WSMsgType, web

from hostd.agent.shells import Session
from hostd.api.auth.admission import owner_of
from hostd.api.auth.ownership import check_attachments
from hostd.api.auth.unix_identity import check_may_enter
from hostd.api.forwarding import ask_its_host
from hostd.api.gateway.tunnels import find_container
from hostd.api.problems import problem_of
from hostd.api.route import V1, Route
from hostd.api.services import services_of
from hostd.control.hosts.host_client import HERE
from hostd.control.work.shells import shell_session
from hostd.errors import InvalidError, to_problem
from hostd.model import ExecRequest, Record, ShellRequest
from hostd.runtime.placed import Requester

STDIN, STDOUT, STDERR = b"\0", b"\1", b"\2"
FIRST_MESSAGE_TIMEOUT_S = 10.0
MESSAGE_BYTES_MAX = 2**20
PING_S = 15.0
MESSAGES_KEPT_MAX = 64
"""Of the client, until the command takes them."""
CONTROL_C, INTERRUPTED = b"\3", 130

R = TypeVar("R", ExecRequest, ShellRequest)
OnWait = Callable[[str], None]


class Control(Record, frozen=True, kw_only=True):
    """A text message of the client."""

    resize: tuple[int, int] | None = None
    eof: bool = False


async def exec_in_container(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/containers/{id}/exec (WebSocket)."""
    services = services_of(request)
    wanted = request.match_info["id"]
    if (answer := await ask_its_host(request, wanted)) is not None:
        return answer

    @asynccontextmanager
    async def start(record: ExecRequest, _: OnWait) -> AsyncIterator[Session]:
        container = await find_container(services, wanted, is_here=HERE in request.headers)
        await check_may_enter(request, container.id)
        size = (record.rows, record.columns) if record.tty else None
        process = await container.exec(record.args, env=record.env, cwd=record.workdir, tty=size)
        try:
            yield process
        finally:
            await process.close()

    return await _converse(request, ExecRequest, start)


async def open_shell(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/shell (WebSocket)."""
    services, requester = services_of(request), Requester(owner_of(request))

    @asynccontextmanager
    async def start(wanted: ShellRequest, on_wait: OnWait) -> AsyncIterator[Session]:
        await check_attachments(request, wanted.secrets, wanted.mounts)
        async with shell_session(services, wanted, requester, on_wait) as session:
            yield session

    return await _converse(request, ShellRequest, start)


async def _converse(
    request: web.Request,
    record: type[R],
    start: Callable[[R, OnWait], AbstractAsyncContextManager[Session]],
) -> web.StreamResponse:
    """Read the request, run the command, connect it to the client."""
    socket = web.WebSocketResponse(max_msg_size=MESSAGE_BYTES_MAX, heartbeat=PING_S, compress=False)
    await socket.prepare(request)
    try:
        async with asyncio.timeout(FIRST_MESSAGE_TIMEOUT_S):
            first = await socket.receive()
        if first.type is not WSMsgType.TEXT:
            raise InvalidError(f"the first message must be a {record.__name__} as text")
        wanted = msgspec.json.decode(first.data, type=record)
        async with asyncio.TaskGroup() as tasks:
            client = _Client(socket, tasks, has_terminal=wanted.tty)
            running = tasks.create_task(client.run(start(wanted, client.tell_wait)))
            receiving = tasks.create_task(client.receive())
            await asyncio.wait((running, receiving), return_when=asyncio.FIRST_COMPLETED)
            running.cancel()
            receiving.cancel()
        await _end(socket, {"exit_code": INTERRUPTED if running.cancelled() else running.result()})
    except Exception as error:  # noqa: BLE001 - the root of a session: every error is told
        cause: BaseException = error
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        await _end(socket, {"problem": to_problem(problem_of(cause))})
    return socket


class _Client:
    """The WebSocket of a session. It is read from the start: pings come while a shell waits."""

    def __init__(
        self, socket: web.WebSocketResponse, tasks: asyncio.TaskGroup, *, has_terminal: bool
    ) -> None:
        self._socket = socket
        self._tasks = tasks
        self._has_terminal = has_terminal
        self._is_waiting = False
        self._messages: asyncio.Queue[WSMessage] = asyncio.Queue(MESSAGES_KEPT_MAX)

    def tell_wait(self, reason: str) -> None:
        """Show why the command has not begun."""
        self._is_waiting = True
        line = f"hostd: {reason}" + ("\r\n" if self._has_terminal else "\n")
        self._tasks.create_task(self._socket.send_bytes(STDERR + line.encode()))

    async def receive(self) -> None:
        """Take messages until the client goes, or ends the wait with Ctrl-C."""
        async for message in self._socket:
            is_typed = self._has_terminal and message.type is WSMsgType.BINARY
            if self._is_waiting and is_typed and CONTROL_C in message.data:
                return
            await self._messages.put(message)

    async def run(self, opening: AbstractAsyncContextManager[Session]) -> int:
        """Pass bytes both ways until the command ends; its exit status."""
        async with opening as session, asyncio.TaskGroup() as tasks:
            self._is_waiting = False
            feeding = tasks.create_task(self._feed(session))
            while (piece := await session.read()) is not None:
                stream, data = piece
                await self._socket.send_bytes((STDERR if stream == "stderr" else STDOUT) + data)
            status = await session.wait()
            feeding.cancel()
        return status

    async def _feed(self, session: Session) -> None:
        while True:
            await _take(await self._messages.get(), session)


async def _take(message: WSMessage, session: Session) -> None:
    if message.type is WSMsgType.BINARY and message.data[:1] == STDIN:
        await session.write(message.data[1:])
    elif message.type is WSMsgType.TEXT:
        control = msgspec.json.decode(message.data, type=Control)
        if control.resize is not None:
            session.resize(*control.resize)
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


ROUTES = (
    Route(
        "GET",
        V1 + "/containers/{id}/exec",
        exec_in_container,
        "Run a command in a container (WebSocket)",
        media="application/octet-stream",
        role="user",
    ),
    Route(
        "GET",
        V1 + "/shell",
        open_shell,
        "Open a container on an image (WebSocket)",
        media="application/octet-stream",
        role="user",
    ),
)
