"""Reads the logs of attempts: of a job, one of its tasks or ranks, a sandbox, or a shell.

A container's lines have rising times, so its id and a time name a line on every host. Any host of
the lab can read a log. It asks the attempt's own host, and if that has no answer it takes the saved
log, or asks all hosts for their copies.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import AsyncGenerator, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgspec

from hostd.agent.logs.access import Answer, LogAccess, Question
from hostd.agent.saved_logs import SavedLogReader
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.jobs.job_views import resolve_job
from hostd.control.work.sandboxes import row_of
from hostd.errors import Error, NotFoundError
from hostd.fs import CAS, Fetcher
from hostd.ids import HostId
from hostd.jobs.controller import JobController
from hostd.model import LogLine
from hostd.runtime.logs.logread import Lines
from hostd.runtime.logs.long_tails import first_page, is_full, tail_pages, within_bytes
from hostd.store import Store
from hostd.store.work.job_logs import LogPlace

LOST_LINES = "this attempt was lost with its host, so its last lines may be missing"
NO_ANSWER = "the host of this attempt does not answer, so its last lines may be missing"
LOOK_S_MIN, LOOK_S_MAX = 0.02, 1.0
"""Between looks at whether silent work has ended: a tenth of its silence, within these. The leader
hears of a job's end at once, so these looks are for sandboxes and shells, and for other hosts."""
SEVERAL_HOSTS_LOOK_S = 0.2
"""A follower that asks several hosts in each look does so at most this often."""
PAGE_CHARS = 100_000
"""A follower that got less at once, with 100 counted for each line, lets more gather."""
ALL_LINES = 2**31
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


class _Gathered(NamedTuple):
    """The answers of all hosts that were asked."""

    answer: Answer
    silent: set[HostId]
    """These hosts of the attempts have not answered."""
    requests: int


@dataclass(slots=True)
class _Followed:
    """How far a follower has come."""

    after_us: dict[str, int]
    """This holds the time of the last line read for each attempt whose log is not finished."""
    seen: set[str]
    serial: int


@dataclass(frozen=True)
class AttemptLogs:
    """Reads the logs of attempts: from their hosts, from copies, or from what was saved."""

    config: Config
    store: Store
    clock: Clock
    access: LogAccess
    cas: CAS
    fetcher: Fetcher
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
        nodes = max(job.terms.of_task(each).nodes for each in (None, *job.terms.of_tasks))
        shape = bool(job.terms.array), nodes
        return WorkLog(job.id, f"job {job.name}", *shape, index, ref if attempt else "")

    async def read(
        self,
        log: WorkLog,
        wanted: Lines,
        *,
        follow: bool,
    ) -> AsyncGenerator[list[LogLine]]:
        """The last lines of all hosts; with ``follow`` then new ones, until the work has ended."""
        places = await self._places(log)
        running = frozenset(e.container_id for e in places if follow and not e.ended_at_us)
        names = {each.container_id: 0 for each in places}

        async def page_of(question: Question) -> tuple[list[LogLine], _Gathered]:
            assert question.last is not None, question
            asked, found = question.last, await self._gather(places, question)
            lines = await asyncio.to_thread(_last, log, asked, [found.answer.lines])
            lines = await self._with_saved(log, places, asked, lines, found.answer.sizes, saved)
            return lines, found

        async def earlier(asked: Lines) -> list[LogLine]:
            lines, found = await page_of(Question(names, asked))
            silent.update(found.silent)
            return lines

        with contextlib.closing(self._saved_reader()) as saved:
            newest, (answer, silent, _) = await page_of(
                Question(names, first_page(wanted), running)
            )
            pages = tail_pages(wanted, newest, earlier, self._scratch)
            async with contextlib.aclosing(pages):
                async for page in pages:
                    yield page
        if not follow:
            if silent and wanted.until_us is None:
                yield self._notes_on_silent(log, places, silent)
            return
        after_us = {name: answer.ends_us.get(name, 0) for name in running}
        for line in newest:
            if line.container_id in after_us:
                after_us[line.container_id] = max(after_us[line.container_id], line.at_us)
        serial = max((each.serial for each in places), default=0)
        followed, text = _Followed(after_us, set(names), serial), wanted.text.lower()
        async with contextlib.aclosing(self._follow(log, followed)) as pages:
            async for lines in pages:
                yield [e for e in lines if e.at_us >= wanted.since_us and text in e.text.lower()]

    def _scratch(self) -> Path:
        return self.config.data_dir / "logs"

    def _saved_reader(self) -> SavedLogReader:
        return SavedLogReader(self.cas, self.fetcher, self._scratch)

    async def _follow(self, log: WorkLog, at: _Followed) -> AsyncGenerator[list[LogLine]]:
        heard_s = time.monotonic()
        with self.job_controller.watch([log.work_id]) as news:
            while True:
                news.clear()
                # The state is read before the logs, so an ended attempt's log is complete.
                is_over = await self._has_ended(log)
                places = await self._unfinished(log, at, is_over=is_over)
                if is_over and not places:
                    return
                ended = [each for each in places if each.ended_at_us or is_over]
                may_wait = not ended and len({each.host_id for each in places}) == 1
                question = Question(at.after_us, wait_s=LOOK_S_MAX if may_wait else 0)
                answer, _, requests = await self._gather(places, question)
                lines = _take_new(log, at, answer.lines)
                yield lines
                unfinished = {line.container_id for line in lines}
                for each in () if lines and answer.is_partial else ended:
                    if each.container_id not in unfinished:
                        yield await self._finish(log, each, at, answer.sizes)
                if lines or answer.has_waited:
                    heard_s = time.monotonic()
                if ended or sum(len(line.text) + 100 for line in lines) > PAGE_CHARS:
                    continue
                least_s = SEVERAL_HOSTS_LOOK_S if requests > 1 else LOOK_S_MIN
                pause_s = min(max((time.monotonic() - heard_s) / 10, least_s), LOOK_S_MAX)
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(news.wait(), pause_s)

    async def _unfinished(self, log: WorkLog, at: _Followed, *, is_over: bool) -> list[LogPlace]:
        """Take up new attempts, and return those whose logs are to be read next."""
        # The last look takes all rows, because a restored state may number them anew.
        is_last = is_over and not at.after_us
        places = await self._places(log, 0 if is_last else at.serial, list(at.after_us))
        at.after_us = {
            each.container_id: at.after_us.get(each.container_id, 0)
            for each in places
            if each.container_id in at.after_us or each.container_id not in at.seen
        }
        at.seen.update(at.after_us)
        at.serial = max([at.serial, *(each.serial for each in places)])
        places = [each for each in places if each.container_id in at.after_us]
        return places[:1] if log.is_in_turn else places

    async def _finish(
        self, log: WorkLog, place: LogPlace, at: _Followed, sizes: dict[str, int]
    ) -> list[LogLine]:
        """Return what only the saved log has of an ended attempt, and any note on lost lines."""
        wanted = Lines(count=ALL_LINES, since_us=at.after_us.pop(place.container_id) + 1)
        if not _has_ended_log(place):
            return []
        with contextlib.closing(self._saved_reader()) as saved:
            lines, gap = await self._rest_of(place, wanted, sizes.get(place.container_id, 0), saved)
        lines = await asyncio.to_thread(_merged, log, ALL_LINES, [lines]) if lines else []
        if gap:
            lines.append(_note(log, place, gap, max(place.ended_at_us + 1, wanted.since_us)))
        return lines

    async def _places(
        self, log: WorkLog, after_serial: int = 0, also: Sequence[str] = ()
    ) -> list[LogPlace]:
        places = await self.store.job_logs.places(
            log.work_id,
            position=log.position,
            rank=log.rank,
            container_id=log.container_id,
            after_serial=after_serial,
            also=also,
        )
        if not places and log.container_id == log.work_id:  # The state has no such attempt.
            return [LogPlace(log.container_id, HostId(""))]
        return places

    async def _gather(self, places: Sequence[LogPlace], question: Question) -> _Gathered:
        """Ask the attempts' own hosts, and then all hosts for the logs that those have lacked."""
        answer, by_host = Answer(), dict[HostId, list[str]]()
        for each in places:
            by_host.setdefault(each.host_id, []).append(each.container_id)
        silent = await self._ask(by_host, question, answer)

        def needs_copies(place: LogPlace) -> bool:
            if place.is_lost:  # After a power cut, a copy is longer than the log on its own host.
                return True
            if place.saved is not None or place.container_id in answer.sizes:
                return False
            return place.host_id in silent or place.ended_at_us > 0

        names = [each.container_id for each in places if needs_copies(each)]
        others = dict.fromkeys(self.access.lab(), names) if names else {}
        await self._ask(others, msgspec.structs.replace(question, wait_s=0), answer)
        return _Gathered(answer, silent, len(by_host) + len(others))

    async def _ask(
        self, names_by_host: dict[HostId, list[str]], question: Question, total: Answer
    ) -> set[HostId]:
        """Add the hosts' answers to ``total``, and return the hosts that have given none."""
        silent = set[HostId]()

        async def ask(host_id: HostId, names: list[str]) -> None:
            after_us = {name: question.after_us[name] for name in names}
            followed = question.followed.intersection(names)
            asked = msgspec.structs.replace(question, after_us=after_us, followed=followed)
            if (answer := await self.access.ask(host_id, asked)) is None:
                silent.add(host_id)
            else:
                total.add(answer, asked)

        await asyncio.gather(*(ask(*each) for each in names_by_host.items()))
        return silent

    def _notes_on_silent(
        self, log: WorkLog, places: Sequence[LogPlace], silent: set[HostId]
    ) -> list[LogLine]:
        running = [e for e in places if e.host_id in silent and e.began_at_us and not e.ended_at_us]
        return [_note(log, each, NO_ANSWER, self.clock.wall_us()) for each in running[:GAPS_MAX]]

    async def _with_saved(
        self,
        log: WorkLog,
        places: Sequence[LogPlace],
        wanted: Lines,
        lines: list[LogLine],
        sizes: dict[str, int],
        saved: SavedLogReader,
    ) -> list[LogLine]:
        """Add what only the saved logs have, and say where lines are gone."""
        gaps, added = list[LogLine](), list[LogLine]()
        ended = sorted(filter(_has_ended_log, places), key=lambda each: -each.ended_at_us)
        if not ended:
            return lines
        has_enough = is_full(lines, wanted)
        for each in ended:
            if each.ended_at_us < wanted.since_us or (
                has_enough and (not lines or each.ended_at_us < lines[0].at_us)
            ):
                break
            size = sizes.get(each.container_id, 0)
            is_new = each.saved and each.saved.size_bytes > size and not saved.has_read(each.saved)
            if is_new and saved.unpacked_bytes > UNPACKED_BYTES_MAX:
                gaps.append(_note(log, each, "earlier attempts were not read: name one task"))
                break
            rest, gap = await self._rest_of(each, wanted, size, saved)
            added += rest
            if gap:
                gaps.append(_note(log, each, gap))
            if rest and is_full(added, wanted):
                lines, added = await asyncio.to_thread(_last, log, wanted, [lines, added]), []
                has_enough = True
        gaps = [each for each in gaps if each.at_us <= (wanted.until_us or each.at_us)]
        return await asyncio.to_thread(_last, log, wanted, [lines, added, gaps[:GAPS_MAX]])

    async def _rest_of(
        self, ended: LogPlace, wanted: Lines, size: int, saved: SavedLogReader
    ) -> tuple[list[LogLine], str]:
        """Return the saved lines if hosts had only ``size`` bytes, and why lines may be missing."""
        gap, name = self._gap_of(ended, is_found=size > 0), ended.container_id
        if ended.saved is None or ended.saved.size_bytes <= size:
            return [], gap
        try:
            lines = await saved.read(ended.saved, wanted)
        except (Error, OSError) as error:
            copies, hosts = Answer(), {each: [name] for each in self.access.lab()}
            await self._ask(hosts, Question({name: 0}, wanted), copies)
            if copies.sizes.get(name, 0) < ended.saved.size_bytes:
                gap = f"the saved log of this attempt cannot be read: {error}"
            lines = copies.lines
        # A guest has supplied the bytes of its logs, and must not speak for another container.
        return [line for line in lines if line.container_id == name], gap

    def _gap_of(self, ended: LogPlace, *, is_found: bool) -> str:
        """Return why lines of an attempt may be missing; empty if its log is whole."""
        if ended.is_lost:
            return LOST_LINES
        is_late = self.clock.wall_us() - ended.ended_at_us > SAVED_WITHIN_US
        if ended.saved is None and is_late and not is_found:
            return (
                "no lines of this attempt are kept: it printed none, or its host has dropped them"
            )
        return ""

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


def _has_ended_log(place: LogPlace) -> bool:
    """Return whether an attempt has ended, and has run or has printed something."""
    return bool(
        place.ended_at_us and (place.began_at_us or (place.saved and place.saved.size_bytes))
    )


def _take_new(log: WorkLog, at: _Followed, found: Iterable[LogLine]) -> list[LogLine]:
    """Return the lines that the follower has not had yet, and move it behind them."""
    lines = _merged(log, ALL_LINES, [(e for e in found if e.at_us > at.after_us[e.container_id])])
    at.after_us.update((line.container_id, line.at_us) for line in lines)
    return lines


def _note(log: WorkLog, place: LogPlace, text: str, at_us: int = 0) -> LogLine:
    return LogLine(
        at_us=at_us or place.ended_at_us + 1,
        container_id=place.container_id,
        stream="system",
        text=text,
        call_id=log.work_id,
    )


def _last(log: WorkLog, wanted: Lines, parts: Iterable[Iterable[LogLine]]) -> list[LogLine]:
    """Return the wanted lines among the answers of several hosts."""
    until_us = wanted.until_us or math.inf
    in_time = ((line for line in part if line.at_us <= until_us) for part in parts)
    return within_bytes(_merged(log, wanted.count, in_time), wanted)


def _merged(log: WorkLog, count: int, parts: Iterable[Iterable[LogLine]]) -> list[LogLine]:
    """A task's attempts follow each other, whatever the clocks of their hosts say."""
    lines = {(line.container_id, line.at_us): line for part in parts for line in part}
    found = [lines[key] for key in sorted(lines)]
    if not log.is_in_turn:
        found.sort(key=lambda line: line.at_us)
    return found[max(len(found) - count, 0) :]
