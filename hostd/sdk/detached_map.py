"""A map of a detached app, which runs as a durable call so that its results outlast the client.

``DetachedMap`` has the methods of a stream that ``MapCall`` uses. One thread spawns the inputs, and
another one fetches the results from the store, as fast as the user's loop takes them.
"""

from __future__ import annotations

import json
import queue
import sys
import threading
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, cast

from hostd.errors import Error, InternalError
from hostd.sdk.calling import Target
from hostd.sdk.flag import ThreadFlag
from hostd.sdk.function_call import ask_for_results
from hostd.sdk.link import keeper
from hostd.sdk.receipts import cost_of
from hostd.sdk.spawning import spawn_inputs
from hostd.sdk.waiting import finish

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

    from hostd.sdk.function import Function
    from hostd.sdk.map_call import MapCall
    from hostd.sdk.steady import SteadyStream

INPUTS_AHEAD_MAX = 100_000
BYTES_AHEAD_MAX = 8 * 2**30
"""Inputs are stored far ahead, so that the client may leave. An endless iterator needs a bound."""
RESULTS_WINDOW_BYTES = 32 * 2**20
GAPS_MAX = 400
"""One request asks for so many inputs that later ones have overtaken."""
GAP_WAIT_S = 1.0
"""While only the first gap is asked for, the loop may make room for others."""
CANCEL_TIMEOUT_S = 5.0


def detached_target(function: Function[Any, Any, Any], target: Target) -> Target:
    """Return where the one map goes that is about to begin."""
    stream = DetachedMap(function, cast("SteadyStream", target.stream))
    return Target(cast("SteadyStream", stream), target.function_id)


class DetachedMap:
    """Carries one map."""

    has_credit = True

    def __init__(self, function: Function[Any, Any, Any], stream: SteadyStream) -> None:
        self._function = function
        self._stream = stream
        self._call: MapCall
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._spawned = 0
        self._has_begun = self._is_closed = False
        self._gaps: dict[int, None] = {}
        """The inputs below ``_next`` whose results have not been fetched, in order."""
        self._next = 0
        self._fetched_bytes = self._taken_bytes = 0
        self._room = ThreadFlag()

    def add(self, _call_id: str, call: MapCall) -> None:
        """Deliver the results here."""
        self._call = call
        call.outstanding_max = INPUTS_AHEAD_MAX
        call.steer({"t": "window", "size_bytes": BYTES_AHEAD_MAX})
        self._start(self._do_jobs)

    def later(self, job: Callable[[], None]) -> None:
        """Let the spawning thread do this."""
        self._jobs.put(job)

    def send(self, header: bytes, payloads: Sequence[bytes] = ()) -> None:
        """Store further inputs, and return when the cluster has them."""
        call_id, last = self._call.call_id, json.loads(header)["last"]
        spawn_inputs(self._function, call_id, self._spawned, payloads, last=last)
        self._spawned += len(payloads)
        if not self._has_begun:
            self._has_begun = True
            assert self._stream.on_detached_map is not None
            self._stream.on_detached_map(self._function.name, call_id)
            self._start(self._fetch)

    def taken(self, _call_id: str, size_bytes: int) -> None:
        """Make room for more results."""
        self._taken_bytes += size_bytes
        self._room.raise_()

    def cancel_after(self, call_id: str, number: int) -> None:
        """Cancel the inputs that follow a failed one."""
        self._stream.cancel_after(call_id, number)

    def drop(self, _call_id: str) -> None:
        """End both threads."""
        self._is_closed = True
        self._jobs.put(None)
        self._room.raise_()

    def cancel(self, call_id: str) -> None:
        """Cancel the call of a loop that was left, unless Ctrl-C or a signal has ended it."""
        if not (isinstance(sys.exc_info()[1], KeyboardInterrupt) or keeper.is_hurried()):
            cancelled = ThreadFlag()

            def cancel() -> None:
                with suppress(Error):  # What has ended the loop says more.
                    self._stream.client.request("POST", f"/api/v1/calls/{call_id}/cancel")
                cancelled.raise_()

            self.later(cancel)  # The call exists only once its first inputs are stored.
            cancelled.wait(CANCEL_TIMEOUT_S)
        self.drop(call_id)

    def _start(self, work: Callable[[], None]) -> None:
        threading.Thread(
            target=self._guarded, args=(work,), name="hostd-detached-map", daemon=True
        ).start()

    def _guarded(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Error as error:
            self._call.lost(error)
        except Exception as error:  # noqa: BLE001 - the root of a thread: it fails the map
            self._call.lost(InternalError(f"the map broke: {type(error).__name__}: {error}"))

    def _do_jobs(self) -> None:
        while (job := self._jobs.get()) is not None:
            self._guarded(job)

    def _fetch(self) -> None:
        while not self._is_closed:
            self._room.lower()
            is_full = self._fetched_bytes - self._taken_bytes >= RESULTS_WINDOW_BYTES
            # An ordered map takes nothing until it has the result of the first gap.
            gaps = list(islice(self._gaps, 1 if is_full else GAPS_MAX))
            if is_full and not gaps:
                self._room.wait()
                continue
            ranges: list[tuple[int, int | None]] = [(each, each + 1) for each in gaps]
            if not is_full:
                ranges.append((self._next, None))
            if self._fetch_ranges(ranges, is_full=is_full):
                return

    def _fetch_ranges(self, ranges: list[tuple[int, int | None]], *, is_full: bool) -> bool:
        """Deliver the results that come next, and return whether the call is over."""
        call_id = self._call.call_id
        wanted = [{"call": call_id, "first": first, "end": end} for first, end in ranges]
        timeout_s = GAP_WAIT_S if is_full else None
        calls, items = finish(ask_for_results(self._stream.client, wanted, timeout_s))
        for _, position, _, fields in items:
            if position < self._next:
                del self._gaps[position]
            else:
                self._gaps.update(dict.fromkeys(range(self._next, position)))
                self._next = position + 1
            self._fetched_bytes += cost_of(fields)
        if items:
            self._call.outputs([item[1:] for item in items])
        elif calls[0]["has_ended"]:
            self._call.done(calls[0]["problem"])
            return True
        return False
