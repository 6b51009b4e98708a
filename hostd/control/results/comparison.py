"""Gathers the runs of jobs with their arguments, metrics and costs: ``hostctl job compare``."""

from __future__ import annotations

import asyncio
import contextlib
import csv
import io
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from hostd.clock import Clock
from hostd.control.jobs.job_views import Found, task_state
from hostd.control.results.arguments import arguments_of, differing
from hostd.control.results.metrics import AttemptCurve, by_name, metric_of, nan_warnings
from hostd.control.results.rereading import Rereader
from hostd.control.usage.accounting import as_text_cell
from hostd.errors import Error
from hostd.fs import FileSystem, ImageStore
from hostd.ids import ImageId, is_guest
from hostd.jobs.hidden_crashes import crash_warning
from hostd.jobs.job import Job
from hostd.jobs.results import stored
from hostd.jobs.results.collector import SERVICE, HostResults, ResultsOf
from hostd.jobs.results.names import goal_of, importance
from hostd.jobs.results.stored import Results
from hostd.jobs.revisions import form_at
from hostd.jobs.sweeps import program_of_task, values_of
from hostd.model import VolumeMount
from hostd.model.job_results import ComparedRun, MetricInfo, RunComparison
from hostd.model.jobs import JobState
from hostd.peer import Cluster
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow, JobRow

RUNS_MAX: Final = 1_000
DRAWN_RUNS_MAX: Final = 100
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
MayRead = Callable[[JobRow, str], Awaitable[bool]]
"""Says whether the caller may see the curves of a job that have this ``StoredCurve.access``."""


@dataclass
class _Run:
    row: JobRow
    """The job as this run's last attempt had it."""
    position: int
    state: JobState
    attempts: list[JobAttemptRow]
    curves: dict[str, list[AttemptCurve]] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    dollars: float | None = None
    is_being_read: bool = False


@dataclass
class _Request:
    may_read: MayRead
    until_s: float
    reread_until_s: float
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
    _cache: dict[ImageId, Results] = field(default_factory=dict)

    async def of(
        self, jobs: Sequence[Found], may_read: MayRead, *, texts: Sequence[str], curves: int
    ) -> RunComparison:
        """Return the table of some jobs or tasks.

        Args:
            texts: only the metrics whose names contain one of these, if any are given.
            curves: so many of the first metrics come with their points.
        """
        now_s = asyncio.get_running_loop().time()
        request = _Request(may_read, now_s + LOAD_TIMEOUT_S, now_s + REREAD_WAIT_S)
        runs: dict[str, _Run] = {}
        left_out = 0
        for found in jobs:
            own, count = await self._runs(found, RUNS_MAX - len(runs))
            runs |= {each.row.task_id(each.position): each for each in own}
            left_out += count - len(own)
        await asyncio.gather(*(self._fill(request, run) for run in runs.values()))
        if left_out:
            request.notes.add(f"{left_out:,} runs after the first {RUNS_MAX:,} are left out")
        if curves and len(runs) > DRAWN_RUNS_MAX:
            request.notes.add(f"only the first {DRAWN_RUNS_MAX} runs come with their curves")
        return await asyncio.to_thread(
            self._table, list(runs.values()), left_out, sorted(request.notes), texts, curves
        )

    async def _runs(self, found: Found, most: int) -> tuple[list[_Run], int]:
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
            runs.append(_Run(form, position, state, own))
            if state == "succeeded" and (crash := crash_warning(job.task(position).reason)):
                runs[-1].warnings.append(crash)
        return runs, len(positions)

    async def _fill(self, request: _Request, run: _Run) -> None:
        async with request.turns:
            for attempt in run.attempts:
                if is_guest(attempt.host_id):
                    await self._add_price(run, attempt)
                if attempt.number > run.attempts[-1].number - READ_ATTEMPTS_MAX:
                    await self._add_results(request, run, attempt)
                else:
                    request.notes.add(f"only a run's last {READ_ATTEMPTS_MAX} attempts are read")
        if run.attempts and not run.curves and (note := _unread_places(run.row)):
            request.notes.add(note)

    async def _add_price(self, run: _Run, attempt: JobAttemptRow) -> None:
        if (launch := await self.store.cloud.launch_of_host(attempt.host_id)) is not None:
            offer = launch.request.offer
            part = max(run.row.terms.cores / offer.cpu, len(attempt.gpus) / (offer.gpus or 1))
            run.dollars = (run.dollars or 0) + min(part, 1) * offer.price * self._hours(attempt)

    async def _add_results(self, request: _Request, run: _Run, attempt: JobAttemptRow) -> None:
        try:
            results = await self._present(request, attempt) or await self._saved(request, attempt)
            results = await self._finished(request, run, attempt, results)
        except (Error, OSError) as error:
            why = str(error) or "their hosts do not answer"
            run.warnings.append(f"the results of attempt {attempt.number} cannot be read: {why}")
            return
        needed = {each.access for each in results.curves} | {each for each, _ in results.notes}
        allowed = {each for each in needed if await request.may_read(run.row, each)}
        if allowed != needed:
            request.notes.add("metrics from files that you may not read are left out")
        run.warnings += [text for access, text in results.notes if access in allowed]
        for name, curves in by_name([e for e in results.curves if e.access in allowed]).items():
            known = run.curves.setdefault(name, [])
            # In a gang, the lowest rank that reports a metric speaks for all.
            if not known or known[-1].attempt != attempt.number:
                known += [AttemptCurve(attempt.number, each) for each in curves]

    async def _finished(
        self, request: _Request, run: _Run, attempt: JobAttemptRow, results: Results
    ) -> Results:
        """Have unfinished results read to their end, and mark the run if that takes a while."""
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
        return results if results.curves or results.notes else None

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

    def _hours(self, attempt: JobAttemptRow) -> float:
        until_us = attempt.ended_at_us or self.clock.wall_us()
        return max(until_us - attempt.started_at_us, 0) / 3.6e9

    def _table(
        self, runs: list[_Run], left_out: int, notes: list[str], texts: Sequence[str], curves: int
    ) -> RunComparison:
        metrics = _metrics(runs, texts)
        drawn = [each.name for each in metrics if each.has_curve][:curves]
        arguments = _arguments(runs)
        names = differing(arguments)
        shown = {each.name for each in metrics}
        items = [
            self._item(
                run,
                {name: own[name] for name in names if name in own},
                shown,
                drawn if number < DRAWN_RUNS_MAX else [],
            )
            for number, (run, own) in enumerate(zip(runs, arguments, strict=True))
        ]
        return RunComparison(
            items=items, total=len(items) + left_out, arguments=names, metrics=metrics, notes=notes
        )

    def _item(
        self, run: _Run, arguments: dict[str, str], shown: set[str], drawn: Sequence[str]
    ) -> ComparedRun:
        row = run.row
        count = run.attempts[-1].number if run.attempts else 0
        names = sorted(run.curves, key=importance)
        diverged = [text for name in names for text in nan_warnings(name, run.curves[name], count)]
        return ComparedRun(
            id=row.task_id(run.position),
            name=f"{row.name}_{run.position}" if row.terms.array else row.name,
            state=run.state,
            is_finished=run.state == "succeeded",
            attempts=count,
            arguments=arguments,
            metrics={
                name: metric_of(
                    name,
                    run.curves[name],
                    is_resumable=row.terms.is_resumable,
                    with_points=name in drawn,
                )
                for name in names
                if name in shown
            },
            run_s=sum(self._hours(each) for each in run.attempts if not each.rank) * 3_600,
            gpu_hours=sum(self._hours(each) * len(each.gpus) for each in run.attempts),
            core_hours=sum(map(self._hours, run.attempts)) * row.terms.cores,
            dollars=run.dollars,
            warnings=list(dict.fromkeys(diverged[:1] + run.warnings)),
            is_being_read=run.is_being_read,
        )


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


def _metrics(runs: Sequence[_Run], texts: Sequence[str]) -> list[MetricInfo]:
    has_curve: dict[str, bool] = {}
    for run in runs:
        for name, curves in run.curves.items():
            points = sum(each.curve.count for each in curves if each.curve.axis)
            has_curve[name] = has_curve.get(name, False) or points > 1
    return [
        MetricInfo(name=name, goal=goal_of(name), has_curve=has_curve[name])
        for name in sorted(has_curve, key=importance)
        if not texts or any(text.lower() in name.lower() for text in texts)
    ]


def _arguments(runs: Sequence[_Run]) -> list[dict[str, str]]:
    """Runs with one command differ only in their values, wherever the command uses those."""
    has_one_command = len({run.row.program.command for run in runs}) == 1
    found = []
    for run in runs:
        program = run.row.program
        own = values_of(program, run.position)
        if not has_one_command:
            own |= arguments_of(program_of_task(program, run.position).command)
        found.append(own)
    return found


def as_csv(table: RunComparison) -> str:
    """Return the table as RFC 4180 has it. No name or argument can be taken for a formula."""
    text = io.StringIO()
    writer = csv.writer(text, quoting=csv.QUOTE_NONNUMERIC)
    titles = ["id", "run", "state", "finished", *table.arguments]
    for metric in table.metrics:
        titles.append(f"last {metric.name}")
        if metric.goal:
            titles.append(f"best {metric.name}")
    titles += ["run_s", "gpu_hours", "core_hours", "dollars", "warnings"]
    writer.writerow(map(as_text_cell, titles))
    for run in table.items:
        cells: list[object] = [run.id, run.name, run.state, "yes" if run.is_finished else "no"]
        cells += [run.arguments.get(name) for name in table.arguments]
        for metric in table.metrics:
            own = run.metrics.get(metric.name)
            cells.append(own and ("NaN" if own.last is None else own.last))
            if metric.goal:
                cells.append(own and own.best)
        costs = (run.run_s, run.gpu_hours, run.core_hours, run.dollars)
        cells += [each and round(each, 6) for each in costs]
        cells.append("; ".join(run.warnings))
        writer.writerow(as_text_cell(each) if isinstance(each, str) else each for each in cells)
    return text.getvalue()
