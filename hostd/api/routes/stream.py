"""The client stream: one WebSocket per client that carries its calls, results, logs and progress.

A message is 4 bytes big-endian length of the header, the header (JSON, a record of hostd.model),
and a body: the concatenated payloads whose sizes the header lists. Payloads are opaque here.

Concurrency: everything runs on the daemon's loop, in callbacks: a message is handled where it
arrives. The scheduler calls the sinks of ``ClientStream`` from its own callbacks; they only append
to the outbox, which is sent once per turn of the loop, so that results which finish together travel
together. When the client goes, its calls are cancelled and the apps it attached to are stopped.
When it is the host in between that goes, both wait ``CLAIM_S`` for the client to come another way.
Only a call with options may need the state to be checked; the messages after it wait for that.

Bounds: arguments and results of maps and generators by their windows (``functions/credit.py``),
inputs by ``INPUTS_OUTSTANDING_MAX`` per call (the dispatcher refuses more), log lines by
``LOG_LINES_MAX`` (older ones are counted as lost), a message by ``MESSAGE_BYTES_MAX``.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from collections.abc import Callable, Sequence
from typing import cast

import msgspec
from aiohttp import WSCloseCode, web

from hostd.agent.functions.launcher import Launcher
from hostd.agent.functions.shared_memory import Mailbox
from hostd.api.auth.admission import caller_of, owner_of
from hostd.api.auth.border import check_apps, unguarded
from hostd.api.auth.open_access import IS_ENDED
from hostd.api.auth.ownership import (
    check_access,
    check_callee,
    check_owner,
    check_variant,
    is_exempt,
)
from hostd.api.auth.unix_identity import is_admin
from hostd.api.bodies.patterns import check_line_breaks, may_have_final_line_break
from hostd.api.bodies.sizes import check_size
from hostd.api.forwarding import RELAYED
from hostd.api.problems import problem_of
from hostd.api.route import route
from hostd.api.websocket import Buffer, ServerSocket
from hostd.control.access import things
from hostd.control.apps.deployments import Deployments
from hostd.errors import (
    ConnectionError,
    Error,
    InvalidError,
    NotFoundError,
    PermissionDeniedError,
    to_problem,
)
from hostd.functions import Scheduler
from hostd.functions.adoption import CLAIM_S
from hostd.functions.credit import Flow, cost_of
from hostd.functions.durable import DurableCalls
from hostd.ids import AppId, CallId, ContainerId, FunctionId
from hostd.model import (
    Attach,
    CallDone,
    CallOpen,
    Cancel,
    ClientMessage,
    ContainerEvent,
    Inputs,
    LogLine,
    Logs,
    Output,
    Outputs,
    OutputStatus,
    Ping,
    Pong,
    Spawn,
    SpawnInputs,
    StreamError,
)
from hostd.model.stream import WINDOW_BYTES_MIN, Blocking, CancelAfter, Taken, Window
from hostd.shared.limits import PAYLOAD_BYTES_MAX
from hostd.store import Store

MESSAGE_BYTES_MAX = PAYLOAD_BYTES_MAX + 2**20
LOG_LINES_MAX = 20_000
"""Of one app, waiting for a slow client: some megabytes."""
OUTPUTS_PER_MESSAGE_MAX = 256
OUTPUT_BYTES_PER_MESSAGE_MAX = 2**19
"""A larger result goes alone. A client can free a message only as a whole."""
VIEW_BYTES_MIN = 64 * 1024
"""Payloads of this size stay where they were received; smaller ones are cheaper to copy."""

Message = list[Buffer]
"""Its parts, which are sent one after the other."""

_decoder = msgspec.json.Decoder(ClientMessage)
_encoder = msgspec.json.Encoder()


def split_message(data: Buffer) -> tuple[ClientMessage, memoryview]:
    """The header record of a message and its body.

    Raises:
        InvalidError: the length prefix does not fit.
        msgspec.ValidationError: the header is not a known record.
    """
    if len(data) < 4:
        raise InvalidError(f"stream message is {len(data)} bytes, expected at least 4")
    (length,) = struct.unpack_from(">I", data)
    if 4 + length > len(data):
        raise InvalidError(f"stream header is {length} bytes, the message has {len(data) - 4}")
    text = memoryview(data)[4 : 4 + length]
    check_size(text, ClientMessage)
    header = _decoder.decode(text)
    if may_have_final_line_break(text):
        check_line_breaks(header)
    return header, memoryview(data)[4 + length :]


def split_body(body: memoryview, sizes: Sequence[int]) -> list[bytes]:
    """Cut a body into the payloads of these sizes; large ones are views, not copies.

    Raises:
        InvalidError: the sizes do not add up to the body.
    """
    if sum(sizes) != len(body) or any(size < 0 for size in sizes):
        raise InvalidError(f"stream body is {len(body)} bytes, its sizes add up to {sum(sizes)}")
    payloads = []
    offset = 0
    for size in sizes:
        part = body[offset : offset + size]
        payloads.append(bytes(part) if size < VIEW_BYTES_MIN else cast("bytes", part))
        offset += size
    return payloads


def pack(header: msgspec.Struct, fields: Sequence[bytes] = ()) -> Message:
    """A message from its header and the payloads of its body."""
    text = _encoder.encode(header)
    return [struct.pack(">I", len(text)) + text, *fields]


class _Outbox:
    """What waits to be sent to one client, in the order it must arrive.

    Results of one call gather in one entry; log lines of one app do too and are dropped, counted,
    beyond the limit. Iterating takes messages out.
    """

    def __init__(self, on_filled: Callable[[], None]) -> None:
        self._on_filled = on_filled
        self._messages: deque[Message] = deque()
        self._call: CallId | None = None
        self._items: list[Output] = []
        self._fields: list[bytes] = []
        self._field_bytes = 0
        self._logs: dict[str, list[LogLine]] = {}
        self._lost: dict[str, int] = {}

    def output(
        self, call_id: CallId, index: int, status: OutputStatus, fields: Sequence[bytes]
    ) -> None:
        sizes = [len(field) for field in fields]
        size = sum(sizes)
        if (
            call_id != self._call
            or len(self._items) >= OUTPUTS_PER_MESSAGE_MAX
            or self._field_bytes + size > OUTPUT_BYTES_PER_MESSAGE_MAX
        ):
            self._seal_outputs()
            self._call = call_id
        self._items.append(Output(index, status, sizes))
        self._field_bytes += size
        self._fields.extend(fields)
        self._on_filled()

    def log(self, app: str, line: LogLine) -> None:
        lines = self._logs.setdefault(app, [])
        if len(lines) >= LOG_LINES_MAX:
            self._lost[app] = self._lost.get(app, 0) + 1
            return
        lines.append(line)
        self._on_filled()

    def message(self, header: msgspec.Struct) -> None:
        """Send a header alone, after everything before it: a call's ``done`` follows its logs."""
        self._seal_logs()
        self._seal_outputs()
        self._messages.append(pack(header))
        self._on_filled()

    def take(self) -> deque[Message]:
        self._seal_logs()
        self._seal_outputs()
        taken, self._messages = self._messages, deque()
        return taken

    def _seal_outputs(self) -> None:
        if self._call is not None and self._items:
            self._messages.append(pack(Outputs(call=self._call, items=self._items), self._fields))
            self._items, self._fields, self._field_bytes = [], [], 0
        self._call = None

    def _seal_logs(self) -> None:
        for app, lines in self._logs.items():
            self._messages.append(pack(Logs(app=app, lines=lines, lost=self._lost.pop(app, 0))))
        self._logs = {}


class ClientStream:
    """One client's stream; the dispatcher's CallSink and AppSink."""

    def __init__(  # noqa: PLR0913 - one for each part that it uses
        self,
        store: Store,
        launcher: Launcher,
        dispatcher: Scheduler,
        durable: DurableCalls,
        deployments: Deployments,
        request: web.Request,
        socket: ServerSocket,
        caller: ContainerId | None,
        *,
        owner: str = "",
        memory_key: str = "",
        is_relayed: bool = False,
    ) -> None:
        """``memory_key``: what the client calls its mailbox (``shared_memory.py``)."""
        self._request = request
        self._store = store
        self._launcher = launcher
        self._dispatcher = dispatcher
        self._durable = durable
        self._deployments = deployments
        self._owners = request.app[APP_OWNERS]
        self._held: deque[tuple[ClientMessage, memoryview]] = deque()
        """A call whose options are being checked, and what came after it."""
        self._memory_key = memory_key
        self._mailbox: Mailbox | None = None
        self._caller = caller
        """The container whose code is the client."""
        self._owner = owner
        """Of the calls of a client that is no container."""
        self._socket = socket
        self._outbox = _Outbox(self._flush_soon)
        self._unsent: deque[Message] = deque()
        """These have left the outbox, and wait for room in the socket."""
        self._will_flush = False
        self._calls: set[CallId] = set()
        self._flows: dict[CallId, Flow] = {}
        """Each open map and generator has its flow control here."""
        self._feeding: set[CallId] = set()
        """The durable maps that have not got their last input from this client."""
        self._apps: set[AppId] = set()
        self._is_relayed = is_relayed
        self._tasks: asyncio.TaskGroup

    async def serve(self) -> None:
        """Serve until the client goes; then cancel its calls and stop its apps."""
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                self._socket.on_message = self._receive
                self._socket.on_writable = self._flush
                if "credit" in self._request.query:
                    self._socket.send(pack(Window(call="", size_bytes=WINDOW_BYTES_MIN)))
                self._socket.begin()
                await self._socket.wait_closed()
        finally:
            self._let_go()

    def _receive(self, message: memoryview) -> None:
        try:
            header, body = split_message(message)
            has_options = isinstance(header, CallOpen) and "+" in header.function
            if self._held or (has_options and not is_admin(self._request)):
                self._held.append((header, memoryview(bytes(body))))
                if len(self._held) == 1:
                    self._tasks.create_task(self._handle_held())
            else:
                self._handle(header, body)
        except (Error, msgspec.ValidationError, msgspec.DecodeError) as error:
            self._refuse(error)

    def _refuse(self, error: Exception) -> None:
        self._flush()
        self._socket.send(pack(StreamError(problem=to_problem(problem_of(error)))))
        self._socket.close()

    async def _handle_held(self) -> None:
        while self._held:
            (header, body), refusal = self._held[0], None
            if isinstance(header, CallOpen):
                try:
                    await check_variant(self._request, header.function)
                except Error as error:
                    refusal = error
            self._held.popleft()
            try:
                self._handle(header, body, refusal)
            except Error as error:
                self._held.clear()
                self._refuse(error)

    def _flush_soon(self) -> None:
        """Send when everything that happens in this turn of the loop has happened."""
        if not self._will_flush:
            self._will_flush = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        # The transport frees a write only when all of it is sent, so it gets one message at a time.
        while self._socket.may_write:
            self._unsent = self._unsent or self._outbox.take()
            if not self._unsent:
                return
            self._socket.send(self._unsent.popleft())

    def end(self) -> None:
        """Close it; what the dispatcher told it last is sent before."""
        unsent, self._unsent = self._unsent, deque()
        for message in (*unsent, *self._outbox.take()):
            self._socket.send(message)
        self._socket.close(1001, b"the daemon stops")

    def _find_mailbox(self) -> None:
        """Only a client that speaks with this very daemon has one here."""
        self._mailbox = self._launcher.memory.of_client(self._memory_key)
        if self._mailbox is not None:
            self._memory_key = ""
            self._mailbox.ready()

    def _payloads(self, body: memoryview, sizes: Sequence[int]) -> list[bytes]:
        payloads = split_body(body, sizes)
        return list(map(self._mailbox.opened, payloads)) if self._mailbox else payloads

    def _handle(
        self, header: ClientMessage, body: memoryview, refusal: Error | None = None
    ) -> None:
        if self._memory_key:
            self._find_mailbox()
        match header:
            case CallOpen():
                self._open(header, body, refusal)
            case Inputs():
                self._add(CallId(header.call), self._payloads(body, header.sizes), header)
            case Spawn() | SpawnInputs():
                self._tasks.create_task(self._spawn(header, self._payloads(body, header.sizes)))
            case Cancel():
                call_id = CallId(header.call)
                if self._caller is None or call_id in self._calls:
                    self._check_call(call_id)
                    self._dispatcher.cancel_call(call_id, "cancelled by the client")
            case Taken():
                if (flow := self._flows.get(CallId(header.call))) is not None:
                    flow.note_taken(header.size_bytes)
            case CancelAfter():
                self._cancel_after(header)
            case Attach():
                self._attach(AppId(header.app), owns=header.owns)
            case Ping():
                self._outbox.message(Pong(value=header.value))

    def _open(self, header: CallOpen, body: memoryview, refusal: Error | None) -> None:
        payloads = self._payloads(body, header.sizes)
        call_id = CallId(header.call)
        try:
            self._check(header.function)
            if refusal is not None:
                raise refusal
            if header.origin:
                self._check_call(CallId(header.origin))
            self._dispatcher.open_call(
                call_id,
                FunctionId(header.function),
                header.kind,
                self,
                caller=self._caller,
                parent=header.parent,
                origin=header.origin,
                yielded=header.yielded,
                is_list=header.is_list,
                owner=self._owner_now(),
            )
        except Error as error:
            self._outbox.message(CallDone(call=call_id, problem=to_problem(problem_of(error))))
            return
        self._calls.add(call_id)
        if header.kind != "unary":
            self._control_flow(call_id)
        if payloads or header.last:
            self._add(call_id, payloads, header)

    def _control_flow(self, call_id: CallId) -> None:
        flow = self._flows[call_id] = self._dispatcher.flow_of(call_id)
        send = self._outbox.message
        flow.on_window = lambda size: send(Window(call=call_id, size_bytes=size))
        flow.on_blocking = lambda: send(Blocking(call=call_id))

    def _owner_now(self, call_id: str | None = None) -> str:
        """A container works for one user after the other, on the same stream."""
        if self._caller is None:
            return self._owner
        return self._dispatcher.owner_of(self._caller, call_id)

    def _check(self, reference: str) -> None:
        if self._caller is not None:
            self._dispatcher.check_asked_in_container(reference, self._caller)
        check_callee(self._dispatcher, self._deployments, self._request, reference)

    def _check_call(self, call_id: CallId) -> None:
        """Refuse to end another user's call, or to go on in its place."""
        if call_id not in self._calls and not is_exempt(self._request):
            for owner in self._dispatcher.owners_of_call(call_id):
                check_owner(self._request, owner, f"call {call_id}")

    def _add(self, call_id: CallId, payloads: list[bytes], header: CallOpen | Inputs) -> None:
        if call_id not in self._calls:
            return  # It ended while these inputs were on their way.
        if header.numbers and len(header.numbers) != len(payloads):
            raise InvalidError(f"{len(payloads)} inputs came with {len(header.numbers)} numbers")
        self._dispatcher.add_inputs(call_id, payloads, last=header.last, numbers=header.numbers)
        if (flow := self._flows.get(call_id)) is not None:
            flow.note_inputs()

    async def _spawn(self, header: Spawn | SpawnInputs, payloads: list[bytes]) -> None:
        """Make a durable call, or more of its inputs, and say so. It does not end with us."""
        call_id = CallId(header.call)
        durable = self._durable
        try:
            if isinstance(header, Spawn):
                self._check(header.function)
                await check_variant(self._request, header.function)
                known = await durable.spawn(
                    FunctionId(header.function),
                    payloads,
                    call_id=call_id,
                    key=header.key,
                    version=self._dispatcher.version_for(header.function, self._caller),
                    parent=header.parent,
                    owner=self._owner_now(header.parent),
                    is_map=header.is_map,
                    last=header.last,
                )
            else:
                await self._check_durable(call_id)
                await durable.add_inputs(call_id, header.first, payloads, last=header.last)
                known = call_id
        except Error as error:
            self._outbox.message(CallDone(call=call_id, problem=to_problem(problem_of(error))))
            return
        if header.last:
            self._feeding.discard(call_id)
        elif known == call_id:
            self._feeding.add(call_id)
        if known != call_id:
            self._outbox.output(call_id, 0, "ok", [known.encode()])
        self._outbox.message(CallDone(call=call_id))

    async def _check_durable(self, call_id: CallId) -> None:
        """Refuse to change another user's durable call."""
        if self._caller is not None or not is_exempt(self._request):
            row = await self._store.calls.find(call_id)
            check_owner(self._request, row.owner, f"call {row.id}")
            await check_apps(self._store, self._dispatcher, self._caller, row.app_id)

    def _cancel_after(self, header: CancelAfter) -> None:
        if header.call in self._calls:
            self._dispatcher.cancel_after(CallId(header.call), header.number)
        else:
            self._tasks.create_task(self._cancel_durable_after(header))

    async def _cancel_durable_after(self, header: CancelAfter) -> None:
        try:
            await self._check_durable(CallId(header.call))
        except NotFoundError:
            return  # It is a map of this client's that has ended meanwhile.
        except Error as error:
            self._outbox.message(CallDone(call=header.call, problem=to_problem(problem_of(error))))
            return
        self._durable.cancel_after(CallId(header.call), header.number)

    def _attach(self, app_id: AppId, *, owns: bool) -> None:
        if self._caller is not None:
            raise PermissionDeniedError("code in containers cannot own an app")
        if not is_exempt(self._request):  # An app ends with the stream that owns it.
            app = things.of_app(self._store, self._dispatcher.app(app_id))
            check_access(self._request, app, "own" if owns else "see")
        self._dispatcher.attach(app_id, self)
        self._apps.add(app_id)
        if owns:
            self._owners[app_id] = self

    def _let_go(self) -> None:
        dispatcher = self._dispatcher
        is_cut = self._is_relayed and self._socket.close_code in (None, WSCloseCode.SERVICE_RESTART)
        is_cut = is_cut and not self._request.get(IS_ENDED)
        for call_id in list(self._calls):
            if is_cut:
                dispatcher.release_call(call_id)
            else:
                dispatcher.cancel_call(call_id, "the client is gone")
        has_said_goodbye = self._socket.close_code == WSCloseCode.OK
        for call_id in () if is_cut else self._feeding:
            self._durable.note_abandoned(call_id, 0 if has_said_goodbye else CLAIM_S)
        for app_id in self._apps:
            dispatcher.detach(app_id, self)
        if is_cut:
            asyncio.get_running_loop().call_later(CLAIM_S, self._stop_apps)
        else:
            self._stop_apps()

    def _stop_apps(self) -> None:
        """Those that it owns, unless its client is back on another stream."""
        for app_id in self._apps:
            if self._owners.get(app_id) is self:
                del self._owners[app_id]
                self._dispatcher.stop_app(app_id, "the client is gone")

    # --- what the dispatcher calls -------------------------------------------------------------

    def outputs(
        self, call_id: CallId, index: int, status: OutputStatus, fields: Sequence[bytes]
    ) -> None:
        """Pass on one result."""
        if (flow := self._flows.get(call_id)) is not None:
            flow.note_result(index, cost_of(fields))
        if self._mailbox is not None:
            fields = [self._mailbox.shared(field) for field in fields]
        self._outbox.output(call_id, index, status, fields)

    def done(
        self,
        call_id: CallId,
        problem: dict[str, object] | None,
        phases_us: dict[str, int],
        start: str | None,
    ) -> None:
        """Tell that a call has ended."""
        self._calls.discard(call_id)
        self._flows.pop(call_id, None)
        self._outbox.message(
            CallDone(call=call_id, problem=problem, phases_us=phases_us, start=start)
        )

    def log(self, line: LogLine, app: str) -> None:
        """Pass on a line that a container of an attached app wrote."""
        self._outbox.log(app, line)

    def container(self, event: ContainerEvent) -> None:
        """Pass on that a container changed its state."""
        self._outbox.message(event)


Streams = set[ClientStream]
APP_OWNERS: web.AppKey[dict[str, ClientStream]] = web.AppKey("app_owners", dict)
"""For each ephemeral app, the stream that attached to it last, and with which it ends."""
OPEN_STREAMS: web.AppKey[Streams] = web.AppKey("open_streams", set)


async def close_streams(app: web.Application) -> None:
    """End every stream when the daemon stops."""
    streams = app[OPEN_STREAMS]
    for stream in tuple(streams):
        stream.end()


@route(
    "GET /stream", public=False, media="application/octet-stream", containers=unguarded, role="user"
)
async def open_stream(
    store: Store,
    launcher: Launcher,
    dispatcher: Scheduler,
    durable: DurableCalls,
    deployments: Deployments,
    request: web.Request,
) -> web.StreamResponse:
    """The client stream (WebSocket): ClientMessage in, ServerMessage out."""
    caller = caller_of(request)
    if caller is not None and not dispatcher.has_container(caller):
        # Its client makes its app again after a restart; then it is known, and may call.
        raise ConnectionError(f"container {caller} is not known (yet)")
    socket = ServerSocket(request, message_bytes_max=MESSAGE_BYTES_MAX)
    memory_key = request.query.get("memory", "")
    stream = ClientStream(
        store,
        launcher,
        dispatcher,
        durable,
        deployments,
        request,
        socket,
        caller,
        owner=owner_of(request) if caller is None else "",
        memory_key=memory_key,
        is_relayed=RELAYED in request.headers,
    )
    request.app[OPEN_STREAMS].add(stream)
    try:
        await stream.serve()
    finally:
        request.app[OPEN_STREAMS].discard(stream)
    return web.Response()  # To nobody: the connection has ended.
