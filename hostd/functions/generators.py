"""Gives a client each value of a generator exactly once, also under a new leader.

The container's host numbers the values, and repeats the latest ones for each new leader
(``agent/functions/recent_values.py``). A client that comes back says how many it has.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from hostd.agent.functions.recent_values import BYTES_MAX, cost_of
from hostd.errors import ConnectionError
from hostd.functions.calls import Input

RESUMABLE = b""
"""This further field of a value tells the client that it may ask for the rest after a break."""
HOST_WAIT_S = 15.0
"""How long a resumed generator waits for a connected host to say that it runs there."""


def pass_on(entry: Input, number: int | None, fields: Sequence[bytes]) -> bool:
    """Deliver a value unless the client has it. Return False if an earlier one is missing."""
    if number is not None and number != entry.yielded:
        return number < entry.yielded
    entry.yielded += 1
    fields = fields if number is None else [*fields, RESUMABLE]
    entry.call.sink.outputs(entry.call.id, entry.index, "yield", fields)
    return True


def broken_off(entry: Input) -> ConnectionError:
    """Return the error for a generator that cannot go on where its client is."""
    return ConnectionError(
        f"generator {entry.call.function_name} broke off after {entry.yielded} values:"
        " the next ones were lost with a host or a connection",
        hint="call it again",
    )


class WaitingValues:
    """The values that arrive before their client has come back. The oldest make room."""

    def __init__(self) -> None:
        self._values: deque[tuple[int, Sequence[bytes]]] = deque()
        self._bytes = 0

    def add(self, number: int, fields: Sequence[bytes]) -> None:
        """Keep a value."""
        self._values.append((number, [bytes(each) for each in fields]))
        self._bytes += cost_of(fields)
        while self._bytes > BYTES_MAX:
            self._bytes -= cost_of(self._values.popleft()[1])

    def deliver(self, entry: Input) -> bool:
        """Pass on those that the client lacks. Return False if one of them is missing."""
        return all(pass_on(entry, number, fields) for number, fields in self._values)
