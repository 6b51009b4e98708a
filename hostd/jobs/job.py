"""The state machine of one job and its tasks. Pure: times are arguments.

    held (for its dependency) ─▶ queued ─▶ running ─▶ succeeded │ failed │ cancelled
                                    ▲─────────┘ a retry, a preemption, a loss, a rerun

A task has a row only once something has happened to it, so an array costs nothing until it runs.
Without a row it is *pending*, as it is with the state ``held``: it may start once the job's
dependency is met.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from sys import intern

from msgspec.structs import replace

from hostd.jobs.causes import summary_of
from hostd.jobs.hidden_crashes import crashes_of_tasks
from hostd.jobs.options import Array, parse_array
from hostd.model.jobs import JobProgram, JobState, JobTerms
from hostd.model.objects import VolumeMount
from hostd.scheduler.private_data import PrivateData, Resumed, secrets_in
from hostd.scheduler.request import Software, VolumeUse, directories_of, written_ids_of
from hostd.store.work.job_records import JobAttemptRow, JobRow, TaskRow
from hostd.store.work.jobs import JobStatus, TaskStatus

ENDED: frozenset[JobState] = frozenset(("succeeded", "failed", "cancelled"))
LOSSES_MAX = 8
"""Attempts in a row that hostd or a host ends early, before their task fails."""
STEADY_US = 600 * 1_000_000
"""The loss of an attempt that has run so long begins a new row."""
_PENDING = TaskStatus(state="held")


def overlay_of(layers: Sequence[str], program: JobProgram) -> Software | None:
    """Return the layers between a job's code and its image, with its own PATH, if it has either."""
    overlay = Software(tuple(layers[1:-1]), program.env.get("PATH", ""))
    return overlay if any(overlay) else None


def volumes_of(program: JobProgram) -> tuple[VolumeUse, ...]:
    """Return the volumes that a job mounts."""
    mounts = (each for each in program.mounts if isinstance(each, VolumeMount))
    return tuple(VolumeUse(intern(each.volume_id), each.sub_path) for each in mounts)


def private_data_of(owner: str, program: JobProgram) -> PrivateData | None:
    """Return the secrets and the workspace of a job, if it has either, without its hosts."""
    secrets = secrets_in(program.secrets, program.mounts)
    if not (secrets or program.workspace):
        return None
    return PrivateData(owner, (), secrets, has_workspace=bool(program.workspace))


def host_paths_of(program: JobProgram) -> tuple[str, ...]:
    """Return the paths of its host without which a job cannot begin."""
    if program.slurm is not None and program.slurm.user is not None:
        return (program.directory,)
    return directories_of(program.mounts)


class Job:
    """A job in the leader's memory. ``changed`` has the tasks that the store must still hear of."""

    __slots__ = (
        "_counts", "_cursor", "_ready", "_resumed", "changed", "dependency", "directories", "id",
        "name", "number", "overlay", "owner", "private", "status", "submitted_at_us", "tasks",
        "terms", "volumes", "written_ids",
    )  # fmt: skip

    def __init__(self, row: JobRow, tasks: Iterable[TaskRow] = ()) -> None:
        self.number, self.id, self.name = row.number, row.id, row.name
        self.owner, self.submitted_at_us = intern(row.owner), row.submitted_at_us
        self.terms, self.dependency, self.status = row.terms, row.dependency, row.status
        self.volumes = volumes_of(row.program)
        self.written_ids = tuple(map(intern, written_ids_of(row.program.mounts)))
        self.directories = host_paths_of(row.program)
        self.overlay = overlay_of(row.layers, row.program)
        self.private = private_data_of(row.owner, row.program)
        self._resumed: Resumed | None = None
        self.tasks: dict[int, TaskStatus] = {}
        self.changed: list[int] = []
        self._counts: dict[JobState, int] = {}
        """Of the rows."""
        self._ready: list[int] = []
        """A heap with the tasks that are queued, and some that are so no more."""
        self._cursor = 0
        """No task before this place in the array is pending, unless it has terms of its own."""
        for task in tasks:
            self._put(task.position, task.status)
        self.changed.clear()

    # --- what it is ------------------------------------------------------------------------------

    @property
    def array(self) -> Array:
        """Its tasks."""
        return parse_array(self.terms.array)

    @property
    def has_ended(self) -> bool:
        """Whether all its tasks have."""
        return self.status.ended_at_us > 0

    @property
    def queued_at_us(self) -> int:
        """Its age in the queue counts from here."""
        return max(self.status.queued_at_us or self.submitted_at_us, self.terms.begin_at_us)

    @property
    def pending(self) -> int:
        """How many tasks have neither started nor been released singly."""
        return len(self.array.indexes) - len(self.tasks) + self.count("held")

    @property
    def resumed(self) -> Resumed | None:
        """The queued tasks that have had an attempt. It may still list some that have started."""
        if not self.count("queued"):
            return None
        if self._resumed is None:
            queued = {index for index in self._ready if self.tasks[index].state == "queued"}
            again = frozenset(index for index in queued if self.tasks[index].attempts)
            self._resumed = Resumed(self.id, again, sum(self.tasks[e].attempts for e in again))
        return self._resumed if self._resumed.positions else None

    def count(self, state: JobState) -> int:
        """How many rows are in this state."""
        return self._counts.get(state, 0)

    def task(self, index: int) -> TaskStatus:
        """One task; a pending one has the state ``held``, or ``cancelled`` with its job."""
        found = self.tasks.get(index, _PENDING)
        if found.state == "held" and self.status.is_cancelled:
            return TaskStatus(state="cancelled", reason=self.status.reason)
        return found

    def pending_indexes(self) -> Iterator[int]:
        """Those of ``pending``."""
        return (each for each in self.array.indexes if self.task(each).state == "held")

    @property
    def wanted(self) -> int:
        """How many tasks would start if there were room."""
        status = self.status
        if status.is_held or status.is_cancelled or self.terms.schedule:
            return 0
        startable = self.count("queued") + (self.pending if status.is_released else 0)
        return max(min(startable, self.array.at_once - self.count("running")), 0)

    def begin_at_us(self, index: int | None) -> int:
        """Return the earliest start of a task, or for None the first among the waiting tasks."""
        terms = self.terms
        if index is not None or not terms.of_tasks:
            return terms.of_task(index).begin_at_us
        apart = [each for each in terms.of_tasks if self.task(each).state in ("held", "queued")]
        times = [terms.of_task(each).begin_at_us for each in apart]
        if len(apart) < self.count("queued") + self.pending:
            times.append(terms.begin_at_us)
        return min(times, default=0)

    def part_of(self, index: int | None) -> int | None:
        """Return the index of a task that waits apart, as it has terms of its own, or else None."""
        return index if index in self.terms.of_tasks else None

    def wanted_parts(self, now_us: float) -> dict[int | None, int]:
        """Return how many tasks would start now if there were room, by ``part_of``."""
        wanted, terms = self.wanted, self.terms
        is_due = terms.begin_at_us <= now_us
        if not (wanted and terms.of_tasks):
            return {None: wanted} if wanted and is_due else {}
        states = ("queued", "held") if self.status.is_released else ("queued",)
        apart = [index for index in terms.of_tasks if self.task(index).state in states]
        others = self.count("queued") + self.pending * self.status.is_released - len(apart)
        parts: dict[int | None, int] = {None: others} if others and is_due else {}
        for index in apart:
            begin_us = terms.of_tasks[index].begin_at_us
            if is_due if begin_us is None else begin_us <= now_us:
                parts[index] = 1
        if sum(parts.values()) <= wanted:
            return parts
        # Under a limit such as %4, tasks get their turns in the usual order.
        queued = sorted({index for index in self._ready if self.tasks[index].state == "queued"})
        rest = self.array.indexes[self._cursor :] if self.status.is_released else ()
        passed = sorted(index for index in apart if not rest or index < rest[0])
        pending = (index for index in chain(passed, rest) if self.task(index).state == "held")
        turns = (part for part in map(self.part_of, chain(queued, pending)) if part in parts)
        return Counter(islice(turns, wanted))

    # --- events; ``conclude`` follows each -------------------------------------------------------

    def set_terms(self, terms: JobTerms) -> None:
        """Take changed terms, in which other tasks may wait apart."""
        self.terms = terms
        self._cursor = 0

    def _next_together(self) -> int:
        """Return the next task to start among those that have the array's terms."""
        apart = self.terms.of_tasks
        while self._ready and self.tasks[self._ready[0]].state != "queued":
            heapq.heappop(self._ready)
        if self._ready and self._ready[0] not in apart:
            return heapq.heappop(self._ready)
        queued = [e for e in self._ready if e not in apart and self.tasks[e].state == "queued"]
        if queued:
            return min(queued)
        while True:
            index = self.array.indexes[self._cursor]
            if self.task(index).state == "held" and index not in apart:
                return index
            self._cursor += 1

    def start(self, now_us: int, part: int | None = None) -> tuple[int, int]:
        """Begin an attempt of one of the ``wanted_parts``; its index and the attempt's number."""
        index = self._next_together() if part is None else part
        task = self.task(index)
        self._put(index, replace(task, state="running", attempts=task.attempts + 1))
        self.status = replace(self.status, started_at_us=self.status.started_at_us or now_us)
        return index, task.attempts + 1

    def settle(self, attempt: JobAttemptRow) -> None:
        """An attempt has ended: its task ends too, or goes back to the queue."""
        task = self.task(attempt.position)
        if task.state != "running" or task.attempts != attempt.number:
            return
        outcome, reason, failures, losses = attempt.outcome, attempt.reason, task.failures, 0
        state: JobState = "queued"
        is_cancelled = self.status.is_cancelled or "cancelled" in (outcome, attempt.stop)
        if attempt.has_collided and not is_cancelled:  # Its other writes would be made twice.
            state, outcome, failures = "failed", "failed", failures + 1
        elif attempt.stop == "requeued" and not self.status.is_cancelled:
            outcome, reason = "requeued", attempt.stop_reason  # However it has ended.
        elif outcome == "succeeded":
            state = "succeeded"
        elif is_cancelled:
            state = "cancelled"
            if outcome != "cancelled":
                outcome, reason = "cancelled", attempt.stop_reason or self.status.reason
        elif outcome in ("failed", "timed_out", "out_of_memory"):
            failures += 1
            retries = self.terms.of_task(attempt.position).retries
            state = "failed" if failures > retries else "queued"
        elif outcome not in ("preempted", "requeued") and attempt.stop is None:
            is_steady = attempt.ended_at_us - attempt.started_at_us >= STEADY_US
            losses = 1 if is_steady else task.losses + 1
            if losses >= LOSSES_MAX:
                state, reason = "failed", f"{reason}; that makes {losses} such attempts in a row"
        if state in ("queued", "failed") and task.losses >= LOSSES_MAX:  # See ``fail``.
            state, outcome, reason = "failed", "failed", task.reason
        if state == "queued" and not (self.terms.requeues or failures > task.failures):
            state = "failed"
        after = TaskStatus(
            state, task.attempts, failures, losses, reason, outcome, attempt.exit_status
        )
        self._put(attempt.position, after)

    def fail(self, index: int, reason: str) -> None:
        """Give a task no further attempt, whatever retries it has left.

        A queued task fails at once. A running one is left without losses to spare, which a new
        leader reads from its row; it fails when its attempt is settled, unless that has succeeded.
        """
        task = self.task(index)
        if task.state == "queued":
            self._put(index, replace(task, state="failed", outcome="failed", reason=reason))
        elif task.state == "running":
            self._put(index, replace(task, losses=LOSSES_MAX, reason=reason))

    def fail_waiting(self, reason: str) -> None:
        """Fail all tasks that neither run nor have ended."""
        for index in self.array.indexes:
            if (task := self.task(index)).state in ("held", "queued"):
                failed = replace(task, state="failed", outcome="failed", reason=reason)
                self._put(index, replace(failed, exit_status=None))

    def requeue_without_attempt(self, running: Iterable[int]) -> None:
        """Queue the tasks that count as running besides these: their attempt was never stored."""
        lost = {index for index, task in self.tasks.items() if task.state == "running"}
        state: JobState = "cancelled" if self.status.is_cancelled else "queued"
        for index in lost.difference(running):
            self._put(index, replace(self.tasks[index], state=state))

    def release(self, index: int | None, now_us: int) -> None:
        """The dependency is met, of one task or of all."""
        if index is None:
            self.status = replace(self.status, is_released=True, queued_at_us=now_us)
        else:
            self._put(index, replace(self.task(index), state="queued"))

    def hold(self, reason: str) -> None:
        """Start no more tasks."""
        self.status = replace(self.status, is_held=True, reason=reason)

    def unhold(self, now_us: int) -> None:
        """Undo ``hold``; the time on hold gives it no age."""
        if self.status.is_held:
            self.status = replace(self.status, is_held=False, reason="", queued_at_us=now_us)

    def set_priority(self, priority: int) -> None:
        """Move it among its owner's work."""
        self.status = replace(self.status, priority=priority)

    def cancel(self, index: int | None, reason: str) -> None:
        """Cancel what waits of one task or of all; those that run end when they are settled."""
        if index is None and not self.status.is_cancelled:
            self.status = replace(self.status, is_cancelled=True, reason=reason)
        for each in tuple(self.tasks) if index is None else (index,):
            if (task := self.task(each)).state in ("held", "queued"):
                self._put(
                    each, replace(task, state="cancelled", reason=reason, outcome="cancelled")
                )

    def rerun(self, index: int | None, now_us: int) -> None:
        """Queue one ended task again, or those that did not succeed; all, if all did."""
        is_all = self.count("succeeded") == len(self.array.indexes)
        if index is not None and self.status.is_cancelled:
            for each in self.array.indexes:  # The others stay cancelled without the job's mark.
                self._put(each, self.task(each))
        self.status = JobStatus(
            priority=self.status.priority,
            is_released=self.status.is_released,
            started_at_us=0 if self.has_ended and index is None else self.status.started_at_us,
            queued_at_us=now_us if self.has_ended else self.status.queued_at_us,
        )
        for each in tuple(self.tasks) if index is None else (index,):
            task = self.task(each)
            if task.state in ENDED and (is_all or index is not None or task.state != "succeeded"):
                state: JobState = "queued" if task.attempts else "held"
                self._put(each, TaskStatus(state, task.attempts))
        self._cursor = 0

    def conclude(self, now_us: int) -> bool:
        """Work out the job's state from its tasks; whether it has ended just now."""
        status, counts = self.status, {**self._counts, "held": 0}
        waiting = self.count("queued") + self.pending
        rest: JobState = (
            "cancelled" if status.is_cancelled else "held" if status.is_held else "queued"
        )
        counts["queued"] = 0
        counts[rest] = counts.get(rest, 0) + waiting
        status = replace(status, counts={state: n for state, n in counts.items() if n})
        if self.count("running") or (waiting and not status.is_cancelled):
            self.status = replace(status, state="running" if self.count("running") else rest)
            return False
        self.status = status if self.has_ended else self._ended(status, now_us)
        return not status.ended_at_us

    def _ended(self, status: JobStatus, now_us: int) -> JobStatus:
        total = len(self.array.indexes)
        state: JobState = "cancelled"
        if self.count("succeeded") == total:
            state = "succeeded"
        elif self.count("failed") and not status.is_cancelled:
            state = "failed"
        index = next((each for each in self.array.indexes if self.task(each).state == state), 0)
        task = self.task(index)
        reason = status.reason if status.is_cancelled and state == "cancelled" else task.reason
        if not self.terms.array:
            reason = task.reason or reason
        elif state == "succeeded":
            reason = f"succeeded in all {total:,} tasks"
        elif not status.is_cancelled:
            verb = "failed" if state == "failed" else "was cancelled"
            how = summary_of(self.tasks) if state == "failed" else f"task {index} {reason}"
            reason = f"{verb} in {self.count(state):,} of {total:,} tasks; {how}"
        successes = {
            at: each.reason for at, each in self.tasks.items() if each.state == "succeeded"
        }
        if self.terms.array and (crashes := crashes_of_tasks(successes)):
            reason += f"; {crashes}"
        statuses = [
            each.exit_status for each in self.tasks.values() if each.exit_status is not None
        ]
        return replace(
            status,
            state=state,
            is_held=False,
            ended_at_us=now_us,
            reason=reason,
            outcome="cancelled" if state == "cancelled" else task.outcome,
            exit_status=max(statuses, default=None),
        )

    def _put(self, index: int, task: TaskStatus) -> None:
        if (before := self.tasks.get(index)) is not None:
            self._counts[before.state] -= 1
        self._counts[task.state] = self.count(task.state) + 1
        self.tasks[index] = task
        self.changed.append(index)
        if task.state == "queued":
            heapq.heappush(self._ready, index)
            self._resumed = None
