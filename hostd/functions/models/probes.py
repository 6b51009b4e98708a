"""Sends the probes from which the window of an engine is learned (``window.py``).

A probe is an input for one container. Its runner asks the engine for one token, and yields what it
has seen (``runner/web/engine_watch.py``).
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec

from hostd.clock import Clock
from hostd.functions.answers import Answers
from hostd.functions.calls import LOSSES_MAX, Call, Input
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.functions.models.balancer import load_of, window_of
from hostd.functions.models.window import Probe
from hostd.ids import CallId, ContainerId, new_id
from hostd.model import OutputStatus
from hostd.scheduler.timers import Timers

PAYLOAD: Final = pickle.dumps((("", b""), {"is_probe": True}), protocol=4)


class Probes:
    """Probes the engines whose full windows make requests wait, or go to a busier engine."""

    def __init__(
        self,
        clock: Clock,
        timers: Timers,
        answers: Answers,
        *,
        send: Callable[[Container, Input, int], None],
        pump: Callable[[Pool], None],
    ) -> None:
        self._clock = clock
        self._timers = timers
        self._answers = answers
        self._send = send
        self._pump = pump
        self._awaited: set[ContainerId] = set()
        """A timer is set for the next probe of each of these."""

    def send_due(self, engines: Sequence[Container], pool: Pool) -> None:
        """Probe those of the engines that are due. They serve the line of ``pool``."""
        now_us = self._clock.monotonic_us()
        most = max(map(load_of, engines), default=0)
        for engine in engines:
            window, load = window_of(engine), load_of(engine)
            holds_back = pool.queued or load > window.size or load + 1 < most
            due_us = window.probe_due_us(load) if holds_back else None
            if due_us is not None and due_us <= now_us:
                self._probe(engine, pool, now_us)
            elif due_us is not None and engine.id not in self._awaited:
                self._awaited.add(engine.id)
                self._timers.call_later((due_us - now_us) / 1e6, partial(self._wake, engine))

    def _wake(self, engine: Container) -> None:
        self._awaited.remove(engine.id)
        if engine.is_ready:
            self._pump(engine.pool)

    def _probe(self, engine: Container, pool: Pool, now_us: int) -> None:
        window_of(engine).is_probing = True
        sink, at_us = _Sink(engine, self._clock, self._pump), self._clock.wall_us()
        call = Call(CallId(new_id("fc")), "unary", pool, sink, at_us=at_us, now_us=now_us)
        call.is_last = call.is_probe = True
        self._answers.open(call)
        entry = call.add(PAYLOAD, now_us)
        entry.losses = LOSSES_MAX  # It would tell nothing about another engine.
        self._answers.hold(call, len(PAYLOAD))
        self._send(engine, entry, now_us)


class _Sink:
    """Takes the outcome of one probe to its engine's window."""

    def __init__(self, engine: Container, clock: Clock, pump: Callable[[Pool], None]) -> None:
        self._engine = engine
        self._clock = clock
        self._pump = pump
        self._probe: Probe | None = None

    def outputs(
        self, _call_id: CallId, _index: int, status: OutputStatus, fields: Sequence[bytes]
    ) -> None:
        if status == "yield":
            try:
                self._probe = msgspec.json.decode(fields[0], type=Probe)
            except msgspec.DecodeError:
                self._probe = None

    def done(
        self,
        _call_id: CallId,
        problem: dict[str, object] | None,
        _phases_us: dict[str, int],
        _start: str | None,
    ) -> None:
        window, pool = window_of(self._engine), self._engine.pool
        window.is_probing = False
        if self._probe is None:
            window.give_up()
        else:
            window.note(self._probe, answer_us=pool.run_us, now_us=self._clock.monotonic_us())
        if self._engine.is_ready and problem is None:
            self._pump(pool)
