"""Spawned calls: what is behind ``spawn`` and ``spawn_map``.

The host answers when the call is durable. A connection that breaks before the answer leaves it
open whether the call exists; the call's id is made here, so the message can be sent again.
"""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.errors import ConnectionError, Error, from_problem
from hostd.sdk.calling import new_call_id, refuse_generator, target_of
from hostd.sdk.context import current_function_call_id
from hostd.sdk.failed_input import add_note
from hostd.sdk.function_call import FunctionCall, progress_of
from hostd.sdk.payload import pack_input
from hostd.sdk.platform.waits import result_of
from hostd.sdk.shared import shared_stream
from hostd.sdk.steady import SteadyStream
from hostd.sdk.twin import warn_if_in_loop
from hostd.sdk.volume_sync import sync_volumes, sync_volumes_async

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from typing import Any

    from hostd.sdk.function import Function
    from hostd.sdk.stream import Stream

INPUTS_PER_MESSAGE = 512
BYTES_PER_MESSAGE = 1 << 20
"""A message of ``spawn_map`` ends here; a larger input goes alone."""
AGAIN_S = 60.0
"""How long a host may be away while something is spawned: its restart, or a new leader."""


class _Answer:
    """Waits for the host to say that it has what was spawned; a call of the stream."""

    def __init__(self, call_id: str) -> None:
        self.future: Future[str] = Future()
        """The id of the call that runs."""
        self._call_id = call_id

    def outputs(self, items: list[tuple[int, str, list[memoryview]]]) -> None:
        """The key was used before, for this call."""
        self._call_id = str(items[0][2][0], "ascii")

    def done(self, problem: dict[str, Any] | None) -> None:
        """The host has it, or refuses it."""
        if problem is not None:
            self.future.set_exception(from_problem(problem))
        else:
            self.future.set_result(self._call_id)

    def lost(self, error: Error) -> None:
        """The connection has ended."""
        if not self.future.done():
            self.future.set_exception(ConnectionError(error.text, hint=error.hint))


def spawn(
    function: Function[Any, Any, Any],
    args: Sequence[Any],
    kwargs: dict[str, Any],
    key: str | None = None,
) -> FunctionCall[Any]:
    """Begin a call and return when the cluster has it for certain."""
    if key is None:  # spawn.once has said so itself.
        warn_if_in_loop(function.name, "spawn")
    refuse_generator(function, "spawn")
    payload = pack_input(function, args, kwargs)
    call_id = new_call_id()
    header = _spawn_header(function, call_id, [len(payload)], last=True, key=key)
    return _call_of(function, _send(function, call_id, header, [payload]))


async def spawn_async(
    function: Function[Any, Any, Any],
    args: Sequence[Any],
    kwargs: dict[str, Any],
    key: str | None = None,
) -> FunctionCall[Any]:
    """The same without blocking the event loop."""
    import asyncio

    refuse_generator(function, "spawn")
    payload = pack_input(function, args, kwargs)
    call_id = new_call_id()
    header = _spawn_header(function, call_id, [len(payload)], last=True, key=key)
    stream, answer = target_of(function).stream, _Answer(call_id)
    await sync_volumes_async()
    try:
        stream.add(call_id, answer)
        # Not from here: a send may wait for the host, and the loop must not.
        stream.later(lambda: stream.send(header, [payload]))
        found = await asyncio.wrap_future(answer.future)
    except ConnectionError:
        from hostd.sdk.interrupting import in_thread

        found = await in_thread(lambda: _send(function, call_id, header, [payload]))
    finally:
        stream.drop(call_id)
    return _call_of(function, found)


def spawn_map(
    function: Function[Any, Any, Any], inputs: Iterable[Sequence[Any]], kwargs: dict[str, Any]
) -> FunctionCall[Any]:
    """Begin a call with any number of inputs and return when the cluster has all of them."""
    warn_if_in_loop(function.name, "spawn_map")
    refuse_generator(function, "spawn_map")
    call_id = new_call_id()
    spawned, size = 0, 0
    chunk: list[bytes] = []
    payloads = (pack_input(function, args, kwargs) for args in inputs)
    while True:
        try:
            payload = next(payloads, None)
        except BaseException as error:
            if spawned:
                _close_after(error, function, call_id, spawned, chunk)
            raise
        if payload is None:
            spawn_inputs(function, call_id, spawned, chunk, last=True)
            return _call_of(function, call_id)
        if len(chunk) >= INPUTS_PER_MESSAGE or size >= BYTES_PER_MESSAGE:
            spawn_inputs(function, call_id, spawned, chunk, last=False)
            spawned += len(chunk)
            chunk, size = [], 0
        chunk.append(payload)
        size += len(payload)


def spawn_inputs(
    function: Function[Any, Any, Any],
    call_id: str,
    first: int,
    payloads: Sequence[bytes],
    *,
    last: bool,
) -> None:
    """Store inputs of a durable map. Those from position 0 begin it."""
    sizes = [len(payload) for payload in payloads]
    if first == 0:
        header = _spawn_header(function, call_id, sizes, last=last, is_map=True)
    else:
        message = {"t": "spawn_inputs", "call": call_id, "first": first, "last": last}
        header = json.dumps({**message, "sizes": sizes}).encode()
    _send(function, call_id, header, payloads)


def _close_after(
    error: BaseException,
    function: Function[Any, Any, Any],
    call_id: str,
    spawned: int,
    chunk: list[bytes],
) -> None:
    """Let a map end with the inputs that its iterator gave before it raised."""
    with suppress(Error):  # The host then ends the call when this client has gone.
        spawn_inputs(function, call_id, spawned, chunk, last=True)
        spawned += len(chunk)
        _call_of(function, call_id)
    add_note(error, f"the {spawned} inputs before this error were spawned as call {call_id}")


def warn_of_unfinished(stream: SteadyStream, timeout_s: float) -> None:
    """Say which spawned calls are about to be cancelled with their app."""
    wanted = [{"call": each, "first": 0, "end": 0} for each in stream.spawned]
    try:
        calls = progress_of(stream.client, wanted, timeout_s)
    except Error:
        return  # What has ended the connection says more.
    if unfinished := [each for each in calls if not each["has_ended"]]:
        inputs = sum(each["inputs"] - each["answered"] for each in unfinished)
        others = f" and {len(unfinished) - 1} more" if len(unfinished) > 1 else ""
        sys.stderr.write(
            f"warning: the app stops, which cancels the spawned call {unfinished[0]['id']}{others}"
            f" (inputs without a result: {inputs}); to let them finish, use app.run(detach=True),"
            " or wait for their results\n"
        )


def _spawn_header(
    function: Function[Any, Any, Any],
    call_id: str,
    sizes: list[int],
    *,
    last: bool,
    is_map: bool = False,
    key: str | None = None,
) -> bytes:
    # Ids need no escaping; json.dumps would take four times as long.
    key_field = f',"key":{json.dumps(key)}' if key is not None else ""
    parent = current_function_call_id()
    parent_field = f',"parent":"{parent}"' if parent is not None else ""
    return (
        f'{{"t":"spawn","call":"{call_id}","function":"{target_of(function).function_id}",'
        f'"is_map":{"true" if is_map else "false"},"sizes":{sizes},'
        f'"last":{"true" if last else "false"}{key_field}{parent_field}}}'
    ).encode()


def _send(
    function: Function[Any, Any, Any], call_id: str, header: bytes, payloads: Sequence[bytes]
) -> str:
    """Send a message until it is answered; the id of the call that runs."""
    sync_volumes()
    deadline = time.monotonic() + AGAIN_S
    stream = target_of(function).stream
    while True:
        try:
            return _send_once(stream, call_id, header, payloads)
        except ConnectionError:
            # The id makes it the same call, however often it arrives.
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)
        try:
            stream = shared_stream(stream.client)
        except ConnectionError:
            if time.monotonic() > deadline:
                raise


def _send_once(
    stream: Stream | SteadyStream, call_id: str, header: bytes, payloads: Sequence[bytes]
) -> str:
    answer = _Answer(call_id)
    stream.add(call_id, answer)
    try:
        stream.send(header, payloads)
        return result_of(answer.future)
    finally:
        stream.drop(call_id)


def _call_of(function: Function[Any, Any, Any], call_id: str) -> FunctionCall[Any]:
    stream = target_of(function).stream
    if isinstance(stream, SteadyStream):
        stream.spawned.append(call_id)
    return FunctionCall(call_id, client=stream.client)
