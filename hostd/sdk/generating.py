"""Values as a generator function yields them: what is behind ``remote_gen``.

Values are kept until the loop takes them, and the host pauses the generator while too many wait
(``receipts.py``). If the loop itself waits for a call that needs the generator's container or GPU,
that pause would never end. The host notices it, and the values wait on disk instead.

A generator that runs in this process is not paused. Beyond the bounds below, the call then fails.
"""

from __future__ import annotations

import threading
from collections import deque
from typing import TYPE_CHECKING

from hostd.errors import InternalError, InvalidError, ResourceExhaustedError, from_problem
from hostd.sdk.calling import failure_of, new_call_id, target_of
from hostd.sdk.flag import LoopFlag, ThreadFlag
from hostd.sdk.payload import pack_input, unpack
from hostd.sdk.receipts import Receipts
from hostd.sdk.twin import warn_if_in_loop
from hostd.sdk.volume_sync import sync_volumes, sync_volumes_async

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Sequence
    from typing import Any

    from hostd.errors import Error
    from hostd.sdk.calling import Target
    from hostd.sdk.flag import Flag
    from hostd.sdk.function import Function
    from hostd.sdk.value_spool import ValueSpool

    Item = tuple[int, str, list[memoryview]]

VALUES_MAX = 100_000
VALUES_BYTES_MAX = 1 << 30
"""Values of one generator that wait for a slow loop: more would fill the client's memory."""


def generate(
    function: Function[Any, Any, Any], args: Sequence[Any], kwargs: dict[str, Any]
) -> Iterator[Any]:
    """Check now, run when the first value is asked for."""
    warn_if_in_loop(function.name, "remote_gen")
    target = _checked(function)
    return _consume(target, pack_input(function, args, kwargs))


def generate_async(
    function: Function[Any, Any, Any], args: Sequence[Any], kwargs: dict[str, Any]
) -> AsyncIterator[Any]:
    """The same for ``async for``."""
    target = _checked(function)
    return _consume_async(target, pack_input(function, args, kwargs))


def _checked(function: Function[Any, Any, Any]) -> Target:
    target = target_of(function)
    if not function.is_generator:
        raise InvalidError(
            f"function {function.name} is not a generator",
            hint=f"{function.name}.remote(...) returns its result",
        )
    return target


def _consume(target: Target, payload: bytes) -> Iterator[Any]:
    flag = ThreadFlag()
    call = _GeneratorCall(target, flag)
    try:
        sync_volumes()
        call.open(payload)
        while True:
            flag.lower()
            while (item := call.take()) is not None:
                sync_volumes()
                _, status, fields = item
                if status == "yield":
                    yield unpack(fields[0])
                    continue
                call.end()
                if status == "end":
                    return
                raise failure_of(status, fields)
            flag.wait()
    finally:
        call.close()


async def _consume_async(target: Target, payload: bytes) -> AsyncIterator[Any]:
    flag = LoopFlag()
    call = _GeneratorCall(target, flag)
    try:
        await sync_volumes_async()
        call.open_later(payload)
        while True:
            flag.lower()
            while (item := call.take()) is not None:
                await sync_volumes_async()
                _, status, fields = item
                if status == "yield":
                    yield unpack(fields[0])
                    continue
                call.end()
                if status == "end":
                    return
                raise failure_of(status, fields)
            await flag.wait()
    finally:
        call.close()


class _GeneratorCall:
    """What has arrived and was not taken yet."""

    def __init__(self, target: Target, consumer: Flag) -> None:
        self._target = target
        self._consumer = consumer
        self._lock = threading.Lock()
        self._call_id = new_call_id()
        self._receipts = Receipts(target, self._call_id)
        self._receipts_lock = threading.Lock()
        self._items: deque[Item] = deque()
        self._bytes = 0
        self._spool: ValueSpool | None = None
        """Holds values that come before ``_items``. They count as taken."""
        self._is_spooling = False
        self._error: Error | None = None

    # --- the consumer -------------------------------------------------------------------------

    def open(self, payload: bytes) -> None:
        """Begin the call, from this thread."""
        self._target.stream.add(self._call_id, self)
        self._send(payload)

    def open_later(self, payload: bytes) -> None:
        """Begin the call without waiting for the connection."""
        self._target.stream.add(self._call_id, self)
        self._target.stream.later(lambda: self._send(payload))

    def take(self) -> Item | None:
        """Return the next value or the end, or None if it has not arrived.

        Raises:
            Error: what ended the call, after the values that came before.
        """
        with self._lock:
            self._is_spooling = False
            if self._spool is not None:
                if self._spool.count:
                    return self._spool.pop()
                self._close_spool()
            if not self._items:
                if self._error is not None:
                    raise self._error
                return None
            item = self._items.popleft()
            self._bytes -= sum(map(len, item[2]))
        self._note_taken([item])
        return item

    def end(self) -> None:
        """The generator has finished."""
        self._target.stream.drop(self._call_id)

    def close(self) -> None:
        """Nothing more is wanted: cancel the call unless it has ended."""
        self._target.stream.cancel(self._call_id)
        with self._lock:
            self._error = self._error or InternalError("the generator was closed")
            self._close_spool()

    def _send(self, payload: bytes) -> None:
        header = self._target.header(self._call_id, "gen", [len(payload)], last=True)
        self._target.stream.send(header, [payload])

    # --- the reader thread --------------------------------------------------------------------

    def outputs(self, items: list[Item]) -> None:
        """Values arrived, or the end."""
        with self._lock:
            if self._error is not None:
                return
            self._items += items
            self._bytes += sum(len(field) for _, _, fields in items for field in fields)
            is_over = len(self._items) > VALUES_MAX or self._bytes > VALUES_BYTES_MAX
            if is_over and not self._target.stream.has_credit:
                self._items, self._bytes = deque(), 0
                self._error = ResourceExhaustedError(
                    f"over {VALUES_MAX} values or {VALUES_BYTES_MAX} bytes of a generator wait",
                    hint="take values faster, or yield less",
                )
        self._store_and_wake()

    def steer(self, header: dict[str, Any]) -> None:
        """Put values on disk until the loop goes on, if the paused generator blocks a call."""
        if header["t"] == "blocking":
            self._is_spooling = True
            self._store_and_wake()

    def _store_and_wake(self) -> None:
        with self._lock:
            stored = self._move_to_spool() if self._is_spooling and self._error is None else []
        self._note_taken(stored)
        if self._error is not None:
            self._target.stream.cancel(self._call_id)
        self._consumer.raise_()

    def _move_to_spool(self) -> list[Item]:
        from hostd.sdk.value_spool import ValueSpool

        stored = []
        try:
            self._spool = self._spool or ValueSpool()
            while self._items:
                self._spool.append(self._items[0])
                stored.append(self._items.popleft())
                self._bytes -= sum(map(len, stored[-1][2]))
        except (OSError, ResourceExhaustedError) as error:
            self._error = ResourceExhaustedError(
                "another of your calls waits for the container or GPU of a generator, whose"
                f" values do not fit into a temporary file meanwhile: {error}",
                hint="raise max_containers, or make that call after the loop over the generator",
            )
        return stored

    def _note_taken(self, items: list[Item]) -> None:
        """Do not hold ``_lock``: the stream calls ``done`` and ``lost`` under its own lock."""
        with self._receipts_lock:
            for _, _, fields in items:
                self._receipts.note(fields)

    def _close_spool(self) -> None:
        if self._spool is not None:
            self._spool.close()
            self._spool = None

    def done(self, problem: dict[str, Any] | None) -> None:
        """The call has ended."""
        ended = from_problem(problem) if problem is not None else None
        self._end(ended or InternalError("the generator ended without saying so"))

    def lost(self, error: Error) -> None:
        """The connection has ended."""
        self._end(type(error)(error.text, hint=error.hint, **error.fields))

    def _end(self, error: Error) -> None:
        with self._lock:
            # Values that arrived before stay; after a regular end nobody looks here any more.
            self._error = self._error or error
        self._consumer.raise_()
