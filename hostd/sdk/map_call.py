"""The state of one map, which four parties share.

- the *pump* (``pump.py``) takes inputs from the user's iterator as room appears, pickles them and
  queues them. It is a thread of its own (a task, for async iterators), because the user's iterator
  may block, even until an earlier result was used;
- the stream's *writer* thread sends what is queued: at once what there is, up to a frame. A fast
  iterator thus fills frames and a slow one never waits for them to fill;
- the stream's *reader* thread brings results;
- the *consumer* (``mapping.py``), the user's loop, unpickles them and puts them in order.

Bounds: ``OUTSTANDING_MAX`` inputs sent and not answered, or answered and not yet taken by the
consumer, together; ``QUEUED_BYTES_MAX`` of them not sent yet, and one more; ``HELD_MAX`` results
that wait for an earlier one. In bytes, the host says how much of the arguments may be unanswered,
and it pauses the map while the consumer has not taken enough results (``receipts.py``).
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from hostd.errors import Error, InternalError, from_problem
from hostd.sdk.calling import new_call_id
from hostd.sdk.failed_input import SHOWN_BYTES_MAX
from hostd.sdk.receipts import WINDOW_BYTES_MIN, Receipts
from hostd.sdk.volume_sync import sync_volumes

if TYPE_CHECKING:
    from typing import Any

    from hostd.sdk.calling import Target
    from hostd.sdk.flag import Flag

    Item = tuple[int, str, list[memoryview]]

OUTSTANDING_MAX = 1_000
"""The same figure as INPUTS_OUTSTANDING_MAX in hostd/model; a test compares them."""
REFILL = 64
"""A full window is refilled when it has room for a frame, not for every single result."""
HELD_MAX = 10_000
"""Results behind a slow first one: ten windows may overtake it."""
QUEUED_BYTES_MAX = 32 << 20
"""Pickled and not sent: enough to keep a fast network busy while the next one is pickled."""
UNTOLD_WINDOW_BYTES = 1 << 30
"""The window of a map that runs in this process, where no host names one."""
FRAME_INPUTS_MAX = 64
FRAME_BYTES_MAX = 1 << 20
"""Of the inputs of one message, unless a single one is larger: other calls share the connection."""


class MapCall:
    """The state of one map; see the module for who calls what from where."""

    def __init__(
        self, target: Target, *, pump: Flag, consumer: Flag, stops_at_failure: bool = False
    ) -> None:
        self._stops_at_failure = stops_at_failure
        self._target = target
        self._pump = pump
        self._consumer = consumer
        self._lock = threading.Lock()
        self.call_id = new_call_id()
        self.receipts = Receipts(target, self.call_id)
        self.outstanding_max = OUTSTANDING_MAX
        self._window_bytes = 0
        """The host has granted this window. It is 0 until the host has named one."""
        self._unanswered: dict[int, bytes | int] = {}
        """The payload of each input if it is small enough to be shown, else its size."""
        self._unanswered_bytes = 0
        self.failed: dict[int, bytes | None] = {}
        """The inputs that have stopped the map, with their payloads if those are small."""
        self._queued: list[bytes] = []
        self._queued_bytes = 0
        self._sent = 0
        self._outstanding = 0
        self._arrived: list[Item] = []
        self._is_open = False
        self._is_last = False
        self._is_last_sent = False
        self.total: int | None = None
        """How many inputs there were; None until the iterator has ended."""
        self.held = 0
        """Results that the consumer keeps until an earlier one comes."""
        self.input_error: BaseException | None = None
        """What the input iterator raised, or pickling an input."""
        self.error: Error | None = None
        """What ended the call or the connection."""
        self.is_closed = False

    # --- the pump -----------------------------------------------------------------------------

    def room(self) -> int:
        """How many inputs may be taken from the iterator now; 0 unless it is worth the trouble."""
        with self._lock:
            return self._room()

    def put(self, payload: bytes) -> bool:
        """Queue an input; whether another may follow at once, within the room."""
        with self._lock:
            if self.failed:
                return False
            size = len(payload)
            index = self._sent + len(self._queued)
            self._unanswered[index] = payload if size <= SHOWN_BYTES_MAX else size
            self._unanswered_bytes += size
            self._queued.append(payload)
            self._queued_bytes += size
            self._outstanding += 1
            is_first = len(self._queued) == 1
            goes_on = self._queued_bytes < QUEUED_BYTES_MAX and not self._is_window_full()
        if is_first:
            self._target.stream.later(self.send_queued)
        return goes_on and not self.is_closed

    def finish(self, error: BaseException | None = None) -> None:
        """The iterator has ended, or raised."""
        with self._lock:
            if self.failed:
                return
            self._is_last = True
            self.total = self._sent + len(self._queued)
            is_sent = self.total > 0
            self.input_error = error
        if is_sent and error is None:
            self._target.stream.later(self.send_queued)
        self._consumer.raise_()

    # --- the writer thread --------------------------------------------------------------------

    def send_queued(self) -> None:
        """Send a frame of what is queued, and come back for more: others get their turn between."""
        with self._lock:
            is_ending = self._is_last and not self._is_last_sent
            if self.is_closed or self.failed or not (self._queued or is_ending):
                return
            header, payloads = self._next_frame()
            has_more = bool(self._queued)
        try:
            sync_volumes()
        except Error as error:
            self.lost(error)
            return
        self._target.stream.send(header, payloads)
        if has_more:
            self._target.stream.later(self.send_queued)

    # --- the reader thread --------------------------------------------------------------------

    def outputs(self, items: list[Item]) -> None:
        """Results arrived."""
        with self._lock:
            self._arrived += items
            self._outstanding -= len(items)
            was_empty = len(self._arrived) == len(items)
            was_full = self._is_window_full()
            stops_at = self._note_answers(items)
        if stops_at is not None:
            stream = self._target.stream
            # After the frame that the writer thread may be sending now.
            stream.later(lambda: stream.cancel_after(self.call_id, stops_at))
        if was_empty:
            self._consumer.raise_()
        if was_full:
            self._pump.raise_()

    def steer(self, header: dict[str, Any]) -> None:
        """The host has said how many bytes of arguments may be unanswered."""
        self._window_bytes = header["size_bytes"]
        self._pump.raise_()

    def done(self, problem: dict[str, Any] | None) -> None:
        """The call has ended."""
        with self._lock:
            if problem is not None:
                self._fail(from_problem(problem))
            elif not self.failed and (self._outstanding > 0 or not self._is_last):
                self._fail(
                    InternalError(f"the call ended with {self._outstanding} inputs unanswered")
                )
        self._consumer.raise_()
        self._pump.raise_()

    def lost(self, error: Error) -> None:
        """The connection has ended."""
        with self._lock:
            self._fail(type(error)(error.text, hint=error.hint, **error.fields))
        self._consumer.raise_()
        self._pump.raise_()

    # --- the consumer -------------------------------------------------------------------------

    def take(self, held: int) -> list[Item]:
        """The results that arrived since; ``held`` of earlier ones still wait for their turn."""
        with self._lock:
            taken, self._arrived = self._arrived, []
            self.held = held
            has_room = self._room() > 0
        if has_room:
            self._pump.raise_()
        return taken

    def has_news(self) -> bool:
        """Return whether results or an error have arrived since the last ``take``."""
        return bool(self._arrived) or self.error is not None

    def is_over(self, given: int, items: list[Item]) -> bool:
        """Whether all values were given.

        Raises:
            BaseException: the input iterator's, at once; what ended the call, after its results.
        """
        if self.input_error is not None:
            raise self.input_error
        if given == self.total:
            return True
        if self.error is not None and not items:
            raise self.error
        return False

    def close(self, *, is_done: bool) -> None:
        """Nothing more is wanted: stop the pump, cancel what is not done."""
        with self._lock:
            self.is_closed = True
            is_open, self._queued = self._is_open, []
        self._pump.raise_()
        if is_open and not is_done:
            self._target.stream.cancel(self.call_id)
        else:
            self._target.stream.drop(self.call_id)

    # --- under the lock -----------------------------------------------------------------------

    def _room(self) -> int:
        free = self.outstanding_max - self._outstanding - len(self._arrived)
        is_blocked = self.held >= HELD_MAX or self._queued_bytes >= QUEUED_BYTES_MAX
        if is_blocked or free < REFILL or self.failed or self._is_window_full():
            return 0
        return free

    def _is_window_full(self) -> bool:
        if self._unanswered_bytes < WINDOW_BYTES_MIN:
            return False
        untold = WINDOW_BYTES_MIN if self._target.stream.has_credit else UNTOLD_WINDOW_BYTES
        return self._unanswered_bytes >= (self._window_bytes or untold)

    def _note_answers(self, items: list[Item]) -> int | None:
        """Give back the arguments' bytes. Return the input after which all shall be cancelled."""
        stops_at = None
        for index, status, _ in items:
            kept = self._unanswered.pop(index, 0)
            self._unanswered_bytes -= kept if isinstance(kept, int) else len(kept)
            if status != "ok" and self._stops_at_failure:
                if index < min(self.failed, default=index + 1):
                    stops_at = index
                self.failed[index] = None if isinstance(kept, int) else kept
        return stops_at

    def _next_frame(self) -> tuple[bytes, list[bytes]]:
        count = self._frame_size()
        payloads, self._queued = self._queued[:count], self._queued[count:]
        was_full = self._queued_bytes >= QUEUED_BYTES_MAX
        self._queued_bytes -= sum(map(len, payloads))
        if was_full and self._queued_bytes < QUEUED_BYTES_MAX:
            self._pump.raise_()
        self._sent += count
        self._is_last_sent = last = self._is_last and not self._queued
        is_open, self._is_open = self._is_open, True
        sizes = [len(payload) for payload in payloads]
        if is_open:
            return self._inputs_header(sizes, last=last), payloads
        return self._target.header(self.call_id, "map", sizes, last=last), payloads

    def _frame_size(self) -> int:
        size = 0
        for count, payload in enumerate(self._queued[:FRAME_INPUTS_MAX]):
            size += len(payload)
            if count and size > FRAME_BYTES_MAX:
                return count
        return min(len(self._queued), FRAME_INPUTS_MAX)

    def _inputs_header(self, sizes: list[int], *, last: bool) -> bytes:
        end = "true" if last else "false"
        return f'{{"t":"inputs","call":"{self.call_id}","sizes":{sizes},"last":{end}}}'.encode()

    def _fail(self, error: Error) -> None:
        if self.error is None:
            self.error = error
