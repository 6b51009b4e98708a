"""One call with one result: what is behind ``remote`` and ``remote.aio``."""

from __future__ import annotations

import _thread
import os
from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.errors import Error, InternalError, InvalidError, from_problem
from hostd.ids import new_id
from hostd.sdk.context import is_local
from hostd.sdk.flag import LoopFlag
from hostd.sdk.payload import pack_input, pack_parts, unpack, unpack_exception
from hostd.sdk.platform.waits import acquire
from hostd.sdk.twin import warn_if_in_loop
from hostd.sdk.volume_sync import sync_volumes, sync_volumes_async

if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

    from hostd.sdk.function import Function
    from hostd.sdk.steady import SteadyStream
    from hostd.sdk.stream import Stream

_id_lock = _thread.allocate_lock()


class Target:
    """Where a function's calls go while its app runs."""

    __slots__ = ("function_id", "parent", "stream")

    def __init__(
        self, stream: Stream | SteadyStream, function_id: str, *, parent: str | None = None
    ) -> None:
        self.stream = stream
        self.function_id = function_id
        self.parent = "" if parent is None else f',"parent":"{parent}"'
        """The input that makes the calls, and further fields, as a part of their headers."""

    def extended(self, suffix: str) -> Target:
        """Where calls of a variant or a method of it go."""
        target = Target(self.stream, self.function_id + suffix)
        target.parent = self.parent
        return target

    def of_list(self) -> Target:
        """Return where a map goes whose inputs all exist already."""
        target = self.extended("")
        target.parent += ',"is_list":true'
        return target

    def header(self, call_id: str, kind: str, sizes: Sequence[int], *, last: bool) -> bytes:
        """The header of the message that opens a call."""
        # Ids and kinds need no escaping; json.dumps would take four times as long.
        return (
            f'{{"t":"call","call":"{call_id}","function":"{self.function_id}","kind":"{kind}",'
            f'"sizes":{list(sizes)},"last":{"true" if last else "false"}{self.parent}}}'
        ).encode()


def call(function: Function[Any, Any, Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
    """Run the function once in a container and wait for what it returns."""
    warn_if_in_loop(function.name, "remote")
    target = target_of(function)
    refuse_generator(function)
    parts = pack_parts(function, args, kwargs)
    sync_volumes()
    call_id = new_call_id()
    waiter = _Waiter()
    target.stream.add(call_id, waiter)
    try:
        sizes = [sum(map(len, parts))]
        target.stream.send(target.header(call_id, "unary", sizes, last=True), parts)
        acquire(waiter.arrived)
    except BaseException:
        # Ctrl-C, or the send failed: nobody waits for the result any more.
        target.stream.cancel(call_id)
        raise
    target.stream.drop(call_id)
    sync_volumes()
    return value_of(waiter)


async def call_async(
    function: Function[Any, Any, Any], args: Sequence[Any], kwargs: dict[str, Any]
) -> Any:
    """The same for event loops; a cancelled task cancels the call."""
    target = target_of(function)
    refuse_generator(function)
    payload = pack_input(function, args, kwargs)
    await sync_volumes_async()
    call_id = new_call_id()
    waiter = _AsyncWaiter()
    target.stream.add(call_id, waiter)
    header = target.header(call_id, "unary", [len(payload)], last=True)
    # Not from here: a send may wait for the host, and the loop must not.
    target.stream.later(lambda: target.stream.send(header, [payload]))
    try:
        await waiter.arrived.wait()
    except BaseException:
        target.stream.cancel(call_id)
        raise
    target.stream.drop(call_id)
    await sync_volumes_async()
    return value_of(waiter)


def new_call_id() -> str:
    """The id of a new call, from any thread."""
    with _id_lock:
        return new_id("fc")


def target_of(function: Function[Any, Any, Any]) -> Target:
    """Where calls of the function go.

    Raises:
        InvalidError: its app does not run.
    """
    target: Target | None = function.target if function.base is None else None
    if target is not None:
        return target
    if os.environ.get("HOSTD_LOCAL") == "1" and is_local():
        from hostd.sdk.in_process import local_target

        return local_target(function)
    if function.base is not None:
        from hostd.sdk.variation import derived_target

        return derived_target(function)
    if not is_local():
        from hostd.sdk.nested import nested_target

        return nested_target(function)
    if function.deployed_as is not None:
        from hostd.sdk.shared import shared_stream

        client, function_id = function.deployed_as
        return Target(shared_stream(client), function_id)
    if function.app.session is not None:
        raise InvalidError(
            f"function {function.name} was defined after its app had begun to run",
            hint="define it before `with app.run():`, or run the app again",
        )
    raise InvalidError(
        f"function {function.name} cannot be called: its app is not running",
        hint="call it inside `with app.run():`, or from a local entrypoint with `hostctl run`;"
        f" {function.name}.local(...) runs it here, and Function.from_name finds a deployed one",
    )


def refuse_generator(function: Function[Any, Any, Any], method: str = "remote") -> None:
    """Refuse a function whose values are streamed."""
    if function.is_generator:
        raise InvalidError(
            f"function {function.name} is a generator: .{method} cannot return its values",
            hint=f"iterate over {function.name}.remote_gen(...)",
        )


def value_of(waiter: _Result) -> Any:
    """The result that arrived.

    Raises:
        Exception: the user's own, or the Error that ended the call.
    """
    if waiter.error is not None:
        raise waiter.error
    if waiter.item is None:
        raise InternalError("the call ended without a result")
    status, fields = waiter.item
    if status == "ok":
        return unpack(fields[0])
    raise failure_of(status, fields)


def failure_of(status: str, fields: Sequence[memoryview], *, is_polled: bool = False) -> Exception:
    """The exception that an output which is not a value stands for; see ``timeouts.py``."""
    if status == "raised":
        return unpack_exception(fields)
    if status == "failed":
        import json

        from hostd.sdk.modal_names.timeouts import for_caller

        return for_caller(from_problem(json.loads(bytes(fields[0]))), is_polled=is_polled)
    return InternalError(f"the host answered a call with status {status!r}")


class _Result:
    """What came back: an item, or the error that ended the call; the first one counts."""

    item: tuple[str, list[memoryview]] | None = None
    error: Error | None = None
    _is_set = False

    def outputs(self, items: list[tuple[int, str, list[memoryview]]]) -> None:
        _, status, fields = items[0]
        if not self._is_set:
            self.item = (status, fields)
            self._finish()

    def done(self, problem: dict[str, Any] | None) -> None:
        if not self._is_set:
            self.error = from_problem(problem) if problem is not None else None
            self._finish()

    def lost(self, error: Error) -> None:
        if not self._is_set:
            # Every caller gets its own: raising adds to an exception's traceback.
            self.error = type(error)(error.text, hint=error.hint, **error.fields)
            self._finish()

    def _finish(self) -> None:
        self._is_set = True
        self._wake()

    def _wake(self) -> None:
        raise NotImplementedError


class _Waiter(_Result):
    """Wakes a thread. A bare lock: an Event takes twice as long, and Ctrl-C interrupts both."""

    def __init__(self) -> None:
        self.arrived = _thread.allocate_lock()
        self.arrived.acquire()

    def _wake(self) -> None:
        # A result and the end of the stream may come from two threads at once.
        with suppress(RuntimeError):
            self.arrived.release()


class _AsyncWaiter(_Result):
    """Wakes a task."""

    def __init__(self) -> None:
        self.arrived = LoopFlag()

    def _wake(self) -> None:
        self.arrived.raise_()
