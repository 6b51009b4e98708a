"""The daemon's end of the connection to a runner: one unix socket per container, one connection.

An ``asyncio.Protocol``, since streams cost a task switch per frame. The link is a small state
machine (HELLO, then READY or LOAD_FAILED, then answers to the inputs that were sent) and calls its
``LinkEvents`` on the event loop. Whatever else a runner sends ends the connection.
"""

from __future__ import annotations

import asyncio
import os
import select
import socket
import stat
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol, cast

import msgspec

from hostd import errors
from hostd.agent.functions.events import DECLINED, GPU_BROKEN
from hostd.agent.functions.masked_errors import masked
from hostd.agent.functions.runner_frames import Frame, FrameDecoder, ProtocolViolation
from hostd.agent.functions.shared_memory import Mailbox, SharedMemory
from hostd.clock import Clock
from hostd.errors import PayloadTooLargeError, ResourceExhaustedError, to_problem
from hostd.model import HeldInput, InputTimings, OutputStatus, RunnerInput
from hostd.runner import wire
from hostd.runner.shared import is_reference
from hostd.runtime.logs.mask import Mask
from hostd.shared.limits import PAYLOAD_BYTES_MAX

GATHERED_BYTES_MAX = 4_096
INPUTS_MAX = wire.CANCEL_SLOTS
"""Inputs in one runner at a time: every one of them must find a place in the cancel cell."""

JOIN_BYTES_MAX = 64 * 1024
_SCRATCH = memoryview(bytearray(256 * 1024))
"""The event loop receives for one connection at a time, and hands it over at once."""

SOCKET_NAME = "runner.sock"
CELL_NAME = "cancel"

_FAILED_CODES = {
    cls.code: cls
    for cls in (
        errors.SerializationError,
        errors.DeserializationError,
        errors.PayloadTooLargeError,
        errors.CancelledError,
        errors.InvalidError,
    )
}
_OF_RETIRING = {wire.DECLINED: DECLINED, wire.GPU_BROKEN: GPU_BROKEN}
_LOAD_CODES = {
    cls.code: cls
    for cls in (
        errors.FunctionImportError,
        errors.DeserializationError,
        errors.VersionMismatchError,
        errors.EnterError,
        errors.InvalidError,
    )
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello:
    """A runner has connected. Times are CLOCK_MONOTONIC in µs, as the container claims."""

    started_us: int
    connecting_us: int
    protocol: str
    python: str
    implementation: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Ready:
    """The function is loaded. Times as in Hello."""

    load_begun_us: int
    load_done_us: int
    entered_us: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """Which function to load, and how."""

    name: str
    module: str
    qualname: str
    is_generator: bool
    serialized: bytes = b""
    python_version: str = ""
    source_dir: str = ""
    """What becomes ``sys.path[0]``; empty: ``/root``."""
    is_class: bool = False
    is_batched: bool = False
    inputs_max: int = 1
    wait_s: int = 0
    """How long the runner goes on without a daemon; 0: it ends with the connection."""
    parameters: str = ""

    def fields(self) -> tuple[bytes, ...]:
        """As the LOAD frame carries them."""
        flags = wire.FLAG_GENERATOR if self.is_generator else 0
        flags |= wire.FLAG_CLASS if self.is_class else 0
        flags |= wire.FLAG_BATCH if self.is_batched else 0
        return (
            self.module.encode(),
            self.qualname.encode(),
            bytes([flags]),
            self.python_version.encode(),
            self.serialized,
            self.source_dir.encode(),
            self.name.encode(),
            wire.SERVICE.pack(self.inputs_max, self.wait_s) + self.parameters.encode(),
        )


class LinkEvents(Protocol):
    """What the owner of a link is told, on the event loop, in order."""

    def link_hello(self, hello: Hello) -> None:
        """First of all; the owner answers with ``send_load``."""

    def link_ready(self, ready: Ready) -> None:
        """The function is loaded and inputs are answered."""

    def link_back(self, protocol: str, lost: Sequence[int]) -> None:
        """A runner of an earlier daemon is back; it knows nothing of these inputs."""

    def link_load_failed(self, error: errors.Error) -> None:
        """The function cannot be loaded; the runner ends by itself."""

    def link_output(
        self, token: int, status: OutputStatus, fields: Sequence[bytes], timings: InputTimings
    ) -> None:
        """An input was answered, wholly or (``yield``) in part."""

    def link_closed(self, violation: str | None) -> None:
        """Last, once: the connection is gone; violation: what the runner did to deserve it."""


class RunnerLink(asyncio.BufferedProtocol):
    """One connected runner. All methods are called on the event loop."""

    def __init__(
        self,
        events: LinkEvents,
        clock: Clock,
        held: Sequence[HeldInput] | None = None,
        *,
        memory: SharedMemory | None = None,
    ) -> None:
        """Make it before the runner connects.

        Args:
            events: the owner.
            clock: for durations.
            held: what the runner got from an earlier daemon; None: it is a new one.
            memory: where large payloads need not be sent.
        """
        self.mask = Mask()
        """It hides the container's secrets in the errors that the runner reports."""
        self._memory = memory
        self._events = events
        self._clock = clock
        self._decoder = FrameDecoder()
        self._transport: asyncio.Transport | None = None
        self._is_closed = False
        self._has_ended = False
        """An input that still arrives stays unanswered, and so is lost with the container."""
        self._expects = wire.HELLO if held is None else wire.BACK
        self.inputs: dict[int, HeldInput] = {each.token: each for each in held or ()}
        """Those without a last answer."""
        self.last_answered: HeldInput | None = None
        self._held = tuple(self.inputs)
        self.withdrawn = set(self.inputs)
        """The runner may decline these inputs. An earlier daemon may have withdrawn any of its."""
        self._lasts = held is not None
        self._unnoted: set[int] = set()
        """The runner has them, but the last daemon did not note it; a leader sends them again."""
        self._waiting: dict[int, list[bytes]] | None = {}
        """Frames of inputs that were sent before LOAD; None once it has gone out."""
        self._side_by_side = False
        self._gathered: list[bytes] = []
        """Of a runner with several inputs at a time: small frames of this turn of the loop."""
        self._kept: dict[int, tuple[bytes, ...]] | None = None
        """The fields of inputs that the runner must not get yet, or None if it may get all."""

    # --- to the runner ---

    def send_load(self, load: Load) -> None:
        """Answer HELLO; inputs may follow at once."""
        self._lasts = load.wait_s > 0
        self._side_by_side = load.inputs_max > 1
        self._write(wire.LOAD, 0, load.fields())
        self._send_waiting()

    def _send_waiting(self) -> None:
        waiting, self._waiting = self._waiting or {}, None
        for token, frame in waiting.items():
            if token not in self._unnoted:
                self._transport_write(frame)

    def send_input(
        self, entry: RunnerInput, *, streams: bool = False, is_request: bool = False
    ) -> None:
        """Hand over an input; several may be in the runner, which begins them in order.

        One that ``streams`` is held without its id, so that no other scheduler goes on with it.

        Raises:
            ResourceExhaustedError: it has INPUTS_MAX already.
            PayloadTooLargeError: see PAYLOAD_BYTES_MAX.
        """
        if len(self.inputs) >= INPUTS_MAX:
            raise ResourceExhaustedError(f"the runner has {INPUTS_MAX} inputs, the limit")
        token, payload = entry.token, entry.payload
        if len(payload) > PAYLOAD_BYTES_MAX:
            raise PayloadTooLargeError(
                f"an input is {len(payload)} bytes, the limit is {PAYLOAD_BYTES_MAX}"
            )
        is_there = token in self.inputs
        if (is_there and token not in self._unnoted) or not 0 < token < 1 << 64:
            raise ValueError(f"token {token} is in use or not a token")
        input_id = "" if streams else entry.input_id
        self.inputs[token] = HeldInput(token, input_id, self._clock.monotonic_us(), is_request)
        if is_there:
            return
        more = b"1" if entry.goes_on else b""
        ids = entry.call_id.encode(), entry.input_id.encode(), entry.method.encode()
        if self._kept is not None:
            self._kept[token] = (payload, *ids, more)
        else:
            self._send_fields(token, (payload, *ids, more))

    @property
    def keeps_inputs_back(self) -> bool:
        """Whether ``keep_inputs_back`` is in force."""
        return self._kept is not None

    def keep_inputs_back(self) -> None:
        """Let the next inputs count as sent, but keep them from the runner."""
        self._kept = self._kept or {}

    def send_kept_inputs(self) -> None:
        """Let the runner have the inputs that were kept back, and all later ones."""
        kept, self._kept = self._kept or {}, None
        for token, fields in kept.items():
            self._send_fields(token, fields)

    def drop_kept_inputs(self) -> list[int]:
        """Return the tokens of the inputs that were kept back, which the owner must answer."""
        kept, self._kept = self._kept or {}, None
        self.withdrawn -= kept.keys()
        return [token for token in kept if self.inputs.pop(token, None) is not None]

    def begun_tokens(self) -> list[int]:
        """Return the tokens of the unanswered inputs that the runner may have begun."""
        return [token for token in self.inputs if token not in (self._kept or ())]

    def _send_fields(self, token: int, fields: tuple[bytes, ...]) -> None:
        payload = fields[0]
        if self._waiting is not None:
            self._waiting[token] = _frame(wire.INPUT, token, fields)
        elif self._side_by_side and len(self.inputs) > 1 and len(payload) <= GATHERED_BYTES_MAX:
            # It is busy: one write for many inputs wakes it once.
            if not self._gathered:
                asyncio.get_running_loop().call_soon(self._send_gathered)
            self._gathered += _frame(wire.INPUT, token, fields)
        else:
            self._write(wire.INPUT, token, fields)

    def _send_gathered(self) -> None:
        if self._gathered:
            frames, self._gathered = b"".join(self._gathered), []
            self._transport_write([frames])

    def has_input(self, token: int) -> bool:
        """Whether this input was sent and is not answered to its end."""
        return token in self.inputs

    def waits_behind_another(self, token: int) -> bool:
        """Return whether the runner has certainly not answered the input before this one."""
        if self._transport is None or self._expects or next(iter(self.inputs), token) == token:
            return False
        if self._transport.is_closing():
            return False
        unread = select.poll()
        unread.register(self._transport.get_extra_info("socket").fileno(), select.POLLIN)
        return not unread.poll(0)

    def end(self) -> None:
        """Send no more: an idle runner ends by itself when it sees that."""
        self._send_gathered()
        if self._transport is not None and not self._is_closed:
            if self._lasts and self._waiting is None:
                self._write(wire.LEAVE, 0, ())
            self._transport.write_eof()
            self._has_ended = True

    def abort(self) -> None:
        """Drop the connection; ``link_closed`` follows."""
        if self._transport is not None:
            self._transport.abort()

    def _mailbox(self) -> Mailbox | None:
        """Of the runner; it has one after its first large payload."""
        if self._memory is None or self._transport is None:
            return None
        return self._memory.of_runner(self._transport.get_extra_info("socket"))

    def _write(self, kind: int, token: int, fields: Sequence[bytes]) -> None:
        self._send_gathered()
        if fields and len(fields[0]) >= wire.SHARED_BYTES_MIN and (mailbox := self._mailbox()):
            fields = (mailbox.shared(fields[0]), *fields[1:])
        self._transport_write(_frame(kind, token, fields))

    def _transport_write(self, frame: list[bytes]) -> None:
        # Not bounded by a pause: INPUTS_MAX is the bound.
        if self._transport is not None and not (self._is_closed or self._has_ended):
            for part in frame:
                self._transport.write(part)

    # --- from the runner: asyncio calls these ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The runner has connected."""
        self._transport = cast("asyncio.Transport", transport)

    def get_buffer(self, _sizehint: int) -> memoryview:
        """Where the next bytes go: into a long frame, or into what all links share."""
        rest = self._decoder.rest
        return _SCRATCH if rest is None else rest

    def buffer_updated(self, nbytes: int) -> None:
        """Bytes of a hostile container arrived there."""
        if self._is_closed:
            return
        try:
            if self._decoder.rest is not None:
                whole = self._decoder.filled(nbytes)
                if whole is not None:
                    self._receive(whole)
                return
            for frame in self._decoder.feed(bytes(_SCRATCH[:nbytes])):
                self._receive(frame)
        except ProtocolViolation as violation:
            self.abort()
            self._close(str(violation))

    def connection_lost(self, exc: Exception | None) -> None:
        """The runner has gone, or we dropped it."""
        self._close(None)

    def _close(self, violation: str | None) -> None:
        if not self._is_closed:
            self._is_closed = True
            self.inputs.clear()
            self._events.link_closed(violation)

    def _receive(self, frame: Frame) -> None:
        frame = masked(frame, self.mask)
        if self._expects == 0:
            self._receive_output(frame)
        elif frame.kind == self._expects == wire.HELLO:
            self._expects = wire.READY
            self._events.link_hello(_hello(frame.fields))
        elif frame.kind == self._expects == wire.READY and self._waiting is None:
            self._expects = 0
            begun, done, entered = (ns // 1000 for ns in wire.LOADED.unpack(frame.fields[0]))
            self._events.link_ready(
                Ready(load_begun_us=begun, load_done_us=done, entered_us=entered)
            )
        elif frame.kind == self._expects == wire.BACK:
            self._expects = 0
            self._receive_back(*frame.fields)
        elif frame.kind == wire.LOAD_FAILED and self._expects == wire.READY:
            self._expects = wire.LOAD_FAILED  # twice is not expected of anybody
            self._events.link_load_failed(_load_error(frame.fields))
        else:
            raise ProtocolViolation(f"frame of kind {frame.kind} out of turn")

    def _receive_back(self, protocol: bytes, tokens: bytes) -> None:
        if len(tokens) % wire.TOKEN.size:
            raise ProtocolViolation("half a token")
        known = {token for (token,) in wire.TOKEN.iter_unpack(tokens)}
        now_us = self._clock.monotonic_us()
        self._unnoted = known.difference(self._held)
        self.withdrawn |= known
        for token in known - self.inputs.keys():
            self.inputs[token] = HeldInput(token, "", now_us)
        lost = [token for token in self._held if token not in known]
        for token in lost:
            del self.inputs[token]
        self._events.link_back(_text(protocol), lost)
        self._send_waiting()

    def _receive_output(self, frame: Frame) -> None:
        held = self.inputs.get(frame.token)
        status = _STATUS.get(frame.kind)
        if held is None or status is None:
            raise ProtocolViolation(f"frame of kind {frame.kind} for input {frame.token}")
        is_withdrawn = frame.token in self.withdrawn
        if status != "yield":
            self.last_answered = self.inputs.pop(frame.token)
            self.withdrawn.discard(frame.token)
        timings = _timings(frame.fields[0], self._clock.monotonic_us() - held.sent_us)
        fields = _output_fields(frame, may_decline=timings.is_retiring or is_withdrawn)
        if fields and is_reference(fields[0]) and (mailbox := self._mailbox()):
            try:
                fields[0] = mailbox.opened(fields[0])
            except errors.InvalidError as error:
                raise ProtocolViolation(error.text) from error
        self._events.link_output(frame.token, status, fields, timings)


_STATUS: dict[int, OutputStatus] = {
    wire.OK: "ok",
    wire.YIELD: "yield",
    wire.END: "end",
    wire.RAISED: "raised",
    wire.FAILED: "failed",
}


def _frame(kind: int, token: int, fields: Sequence[bytes]) -> list[bytes]:
    """The parts of a frame: one, unless a copy would cost more than another system call."""
    head = wire.encode(kind, token, fields)
    if sum(map(len, fields)) <= JOIN_BYTES_MAX:
        return [b"".join((head, *fields))]
    return [head, *(field for field in fields if len(field))]


def _text(field: bytes) -> str:
    try:
        return field.decode()
    except UnicodeDecodeError as error:
        raise ProtocolViolation("a text field is not UTF-8") from error


def _hello(fields: Sequence[bytes]) -> Hello:
    started_ns, connecting_ns = wire.START.unpack(fields[0])
    return Hello(
        started_us=started_ns // 1000,
        connecting_us=connecting_ns // 1000,
        protocol=_text(fields[1]),
        python=_text(fields[2]),
        implementation=_text(fields[3]),
    )


def _load_error(fields: Sequence[bytes]) -> errors.Error:
    code, kind, text, traceback, hint = map(_text, fields)
    cls = _LOAD_CODES.get(code)
    if cls is None:
        raise ProtocolViolation(f"load error with the code {code!r}")
    whole = f"{text}\n\n{traceback}".rstrip() if traceback else text
    extra = {"exception": kind} if kind else {}
    return cls(whole, hint=hint or None, **extra)


def _timings(field: bytes, elapsed_us: int) -> InputTimings:
    """As measured by the runner, but never more than has passed since the input was sent."""
    left = max(elapsed_us, 0)
    parts = []
    load_us, run_us, last = wire.TIMINGS.unpack(field)
    for value in (load_us, run_us, last & ~wire.RETIRING):
        parts.append(min(value, left))
        left -= parts[-1]
    return InputTimings(
        input_load_us=parts[0],
        run_us=parts[1],
        output_store_us=parts[2],
        is_retiring=last >= wire.RETIRING,
    )


def _output_fields(frame: Frame, *, may_decline: bool) -> list[bytes]:
    """The fields as model.OutputStatus describes them."""
    fields = frame.fields[1:]
    if frame.kind == wire.RAISED:
        for field in fields[:3]:
            _text(field)
    elif frame.kind == wire.FAILED:
        code, text, hint = map(_text, fields)
        if may_decline and code in _OF_RETIRING:
            return [_OF_RETIRING[code]]
        cls = _FAILED_CODES.get(code)
        if cls is None:
            raise ProtocolViolation(f"failure with the code {code!r}")
        fields = [msgspec.json.encode(to_problem(cls(text, hint=hint or None)))]
    return fields


# --- the socket and the cancel cell ---------------------------------------------------------------


class RunnerSocket:
    """The directory that a container gets as ``/run/hostd/io``: a socket and the cancel cell.

    It is made before the container and is read-only for it; the daemon keeps the descriptors, so
    that nothing done to the directory later can lead it elsewhere.
    """

    def __init__(self, directory: Path, *, is_adopted: bool = False) -> None:
        """Make both; blocking, but only a handful of system calls on a tmpfs.

        Args:
            directory: of the container.
            is_adopted: an earlier daemon made it; the runner looks for a new socket there.
        """
        if is_adopted:
            (directory / SOCKET_NAME).unlink(missing_ok=True)
        else:
            directory.mkdir(mode=0o755, parents=True)
            directory.chmod(0o755)  # whatever the umask: user code need not run as root
        self._cancelled = 0
        self._cell = -1
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        descriptor = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            # A name through the descriptor is short, however long the run directory's is.
            path = f"/proc/self/fd/{descriptor}/{SOCKET_NAME}"
            self._listener.bind(path)
            Path(path).chmod(0o666)
            self._listener.listen(1)
            self._listener.setblocking(False)
            self._cell = os.open(
                CELL_NAME,
                os.O_RDWR | os.O_CLOEXEC | (0 if is_adopted else os.O_CREAT | os.O_EXCL),
                0o644,
                dir_fd=descriptor,
            )
            os.fchmod(self._cell, stat.S_IRUSR | stat.S_IWUSR | stat.S_IRGRP | stat.S_IROTH)
            if not is_adopted:
                os.pwrite(self._cell, bytes(wire.CANCEL_CELL_BYTES), 0)
            else:
                self.mark_paused(())  # Generators end with the daemon that began them.
        except BaseException:
            self.close()
            raise
        finally:
            os.close(descriptor)

    async def accept(self, link: RunnerLink) -> None:
        """Wait for the one connection and give it to the link; later ones are refused."""
        connection = await self.accept_plain()
        await asyncio.get_running_loop().connect_accepted_socket(lambda: link, connection)

    async def accept_plain(self) -> socket.socket:
        """The same, for a caller that speaks on it by itself."""
        connection, _ = await asyncio.get_running_loop().sock_accept(self._listener)
        self._listener.close()
        return connection

    def mark_cancelled(self, token: int) -> None:
        """Write the token into the cell; the runner looks when it gets SIGUSR1."""
        slot = self._cancelled % wire.CANCEL_SLOTS
        self._cancelled += 1
        os.pwrite(self._cell, token.to_bytes(8, "big"), slot * 8)

    def mark_paused(self, tokens: Iterable[int]) -> None:
        """Write which generators shall wait. The runner looks after each value."""
        listed = b"".join(map(wire.TOKEN.pack, tokens))
        if self._cell >= 0:
            os.pwrite(self._cell, listed, wire.CANCEL_CELL_BYTES)
            os.ftruncate(self._cell, wire.CANCEL_CELL_BYTES + len(listed))

    def close(self) -> None:
        """Give the descriptors back; idempotent."""
        self._listener.close()
        if self._cell >= 0:
            os.close(self._cell)
            self._cell = -1
