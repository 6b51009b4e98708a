"""Records the due times of schedules, and starts their runs: durable calls, or jobs.

One task records what is due, which puts runs into the replicated queue. A second one starts what
the queue has, as far as each schedule lets its runs overlap. So a backfill goes on under a new
leader. The key of a call names its place in the queue: a daemon that is killed between the call
and its record finds the same call when it tries again.
"""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Protocol

from hostd.clock import Clock
from hostd.errors import Error, InvalidError
from hostd.functions import calendar
from hostd.functions.durable import DurableCalls
from hostd.ids import CallId, FunctionId, new_id
from hostd.log import get_logger
from hostd.model import Schedule
from hostd.model.schedules import PARALLEL_MAX
from hostd.runner import due_times
from hostd.store import Store
from hostd.store.pipelines.schedule_runs import (
    DropWaitingRuns,
    RecordDueTimes,
    RecordFire,
    WaitingRun,
)
from hostd.store.schedules import ScheduleRow

log = get_logger(__name__)

SLEEP_S_MAX = 60.0
"""The wall clock may be set meanwhile."""
RETRY_S = 5.0
LOOK_S: Final = 0.25
"""While a run waits for another. The end of a schedule's own call also wakes the task at once."""
SPAWNS_MAX: Final = 100_000
"""A cancel follows at most this many spawned calls at each depth of a run."""
MISSED_MAX: Final = 10_000
"""After an outage or a pause, only this many of a schedule's latest due times get a row."""


class JobRuns(Protocol):
    """Queues the runs of the schedules of jobs. An ``Error`` means that it is tried again."""

    async def start(self, fire: RecordFire, request_id: str = "") -> None:
        """Add the job ``fire.call_id`` in one command with this record."""

    async def waits_for_input(self, template_id: str, due_us: int) -> bool:
        """Return whether the run of another schedule, which this run reads, has yet to start."""

    async def cancel(self, job_id: str, who: str) -> None:
        """Cancel a run."""


@dataclass(frozen=True)
class _DueTime:
    """Its pickle opens as a ``datetime``, also in an image that does not know the time zone."""

    text: str
    zone: str

    def __reduce__(self) -> tuple[object, ...]:
        return due_times.in_zone, (self.text, self.zone)


def arguments_for(schedule: Schedule, due_us: int) -> bytes:
    """Return the pickled arguments of a scheduled function's run."""
    due = calendar.local_time(schedule, due_us)
    value = due.date() if schedule.due_as_date else _DueTime(due.isoformat(), schedule.timezone)
    keywords = {schedule.due_parameter: value} if schedule.due_parameter else {}
    return pickle.dumps(((), keywords), protocol=5)


class Schedules:
    """Looks after all schedules while this host leads (``run``)."""

    def __init__(self, *, store: Store, durable: DurableCalls, jobs: JobRuns, clock: Clock) -> None:
        self._store = store
        self._durable = durable
        self._jobs = jobs
        self._clock = clock
        self._changed = asyncio.Event()
        self._may_start = asyncio.Event()
        self._starting = asyncio.Lock()
        """Held from reading the queue until its runs are recorded, so that a cancel finds them."""
        self._with_queue: set[FunctionId] = set()

    def look(self) -> None:
        """Schedules were added or changed, or runs were queued."""
        self._changed.set()
        self._may_start.set()

    def _note_end(self, function_id: FunctionId) -> None:
        if function_id in self._with_queue or self._starting.locked():
            self._may_start.set()

    async def run(self) -> None:
        """Record what is due and start what waits, for ever."""
        self._durable.on_end = self._note_end
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(_repeat(self.record_all_due, self._changed))
            tasks.create_task(_repeat(self.start_waiting, self._may_start))

    @staticmethod
    def next_us(row: ScheduleRow) -> int:
        """When a schedule is due next; in the past when it was missed."""
        return calendar.next_due_us(
            row.schedule, anchor_us=row.anchor_us, after_us=row.considered_us
        )

    async def record_all_due(self) -> float:
        """Record what is due now, and return for how many seconds nothing will be."""
        now_us = self._clock.wall_us()
        next_us = now_us + SLEEP_S_MAX * 1e6
        # A job that reads another scheduled job was made later, and must find that one's new run.
        for row in sorted(await self._store.schedules.all(), key=lambda each: each.created_us):
            if (due_us := self.next_us(row)) <= now_us:
                try:
                    await self.record_due(row, now_us)
                    due_us = calendar.next_due_us(
                        row.schedule, anchor_us=row.anchor_us, after_us=now_us
                    )
                except Error as error:
                    log.warning("a schedule waits", function=row.function, error=str(error))
                    due_us = now_us + round(RETRY_S * 1e6)
            if not row.is_paused:
                next_us = min(next_us, due_us)
        return max(next_us - self._clock.wall_us(), 0) / 1e6

    async def record_due(self, row: ScheduleRow, now_us: int) -> None:
        """Give a row, or a place in the queue, to each of a schedule's due times until now."""
        times = await asyncio.to_thread(
            calendar.latest_due_times,
            row.schedule,
            anchor_us=row.anchor_us,
            after_us=row.considered_us,
            last_us=now_us,
            limit=MISSED_MAX,
        )
        if times:
            await self._store.propose(
                RecordDueTimes(
                    at_us=now_us,
                    function_id=row.function_id,
                    due_at_us=tuple(times),
                    anchor_us=row.anchor_us,
                )
            )
            self._may_start.set()

    async def start_waiting(self) -> float:
        """Start the runs whose turn it is, and return in how many seconds to look again."""
        delay_s = SLEEP_S_MAX
        async with self._starting:
            rows = await self._store.schedules.with_waiting_runs()
            self._with_queue = {row.function_id for row in rows}
            for row in rows:
                try:
                    await self._advance(row)
                    delay_s = min(delay_s, LOOK_S)
                except Error as error:
                    log.warning("a run waits", function=row.function, error=str(error))
                    delay_s = min(delay_s, RETRY_S)
        return delay_s

    async def _advance(self, row: ScheduleRow) -> None:
        runs, overlap = self._store.schedule_runs, row.schedule.overlap
        running = await runs.running(row.function_id)
        backfilled = sum(each.cause == "backfill" for each in running)
        count = backfilled if overlap == "allow" else len(running)
        chosen: list[WaitingRun] = []
        for waiting in await runs.waiting(row.function_id, limit=PARALLEL_MAX):
            is_due = waiting.cause == "schedule"
            if is_due and overlap == "replace":
                for each in running:
                    if each.run_id and each.cause != "backfill":
                        await self._cancel(row, each.run_id, "its schedule, which was due again")
            if not (is_due and overlap == "allow"):
                if count >= waiting.parallel:
                    break
                count += 1
            chosen.append(waiting)
        if row.is_of_job:
            for waiting in chosen:
                if await self._jobs.waits_for_input(row.function_id, waiting.due_at_us):
                    break
                fire = self._fire(row, waiting.due_at_us, CallId(new_id("fc")))
                await self._jobs.start(fire)
            return
        # All of them must be recorded before the lock is released, even if one fails.
        calls = (self._start_call(row, each) for each in chosen)
        for outcome in await asyncio.gather(*calls, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome

    async def _start_call(self, row: ScheduleRow, run: WaitingRun) -> None:
        try:
            call_id = await self._durable.spawn(
                row.function_id,
                [arguments_for(row.schedule, run.due_at_us)],
                key=f"schedule@{run.due_at_us}/{run.at_us}",
            )
        except InvalidError as error:
            await self._store.propose(
                DropWaitingRuns(
                    at_us=self._clock.wall_us(),
                    function_id=row.function_id,
                    due_at_us=run.due_at_us,
                    state="failed",
                    reason=error.text,
                )
            )
            self._may_start.set()
        else:
            await self._store.propose(self._fire(row, run.due_at_us, call_id))

    def _fire(
        self, row: ScheduleRow, due_us: int, call_id: CallId, *, is_by_hand: bool = False
    ) -> RecordFire:
        return RecordFire(
            at_us=max(self._clock.wall_us(), due_us),
            function_id=row.function_id,
            due_at_us=due_us,
            call_id=call_id,
            outcome="by hand" if is_by_hand else "started",
        )

    async def run_now(self, row: ScheduleRow, request_id: str = "") -> CallId:
        """Start a run whose due time is now, whatever the schedule says, and return its id."""
        now_us = self._clock.wall_us()
        if row.is_of_job:
            fire = self._fire(row, now_us, CallId(new_id("fc")), is_by_hand=True)
            await self._jobs.start(fire, request_id)
            return fire.call_id
        arguments = arguments_for(row.schedule, now_us)
        call_id = await self._durable.spawn(row.function_id, [arguments], key=request_id or None)
        fire = self._fire(row, now_us, call_id, is_by_hand=True)
        await self._store.propose_once(fire, request_id, call_id)
        return call_id

    async def cancel_runs(self, row: ScheduleRow, who: str) -> None:
        """Empty a schedule's queue, and cancel its open runs."""
        async with self._starting:
            await self._store.propose(
                DropWaitingRuns(
                    at_us=self._clock.wall_us(),
                    function_id=row.function_id,
                    state="cancelled",
                    reason=f"was cancelled by {who}",
                )
            )
            running = await self._store.schedule_runs.running(row.function_id)
        await asyncio.gather(*(self._cancel(row, e.run_id, who) for e in running if e.run_id))

    async def _cancel(self, row: ScheduleRow, run_id: CallId, who: str) -> None:
        if row.is_of_job:
            await self._jobs.cancel(run_id, who)
            return
        # Parents are cancelled first, so that they spawn no more.
        calls = [await self._store.calls.find(run_id)]
        owner = calls[0].owner
        while calls:
            open_ids = [each.id for each in calls if not each.ended_at_us]
            await asyncio.gather(*(self._durable.cancel(each, f"by {who}") for each in open_ids))
            spawned = await self._store.calls.children([e.id for e in calls], limit=SPAWNS_MAX)
            calls = [each for each in spawned if each.owner == owner and each.id != run_id]


async def _repeat(step: Callable[[], Awaitable[float]], wake: asyncio.Event) -> None:
    """Repeat a step after the seconds that it returns, or as soon as the event is set."""
    while True:
        wake.clear()
        delay_s = await step()
        with suppress(TimeoutError):
            async with asyncio.timeout(delay_s):
                await wake.wait()
