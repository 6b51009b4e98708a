"""One ``Executor.map``: a call with many inputs that runs whether or not its results are read."""

from __future__ import annotations

import concurrent.futures
import threading
import time
from collections import deque
from typing import TYPE_CHECKING

from hostd.errors import CancelledError, Error
from hostd.sdk.calling import failure_of, target_of
from hostd.sdk.flag import ThreadFlag
from hostd.sdk.map_call import MapCall
from hostd.sdk.payload import pack_input, unpack

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from hostd.sdk.calling import Target
    from hostd.sdk.function import Function
    from hostd.sdk.map_call import Item

    Outcome = tuple[Any, BaseException | None]

CANCEL_EVERY_S = 0.1
"""A cancellation is repeated, because inputs that are on their way reach the queue after it."""


def cancel_queued(target: Target, call_id: str = "") -> bool:
    """Cancel a function's inputs that have not started. Return False if that has failed."""
    if target.stream.client is None:
        return False
    path = f"/api/v1/functions/{target.function_id}/cancel-queued?call={call_id}"
    try:
        target.stream.client.request("POST", path)
    except Error:
        return False
    return True


class EagerMap:
    """Sends inputs and collects their outcomes in a thread of its own.

    The thread is no daemon thread, so the interpreter waits for it as it does for a process pool.
    """

    def __init__(self, function: Function[Any, Any, Any]) -> None:
        self._function = function
        self._target = target_of(function)
        self._wake, self._progress = ThreadFlag(), ThreadFlag()
        self._call = MapCall(self._target, pump=self._wake, consumer=self._wake)
        self._unsent: deque[tuple[int, Any]] = deque()
        self._positions: dict[int, int] = {}
        """Maps the index of each unanswered input in the call to its position in the map.

        The two differ after an input that could not be pickled.
        """
        self._outcomes: dict[int, Outcome] = {}
        self._added = self._sent = 0
        self._has_all_inputs = self._is_cancelled = False
        self._end: BaseException | None = None
        """Is set when the thread ends, and is the outcome of every input that has no other."""
        self._target.stream.add(self._call.call_id, self._call)
        self.thread = threading.Thread(target=self._run, name="hostd-executor-map")
        self.thread.start()

    def add(self, arguments: Any) -> None:
        """Queue one input."""
        self._unsent.append((self._added, arguments))
        self._added += 1
        if len(self._unsent) == 1:
            self._wake.raise_()

    def finish(self) -> None:
        """Note that no further input follows."""
        self._has_all_inputs = True
        self._wake.raise_()

    def cancel(self) -> None:
        """Cancel the inputs that have not started."""
        self._is_cancelled = True
        self._wake.raise_()

    def results(self, deadline_s: float | None) -> Iterator[Any]:
        """Yield the results in order. An exception or an early close cancels the remaining ones."""
        try:
            for position in range(self._added):
                yield self._result(position, deadline_s)  # No local keeps a result alive.
        finally:
            self.cancel()

    def _result(self, position: int, deadline_s: float | None) -> Any:
        while self._end is None and position not in self._outcomes:
            if deadline_s is None:
                self._progress.wait()
            elif (left_s := deadline_s - time.monotonic()) > 0:
                self._progress.wait(left_s)
            else:
                raise concurrent.futures.TimeoutError
        value, error = self._outcomes.pop(position, (None, self._end))
        if error is not None:
            raise error
        return value

    def _run(self) -> None:
        end: BaseException = concurrent.futures.CancelledError()
        try:
            self._exchange()
        except BaseException as error:  # noqa: BLE001 - the reader of the results raises it
            end = end if self._is_cancelled else error
        self._unsent.clear()
        self._end = end
        self._progress.raise_()
        self._call.close(is_done=not self._positions)

    def _exchange(self) -> None:
        while True:
            self._wake.lower()
            self._send()
            items = self._call.take(0)
            for item in items:
                self._outcomes[self._positions.pop(item[0])] = _outcome(item)
                self._call.receipts.note(item[2])
            self._progress.raise_()
            if self._call.is_over(self._sent - len(self._positions), items):
                return
            if self._is_cancelled:
                if not cancel_queued(self._target, self._call.call_id):
                    return
                time.sleep(CANCEL_EVERY_S)
                continue
            # Taking results raises the flag whenever there is room, also with nothing to send.
            self._wake.lower()
            if not (items or self._has_work()):
                self._wake.wait()

    def _has_work(self) -> bool:
        if self._is_cancelled or self._call.has_news():
            return True
        if self._unsent:
            return self._call.room() > 0
        return self._has_all_inputs and self._call.total is None

    def _send(self) -> None:
        room = self._call.room()
        while room and self._unsent and not self._is_cancelled:
            position, arguments = self._unsent.popleft()
            try:
                payload = pack_input(self._function, arguments, {})
            except Exception as error:  # noqa: BLE001 - it is this input's outcome
                self._outcomes[position] = None, error
                continue
            self._positions[self._sent] = position
            self._sent += 1
            room = room - 1 if self._call.put(payload) else 0
        is_last = self._is_cancelled or (self._has_all_inputs and not self._unsent)
        if is_last and self._call.total is None:
            self._call.finish()


def _outcome(item: Item) -> Outcome:
    _, status, fields = item
    try:
        if status == "ok":
            return unpack(fields[0]), None
        failure = failure_of(status, fields)
    except Exception as error:  # noqa: BLE001 - a result that cannot be unpickled fails alone
        return None, error
    if status == "failed" and isinstance(failure, CancelledError):
        return None, concurrent.futures.CancelledError()
    return None, failure
