"""Reads the logs of attempts: of a job, one of its tasks or ranks, a sandbox, or a shell.

A container's lines have rising times, so its id and a time name a line on every host.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from hostd.agent.saved_logs import read_saved
from hostd.allocations.log_copies import LogCopies
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.jobs.job_views import resolve_job
from hostd.control.work.sandboxes import row_of
from hostd.errors import Error, NotFoundError
from hostd.fs import CAS, Fetcher
from hostd.jobs.controller import JobController
from hostd.model import LogLine
from hostd.runtime.logs.logread import Cursor, Lines
from hostd.runtime.logs.logstore import LogStore
from hostd.store import Store
from hostd.store.work.job_logs import EndedLog

LOST_LINES = "this attempt was lost with its host, so its last lines may be missing"
LOOK_S_MIN, LOOK_S_MAX = 0.02, 1.0
"""Between looks at whether silent work has ended: a tenth of its silence, within these. The leader
hears of a job's end at once, so these looks are for sandboxes and shells, and for other hosts."""
PAGE_LINES = 100
"""A follower that got fewer at once lets more gather."""
ATTEMPTS_MAX = 100_000
SAVED_WITHIN_US = 60 * 1_000_000
"""An attempt that has ended longer ago, and has no saved log, will get none."""
UNPACKED_BYTES_MAX = 2**30
"""Of saved logs, for one request; a search through a large array may need more."""
GAPS_MAX = 10


class WorkLog(NamedTuple):
    """Whose lines are wanted."""

    work_id: str
    """The id of the job, or that of a single attempt."""
    title: str
    is_array: bool = False
    nodes: int = 0
    position: int | None = None
    container_id: str = ""
    rank: int | None = None

    @property
    def is_in_turn(self) -> bool:
        """Whether its containers ran one after the other."""
        is_one_task = self.position is not None or not self.is_array
        return is_one_task and (self.rank is not None or self.nodes <= 1)

    def of_rank(self, rank: int) -> WorkLog:
        """The part of one rank; NotFoundError."""
        if rank >= (count := self.nodes or 1):
            has = f"its ranks are 0 to {count - 1}" if count > 1 else "it has one container"
            raise NotFoundError(f"{self.title} has no rank {rank}: {has}")
        return self._replace(rank=rank)


@dataclass(frozen=True)
class AttemptLogs:
    """Reads the logs of attempts: from this host, or from the copies that were saved."""

    config: Config
    store: Store
    clock: Clock
    logs: LogStore
    cas: CAS
    fetcher: Fetcher
    job_log_copies: LogCopies
    job_controller: JobController

    async def find_log(self, ref: str) -> WorkLog | None:
        """What an id or its beginning names; None: no work that has attempts of its own.

        Raises:
            ConflictError: it begins the ids of several jobs.
            NotFoundError: the array has no such task, or there is no such sandbox.
        """
        jobs = self.store.jobs
        if ref.startswith("sb-"):  # Its lines are private, so no other reader may look for them.
            ref = (await row_of(self.store, ref)).id
            return WorkLog(ref, f"sandbox {ref}", container_id=ref)
        if not ref.startswith(("fc-", "ap-", "ct-")):
            return None
        attempt = await jobs.attempt(ref) if ref.startswith("ct-") else None
        if ref.startswith("ct-") and attempt is None:
            return None
        if attempt is not None and attempt.kind != "job":
            return WorkLog(ref, f"{attempt.kind} {ref}", container_id=ref)
        try:
            job, index = await jobs.find(attempt.job_id if attempt else "fc" + ref[2:])
        except NotFoundError:
            return None
        if index is not None:
            await resolve_job(self.store, f"{job.id}_{index}")  # It refuses a task that is none.
        if job.terms.function_id:
            return None
        shape = bool(job.terms.array), job.terms.nodes
        return WorkLog(job.id, f"job {job.name}", *shape, index, ref if attempt else "")

    async def read(
        self,
        log: WorkLog,
        wanted: Lines,
        *,
        follow: bool,
        elsewhere: Sequence[Sequence[LogLine]],
        with_saved: bool = True,
    ) -> AsyncGenerator[list[LogLine], None]:
        """The last lines of all hosts; with ``follow`` then new ones, until the work has ended.

        Args:
            elsewhere: what other hosts answered to the same question.
            with_saved: False when another host asks for this one's part.
        """
        if with_saved and not follow and await self._has_ended(log):
            # A guest's last lines may still be on their way.
            await self.job_log_copies.catch_up(log.work_id)
        names = await self._containers(log)
        told = {each.container_id for each in await self._lost(log)} if follow else set()
        cursors = {name: self.logs.cursor_at_end(name) for name in names}
        own = await self.logs.last_of(names, wanted)
        history = await asyncio.to_thread(_merged, log, wanted.count, [*elsewhere, own])
        if with_saved:
            history = await self._with_saved(log, wanted, history)
        yield history
        if not follow:
            return
        for line in history:
            cursor = cursors.get(line.container_id, Cursor())
            cursors[line.container_id] = cursor._replace(at_us=max(cursor.at_us, line.at_us))
        text, heard_s, is_over = wanted.text.lower(), time.monotonic(), False
        while True:
            names = await self._containers(log)
            fresh = [n for n in names if self.logs.has_more(n, cursors.get(n, Cursor()))]
            if is_over or (log.is_in_turn and not cursors.keys() >= set(fresh)):
                lost = [e for e in await self._lost(log) if e.container_id not in {*told, *fresh}]
                told.update(each.container_id for each in lost)
                yield [_note(log, each, LOST_LINES) for each in lost]
            lines: list[LogLine] = []
            for name in fresh[:1] if log.is_in_turn else fresh:
                lines, cursors[name] = await self.logs.read_on(name, cursors.get(name, Cursor()))
                yield [e for e in lines if e.at_us >= wanted.since_us and text in e.text.lower()]
                heard_s = time.monotonic()
            if fresh:
                is_behind = any(self.logs.has_more(n, cursors.get(n, Cursor())) for n in fresh)
                await asyncio.sleep(0 if is_behind and len(lines) > PAGE_LINES else LOOK_S_MIN)
                continue
            if is_over:
                return
            with self.job_controller.watch([log.work_id]) as news:
                is_over = await self._has_ended(log)
                if is_over:
                    await self.job_log_copies.catch_up(log.work_id)
                else:
                    pause_s = min(max((time.monotonic() - heard_s) / 10, LOOK_S_MIN), LOOK_S_MAX)
                    await self.logs.wait_line(log.work_id, news, timeout_s=pause_s)

    async def _ended(self, log: WorkLog) -> list[EndedLog]:
        return await self.store.job_logs.of_job(
            log.work_id, position=log.position, rank=log.rank, container_id=log.container_id
        )

    async def _lost(self, log: WorkLog) -> list[EndedLog]:
        """Return the attempts whose last lines went down with their hosts."""
        return [each for each in await self._ended(log) if each.is_lost]

    async def _with_saved(self, log: WorkLog, wanted: Lines, lines: list[LogLine]) -> list[LogLine]:
        """Add what only the saved logs have, and say where lines are gone."""
        ended = await self._ended(log)
        unpacked_bytes, gaps, merged_count = 0, list[LogLine](), len(lines)
        has_lines = {line.container_id for line in lines}
        for each in ended:
            if len(lines) > merged_count + wanted.count:
                lines = await asyncio.to_thread(_merged, log, wanted.count, [lines])
                merged_count = len(lines)
            is_full = merged_count >= wanted.count
            if each.ended_at_us < wanted.since_us or (
                is_full and (not lines or each.ended_at_us < lines[0].at_us)
            ):
                break
            gap = self._gap_of(each, is_elsewhere=each.container_id in has_lines)
            if each.saved and (each.saved.size_bytes > self.logs.size_of(each.container_id)):
                if unpacked_bytes > UNPACKED_BYTES_MAX:
                    gaps.append(_note(log, each, "earlier attempts were not read: name one task"))
                    break
                unpacked_bytes += each.saved.size_bytes
                try:
                    lines += await self._read_saved(each, wanted)
                except (Error, OSError) as error:
                    gap = f"the saved log of this attempt cannot be read: {error}"
            if gap and each.ended_at_us <= (wanted.until_us or each.ended_at_us):
                gaps.append(_note(log, each, gap))
        return await asyncio.to_thread(_merged, log, wanted.count, [lines, gaps[:GAPS_MAX]])

    async def _read_saved(self, ended: EndedLog, wanted: Lines) -> list[LogLine]:
        assert ended.saved is not None, ended.container_id
        if ended.saved.blob is not None:
            await self.fetcher.fetch(ended.saved.blob)
        scratch = self.config.data_dir / "logs"
        return await asyncio.to_thread(read_saved, ended.saved, wanted, self.cas, scratch)

    def _gap_of(self, ended: EndedLog, *, is_elsewhere: bool) -> str:
        """Return why lines of an attempt may be missing; empty if its log is whole."""
        if ended.is_lost:
            return LOST_LINES
        is_late = self.clock.wall_us() - ended.ended_at_us > SAVED_WITHIN_US
        is_here = self.logs.size_of(ended.container_id) > 0
        if ended.saved is None and is_late and not (is_here or is_elsewhere):
            return (
                "no lines of this attempt are kept: it printed none, or its host has dropped them"
            )
        return ""

    async def _containers(self, log: WorkLog) -> list[str]:
        """Those that may have lines on this host, oldest first."""
        if log.container_id:
            return [log.container_id]
        if log.position is None and log.is_array and log.rank is None:
            return sorted(self.logs.containers_of(log.work_id))
        attempts = await self.store.jobs.attempts(log.work_id, log.position, limit=ATTEMPTS_MAX)
        return [each.container_id for each in attempts if log.rank in (None, each.rank)]

    async def _has_ended(self, log: WorkLog) -> bool:
        jobs = self.store.jobs
        if log.container_id:
            attempt = await jobs.attempt(log.container_id)
            return attempt is None or attempt.ended_at_us > 0
        task = await jobs.task(log.work_id, log.position) if log.position is not None else None
        if task is not None and task.status.state in ("succeeded", "failed", "cancelled"):
            return True
        job = await jobs.get(log.work_id)
        return job is None or job.status.ended_at_us > 0


def _note(log: WorkLog, ended: EndedLog, text: str) -> LogLine:
    return LogLine(
        at_us=ended.ended_at_us + 1,
        container_id=ended.container_id,
        stream="system",
        text=text,
        call_id=log.work_id,
    )


def _merged(log: WorkLog, count: int, parts: Iterable[Iterable[LogLine]]) -> list[LogLine]:
    """A task's attempts follow each other, whatever the clocks of their hosts say."""
    lines = {(line.container_id, line.at_us): line for part in parts for line in part}
    found = [lines[key] for key in sorted(lines)]
    if not log.is_in_turn:
        found.sort(key=lambda line: line.at_us)
    return found[max(len(found) - count, 0) :]
