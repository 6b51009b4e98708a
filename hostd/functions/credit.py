"""Flow control in bytes for the arguments and results of maps, generators and durable calls.

Each such call has a ``Flow`` with two windows. Its caller sends an input only while the unanswered
ones take less than the window for arguments. While the results that the caller has not taken fill
the window for results, a map's queued inputs leave the line, and a generator waits at ``yield``.

A window holds ``AHEAD_BYTES`` and what the function's containers work on at once, as far as its
user's budget allows. These rules prevent deadlocks:

1. No window is smaller than ``WINDOW_BYTES_MIN``, and an input may overshoot it. So a nested call
   gets on although its parents have used up the budget.
2. An input is never paused once a later one is answered, because an ordered map waits for it.
3. A paused generator keeps its container. If another call of its user waits for that, the client is
   told to take the values anyway, and keeps them on its disk.

Everything runs on the event loop, between two awaits.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from hostd.functions.calls import Call, Input, InputPhase
from hostd.model import INPUTS_OUTSTANDING_MAX
from hostd.model.stream import RESULT_OVERHEAD_BYTES, WINDOW_BYTES_MIN

if TYPE_CHECKING:
    from hostd.functions.dispatch import Pool
    from hostd.functions.engine import Engine
    from hostd.scheduler.timers import Timer, Timers

AHEAD_BYTES = 32 * 2**20
"""Keeps a fast network busy. It is half of what a host keeps of a generator for the next leader."""
USER_BYTES = 768 * 2**20
LAB_BYTES = 2 * 2**30
"""The budgets for arguments, and the same again for results."""
LARGE_RESULT_BYTES = 256 * 1024
"""A larger one does not fit into the socket of a container at once."""
LOOK_S = 0.25
"""How often the windows follow the number of containers and of other calls."""
STALLED_US = 2_000_000
"""A loop that takes no value for so long may be waiting for another call."""


def cost_of(fields: Sequence[bytes]) -> int:
    """Return how much of a window a result takes."""
    return RESULT_OVERHEAD_BYTES + sum(map(len, fields))


def inputs_at_once(pool: Pool) -> int:
    """Return how many inputs a function's containers take, with one container more to come."""
    return (len(pool.containers) + 1) * (pool.manner.batch_max or pool.manner.inputs_max)


class Flow:
    """The two windows of one call."""

    def __init__(self, credit: Credit, call: Call) -> None:
        self._credit = credit
        self.call = call
        self.on_window: Callable[[int], None] = lambda _: None
        """This is called with the window for arguments when that changes."""
        self.on_blocking: Callable[[], None] = lambda: None
        """This is called when this paused generator keeps another call from running."""
        self.arguments_window = WINDOW_BYTES_MIN
        self.results_window = WINDOW_BYTES_MIN
        self.untaken_bytes = 0
        self.taken_at_us = 0
        self.is_large = False
        """It has come near a window's minimum, and has a part of its user's budget since."""
        self.last_answered = -1
        self.result_bytes = 0
        """The latest result had this size."""
        self.told_token = 0
        """The attempt of a generator whose container knows whether it is paused."""

    def note_inputs(self) -> None:
        """Widen the window if the inputs that have just arrived need that."""
        if self.is_large:
            return
        # The client also counts the inputs that are on their way, or whose answers are.
        call = self.call
        expected = min(call.total, INPUTS_OUTSTANDING_MAX) * call.argument_bytes
        if max(call.bytes_held, expected) >= WINDOW_BYTES_MIN // 2:
            self._credit.share_with(self)

    def note_result(self, index: int, cost: int) -> None:
        """Count a result that is on its way to the caller."""
        self.untaken_bytes += cost
        self.result_bytes = cost
        self.call.pool.has_large_results = cost >= LARGE_RESULT_BYTES
        self.last_answered = max(index, self.last_answered)
        if self.untaken_bytes >= self.results_window and not self.call.is_paused:
            self._credit.look_soon(self)

    def note_taken(self, cost: int) -> None:
        """Give back the credit of results that the caller has taken."""
        # A client that has come back also reports results from its earlier connection.
        self.untaken_bytes = max(self.untaken_bytes - cost, 0)
        if self.call.is_paused:
            self._credit.taken(self)


class Credit:
    """Divides the budgets among the calls, and pauses and resumes their producers."""

    def __init__(self, engine: Engine, timers: Timers) -> None:
        self._engine = engine
        self._timers = timers
        self._large: dict[str, list[Flow]] = {}
        """The key is the owner. Calls with small values stay out, and cost no message or timer."""
        self._due: set[Flow] = set()
        self._timer: Timer | None = None

    def open(self, call: Call) -> Flow:
        """Put an open call under flow control."""
        flow = Flow(self, call)
        if call.yielded_before:  # An earlier leader may have left the generator paused.
            self.share_with(flow)
        return flow

    def budget_of(self, owner: str) -> int:
        """Return how many bytes of arguments, or of results, a user's calls may hold together."""
        users = len(self._large) + (owner not in self._large)
        return min(USER_BYTES, LAB_BYTES // users)

    def room_for_stored(self, owner: str, pool: Pool, argument_bytes: int) -> int:
        """Return how many more bytes of a user's durable inputs a function should get now.

        All such calls of a user and a function share one window, since there may be thousands.
        """
        answers = self._engine.answers
        held = answers.durable_bytes_held[owner, pool.function.id]
        wanted = AHEAD_BYTES + inputs_at_once(pool) * argument_bytes
        free = self.budget_of(owner) - answers.bytes_held_by[owner]
        return max(min(wanted - held, free), WINDOW_BYTES_MIN - held)

    def share_with(self, flow: Flow) -> None:
        """Give a call its part of the budget from now on."""
        flow.is_large = True
        flows = self._large.setdefault(flow.call.owner, [])
        flows.append(flow)
        self._size_windows(flow, len(flows))
        if self._timer is None:
            self._timer = self._timers.call_later(LOOK_S, self._look_at_all)

    def look_soon(self, flow: Flow) -> None:
        """Pause a call in the next turn, since the engine may be walking through its line now."""
        if not self._due:
            self._timers.call_later(0, self._look_at_due)
        self._due.add(flow)

    def taken(self, flow: Flow) -> None:
        """Resume a paused call once its caller has emptied half of the window."""
        flow.taken_at_us = self._engine.clock.monotonic_us()
        if flow.call.is_open and flow.untaken_bytes <= flow.results_window // 2:
            self._resume(flow)

    def _look_at_due(self) -> None:
        due, self._due = self._due, set()
        for flow in due:
            if flow.call.is_open:
                if not flow.is_large:
                    self.share_with(flow)
                self._regulate(flow)

    def _look_at_all(self) -> None:
        for owner, flows in list(self._large.items()):
            flows[:] = [flow for flow in flows if flow.call.is_open]
            if not flows:
                del self._large[owner]
        for flows in list(self._large.values()):
            for flow in tuple(flows):
                if flow.call.is_open:
                    self._size_windows(flow, len(flows))
                    self._regulate(flow)
        self._report_blocking()
        self._timer = self._timers.call_later(LOOK_S, self._look_at_all) if self._large else None

    def _size_windows(self, flow: Flow, calls: int) -> None:
        call = flow.call
        budget = self.budget_of(call.owner)
        at_once = inputs_at_once(call.pool) if call.kind == "map" else 0
        # Twice, so that an ordered map goes on while its first input takes longer than the others.
        wanted = AHEAD_BYTES + 2 * at_once * flow.result_bytes
        flow.results_window = max(min(wanted, budget // calls), WINDOW_BYTES_MIN)
        if call.is_last:
            return
        wanted = AHEAD_BYTES + at_once * call.argument_bytes
        free = budget - self._engine.answers.bytes_held_by[call.owner]
        window = max(min(wanted, budget // calls, call.bytes_held + free), WINDOW_BYTES_MIN)
        if window != flow.arguments_window:
            flow.arguments_window = window
            flow.on_window(window)

    def _regulate(self, flow: Flow) -> None:
        if not flow.call.is_paused and flow.untaken_bytes >= flow.results_window:
            self._pause(flow)
        elif flow.call.is_paused and flow.untaken_bytes <= flow.results_window // 2:
            self._resume(flow)
        elif flow.call.kind == "gen":
            for entry in flow.call.inputs.values():
                if entry.token != flow.told_token:
                    self._tell_generator(flow, entry)

    def _pause(self, flow: Flow) -> None:
        call = flow.call
        call.is_paused = True
        flow.taken_at_us = self._engine.clock.monotonic_us()
        for entry in call.inputs.values():
            if call.kind == "gen":
                self._tell_generator(flow, entry)
            elif entry.phase is InputPhase.QUEUED and entry.index > flow.last_answered:
                call.pool.line.remove(entry)
                entry.phase = InputPhase.PAUSED
        self._engine.fleet.scale_soon(call.pool)

    def _resume(self, flow: Flow) -> None:
        call = flow.call
        call.is_paused = False
        for entry in call.inputs.values():
            if call.kind == "gen":
                self._tell_generator(flow, entry)
            elif entry.phase is InputPhase.PAUSED:
                call.pool.line.append(entry)
        self._engine.pump(call.pool)

    def _tell_generator(self, flow: Flow, entry: Input) -> None:
        if entry.container is not None and entry.container.handle is not None:
            is_paused = flow.call.is_paused
            flow.told_token = entry.token
            entry.set_paused(self._engine.clock.monotonic_us(), is_paused=is_paused)
            entry.container.handle.pause_input(entry.token, is_paused=is_paused)

    def _report_blocking(self) -> None:
        """Tell the clients of stalled generators whose users have a call that cannot start."""
        stalled_since_us = self._engine.clock.monotonic_us() - STALLED_US
        stalled = [
            flow
            for flows in self._large.values()
            for flow in flows
            if flow.call.kind == "gen"
            and flow.call.is_paused
            and flow.taken_at_us <= stalled_since_us
        ]
        if not stalled:
            return
        pools = (pool for pool in self._engine.apps.all_pools() if _is_stuck(pool))
        waiting = {entry.call.owner for pool in pools for entry in pool.line}
        for flow in stalled:
            if flow.call.owner in waiting:
                flow.on_blocking()


def _is_stuck(pool: Pool) -> bool:
    """Return whether inputs wait, and none of the function's containers will become free."""
    return pool.queued > 0 and all(
        container.in_flight
        and all(
            entry.paused_at_us is not None or token in container.children
            for token, entry in container.in_flight.items()
        )
        for container in pool.containers.values()
    )
