"""Finishes the reading of an ended attempt's numbers from its saved log and files.

Stored results name the sources that were read to their end (``Results.read_from``). Whoever asks
for results that lack one starts this work, so a new leader needs no record of it. That covers hosts
that fell behind or were lost, and attempts whose results were never read.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from hostd.agent.saved_logs import saved_pages
from hostd.clock import Clock, scaled
from hostd.control.results.merging import merged_curves
from hostd.control.results.saved_places import SavedFiles
from hostd.control.work.attempt_logs import SAVED_WITHIN_US
from hostd.errors import Error
from hostd.ids import ImageId
from hostd.jobs.results import stored
from hostd.jobs.results.reading import TOO_FAST, Reading, left_out
from hostd.jobs.results.series import SERIES_MAX
from hostd.jobs.results.stored import FILES, LOG, Results
from hostd.jobs.saving import SavingParts
from hostd.log import get_logger
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.logs.logread import Cursor
from hostd.store.work.job_logs import SavedLog
from hostd.store.work.job_records import JobAttemptRow, JobRow
from hostd.store.work.jobs import ReportJobAttempts

log = get_logger(__name__)

AT_ONCE: Final = 8
AT_ONCE_FOR_OWNER: Final = 2
WAITING_MAX: Final = 20_000
"""Further attempts stay marked, and a later request starts them."""
RETRY_S: Final = scaled(30.0)
SAVED_DATA: Final = "saved data"
MAY_LACK: Final = "its last numbers may be missing, because"


@dataclass(kw_only=True)
class Rereading:
    """What is left to read of one attempt."""

    job: JobRow
    attempt: JobAttemptRow
    log: SavedLog | None
    layers: dict[int, ImageId]
    """The layers of the attempt's rank, by the numbers of their attempts."""
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    problem: str = ""
    """Why the reading has failed."""

    def sources(self) -> list[str]:
        """Return names for the saved data. A host that comes back may yet replace that."""
        names = [SAVED_DATA, self.layers.get(self.attempt.number, "")]
        if self.log is not None:
            names.append(f"log of {self.log.size_bytes} bytes")
        return list(filter(None, names))


class Rereader:
    """Reads attempts again on the leader. Methods run on the event loop."""

    def __init__(self, parts: SavingParts, clock: Clock) -> None:
        self._parts = parts
        self._store = parts.store
        self._clock = clock
        self._open: dict[str, Rereading] = {}
        self._requested: asyncio.Queue[Rereading] = asyncio.Queue()
        self._turns = asyncio.Semaphore(AT_ONCE)
        self._turns_of = defaultdict[str, asyncio.Semaphore](
            partial(asyncio.Semaphore, AT_ONCE_FOR_OWNER)
        )

    async def request(
        self, job: JobRow, attempt: JobAttemptRow, results: Results
    ) -> Rereading | None:
        """Have an attempt's stored results finished. Return None if nothing is left to read."""
        if results.is_whole or not (attempt.may_have_run and attempt.ended_at_us):
            return None
        work = self._open.get(attempt.container_id) or await self._find(job, attempt)
        if set(work.sources()) <= set(results.read_from):
            return None
        is_recent = self._clock.wall_us() - attempt.ended_at_us < SAVED_WITHIN_US
        if work.log is None and is_recent and LOG not in results.read_from:
            return work  # The log of a lost host or a cloud instance is saved a little later.
        if attempt.container_id not in self._open and len(self._open) < WAITING_MAX:
            self._open[attempt.container_id] = work
            self._requested.put_nowait(work)
        return self._open.get(attempt.container_id, work)

    async def _find(self, job: JobRow, attempt: JobAttemptRow) -> Rereading:
        store = self._store
        position, rank = attempt.position, attempt.rank
        logs = await store.job_logs.of_job(
            job.id, position=position, rank=rank, container_id=attempt.container_id
        )
        kept = await store.attempt_files.of(job.id, position)
        layers = {each.number: each.layer for each in kept if each.rank == rank and each.layer}
        saved = logs[0].saved if logs else None
        return Rereading(job=job, attempt=attempt, log=saved, layers=layers)

    async def run(self) -> None:
        """Do what is requested, for as long as this host leads."""
        try:
            async with asyncio.TaskGroup() as tasks:
                while True:
                    tasks.create_task(self._try(await self._requested.get()))
        finally:
            self._open.clear()
            self._requested = asyncio.Queue()

    async def _try(self, work: Rereading) -> None:
        try:
            async with self._turns_of[work.job.owner], self._turns:
                await self._finish(work)
        except (Error, OSError) as error:
            work.problem = str(error) or "the hosts with its data do not answer"
        except Exception:  # A fault in a reader must not end the leader.
            log.exception("a job's results cannot be read", container=work.attempt.container_id)
            work.problem = "hostd has met a bug, which the leader's log shows"
        work.ended.set()
        if work.problem:
            await asyncio.sleep(RETRY_S)
        del self._open[work.attempt.container_id]

    async def _finish(self, work: Rereading) -> None:
        parts = self._parts
        container_id = work.attempt.container_id
        before = await self._store.attempt_results.of(container_id)
        earlier = await stored.load(parts.fs, parts.images, before)
        files = SavedFiles(self._store, parts.images, parts.fs, work.job, work.attempt)
        reading = Reading(files.places, work.job.owner, work.job.program.score)
        if LOG not in earlier.read_from and work.log is not None:
            await self._read_log(reading, work.log)
        if FILES not in earlier.read_from:
            await files.find(work.layers)
            await _read_files(reading, files, earlier)
        results = await asyncio.to_thread(_joined, work, earlier, reading, files.missing)
        image = await asyncio.to_thread(stored.save, parts.images, results)
        await parts.secure(image)
        # A host that has come back may have reported its own results meanwhile.
        if await self._store.attempt_results.of(container_id) == before:
            now_us = self._clock.wall_us()
            await self._store.propose(
                ReportJobAttempts(at_us=now_us, results=((container_id, image),))
            )

    async def _read_log(self, reading: Reading, saved: SavedLog) -> None:
        if saved.blob is not None:
            await self._parts.fs.reader.fetcher.fetch_verified(saved.blob)
        with contextlib.closing(saved_pages(saved, self._parts.images.cas)) as pages:
            while (lines := await finish_in_thread(lambda: next(pages, None))) is not None:
                await asyncio.to_thread(reading.read_lines, lines, Cursor())


async def _read_files(reading: Reading, files: SavedFiles, earlier: Results) -> None:
    has_succeeded = files.attempt.outcome == "succeeded"
    try:
        await files.fetch({each.source for each in earlier.curves})
        pieces = reading.read_all_files(is_complete=has_succeeded)
        while await asyncio.to_thread(next, pieces, False):
            pass  # A leader that steps down stops between two pieces.
    finally:
        await finish_in_thread(files.remove_copies)


def _joined(work: Rereading, earlier: Results, reading: Reading, missing: list[str]) -> Results:
    """Return the results of both readings, with a note on each gap that remains."""
    is_lost = work.attempt.outcome == "lost"
    number = work.attempt.number
    fresh = reading.results
    mended = {left_out(each.shown, TOO_FAST) for each in reading.state.files.values()}
    if work.log is not None:
        mended.add(left_out("the log", TOO_FAST))
    elif LOG not in earlier.read_from:
        missing = ["its log", *missing]
    notes = set(fresh.notes)
    for access, text in earlier.notes:
        if text not in mended and not text.startswith(MAY_LACK):
            notes.add((access, text))
    if is_lost:
        notes.add((LOG, f"{MAY_LACK} attempt {number} was lost with its host"))
    elif missing:
        places = " and ".join(missing)
        notes.add((LOG, f"{MAY_LACK} hostd cannot read {places} again (attempt {number})"))
    curves = merged_curves(earlier.curves, fresh.curves, is_lost=is_lost)
    if len(curves) > SERIES_MAX:
        notes.add((LOG, "it has more metrics than hostd keeps"))
    read_from = sorted({*earlier.read_from, *work.sources()})
    unread = list(dict.fromkeys([*earlier.unread, *fresh.unread]))
    return Results(curves[:SERIES_MAX], sorted(notes), read_from, unread)
