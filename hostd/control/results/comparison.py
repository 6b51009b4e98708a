"""Gathers the runs of jobs with their arguments, metrics and costs: ``hostctl job compare``."""

from __future__ import annotations

import asyncio
import contextlib
import io
import os
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO, Final

from hostd.clock import Clock
from hostd.control.jobs.job_provenance import options_of
from hostd.control.jobs.job_views import Found, task_state
from hostd.control.results import computing
from hostd.control.results.files import ResultsFiles
from hostd.control.results.rereading import SAVED_DATA, Rereader
from hostd.control.results.run import Run, Source, hours_of
from hostd.control.results.settings_files import SettingsFiles
from hostd.control.results.table import Query
from hostd.errors import BlobCorruptError, Error
from hostd.fs import FileSystem, ImageStore
from hostd.fs.durable import storage_errors
from hostd.ids import is_guest
from hostd.jobs.hidden_crashes import crash_warning
from hostd.jobs.job import Job
from hostd.jobs.results import stored
from hostd.jobs.results.collector import SERVICE, HostResults, ResultsOf
from hostd.jobs.results.stored import LOG, Results
from hostd.jobs.results.summary import ResultsFile
from hostd.jobs.revisions import form_at
from hostd.model import VolumeMount
from hostd.model.job_results import JobScore
from hostd.model.jobs import JobProgram
from hostd.peer import Cluster
from hostd.pool.budget import INPUT_TASK_BYTES
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane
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
"""A table does without the results that are left, once none have arrived for so long."""
REREAD_WAIT_S: Final = 2.0
"""A request waits so long for attempts that are read again, and then marks their runs."""
BEING_READ: Final = "its numbers are not complete yet: hostd is reading its saved log and files"
TRIES: Final = 3
RESOURCES: Final = ("--gpus", "--nodes", "--cpu", "--memory")
WORK: Final = "comparing runs"
CODE: Final = "code"
VARIABLES: Final = "variables"
MayRead = Callable[[JobRow, str], Awaitable[bool]]
"""It says whether the caller may see a job's ``CODE``, ``VARIABLES``, or curves of this access."""


@dataclass
class _Request:
    may_read: MayRead
    files: ResultsFiles
    reread_until_s: float | None
    """None: unfinished results are marked, and not read again."""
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

    async def table(self, jobs: Sequence[Found], may_read: MayRead, query: Query) -> BinaryIO:
        """Return an open file with the table of some jobs or tasks, as JSON or as CSV."""

        async def answer(files: ResultsFiles) -> BinaryIO:
            request = _Request(may_read, files, asyncio.get_running_loop().time() + REREAD_WAIT_S)
            return await self._written(await self._order(request, jobs, query), jobs[0].row.owner)

        return await self._with_files(LOAD_TIMEOUT_S, answer)

    async def score(self, row: JobRow, may_read: MayRead) -> tuple[JobScore | None, bool]:
        """Return the score of a job's best run as it is stored, and whether that is final."""

        async def answer(files: ResultsFiles) -> tuple[JobScore | None, bool]:
            runs, count = await self._runs(Found(row), RUNS_MAX)
            await self._fill_all(_Request(may_read, files, None), runs)
            is_final = not any(run.is_incomplete for run in runs)
            if not any(run.sources for run in runs):
                return None, is_final
            best = partial(computing.best_score, runs, is_complete=is_final and len(runs) == count)
            if computing.is_small(runs):
                return await asyncio.to_thread(best), is_final
            lane = Lane(WORK, row.owner)
            return await POOL.run(best, lane, memory_bytes=INPUT_TASK_BYTES), is_final

        return await self._with_files(ASK_TIMEOUT_S, answer)

    async def _with_files[T](
        self, timeout_s: float, answer: Callable[[ResultsFiles], Awaitable[T]]
    ) -> T:
        """Compute an answer, and begin again if stored results turn out to be gone or damaged."""
        tries = 0
        while True:
            tries += 1
            files = ResultsFiles(self.fs, self.images, timeout_s)
            try:
                return await answer(files)
            except BlobCorruptError as error:
                if not (summary_path := error.fields.pop("summary_path", "")):
                    raise
                # Without its summary, the blob is checked as a whole, and fetched if need be.
                await asyncio.to_thread(Path(summary_path).unlink, missing_ok=True)
                if tries == TRIES:
                    raise
            finally:
                await files.close()

    async def _written(self, order: computing.Order, owner: str) -> BinaryIO:
        out: BinaryIO = io.BytesIO()
        if computing.is_small(order.runs, order.query.curves):
            await asyncio.to_thread(computing.write_table, order, out)
        else:
            scratch = os.path.dirname(self.images.cas.scratch_name())
            write = partial(computing.write_table_to_file, order)
            with storage_errors(), contextlib.ExitStack() as on_failure:
                out = on_failure.enter_context(await asyncio.to_thread(_new_file, scratch))
                await POOL.run(
                    write,
                    Lane(WORK, owner),
                    descriptors=[out.fileno()],
                    memory_bytes=INPUT_TASK_BYTES,
                )
                on_failure.pop_all()
        out.seek(0)
        return out

    async def _order(
        self, request: _Request, jobs: Sequence[Found], query: Query
    ) -> computing.Order:
        may_read = request.may_read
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
        gathered = list(runs.values())
        await self._fill_all(request, gathered)
        if left_out:
            request.notes.add(f"{left_out:,} runs after the first {RUNS_MAX:,} are left out")
        await self._add_inputs(request, gathered)
        return computing.Order(
            runs=gathered,
            query=query,
            notes=request.notes,
            now_us=self.clock.wall_us(),
            total=len(runs) + left_out,
            namesakes=[each.id for each in namesakes],
        )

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
            options = options_of(run.row._replace(program=JobProgram()))
            run.resources = {name: options[name] for name in RESOURCES if name in options}
        readable = [run for run in runs if await request.may_read(run.row, CODE)]
        try:
            async with asyncio.timeout_at(request.files.until_s):
                await self.settings_files.fill(readable, request.notes)
        except (Error, OSError) as error:
            why = str(error) or "their hosts do not answer"
            request.notes.add(f"the configuration files are not compared: {why}")

    async def _runs(self, found: Found, most: int) -> tuple[list[Run], int]:
        """Return the first runs of a job or task, and how many it has."""
        row = found.row
        positions = Job(row, []).array.indexes if found.position is None else [found.position]
        if not (shown := positions[:most]):
            return [], len(positions)
        first, last = min(shown), max(shown)
        job = Job(row, await self.store.jobs.tasks_from(row.id, first, limit=last - first + 1))
        revisions = await self.store.job_actions.revisions(row.id)
        attempts: dict[int, list[JobAttemptRow]] = {}
        for each in await self.store.jobs.attempts(row.id, first, limit=ATTEMPTS_MAX, last=last):
            attempts.setdefault(each.position, []).append(each)
        runs = []
        for position in shown:
            own = attempts.get(position, [])
            form = form_at(row, revisions, own[-1]) if own else row.of_task(position)
            state = task_state(job, position) if row.terms.array else row.status.state
            runs.append(Run(form, position, state, own))
            if state == "succeeded" and (crash := crash_warning(job.task(position).reason)):
                runs[-1].warnings.append(crash)
                runs[-1].has_crashed = True
        return runs, len(positions)

    async def _fill_all(self, request: _Request, runs: Sequence[Run]) -> None:
        waiting = iter(runs)

        async def work() -> None:
            for run in waiting:
                await self._fill(request, run)

        # All workers end before the request's files are deleted, even if one of them fails.
        workers = (work() for _ in runs[:AT_ONCE])
        for failure in await asyncio.gather(*workers, return_exceptions=True):
            if failure is not None:
                raise failure

    async def _fill(self, request: _Request, run: Run) -> None:
        for attempt in run.attempts:
            if is_guest(attempt.host_id):
                await self._add_price(run, attempt)
            if attempt.number > run.attempts[-1].number - READ_ATTEMPTS_MAX:
                await self._add_results(request, run, attempt)
            else:
                request.notes.add(f"only a run's last {READ_ATTEMPTS_MAX} attempts are read")
        has_curves = any(each.allowed & each.file.head.curve_accesses for each in run.sources)
        if run.attempts and not has_curves and (note := _unread_places(run.row)):
            request.notes.add(note)

    async def _add_price(self, run: Run, attempt: JobAttemptRow) -> None:
        if (launch := await self.store.cloud.launch_of_host(attempt.host_id)) is not None:
            offer = launch.request.offer
            part = max(run.row.terms.cores / offer.cpu, len(attempt.gpus) / (offer.gpus or 1))
            hours = hours_of(attempt, self.clock.wall_us())
            run.dollars = (run.dollars or 0) + min(part, 1) * offer.price * hours

    async def _add_results(self, request: _Request, run: Run, attempt: JobAttemptRow) -> None:
        try:
            file = await self._present(request, attempt) or await self._saved(request, attempt)
            file = await self._finished(request, run, attempt, file)
        except (Error, OSError) as error:
            why = str(error) or "their hosts do not answer"
            run.warnings.append(f"the results of attempt {attempt.number} cannot be read: {why}")
            run.is_incomplete = True
            return
        head = file.head
        needed = head.curve_accesses | {access for access, _ in head.outline.notes}
        accesses = needed | head.line_accesses
        allowed = frozenset([each for each in accesses if await request.may_read(run.row, each)])
        if not needed <= allowed:
            request.notes.add("metrics from files that you may not read are left out")
        run.warnings += [text for access, text in head.outline.notes if access in allowed]
        if allowed & (head.curve_accesses | head.line_accesses):
            run.sources.append(Source(attempt, file, allowed))

    async def _finished(
        self, request: _Request, run: Run, attempt: JobAttemptRow, file: ResultsFile
    ) -> ResultsFile:
        """Have unfinished results read to their end, and mark the run if that takes a while."""
        results = file.head.outline
        if request.reread_until_s is None:
            if attempt.may_have_run and not (results.is_whole or SAVED_DATA in results.read_from):
                run.is_incomplete = True
            return file
        work = await self.rereader.request(run.row, attempt, results)
        if work is None:
            return file
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(request.reread_until_s):
                await work.ended.wait()
        if work.ended.is_set() and not work.problem:
            return await self._saved(request, attempt)
        run.is_being_read = True
        run.warnings.append(BEING_READ)
        if work.problem and await request.may_read(run.row, stored.HOME):
            run.warnings.append(f"the last reading has failed, and is repeated: {work.problem}")
        return file

    async def _present(self, request: _Request, attempt: JobAttemptRow) -> ResultsFile | None:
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
        return None if results.is_empty else await request.files.of_running(results)

    async def _saved(self, request: _Request, attempt: JobAttemptRow) -> ResultsFile:
        image = await self.store.attempt_results.of(attempt.container_id)
        return await request.files.of_saved(image)


def _new_file(directory: str) -> BinaryIO:
    return TemporaryFile(dir=directory)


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
