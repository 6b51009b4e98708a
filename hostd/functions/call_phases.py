"""Gives a call its waterfall, however its first input has ended."""

from __future__ import annotations

from hostd.errors import EnterError, Error
from hostd.functions.calls import Input
from hostd.functions.container import Container
from hostd.functions.waterfall import Start, broken_start, waterfall
from hostd.model import InputTimings


def note_attempt(
    entry: Input, container: Container, now_us: int, timings: InputTimings | None = None
) -> None:
    """Keep where the time of a call's first input went; without timings it has not answered."""
    if entry.index:
        return
    call = entry.call
    begun_us = max(container.begun_us.get(entry.token, container.head_us), entry.queued_us)
    is_cold = container.ready_us > entry.queued_us and not container.inputs_done
    start = None
    if is_cold:
        start = Start(
            decided_us=container.allocation.begun_us,
            ready_us=container.ready_us,
            phases_us=container.launch_phases_us,
        )
    call.start = "cold" if is_cold else "warm"
    call.container_id = container.id
    call.phases_us = waterfall(
        queued_us=entry.queued_us,
        begun_us=begun_us,
        answered_us=now_us,
        timings=timings or InputTimings(run_us=now_us - begun_us),
        start=start,
        earlier_us=entry.spent_us,
    )


def note_failed_start(container: Container, error: Error, now_us: int) -> None:
    """Keep the phases of the calls that waited for a container which never became ready."""
    is_entering = isinstance(error, EnterError)
    decided_us = container.allocation.begun_us
    start = broken_start(decided_us, container.states_us, now_us, is_entering=is_entering)
    for entry in container.pool.line:
        if not entry.index:
            entry.call.start, entry.call.container_id = "cold", container.id
            entry.call.phases_us = waterfall(
                queued_us=entry.queued_us,
                begun_us=now_us,
                answered_us=now_us,
                timings=InputTimings(),
                start=start,
                earlier_us=entry.spent_us,
            )
