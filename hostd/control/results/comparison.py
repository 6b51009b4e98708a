"""Gathers the runs of jobs with their arguments, metrics and costs: ``hostctl job compare``."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from hostd.clock import Clock
from hostd.control.jobs.job_views import Found, task_state
from hostd.control.results.metrics import AttemptCurve, by_name, continued
from hostd.control.results.rereading import SAVED_DATA, Rereader
from hostd.control.results.run import Run, hours_of
from hostd.control.results.settings_files import SettingsFiles
from hostd.control.results.table import Query, table_of
from hostd.errors import Error
from hostd.fs import FileSystem, ImageStore
from hostd.ids import ImageId, is_guest
from hostd.jobs.hidden_crashes import crash_warning
from hostd.jobs.job import Job
from hostd.jobs.results import stored
from hostd.jobs.results.collector import SERVICE, HostResults, ResultsOf
from hostd.jobs.results.stored import LOG, Results
from hostd.jobs.revisions import form_at
from hostd.model import VolumeMount
from hostd.model.job_results import RunComparison
from hostd.peer import Cluster
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow, JobRow

RUNS_MAX: Final = 1_000
NAMESAKES_MAX: Final = 100
ATTEMPTS_MAX: Final = 100_000
READ_ATTEMPTS_MAX: Final = 20
"""The results of so many of a run's last attempts are read."""
AT_ONCE: Final = 16
ASK_TIMEOUT_S: Final = 3.0
LOAD_TIMEOUT_S: Final = 20.0
"""All stored results of one request have this time together."""
REREAD_WAIT_S: Final = 2.0
"""A request waits so long for attempts that are read again, and then marks their runs."""
BEING_READ: Final = "its numbers are not complete yet: hostd is reading its saved log and files"
CACHED_CURVES_MAX: Final = 5_000
CODE: Final = "code"
VARIABLES: Final = "variables"
MayRead = Callable[[JobRow, str], Awaitable[bool]]
"""It says whether the caller may see a job's ``CODE``, ``VARIABLES``, or curves of this access."""


@dataclass
class _Request:
    may_read: MayRead
    until_s: float
    reread_until_s: float | None
    """None: unfinished results are marked, and not read again."""
    turns: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(AT_ONCE))
    silent_hosts: set[str] = field(default_factory=set)
    notes: set[str] = field(default_factory=set)


@dataclass(frozen=True)
class Comparisons:
    """Compares runs. It is used on the leader."""

    store: Store
    clock: Clock
    cluster: Cluster
    images: ImageStore
    fs: FileSystem
    here: HostResults
    rereader: Rereader
    settings_files: SettingsFiles
    _cache: dict[ImageId, Results] = field(default_factory=dict)

    async def of(self, jobs: Sequence[Found], may_read: MayRead, query: Query) -> RunComparison:
        """Return the table of some jobs or tasks."""
        now_s = asyncio.get_running_loop().time()
        request = _Request(may_read, now_s + LOAD_TIMEOUT_S, now_s + REREAD_WAIT_S)
        namesakes = await self._namesakes(jobs, request.notes if query.with_namesakes else set())
        namesakes = [row for row in namesakes if await may_read(row, LOG)]
        if query.with_namesakes:
            jobs = [*jobs, *map(Found, namesakes)]
            namesakes = []
        runs: dict[str, Run] = {}
        left_out = 0
        for found in jobs:
            own, count = await self._runs(found, RUNS_MAX - len(runs))
            runs |= {each.id: each for each in own}
            left_out += count - len(own)
        await asyncio.gather(*(self._fill(request, run) for run in runs.values()))
        if left_out:
            request.notes.add(f"{left_out:,} runs after the first {RUNS_MAX:,} are left out")
        gathered = list(runs.values())
        await self._add_inputs(request, gathered)
        now_us = self.clock.wall_us()
        table = await asyncio.to_thread(table_of, gathered, query, request.notes, now_us)
        return replace(table, total=len(runs) + left_out, namesakes=[e.id for e in namesakes])

    async def as_saved(self, row: JobRow, may_read: MayRead) -> tuple[list[Run], int]:
        """Return a job's first runs with their stored curves, and how many runs it has."""
        request = _Request(may_read, asyncio.get_running_loop().time() + ASK_TIMEOUT_S, None)
        runs, count = await self._runs(Found(row), RUNS_MAX)
        await asyncio.gather(*(self._fill(request, run) for run in runs))
        return runs, count

    async def _namesakes(self, jobs: Sequence[Found], notes: set[str]) -> list[JobRow]:
        """Return the other jobs that have the name and the owner of a whole job, latest first."""
        found: dict[str, JobRow] = {}
        for name, owner in {(e.row.name, e.row.owner) for e in jobs if e.position is None}:
            ended, count = await self.store.job_search.ended(
                owner=owner, name=name, text="", state="", limit=NAMESAKES_MAX
            )
            latest = await self.store.jobs.named(name, owner, limit=NAMESAKES_MAX)
            found |= {e.id: e for e in (*ended, *latest) if not e.terms.schedule}
            if count > NAMESAKES_MAX:
                notes.add(f"only the last {NAMESAKES_MAX} ended jobs named {name} are joined")
        for each in jobs:
            found.pop(each.row.id, None)
        return sorted(found.values(), key=lambda row: -row.number)

    async def _add_inputs(self, request: _Request, runs: Sequence[Run]) -> None:
        for run in runs:
            run.shows_variables = await request.may_read(run.row, VARIABLES)
        readable = [run for run in runs if await request.may_read(run.row, CODE)]
        try:
            async with asyncio.timeout_at(request.until_s):
                await self.settings_files.fill(readable, request.notes)
        except (Error, OSError) as error:
            why = str(error) or "their hosts do not answer"
            request.notes.add(f"the configuration files are not compared: {why}")

    async def _runs(self, found: Found, most: int) -> tuple[list[Run], int]:
        """Return the first runs of a job or task, and how many it has."""
        row = found.row
        job = Job(row, await self.store.jobs.tasks([row.id]))
        revisions = await self.store.job_actions.revisions(row.id)
        attempts: dict[int, list[JobAttemptRow]] = {}
        for each in await self.store.jobs.attempts(row.id, found.position, limit=ATTEMPTS_MAX):
            attempts.setdefault(each.position, []).append(each)
        positions = job.array.indexes if found.position is None else [found.position]
        runs = []
        for position in positions[:most]:
            own = attempts.get(position, [])
            form = form_at(row, revisions, own[-1]) if own else row.of_task(position)
            state = task_state(job, position) if row.terms.array else row.status.state
            runs.append(Run(form, position, state, own))
            if state == "succeeded" and (crash := crash_warning(job.task(position).reason)):
                runs[-1].warnings.append(crash)
                runs[-1].has_crashed = True
        return runs, len(positions)

    async def _fill(self, request: _Request, run: Run) -> None:
        async with request.turns:
            for attempt in run.attempts:
                if is_guest(attempt.host_id):
                    await self._add_price(run, attempt)
                if attempt.number > run.attempts[-1].number - READ_ATTEMPTS_MAX:
                    await self._add_results(request, run, attempt)
                else:
                    request.notes.add(f"only a run's last {READ_ATTEMPTS_MAX} attempts are read")
        of_other_ranks = [each for ranks in run.other_ranks.values() for each in ranks.values()]
        for curves in (*run.curves.values(), *of_other_ranks):
            curves[:] = continued(curves, is_resumable=run.row.terms.is_resumable)
        if run.attempts and not run.curves and (note := _unread_places(run.row)):
            request.notes.add(note)

    async def _add_price(self, run: Run, attempt: JobAttemptRow) -> None:
        if (launch := await self.store.cloud.launch_of_host(attempt.host_id)) is not None:
            offer = launch.request.offer
            part = max(run.row.terms.cores / offer.cpu, len(attempt.gpus) / (offer.gpus or 1))
            hours = hours_of(attempt, self.clock.wall_us())
            run.dollars = (run.dollars or 0) + min(part, 1) * offer.price * hours

    async def _add_results(self, request: _Request, run: Run, attempt: JobAttemptRow) -> None:
        try:
            results = await self._present(request, attempt) or await self._saved(request, attempt)
            results = await self._finished(request, run, attempt, results)
        except (Error, OSError) as error:
            why = str(error) or "their hosts do not answer"
            run.warnings.append(f"the results of attempt {attempt.number} cannot be read: {why}")
            run.is_incomplete = True
            return
        needed = {each.access for each in results.curves} | {each for each, _ in results.notes}
        allowed = {each for each in needed if await request.may_read(run.row, each)}
        if allowed != needed:
            request.notes.add("metrics from files that you may not read are left out")
        run.warnings += [text for access, text in results.notes if access in allowed]
        for access, line in results.unread:
            if await request.may_read(run.row, access):
                run.unread.append(line)
        rank = attempt.rank if run.row.terms.nodes > 1 else None
        earlier = (e for e in run.attempts if e.number < attempt.number and not e.rank)
        earlier_s = sum(hours_of(each, attempt.started_at_us) for each in earlier) * 3_600
        origin_s = attempt.started_at_us / 1e6 - earlier_s
        for name, curves in by_name([e for e in results.curves if e.access in allowed]).items():
            known = run.curves.setdefault(name, [])
            # In a gang, the lowest rank that reports a metric gives its values and the score.
            if known and known[-1].attempt == attempt.number:
                known = run.other_ranks.setdefault(name, {}).setdefault(attempt.rank, [])
            known += [AttemptCurve(attempt.number, each, rank, origin_s) for each in curves]

    async def _finished(
        self, request: _Request, run: Run, attempt: JobAttemptRow, results: Results
    ) -> Results:
        """Have unfinished results read to their end, and mark the run if that takes a while."""
        if request.reread_until_s is None:
            if attempt.began_at_us and not (results.is_whole or SAVED_DATA in results.read_from):
                run.is_incomplete = True
            return results
        work = await self.rereader.request(run.row, attempt, results)
        if work is None:
            return results
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(request.reread_until_s):
                await work.ended.wait()
        if work.ended.is_set() and not work.problem:
            return await self._saved(request, attempt)
        run.is_being_read = True
        run.warnings.append(BEING_READ)
        if work.problem and await request.may_read(run.row, stored.HOME):
            run.warnings.append(f"the last reading has failed, and is repeated: {work.problem}")
        return results

    async def _present(self, request: _Request, attempt: JobAttemptRow) -> Results | None:
        """Return what the host of a running attempt has read, if it has anything."""
        host_id = attempt.host_id
        if attempt.ended_at_us or host_id in request.silent_hosts:
            return None
        wanted = ResultsOf(attempt.container_id)
        peers = self.cluster.peers
        try:
            if peers is None or host_id == self.cluster.host_id:
                results = await self.here.answer(host_id, wanted)
            else:
                results = await peers.request(
                    host_id, SERVICE, wanted, Results, timeout_s=ASK_TIMEOUT_S
                )
        except Error:
            request.silent_hosts.add(host_id)
            request.notes.add("a host does not answer, so its runs are shown as last saved")
            return None
        return None if results.is_empty else results

    async def _saved(self, request: _Request, attempt: JobAttemptRow) -> Results:
        image = await self.store.attempt_results.of(attempt.container_id)
        if image is None:
            return Results()
        cache = self._cache
        if (results := cache.get(image)) is None:
            async with asyncio.timeout_at(request.until_s):
                results = cache[image] = await stored.load(self.fs, self.images, image)
            while sum(len(each.curves) + 1 for each in cache.values()) > CACHED_CURVES_MAX:
                del cache[next(iter(cache))]
        return results


def _unread_places(row: JobRow) -> str:
    """Return a sentence on where a job may have written metrics that hostd does not read."""
    slurm = row.program.slurm
    if slurm is not None and slurm.user is not None:
        if not slurm.wishes.is_batch:
            return "srun and salloc print to your terminal, from which hostd gets no curves"
        return (
            "a job of sbatch gets curves only from its --output and --error, because other files"
            " in a host's directories may be another job's"
        )
    mounts = (each for each in row.program.mounts if not isinstance(each, VolumeMount))
    if all(each.read_only for each in mounts):
        return ""
    return (
        "files in host directories and buckets give no curves, because they may be another job's;"
        " print the metrics, or write them to $HOSTD_OUTPUT"
    )
