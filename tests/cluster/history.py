"""What clients saw, and whether one copy of everything could have answered them so.

``Event`` is one operation as its client saw it. ``why_no_order`` looks for an order of all operations on
one entry that fits their answers (Wing and Gong, "Testing and verifying concurrent objects", 1993, with
the memory of Lowe, "Testing for linearizability", 2017). For queues that search grows with their
length; ``why_no_queue`` decides by the four rules of Henzinger, Sezgin and Vafeiadis
("Aspect-oriented linearizability proofs", 2013), which are as strict.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Hashable, Sequence
from typing import Any

import msgspec


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """One operation. Without an answer it may have happened at any time after its start, or never."""

    subject: str
    """What it was about: dict, lease, queue, spawn, …"""
    op: str
    key: str = ""
    value: Any = None
    start: float
    end: float | None = None
    answer: Any = None
    error: str = ""
    """Why there is no answer."""

    @property
    def until(self) -> float:
        """When it had happened for certain."""
        return math.inf if self.end is None else self.end


class ImpossibleError(Exception):
    """The answer does not fit the state."""


_Used = tuple[int, ...]
"""How many unanswered writes of each kind have happened."""


def entry_step(state: Any, event: Event) -> Hashable:
    """An entry of a dict, None when it is absent: get, put, add (only if absent) and pop.

    Raises:
        ImpossibleError: the event's answer does not fit the state before it.
    """
    match event.op:
        case "get":
            expected, after = state, state
        case "put":
            expected, after = None, event.value
        case "add":
            expected, after = state is None, event.value if state is None else state
        case "pop":
            expected, after = state, None
        case _:
            raise ValueError(event.op)
    # Who must know that there was an answer gets "" for an absent entry.
    answer = None if event.answer == "" else event.answer
    if event.end is not None and event.op != "put" and answer != expected:
        raise ImpossibleError
    return after


def why_no_order(events: Sequence[Event]) -> str | None:
    """The event on an entry that no order of these explains, or None when there is one."""
    answered = sorted((e for e in events if e.end is not None), key=lambda event: event.start)
    unanswered = _Unanswered(events)
    open_orders: list[tuple[int, int, Hashable, _Used]] = [(0, 0, None, unanswered.none_used)]
    seen = set(open_orders)
    furthest = 0
    while open_orders:
        # Events before ``first`` are in order, and those whose bit is set: bit 0 is ``first``.
        first, done, state, used = open_orders.pop()
        if first == len(answered):
            return None
        furthest = max(furthest, first)
        begun, bound = [], math.inf
        for place in range(first, len(answered)):
            if answered[place].start > bound:
                break
            if not done >> (place - first) & 1:
                begun.append(place)
                bound = min(bound, answered[place].until)
        found = []
        for place in begun:
            if answered[place].start > bound:
                continue  # Another one had ended before it began.
            now_first, now_done = first, done | 1 << (place - first)
            while now_done & 1:
                now_first, now_done = now_first + 1, now_done >> 1
            ways = unanswered.ways(state, used, answered[place], bound)
            found += [(now_first, now_done, *way) for way in ways]
        # Last, and so tried first, are those that leave the most for later.
        for order in sorted(found, key=lambda order: -sum(order[3])):
            if order not in seen:
                seen.add(order)
                open_orders.append(order)
    return f"no order explains this or what was seen just after it: {answered[furthest]}"


class _Unanswered:
    """The writes to an entry that got no answer. An hour has hundreds, each doubling a search.

    Having no end, one can be put off until an answer needs it. And those that do the same with
    values that nobody saw are of one kind, of which only the number in use is remembered.
    """

    def __init__(self, events: Sequence[Event]) -> None:
        seen = {event.answer for event in events if event.end is not None}
        kinds: dict[Hashable, list[Event]] = {}
        for event in sorted(events, key=lambda event: event.start):
            if event.end is None and event.op != "get":
                kind = (event.op, event.value) if event.value in seen else event.op
                kinds.setdefault(kind, []).append(event)
        self._kinds = list(kinds.values())
        self.none_used = (0,) * len(kinds)

    def ways(
        self, state: Hashable, used: _Used, event: Event, bound: float
    ) -> list[tuple[Hashable, _Used]]:
        """The states after an answered event, with the writes begun by ``bound`` that it needs."""
        if ways := _after(event, [(state, used)]):
            return ways
        starts = self._writes(state, used, bound)
        # More than a ``pop`` and an ``add`` leave nothing that fewer do not.
        for emptied in [each for each in starts if each[0] is None]:
            starts += self._writes(*emptied, bound)
        return _after(event, starts)

    def _writes(self, state: Hashable, used: _Used, bound: float) -> list[tuple[Hashable, _Used]]:
        """What one more of each kind changes."""
        found = []
        for at, (kind, count) in enumerate(zip(self._kinds, used, strict=True)):
            is_there = count < len(kind) and kind[count].start <= bound
            if is_there and (after := entry_step(state, kind[count])) != state:
                found.append((after, (*used[:at], count + 1, *used[at + 1 :])))
        return found


def _after(event: Event, starts: list[tuple[Hashable, _Used]]) -> list[tuple[Hashable, _Used]]:
    found = []
    for state, used in starts:
        with contextlib.suppress(ImpossibleError):
            found.append((entry_step(state, event), used))
    return found


def why_no_queue(events: Sequence[Event]) -> str | None:
    """What contradicts a queue that began empty; each value is put once, and takes may find none."""
    puts = {event.value: event for event in events if event.op == "put"}
    takes: dict[Any, Event] = {}
    for event in events:
        if event.op != "take" or event.answer is None:
            continue
        if event.answer in takes:
            return f"{event.answer} was taken twice"
        if event.answer not in puts:
            return f"{event.answer} was taken and never put"
        if event.until < puts[event.answer].start:
            return f"{event.answer} was taken before it was put"
        takes[event.answer] = event
    _add_unseen_takes(events, puts, takes)
    return _why_not_in_order(puts, takes) or _why_not_empty(events, puts, takes)


def _add_unseen_takes(
    events: Sequence[Event], puts: dict[Any, Event], takes: dict[Any, Event]
) -> None:
    """A take without an answer may have happened: it explains one value that nobody got."""
    unseen = sorted(
        (event for event in events if event.op == "take" and event.end is None),
        key=lambda event: event.start,
    )
    missing = sorted(puts.keys() - takes.keys(), key=lambda value: puts[value].until)
    takes.update(zip(missing, unseen, strict=False))


def _why_not_in_order(puts: dict[Any, Event], takes: dict[Any, Event]) -> str | None:
    """One that was put after another had been, and taken before somebody asked for the other."""
    latest_asked, latest = -math.inf, None
    ended = sorted(puts, key=lambda value: puts[value].until)
    at = 0
    for value in sorted(puts, key=lambda value: puts[value].start):
        while at < len(ended) and puts[ended[at]].until < puts[value].start:
            asked = takes[ended[at]].start if ended[at] in takes else math.inf
            if asked > latest_asked:
                latest_asked, latest = asked, ended[at]
            at += 1
        if value in takes and takes[value].until < latest_asked:
            return f"{value} was taken before {latest}, which was put earlier"
    return None


def _why_not_empty(
    events: Sequence[Event], puts: dict[Any, Event], takes: dict[Any, Event]
) -> str | None:
    """A take that found nothing while, at each moment, something was there for certain."""
    there = sorted(
        (put.until, takes[value].start if value in takes else math.inf)
        for value, put in puts.items()
        if put.end is not None and (value not in takes or put.until < takes[value].start)
    )
    for event in events:
        if event.op != "take" or event.end is None or event.answer is not None:
            continue
        covered = event.start
        for begin, end in there:
            if begin >= covered:
                break
            covered = max(covered, end)
        if covered > event.end:
            return f"the queue was found empty and was not: {event}"
    return None
