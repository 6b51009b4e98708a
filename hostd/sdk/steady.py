"""A call stream that goes on when its host, or the leader of the cluster, is lost or restarted.

It keeps the inputs that are not answered yet. When the connection ends, it opens another one (any
host will do), lets the session make its app again there, opens the calls anew and sends those
inputs. Callers notice a pause and nothing else: each input is answered once, under the number that
it had. Each says which input of which call it was first: one that a container still runs is not
begun again. Where the only host says that it stops, or none comes back, calls fail.

Ids are given by hosts, so they differ after a loss; headers are made with the old ones and are
translated here. Concurrency: ``_lock`` guards all state and is not held while something is sent,
except when calls are opened anew: whoever sends then must come after.
"""

from __future__ import annotations

import json
import threading
import time
from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from hostd.errors import (
    ConnectionError,
    DaemonStoppedError,
    Error,
    LinkLostError,
    TimeoutError,
    from_problem,
)
from hostd.ids import new_id
from hostd.sdk.interrupting import is_final
from hostd.sdk.stream import Stream, steer

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

    from hostd.sdk.client import Client
    from hostd.sdk.stream import Buffer, OpenCall

AGAIN_S = 60.0
"""How long a new connection is tried for."""
GOING_AWAY = 1001
"""The close code of a host that stops on purpose (RFC 6455)."""
PAUSE_S = 0.1
FRAME_INPUTS_MAX = 64
FRAME_BYTES_MAX = 1 << 20
_OPEN, _MORE = b'{"t":"call","call":"', b'{"t":"inputs","call":"'
_ID_BYTES = 29
_NUMBERED = '{"t":"inputs","numbers":%s,"call":"'
_LAST = b'"last":true'
CONTAINERS_REMEMBERED = 10_000
SPAWNED_REMEMBERED = 500


class _Call:
    """An open call: what is needed to open it again."""

    def __init__(self, call: OpenCall) -> None:
        self.call = call
        self.opening = b""
        self.waiting: dict[int, Buffer] = {}
        """Payloads without an answer, by the number of the input."""
        self.count = 0
        self.is_last = False
        self.yielded = 0
        self.is_resumable = True
        """False once a generator has yielded a value that its host does not count."""
        self.is_asked_again = False
        """By its caller, when the connection is lost: a spawned call."""
        self.stopped: Error | None = None
        """What the host said when it stopped: the reason if nobody goes on with the call."""
        self.order: list[int] | None = None
        """Numbers of the inputs in the order the present host has them; None: its own numbers."""

    def note(self, payloads: Sequence[Buffer], *, is_last: bool) -> range | None:
        """Keep inputs; their numbers, if the host cannot know them."""
        first = self.count
        for payload in payloads:
            self.waiting[self.count] = payload
            if self.order is not None:
                self.order.append(self.count)
            self.count += 1
        self.is_last = is_last
        return range(first, self.count) if self.order is not None else None

    # --- called by the reader thread ------------------------------------------------------------

    def outputs(self, items: list[tuple[int, str, list[memoryview]]]) -> None:
        """Results arrived."""
        if self.order is not None:
            items = [(self.order[index], status, fields) for index, status, fields in items]
        for index, status, fields in items:
            if status == "yield":
                self.yielded += 1
                self.is_resumable = len(fields) > 1
            else:
                self.waiting.pop(index, None)
        self.call.outputs(items)

    def steer(self, header: dict[str, Any]) -> None:
        """The host controls the flow."""
        steer(self.call, header)

    def done(self, problem: dict[str, Any] | None) -> None:
        """The call has ended; when the host only stops, another one goes on with it."""
        if problem is None or problem.get("code") != DaemonStoppedError.code:
            self.call.done(problem)
        else:
            self.stopped = from_problem(problem)

    def lost(self, error: Error) -> None:
        """``SteadyStream`` sees to it."""


class _Sentinel:
    """Learns of the end of a connection, also when no call is open."""

    def __init__(self, lost: Callable[[Error], None]) -> None:
        self.lost = lost

    def outputs(self, items: list[tuple[int, str, list[memoryview]]]) -> None:
        """Never called."""

    def done(self, problem: dict[str, Any] | None) -> None:
        """Never called."""


def _final_error(loss: Error, again: Error) -> Error:
    """Return what the calls fail with, from a lost connection and the failed try to replace it."""
    if isinstance(again, (DaemonStoppedError, LinkLostError)):
        return again
    if isinstance(again, (ConnectionError, TimeoutError)):
        return loss
    text = f"{loss.text}, and the app could not be resumed: {again.text}"
    return type(loss)(text, hint=again.hint or loss.hint, **loss.fields)


class SteadyStream:
    """Has the methods of ``Stream``."""

    has_credit = True
    """A host controls the flow of inputs and results."""

    def __init__(
        self,
        client: Client,
        *,
        on_logs: Callable[[dict[str, Any]], None],
        on_container: Callable[[dict[str, Any]], None],
    ) -> None:
        """Connect to the client's host."""
        self.client = client
        self.revive: Callable[[Stream], dict[str, str]] | None = None
        """Makes the app again on a new connection; old ids to new ones. None: it cannot be."""
        self.on_detached_map: Callable[[str, str], None] | None = None
        """In a detached app, this is told the function and the call of each map that begins."""
        self.spawned: deque[str] = deque(maxlen=SPAWNED_REMEMBERED)
        """The latest calls that were spawned through this stream."""
        self._on_logs = on_logs
        self._latest_us: dict[str, int] = {}
        """Of each container, the time of its last line; that of the quietest comes first."""
        self._on_container = on_container
        self._lock = threading.RLock()
        self._calls: dict[str, _Call] = {}
        self._names: dict[str, str] = {}
        """What ids are called on the present host, where that differs."""
        self._jobs: deque[Callable[[], None]] = deque()
        self._error: Error | None = None
        self._broken: Stream | None = None
        """The last connection whose loss somebody saw to."""
        self._stream = self._open()

    @property
    def error(self) -> Error | None:
        """Why the stream has ended for good; None while it is open."""
        return self._error

    def add(self, call_id: str, call: OpenCall) -> None:
        """Deliver the results of a call here from now on.

        Raises:
            ConnectionError: the stream has ended.
        """
        with self._lock:
            if self._error is not None:
                raise ConnectionError(self._error.text, hint=self._error.hint)
            known = self._calls[call_id] = _Call(call)
            if self._stream.error is None:
                self._stream.add(call_id, known)

    def drop(self, call_id: str) -> bool:
        """Deliver nothing more to a call; whether it was still open."""
        with self._lock:
            name = self._names.pop(call_id, call_id)
            return self._calls.pop(call_id, None) is not None and self._stream.drop(name)

    def cancel(self, call_id: str) -> None:
        """Cancel a call and forget it; safe to call when it has ended."""
        with self._lock:
            name = self._names.pop(call_id, call_id)
            if self._calls.pop(call_id, None) is not None:
                self._stream.cancel(name)

    def taken(self, call_id: str, size_bytes: int) -> None:
        """Tell the host that the user's code has taken further results of a call."""
        with self._lock:
            self._stream.taken(self._names.get(call_id, call_id), size_bytes)

    def cancel_after(self, call_id: str, number: int) -> None:
        """Cancel the inputs of a map that follow a failed one, and never send them again."""
        with self._lock:
            if (known := self._calls.get(call_id)) is not None and known.opening:
                known.is_last = True
                for index in [each for each in list(known.waiting) if each > number]:
                    known.waiting.pop(index, None)
            self._stream.cancel_after(self._names.get(call_id, call_id), number)

    def send(self, header: bytes, payloads: Sequence[Buffer] = ()) -> None:
        """Send a message now, from this thread; should the connection be lost, it is sent again.

        Raises:
            ConnectionError: the stream has ended.
        """
        with self._lock:
            if self._error is not None:
                raise ConnectionError(self._error.text, hint=self._error.hint)
            stream = self._stream
            numbers = self._note(header, payloads)
            if numbers:
                header = header.replace(_MORE, (_NUMBERED % list(numbers)).encode(), 1)
            if self._names:
                header = self._translated(header)
        # The reader sees the same end: the call is opened again, or fails.
        with suppress(ConnectionError):
            stream.send(header, payloads)

    def later(self, job: Callable[[], None]) -> None:
        """Let the writer thread do this: it sends, and may wait for the host to read."""
        with self._lock:
            self._jobs.append(job)
            self._stream.later(self._next_job)

    def attach(self, app_id: str, *, owns: bool = True) -> None:
        """Follow an app: its logs come here. One that is owned stops when this stream ends."""
        self._stream.attach(app_id, owns=owns)

    def flush(self, timeout_s: float) -> None:
        """Wait until the writer thread has done everything so far, at most this long."""
        self._stream.flush(timeout_s)

    def rest(self) -> None:
        """Note that the app has stopped, so that nothing depends on the connection any more."""
        self.revive = None
        self._stream.rest()

    def close(self) -> None:
        """Say good-bye and end all threads; open calls fail."""
        self._fail(ConnectionError("the stream was closed: the app is not running any more"))
        self._stream.close()

    # --- inside ---------------------------------------------------------------------------------

    def _open(self) -> Stream:
        on_logs = partial(self._pass_on_new_lines, dict(self._latest_us))
        stream = Stream.open(self.client, on_logs=on_logs, on_container=self._on_container)
        try:
            stream.add("", _Sentinel(lambda error: self._lost(stream, error)))
        except BaseException:
            stream.close()
            raise
        return stream

    def _pass_on_new_lines(self, seen_us: dict[str, int], event: dict[str, Any]) -> None:
        """Leave out lines that came before this connection: a new leader gets some again."""
        lines = []
        for line in event["lines"]:
            container = line["container_id"]
            if line["stream"] != "system":
                if line["at_us"] <= seen_us.get(container, 0):
                    continue
                self._latest_us.pop(container, None)
                self._latest_us[container] = line["at_us"]
            lines.append(line)
        while len(self._latest_us) > CONTAINERS_REMEMBERED:
            del self._latest_us[next(iter(self._latest_us))]
        self._on_logs({**event, "lines": lines})

    def _next_job(self) -> None:
        try:
            job = self._jobs.popleft()
        except IndexError:
            return  # It was done on the connection before.
        job()

    def _note(self, header: bytes, payloads: Sequence[Buffer]) -> range | None:
        """Keep what opens a call and its inputs; the form is that of ``calling.Target.header``."""
        begin = len(_OPEN) if header.startswith(_OPEN) else len(_MORE)
        if begin == len(_MORE) and not header.startswith(_MORE):
            spawned = self._calls.get(json.loads(header).get("call", ""))
            if spawned is not None:
                spawned.is_asked_again = True
            return None
        known = self._calls.get(header[begin : begin + _ID_BYTES].decode())
        if known is None:
            return None
        known.opening = known.opening or header
        return known.note(payloads, is_last=_LAST in header)

    def _translated(self, header: bytes) -> bytes:
        for old, new in self._names.items():
            header = header.replace(old.encode(), new.encode())
        return header

    def _fail(self, error: Error) -> None:
        with self._lock:
            self._error = self._error or error
            calls, self._calls = list(self._calls.values()), {}
        for known in calls:
            known.call.lost(known.stopped or self._error)

    # --- after a loss, on the reader thread of the lost connection --------------------------------

    def _lost(self, stream: Stream, error: Error) -> None:
        with self._lock:
            if self._error is not None or stream is not self._stream or stream is self._broken:
                return
            self._broken = stream
            # The host has ended the calls of a lost link. Sent again, their inputs would run twice.
            is_ended = is_final(error) or (isinstance(error, LinkLostError) and bool(self._calls))
        if self.revive is None or is_ended or not isinstance(error, ConnectionError):
            self._fail(error)
            return
        try:
            is_over = error.fields.get("close_code") == GOING_AWAY and self.client.is_single
            stream, names = self._reconnect(self.revive, is_over=is_over)
            if not self._go_on(stream, names):
                stream.close()
            elif stream.error is not None:  # Perhaps before it was ours, when nobody cared.
                self._lost(stream, stream.error)
        except Error as again:
            self._fail(_final_error(error, again))
        if self.error is not None:
            self.client.close()  # Its owner may have closed it before we used it.

    def _reconnect(
        self, revive: Callable[[Stream], dict[str, str]], *, is_over: bool
    ) -> tuple[Stream, dict[str, str]]:
        from hostd.sdk.asking import PAUSE_S_MAX, lacks_leader

        give_up = time.monotonic() + AGAIN_S
        while True:
            stream = None
            try:
                stream = self._open()
                return stream, revive(stream)
            except (ConnectionError, DaemonStoppedError, TimeoutError) as error:
                if stream is not None:
                    stream.close()
                if lacks_leader(error) and self._awaits_results():
                    give_up = time.monotonic() + AGAIN_S
                    time.sleep(PAUSE_S_MAX)
                if is_over or self._error is not None or time.monotonic() > give_up:
                    raise
            time.sleep(PAUSE_S)

    def _awaits_results(self) -> bool:
        with self._lock:
            return any(each.waiting for each in self._calls.values())

    def _go_on(self, stream: Stream, names: dict[str, str]) -> bool:
        """Use another connection from now on; False: nobody wants it any more."""
        with self._lock:
            if self._error is None:
                with suppress(ConnectionError):  # Lost as well: the next one opens them again.
                    self._open_calls(stream, names)
            return self._error is None

    def _open_calls(self, stream: Stream, names: dict[str, str]) -> None:
        """Open every call again with what it waits for. Under the lock: others send after this."""
        self._stream = stream
        for old, new in tuple(self._names.items()):
            self._names[old] = names.pop(new, new)
        self._names.update(names)
        for call_id, known in list(self._calls.items()):
            if not known.is_resumable or known.is_asked_again:
                del self._calls[call_id]
                known.call.lost(ConnectionError("the host was lost while it answered"))
            elif known.is_last and not known.waiting:
                del self._calls[call_id]
                known.call.done(None)
            elif known.opening:
                self._names[call_id] = name = new_id("fc")
                stream.add(name, known)
                self._send_again(stream, known, call_id)
            else:
                stream.add(call_id, known)
        for _ in range(len(self._jobs)):
            stream.later(self._next_job)

    def _send_again(self, stream: Stream, known: _Call, origin: str) -> None:
        opening = {**json.loads(self._translated(known.opening)), "origin": origin}
        if known.yielded:
            opening["yielded"] = known.yielded
        known.order = sorted(known.waiting)
        frames = _frames([known.waiting[index] for index in known.order])
        sent = 0
        for number, payloads in enumerate(frames):
            header = opening if not number else {"t": "inputs", "call": opening["call"]}
            header["numbers"] = known.order[sent : sent + len(payloads)]
            sent += len(payloads)
            header["sizes"] = [len(payload) for payload in payloads]
            header["last"] = known.is_last and number == len(frames) - 1
            stream.send(json.dumps(header).encode(), payloads)


def _frames(payloads: list[Buffer]) -> list[list[Buffer]]:
    """Payloads in groups that fit one message; one empty group when there are none."""
    frames: list[list[Buffer]] = [[]]
    size = 0
    for payload in payloads:
        is_full = len(frames[-1]) >= FRAME_INPUTS_MAX or size + len(payload) > FRAME_BYTES_MAX
        if frames[-1] and is_full:
            frames.append([])
            size = 0
        frames[-1].append(payload)
        size += len(payload)
    return frames
