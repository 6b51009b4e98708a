"""``HOSTD_LOCAL=1``: calls run in this process, for users' own tests.

No host, no images, no containers. Everything else is as usual: arguments and results are pickled,
exceptions arrive with their frames, maps are lazy, generators stream. So a test finds what would
not survive the way to a container. Each call has a thread of its own, which runs its inputs one by
one: calls within calls cannot wait for each other.
"""

from __future__ import annotations

import json
import pickle
import queue
import threading
from typing import TYPE_CHECKING, Any

from hostd.errors import InputCancellation, to_problem
from hostd.errors import SerializationError as NotSerializable
from hostd.runner import outcome, values
from hostd.sdk.calling import Target
from hostd.sdk.entry_module import bring_script

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hostd.sdk.function import Function
    from hostd.sdk.stream import Buffer, OpenCall

    Output = tuple[str, list[memoryview]]

_outcome: Any = outcome
_values: Any = values
"""The runner's modules have no annotations."""


def local_target(function: Function[Any, Any, Any]) -> Target:
    """Where calls of the function go when they run here."""
    bring_script()
    return Target(_Here(function), function.name)  # type: ignore[arg-type]  # what calls use of a Stream


class _Here:
    """Does what a ``Stream`` does for calls, with the function itself."""

    client = None
    error = None
    has_credit = False

    def __init__(self, function: Function[Any, Any, Any]) -> None:
        self._function = function
        self._calls: dict[str, OpenCall] = {}
        self._inputs: dict[str, queue.SimpleQueue[bytes | None]] = {}

    def add(self, call_id: str, call: OpenCall) -> None:
        """Deliver the results of a call here from now on."""
        self._calls[call_id] = call

    def drop(self, call_id: str) -> bool:
        """Deliver nothing more to a call."""
        return self._calls.pop(call_id, None) is not None

    def cancel(self, call_id: str) -> None:
        """Forget a call; its function ends by itself."""
        self.drop(call_id)
        inputs = self._inputs.pop(call_id, None)
        if inputs is not None:
            inputs.put(None)

    def taken(self, call_id: str, size_bytes: int) -> None:
        """Do nothing: no producer is paused here."""

    def cancel_after(self, call_id: str, number: int) -> None:
        """Cancel a map whose input has failed. The inputs before it have been answered."""
        self.cancel(call_id)

    def later(self, job: Callable[[], None]) -> None:
        """Do it now: nothing here waits for a host."""
        job()

    def send(self, header: bytes, payloads: Sequence[Buffer] = ()) -> None:
        """Take the inputs of a call; the first message begins it."""
        message = json.loads(header)
        call_id = message["call"]
        if message["t"] == "call":
            self._inputs[call_id] = queue.SimpleQueue()
            threading.Thread(
                target=self._run, args=(call_id,), name=f"hostd-{self._function.name}", daemon=True
            ).start()
        inputs = self._inputs.get(call_id)
        if inputs is not None:
            for payload in payloads:
                inputs.put(bytes(payload))
            if message["last"]:
                inputs.put(None)

    def _run(self, call_id: str) -> None:
        inputs = self._inputs[call_id]
        index = 0
        while (payload := inputs.get()) is not None:
            for status, fields in self._answers(payload):
                call = self._calls.get(call_id)
                if call is None:
                    return  # Cancelled.
                call.outputs([(index, status, fields)])
            index += 1
        self._inputs.pop(call_id, None)
        call = self._calls.pop(call_id, None)
        if call is not None:
            call.done(None)

    def _answers(self, payload: bytes) -> Iterator[Output]:
        function = self._function
        try:
            args, kwargs = pickle.loads(payload)
            value = function.local(*args, **kwargs)
            if function.is_generator:
                for each in _iterated(value):
                    yield "yield", _packed(each, function.name)
                yield "end", []
            else:
                yield "ok", _packed(_awaited(value), function.name)
        except NotSerializable as error:
            yield "failed", [memoryview(json.dumps(to_problem(error)).encode())]
        except (Exception, SystemExit, InputCancellation) as error:  # noqa: BLE001 - any of the user's
            yield "raised", [memoryview(field) for field in _outcome.raised(error)]


def _packed(value: object, name: str) -> list[memoryview]:
    try:
        return [memoryview(_values.result(value, name))]
    except values.PayloadError as error:
        raise NotSerializable(error.text, hint=error.hint or None) from None


def _awaited(value: Any) -> Any:
    if not hasattr(type(value), "__await__"):
        return value
    import asyncio

    async def wait() -> Any:
        return await value

    return asyncio.run(wait())


def _iterated(value: Any) -> Iterator[Any]:
    if not hasattr(type(value), "__aiter__"):
        yield from value
        return
    import asyncio

    loop = asyncio.new_event_loop()
    try:
        while True:
            try:
                yield loop.run_until_complete(value.__anext__())
            except StopAsyncIteration:
                return
    finally:
        loop.close()
