"""Queries on the tables of ``jobs.py``."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

from hostd.errors import ConflictError, NotFoundError
from hostd.ids import ContainerId, HostId, ImageId
from hostd.model.allocations import AllocationKind, HeldAllocation, gpu_memory_of
from hostd.model.gangs import Gang
from hostd.model.jobs import TIME_S, JobOutcome, JobProgram, JobTerms, StopCause
from hostd.model.workspaces import CONTAINER_PREFIX
from hostd.store.engine.deferred_deletions import is_deferred
from hostd.store.reading import Reader
from hostd.store.work.jobs import JobStatus, TaskStatus

PREFIX_CHARS_MIN = 7
HAS_ENDED = "state IN ('succeeded', 'failed', 'cancelled') AND ended_at_us != 0"
"""This condition lets SQLite use the indexes of ``job_search.py``."""


class JobRow(NamedTuple):
    """A job; fields as the columns of its table."""

    number: int
    id: str
    name: str
    owner: str
    environment: str
    submitted_at_us: int
    terms: JobTerms
    program: JobProgram
    layers: tuple[ImageId, ...]
    dependency: str
    status: JobStatus

    @property
    def app_id(self) -> str:
        """The id by which the routes of apps, and the log store, know it."""
        return app_id_of(self.id)

    @property
    def changed_tasks(self) -> list[int]:
        """The indexes of the tasks that have options of their own."""
        return sorted({*self.terms.of_tasks, *self.program.of_tasks})

    def of_task(self, position: int | None) -> JobRow:
        """Return the job with the options of one task. Such a row must not be stored again."""
        terms, program = self.terms.of_task(position), self.program.of_task(position)
        if terms.time_s != self.terms.time_s:
            program = msgspec.structs.replace(program, time_text="")
        return self._replace(terms=terms, program=program)

    def held(self, attempt: JobAttemptRow, *, since_us: int) -> HeldAllocation:
        """Return what one of its attempts holds of its host, with a time limit from then on."""
        terms = self.terms.of_task(attempt.position)
        return HeldAllocation(
            id=attempt.container_id,
            kind="job",
            owner=self.owner,
            name=self.name,
            cpu=terms.cores,
            memory_mib=terms.memory_mib or 0,
            gpus=attempt.gpus,
            gpu_memory_mib=gpu_memory_of(terms.gpu),
            is_rank=terms.nodes > 1,
            ends_by_us=since_us + round(terms.time_s * 1e6),
        )

    def with_time_limit(self, time_s: float) -> JobRow:
        """Return the job with another time limit."""
        terms = msgspec.structs.replace(self.terms, time_s=time_s)
        return self._replace(
            terms=terms, program=msgspec.structs.replace(self.program, time_text="")
        )

    def task_id(self, position: int) -> str:
        """The id of one of its tasks: its own, unless it is an array."""
        return f"{self.id}_{position}" if self.terms.array else self.id


class TaskRow(NamedTuple):
    """A task that has started or was cancelled singly."""

    job_id: str
    position: int
    status: TaskStatus
    files: ImageId | None


class JobAttemptRow(msgspec.Struct, frozen=True, array_like=True):
    """An attempt; fields as the columns of its table."""

    container_id: ContainerId
    job_id: str
    position: int
    number: int
    host_id: HostId
    gpus: tuple[str, ...]
    started_at_us: int
    rank: int = 0
    gang: Gang | None = None
    began_at_us: int = 0
    saved_at_us: int = 0
    stop: StopCause | None = None
    stop_reason: str = ""
    ended_at_us: int = 0
    outcome: JobOutcome = "running"
    reason: str = ""
    exit_status: int | None = None
    peak_bytes: int = 0
    cpu_s: float = 0.0
    is_settled: bool = False
    system_s: float | None = None
    has_collided: bool = False
    """Its last commit to a volume has collided, so its task fails without a retry."""
    time_s: float | None = None
    """The present time limit of its task. It is no column, and only ``open_on`` gives it."""
    follows_rerun: bool = False
    """Somebody has rerun its task since the first attempt. Only ``open_on`` gives this too."""

    @property
    def may_have_run(self) -> bool:
        """Whether its command has started, or its host was lost before it could report that."""
        return self.began_at_us > 0 or self.outcome == "lost"

    @property
    def kind(self) -> AllocationKind:
        """The kind of its work. A single attempt (``attempt_orders.py``) is its own work."""
        if self.job_id != self.container_id:
            return "job"
        if self.job_id.startswith(f"{CONTAINER_PREFIX}-"):
            return "workspace"
        return "sandbox" if self.job_id.startswith("sb-") else "shell"


def app_id_of(job_id: str) -> str:
    """See ``JobRow.app_id``. A single attempt has no app, and its log is filed under its own id."""
    return "ap" + job_id[2:] if job_id.startswith("fc-") else job_id


@lru_cache(4_096)
def _terms(text: str) -> JobTerms:
    return msgspec.json.decode(text, type=JobTerms)


_program = msgspec.json.Decoder(JobProgram).decode
_layers = msgspec.json.Decoder(tuple[ImageId, ...]).decode
OUTLINE = ", ".join(
    (*JobRow._fields[:7], "'{}'", "'[]'", "dependency", *JobStatus.__struct_fields__)
)


def job_of(row: Sequence[Any]) -> JobRow:
    """Return the job whose row has all columns of the table, or those of ``OUTLINE``."""
    changing: tuple[Any, ...] = (
        *row[10:12],
        *map(bool, row[12:15]),
        *row[15:-1],
        msgspec.json.decode(row[-1]),
    )
    decoded = _terms(row[6]), _program(row[7]), _layers(row[8])
    return JobRow._make((*row[:6], *decoded, row[9], JobStatus(*changing)))


def _json(values: Collection[object]) -> str:
    return msgspec.json.encode(list(values)).decode()


_AMONG = "IN (SELECT value FROM json_each(?))"
_IS_OF_DELETED_JOB = is_deferred("job", "job_attempts.job_id")
_LATEST_FIRST = "ORDER BY ended_at_us DESC, number DESC"
_OWN_ENDED = f"jobs INDEXED BY jobs_by_name_owner_and_state WHERE owner = ?2 AND {HAS_ENDED}"
_FOLLOWS_RERUN = """number > 1 AND EXISTS (
    SELECT 1 FROM job_actions act JOIN job_attempts earlier USING (job_id)
    WHERE act.job_id = job_attempts.job_id AND act.position IN (-1, job_attempts.position)
    AND act.code = 'rerun' AND earlier.position = job_attempts.position
    AND earlier.number < job_attempts.number AND earlier.started_at_us <= act.at_us)"""


class JobRecords:
    """What the state knows about jobs."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def get(self, job_id: str) -> JobRow | None:
        """A job by its whole id."""
        return next(iter(await self._jobs("id = ?", job_id)), None)

    async def find(self, ref: str) -> tuple[JobRow, int | None]:
        """A job by its id or a beginning of that, and the index that follows after ``_``.

        Raises:
            NotFoundError: there is no such job.
            ConflictError: several ids begin so.
        """
        start, mark, index = ref.partition("_")
        is_plain = not mark or (index.isascii() and index.isdigit() and len(index) < 10)
        found = []
        if is_plain and start.startswith("fc-") and len(start) >= PREFIX_CHARS_MIN:
            found = await self._jobs("id >= ?1 AND id < ?1 || '~' ORDER BY id LIMIT 2", start)
        if len(found) > 1:
            raise ConflictError(f"{start} begins several ids: {found[0].id}, {found[1].id}, …")
        if not found:
            raise NotFoundError(f"job {ref[:80]} does not exist", hint="hostctl job list --all")
        return found[0], int(index) if mark else None

    async def at_or_before(self, number: int) -> JobRow | None:
        """The job with this number, else the last before it."""
        found = await self._jobs("number <= ? ORDER BY number DESC LIMIT 1", number)
        return next(iter(found), None)

    async def by_ids(self, ids: Collection[str]) -> list[JobRow]:
        """Those of the jobs that exist, in no particular order."""
        return await self._jobs(f"id {_AMONG}", _json(ids)) if ids else []

    async def owners_of(self, ids: Collection[str]) -> dict[str, str]:
        """The owners of those of the jobs that exist, by id."""
        sql = f"SELECT id, owner FROM jobs WHERE id {_AMONG}"  # noqa: S608
        return {row[0]: row[1] for row in await self._reader.rows(sql, (_json(ids),))}

    async def open_after(self, number: int, *, limit: int) -> list[JobRow]:
        """Open jobs in the order in which they came.

        A program has only what decides where it may run: its mounts, secrets, workspace and PATH.
        """
        program = (
            "json_object('mounts', json(coalesce(json_extract(program, '$.mounts'), '[]')),"
            " 'secrets', json(coalesce(json_extract(program, '$.secrets'), '[]')),"
            " 'workspace', coalesce(json_extract(program, '$.workspace'), ''),"
            " 'env', json_object('PATH', coalesce(json_extract(program, '$.env.PATH'), '')))"
        )
        columns = OUTLINE.replace("'[]'", "layers").replace("'{}'", program)
        rows = await self._reader.rows(
            f"SELECT {columns} FROM jobs WHERE ended_at_us = 0 AND number > ?"  # noqa: S608
            " ORDER BY number LIMIT ?",
            (number, limit),
        )
        return [job_of(row) for row in rows]

    async def search_open(self, *, owner: str, text: str, limit: int) -> list[JobRow]:
        """Return the latest open jobs of an owner, or of all, with a text in name, owner or id."""
        where = "? IN ('', owner) AND instr(lower(name || ' ' || owner || ' ' || id), ?)"
        return await self._open(where, owner, text.lower(), limit=limit)

    async def open_in(self, environment: str, *, limit: int) -> list[JobRow]:
        """Return the open jobs of an environment."""
        return await self._open("environment = ?", environment, limit=limit)

    async def open_mentioning(self, ident: str, *, limit: int) -> list[JobRow]:
        """Return the open jobs whose definitions contain the id of an image or an object."""
        return await self._open("instr(terms || program || layers, ?)", ident, limit=limit)

    async def kept_with_image(self, image_id: str, *, limit: int) -> list[JobRow]:
        """Return the kept jobs that have an image, or had it before they were changed."""
        where = (
            "id IN kept_jobs AND (instr(layers, ?1) OR EXISTS (SELECT 1 FROM job_revisions r"
            " WHERE r.job_id = jobs.id AND instr(r.layers, ?1))) ORDER BY number LIMIT ?2"
        )
        return await self._jobs(where, image_id, limit)

    async def _open(self, where: str, *parameters: object, limit: int) -> list[JobRow]:
        order = "ORDER BY state != 'running', number DESC LIMIT ?"
        return await self._jobs(f"ended_at_us = 0 AND {where} {order}", *parameters, limit)

    async def named(self, name: str, owner: str | None = None, *, limit: int) -> list[JobRow]:
        """Return the open jobs of a name, or else the ended ones, with the latest first."""
        is_open = "jobs WHERE owner = coalesce(?2, owner) AND ended_at_us = 0"
        for jobs in (is_open, "jobs WHERE ended_at_us > 0" if owner is None else _OWN_ENDED):
            latest = f"SELECT number FROM {jobs} AND name = ?1 {_LATEST_FIRST} LIMIT ?3"  # noqa: S608
            if found := await self._jobs(
                f"number IN ({latest}) {_LATEST_FIRST}", name, owner, limit
            ):
                return found
        return []

    async def ended_outlines(
        self, owner: str, *, states: Collection[str], before_us: int, after: int, limit: int
    ) -> list[JobRow]:
        """Return an owner's next jobs after a number that have ended before a time.

        They lack their programs and layers. Without ``states``, any state matches.
        """
        rows = await self._reader.rows(
            f"SELECT {OUTLINE} FROM jobs INDEXED BY jobs_by_owner WHERE owner = ? AND number > ?"  # noqa: S608
            f" AND ended_at_us BETWEEN 1 AND ? AND (? OR state {_AMONG}) ORDER BY number LIMIT ?",
            (owner, after, before_us, not states, _json(states), limit),
        )
        return [job_of(row) for row in rows]

    async def with_files(self, owner: str, *, limit: int) -> list[JobRow]:
        """Return an owner's latest jobs that have saved files. A program has only its places."""
        program = "json_remove(program, '$.command', '$.env', '$.each', '$.slurm')"
        rows = await self._reader.rows(
            f"SELECT {OUTLINE.replace(repr('{}'), program)} FROM jobs WHERE owner = ? AND ("  # noqa: S608
            " EXISTS (SELECT 1 FROM job_tasks WHERE job_id = jobs.id AND files != '')"
            " OR id IN (SELECT job_id FROM job_rank_files UNION SELECT job_id FROM live_volumes))"
            " ORDER BY number DESC LIMIT ?",
            (owner, limit),
        )
        return [job_of(row) for row in rows]

    async def meant_by_names(self, owner: str, names: Collection[str]) -> set[str]:
        """Return the id of the first job that ``named`` gives for each of an owner's names."""
        first = ", ".join(
            f"(SELECT id FROM {jobs} AND name = value {_LATEST_FIRST} LIMIT 1)"  # noqa: S608
            for jobs in ("jobs WHERE +owner = ?2 AND ended_at_us = 0", _OWN_ENDED)
        )
        sql = f"SELECT coalesce({first}) FROM json_each(?1)"  # noqa: S608
        return {row[0] for row in await self._reader.rows(sql, (_json(names), owner))}

    async def last_end_us(self, owner: str) -> int:
        """Return when a job of an owner has last ended, or 0."""
        sql = "SELECT max(last_end_us) FROM ended_jobs_by_owner WHERE owner = ?"
        return (await self._reader.rows(sql, (owner,)))[0][0] or 0

    async def count_ended_before(self, at_us: int) -> int:
        """Return how many jobs have ended before a time, and are not kept."""
        sql = "SELECT count(*) FROM jobs WHERE ended_at_us BETWEEN 1 AND ? AND id NOT IN kept_jobs"
        return int((await self._reader.rows(sql, (at_us,)))[0][0])

    async def tasks(self, job_ids: Collection[str]) -> list[TaskRow]:
        """The rows of these jobs' tasks, by position."""
        return await self._tasks(f"job_id {_AMONG} ORDER BY job_id, position", _json(job_ids))

    async def tasks_from(self, job_id: str, position: int, *, limit: int) -> list[TaskRow]:
        """Return the next rows of one job's tasks, from a position on."""
        where = "job_id = ? AND position >= ? ORDER BY position LIMIT ?"
        return await self._tasks(where, job_id, position, limit)

    async def task(self, job_id: str, position: int) -> TaskRow | None:
        """One task; None: it has not started."""
        return next(iter(await self._tasks("job_id = ? AND position = ?", job_id, position)), None)

    async def succeeded_with(self, ids: Collection[str], text: str) -> dict[str, dict[int, str]]:
        """Return by job and position the reasons of successful tasks that contain a text."""
        found: dict[str, dict[int, str]] = {}
        where = f"job_id {_AMONG} AND state = 'succeeded' AND instr(reason, ?)"
        for task in await self._tasks(where, _json(ids), text) if ids else ():
            found.setdefault(task.job_id, {})[task.position] = task.status.reason
        return found

    async def has_layer(self, layer: ImageId) -> bool:
        """Return whether a job names a layer. The newest jobs are searched first."""
        sql = "SELECT 1 FROM jobs WHERE instr(layers, ?) ORDER BY number DESC LIMIT 1"
        return bool(await self._reader.rows(sql, (layer,)))

    async def files_by_rank(self, job_id: str, position: int) -> dict[int, ImageId]:
        """The layers of those ranks of a task that have written something, in their order."""
        rows = await self._reader.rows(
            "SELECT 0, files FROM job_tasks WHERE job_id = ?1 AND position = ?2 AND files != ''"
            " UNION SELECT rank, files FROM job_rank_files WHERE job_id = ?1 AND position = ?2"
            " ORDER BY 1",
            (job_id, position),
        )
        return {row[0]: row[1] for row in rows}

    async def attempt(self, container_id: str) -> JobAttemptRow | None:
        """The attempt that a container is or was."""
        return next(iter(await self._attempts("container_id = ?", container_id)), None)

    async def attempts_among(self, container_ids: Collection[str]) -> list[JobAttemptRow]:
        """The attempts that those containers are or were."""
        return await self._attempts(f"container_id {_AMONG}", _json(container_ids))

    async def attempts_like(self, ref: str) -> list[JobAttemptRow]:
        """The attempt whose container's id begins so, if there is one; ConflictError."""
        where = "container_id >= ?1 AND container_id < ?1 || '~' LIMIT 2"
        found = await self._attempts(where, ref) if len(ref) >= PREFIX_CHARS_MIN else []
        if len(found) > 1:
            first, second = (each.container_id for each in found)
            raise ConflictError(f"{ref} begins several container ids: {first}, {second}, …")
        return found

    async def last_ended(self, limit: int) -> list[JobAttemptRow]:
        """Of the attempts of jobs that have ended, those that began last."""
        where = "container_id GLOB 'ct-*' AND ended_at_us > 0 AND job_id != container_id"
        return await self._attempts(f"{where} ORDER BY container_id DESC LIMIT ?", limit)

    async def attempts(
        self, job_id: str, position: int | None = None, *, limit: int = 200, last: int | None = None
    ) -> list[JobAttemptRow]:
        """Of a job or one task, oldest first; beyond the limit first those without success.

        With ``last``, it returns those of the tasks from ``position`` to that one.
        """
        found = await self._attempts(
            "job_id = ?1 AND position BETWEEN coalesce(?2, 0) AND coalesce(?4, ?2, 1e18)"
            " ORDER BY ended_at_us > 0, outcome = 'succeeded', position, number DESC, rank"
            " LIMIT ?3",
            job_id,
            position,
            limit,
            last,
        )
        return sorted(found, key=lambda each: (each.position, each.number, each.rank))

    async def last_attempts(self, tasks: Collection[TaskRow]) -> list[JobAttemptRow]:
        """Return the last attempt of each of these tasks; of a gang, all ranks."""
        keys = [(each.job_id, each.position, each.status.attempts) for each in tasks]
        fields = ", ".join(f"json_extract(value, '$[{place}]')" for place in range(3))
        where = f"(job_id, position, number) IN (SELECT {fields} FROM json_each(?))"  # noqa: S608
        return await self._attempts(where, _json(keys))

    async def unsettled(self) -> list[JobAttemptRow]:
        """The attempts that run, and those whose end the leader has not dealt with."""
        return await self._attempts("NOT is_settled")

    async def open_single(self) -> list[JobAttemptRow]:
        """Return the single attempts (``attempt_orders.py``) that have not ended."""
        return await self._attempts("job_id = container_id AND ended_at_us = 0")

    async def ended_single(self, limit: int) -> list[JobAttemptRow]:
        """Return the single attempts that have ended last."""
        where = "job_id = container_id AND ended_at_us > 0 ORDER BY ended_at_us DESC LIMIT ?"
        return await self._attempts(where, limit)

    async def just_ended(self) -> list[JobAttemptRow]:
        """The attempts whose end the leader has not dealt with."""
        return await self._attempts("NOT is_settled AND ended_at_us > 0")

    async def open_on(self, host_id: str) -> list[JobAttemptRow]:
        """The attempts that a host shall run."""
        own = "json_extract(terms, '$.of_tasks.' || position || '.time_s')"
        time_s = f"coalesce({own}, json_extract(terms, '$.time_s'), {TIME_S})"
        columns = f"*, (SELECT {time_s} FROM jobs WHERE id = job_id), {_FOLLOWS_RERUN}"  # noqa: S608
        where = "NOT is_settled AND host_id = ? AND ended_at_us = 0"
        return await self._attempts(where, host_id, columns=columns)

    async def has_lost_on(self, host_id: str) -> bool:
        """Return whether an attempt was given up on a host, which may still have its files."""
        sql = "SELECT 1 FROM job_attempts WHERE host_id = ? AND outcome = 'lost'"
        return bool(await self._reader.rows(f"{sql} LIMIT 1", (host_id,)))

    async def _jobs(self, where: str, *parameters: object) -> list[JobRow]:
        rows = await self._reader.rows(f"SELECT * FROM jobs WHERE {where}", parameters)  # noqa: S608
        return [job_of(row) for row in rows]

    async def _tasks(self, where: str, *parameters: object) -> list[TaskRow]:
        rows = await self._reader.rows(f"SELECT * FROM job_tasks WHERE {where}", parameters)  # noqa: S608
        return [TaskRow(row[0], row[1], TaskStatus(*row[2:-1]), row[-1] or None) for row in rows]

    async def _attempts(
        self, where: str, *parameters: object, columns: str = "*"
    ) -> list[JobAttemptRow]:
        sql = f"SELECT {columns} FROM job_attempts WHERE NOT {_IS_OF_DELETED_JOB} AND {where}"  # noqa: S608
        rows = await self._reader.rows(sql, parameters)
        decode = msgspec.json.decode
        values = [(*r[:5], decode(r[5]), *r[6:8], r[8] and decode(r[8]), *r[9:]) for r in rows]
        return msgspec.convert(values, list[JobAttemptRow], strict=False)
