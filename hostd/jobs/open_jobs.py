"""All open jobs on the leader: starts their tasks, settles attempts, follows dependencies.

No I/O and no waiting: each method changes the jobs and the scheduler's queue, and leaves in
``decisions`` what the store must hear. ``controller.py`` reads and writes the store around it.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import astuple, replace

from hostd.allocations.lost_hosts import HostState, check_host
from hostd.clock import Clock, scaled
from hostd.ids import ContainerId, HostId, new_id
from hostd.jobs.decisions import Decisions
from hostd.jobs.dependencies import Dependencies
from hostd.jobs.gang_ends import end_of_gang, ends_gang
from hostd.jobs.job import Job, host_paths_of, overlay_of, private_data_of, volumes_of
from hostd.jobs.options import parse_dependency
from hostd.jobs.waiting import WaitingJobs, request_for
from hostd.model.allocations import ExitedAttempt
from hostd.model.jobs import JobEvent, StopCause
from hostd.scheduler.loop import Allocator
from hostd.scheduler.plan import Placement, Start
from hostd.scheduler.ranks import form_gang
from hostd.scheduler.request import AllocationRequest
from hostd.shared.backoff import backoff_s
from hostd.store.work.job_actions import ALL_TASKS, ActionCode, JobAction, Revision
from hostd.store.work.job_records import JobAttemptRow
from hostd.store.work.jobs import AttemptEnd, NewAttempt

PAUSE_S = scaled(1.0)
"""Before a task runs again after a failure or loss; doubles with each loss in a row."""
_EVENTS: Mapping[str, JobEvent] = {name: name for name in ("succeeded", "failed", "cancelled")}


@dataclass(slots=True, eq=False)
class Running:
    """An attempt that is not settled, or one rank of it that has not ended."""

    job: Job
    row: JobAttemptRow
    waits_until_us: int | None = None
    """Its host is away: from then on it runs elsewhere as soon as there is room."""
    ranks: list[Running] = field(default_factory=list)
    """Of a gang all, in their order. They are settled together, when the last has ended."""
    checkpoint_at_us: int = 0
    has_exited: bool = False
    """Its processes have ended and its allocation is free, but its end waits for its files."""

    def is_end_kept_by(self, host: HostState) -> bool:
        """Return whether a host without a daemon has an end of this attempt that still counts."""
        return self.row.container_id in host.exited and self.row.stop in (None, "stopped")


@dataclass(slots=True, eq=False)
class ImageWait:
    """A job with a recipe starts no attempt until its image is built, or is found readable."""

    reason: str = "hostd checks whether its image can be read"
    is_asked: bool = False
    is_dropped: bool = False
    """The job has ended meanwhile."""


class OpenJobs:
    """The jobs that have not ended, or whose end is not stored yet."""

    def __init__(
        self,
        allocator: Allocator,
        clock: Clock,
        host: Callable[[HostId], HostState],
        on_decision: Callable[[], None],
    ) -> None:
        self.jobs: dict[str, Job] = {}
        self.running: dict[ContainerId, Running] = {}
        self.counts: Counter[str] = Counter()
        """Of open jobs, by owner."""
        self.is_closed = False
        self.decisions = Decisions()
        self.dependencies = Dependencies(self.jobs)
        self.waiting = WaitingJobs(allocator, self._copies, self._on_start)
        self.without_inputs: dict[Job, bool] = {}
        """The jobs whose inputs may be empty, each with whether they have been asked for."""
        self.due_inputs: deque[Job] = deque()
        """Whoever takes a job from here fills its inputs, and then calls ``inputs_filled``."""
        self.without_image: dict[Job, ImageWait] = {}
        self.due_images: deque[tuple[Job, ImageWait]] = deque()
        """Whoever takes a job from here answers with ``image_ready`` or ``image_failed``."""
        self._allocator = allocator
        self._clock = clock
        self._host = host
        self._on_decision = on_decision
        self._overdue: dict[Job, list[Running]] = {}
        self._paused: dict[Job, int] = {}
        """Until when."""
        self._timed: dict[Job, int] = {}
        """When their dependency may be met."""
        self._deferred: dict[Job, int] = {}
        """The next earliest start of their tasks, while one lies ahead."""

    def close(self) -> None:
        """Leave the scheduler's queue; what runs stays in its ledger as the hosts report it."""
        if self.is_closed:
            return
        self.is_closed = True
        self.waiting.clear()
        for container_id in self.running:
            self._allocator.hand_over(container_id)

    # --- what the store tells --------------------------------------------------------------------

    def add(
        self, job: Job, targets: Mapping[str, Job], attempts: Sequence[JobAttemptRow] = ()
    ) -> None:
        """Take a job that is new, was left by an earlier leader, or runs again.

        Args:
            targets: see ``Dependencies.add``.
            attempts: those that are not settled.
        """
        self.jobs[job.id] = job
        self.counts[job.owner] += 1
        self.dependencies.add(job, targets)
        now_us = self._clock.wall_us()
        self._defer(job)
        if job.terms.has_inputs and not attempts:
            self.without_inputs[job] = False
        self._doubt_image(job)
        self._follow(job, attempts)
        for row in attempts:
            if row.host_id in self._allocator.ledger.accounts and not row.ended_at_us:
                placement = Placement(row.host_id, row.gpus, gang=row.gang.id if row.gang else "")
                age_us = now_us - row.started_at_us
                request = request_for(job, position=row.position)
                self._allocator.adopt(row.container_id, request, placement, age_us=age_us)
                if row.stop is not None:
                    self._allocator.mark_stopping(row.container_id)
        if job.tasks:
            job.requeue_without_attempt(row.position for row in attempts)
        if job.tasks or job.terms.has_inputs or job.terms.recipe or not job.status.is_released:
            self._evaluate(job, None)
            self.changed(job)
        else:
            self.waiting.update(job)

    def _defer(self, job: Job) -> None:
        self._deferred.pop(job, None)
        now_us = self._clock.wall_us()
        own = (each.begin_at_us or 0 for each in job.terms.of_tasks.values())
        if ahead := [at_us for at_us in (job.terms.begin_at_us, *own) if at_us > now_us]:
            self._deferred[job] = min(ahead)

    def _follow(self, job: Job, attempts: Sequence[JobAttemptRow]) -> None:
        gangs: dict[str, list[Running]] = {}
        for row in sorted(attempts, key=lambda each: each.rank):
            running = self.running[row.container_id] = Running(job, row)
            if row.gang is not None:
                running.ranks = gangs.setdefault(row.gang.id, [])
                running.ranks.append(running)

    def settle(self, row: JobAttemptRow) -> None:
        """An attempt has ended; nothing if it was settled before."""
        if (running := self.running.get(row.container_id)) is None:
            return
        job, told = running.job, running.row
        end = self._settle(running, replace(row, stop=told.stop, stop_reason=told.stop_reason))
        if end is None:
            return
        task = job.task(row.position)
        is_worth_a_pause = task.losses or (end.outcome != "preempted" and not job.terms.array)
        if task.state == "queued" and end.stop is None and is_worth_a_pause:
            pause_us = round(backoff_s(max(task.losses, 1), PAUSE_S, math.inf) * 1e6)
            self._paused[job] = self._clock.wall_us() + pause_us
        self.changed(job)

    def _settle(self, running: Running, row: JobAttemptRow) -> JobAttemptRow | None:
        """The end of the whole attempt; None: other ranks still run."""
        job = running.job
        del self.running[row.container_id]
        self._set_overdue(running, is_overdue=False)
        if row.outcome == "succeeded" and not row.rank:
            self._allocator.finished(row.container_id)
        self._allocator.release(row.container_id)
        running.row = row
        if others := [each.row for each in running.ranks if each.row.container_id in self.running]:
            if ends_gang(row, job.terms.ends_with):
                reason = f"was ended: rank {row.rank} {row.reason}"
                self.stop(others[0].container_id, "stopped", reason)
            return None
        if running.ranks:
            row = end_of_gang([each.row for each in running.ranks], job.terms.ends_with)
            if collided := [each.row for each in running.ranks if each.row.has_collided]:
                reason = f"{collided[0].reason} (rank {collided[0].rank})"
                row = replace(row, outcome="failed", reason=reason, has_collided=True)
        job.settle(row)
        if row.outcome != "preempted" and job.task(row.position).state == "queued":
            self._doubt_image(job)
        self.decisions.settled += (each.row.container_id for each in running.ranks or [running])
        if row.outcome == "preempted" and job.task(row.position).state == "queued":
            task = f"task {row.position} " if job.terms.array else ""
            self.decisions.notices.append((job.id, "preempted", task + row.reason))
        return row

    def note_exit(self, host_id: HostId, exited: ExitedAttempt) -> None:
        """Free the allocation of an attempt whose host is saving its last files."""
        running = self.running.get(ContainerId(exited.container_id))
        if running is None or running.has_exited or running.row.host_id != host_id:
            return
        running.has_exited = True
        self._allocator.release(exited.container_id)
        # The other ranks would hold their GPUs for as long as this one's files take.
        row = replace(running.row, outcome=exited.outcome)
        if running.ranks and ends_gang(row, running.job.terms.ends_with):
            for each in running.ranks:
                if not each.has_exited:
                    self._stop(each, "stopped", f"was ended: rank {row.rank} {exited.reason}")

    def note_checkpoint(self, container_id: ContainerId, at_us: int) -> None:
        """Take the time at which a running attempt has last saved a checkpoint."""
        running = self.running.get(container_id)
        if running is not None and at_us > running.checkpoint_at_us:
            running.checkpoint_at_us = at_us
            self._allocator.note_saved(container_id, at_us)

    def stored(self, decisions: Decisions) -> None:
        """Forget the jobs whose end the store has."""
        for job in decisions.jobs:
            if job.has_ended and job not in self.decisions.jobs and self.jobs.get(job.id) is job:
                del self.jobs[job.id]

    # --- what people and the scheduler ask for ---------------------------------------------------

    def attempts_of(self, job: Job, index: int | None = None) -> Iterator[Running]:
        """Those that run, of a job or of one task."""
        for each in tuple(self.running.values()) if job.count("running") else ():
            if each.job is job and index in (None, each.row.position):
                yield each

    def cancel(self, job: Job, index: int | None, user: str) -> None:
        """End a job or one task; what runs gets its grace."""
        reason = f"was cancelled by {user}" if user else "was cancelled"
        self._record(job.id, index, "cancelled", user=user)
        job.cancel(index, reason)
        for each in self.attempts_of(job, index):
            self.stop(each.row.container_id, "cancelled", reason)
        self.changed(job)

    def fail_task(self, job_id: str, index: int, reason: str) -> None:
        """Fail a task that harms its hosts, and hold the waiting tasks, which would do the same."""
        if (job := self.jobs.get(job_id)) is None or job.has_ended:
            return
        job.fail(index, reason)
        for each in self.attempts_of(job, index):
            self.stop(each.row.container_id, "interrupted", reason)
        has_others = job.count("queued") + job.pending > 0
        if has_others and not (job.status.is_held or job.status.is_cancelled):
            job.hold(f"was put on hold because task {index} {reason}")
            self.decisions.notices.append((job.id, "preempted", job.status.reason))
        self.changed(job)

    def rerun(self, job: Job, index: int | None, targets: Mapping[str, Job]) -> None:
        """See ``Job.rerun``; the job may have ended long ago."""
        had_ended = job.has_ended
        job.rerun(index, self._clock.wall_us())
        self._record(job.id, index, "rerun")
        if had_ended:
            self.add(job, targets)
        else:
            self._doubt_image(job)
            self._evaluate(job, None)
        self.changed(job)

    def revise(self, job: Job, revision: Revision, index: int | None = None) -> None:
        """Give a job, or only one task, other options; ``changed`` or ``rerun`` must follow."""
        if index is not None:
            self.decisions.actions.append(JobAction(job.id, index, "revised", revision.at_us))
        self.waiting.withdraw(job)
        if job.terms.begin_at_us != revision.terms.begin_at_us:  # Waiting for it earns no age.
            since_us = min(job.queued_at_us, revision.at_us)
            job.status = replace(job.status, queued_at_us=since_us)
        job.set_terms(revision.terms)
        job.volumes = volumes_of(revision.program)
        job.private = private_data_of(job.owner, revision.program)
        job.directories = host_paths_of(revision.program)
        job.overlay = overlay_of(revision.layers, revision.program)
        self._defer(job)
        self.decisions.revisions.append(revision)
        for each in self.attempts_of(job, index):
            time_s = job.terms.of_task(each.row.position).time_s
            self._allocator.set_time_limit(each.row.container_id, time_s)
            self.decisions.hosts.add(each.row.host_id)

    def leave_failed_gpu(self, container_id: ContainerId, reason: str) -> None:
        """Interrupt an attempt whose GPU has failed, unless it is being stopped anyway."""
        if (running := self.running.get(container_id)) is not None and running.row.stop is None:
            row = running.row
            self._record(row.job_id, row.position, "left_failed_gpu", attempt=row.number)
        self.stop(container_id, "interrupted", reason)

    def _record(
        self, job_id: str, index: int | None, code: ActionCode, *, user: str = "", attempt: int = 0
    ) -> None:
        position = ALL_TASKS if index is None else index
        action = JobAction(job_id, position, code, self._clock.wall_us(), user, attempt)
        self.decisions.actions.append(action)

    def stop(self, container_id: ContainerId, cause: StopCause, reason: str) -> None:
        """Tell the hosts of an attempt to end it; only a cancellation replaces an earlier cause."""
        if (running := self.running.get(container_id)) is not None:
            for each in running.ranks or [running]:
                self._stop(each, cause, reason)

    def _stop(self, running: Running, cause: StopCause, reason: str) -> None:
        container_id = running.row.container_id
        if container_id not in self.running or running.row.stop == "cancelled":
            return
        if running.row.stop is None or cause == "cancelled":
            running.row = replace(running.row, stop=cause, stop_reason=reason)
            self.decisions.stops.append((container_id, cause, reason))
            self.decisions.hosts.add(running.row.host_id)
            self._allocator.mark_stopping(container_id)
            self._on_decision()

    def preempt(self, allocation_id: str, taker: AllocationRequest) -> None:
        """``Allocator.on_preempt``."""
        self.stop(ContainerId(allocation_id), "preempted", f"was preempted for {taker.title}")

    def lose_host(self, host_id: HostId, reason: str) -> None:
        """Wait no longer for the attempts of a host."""
        for each in [each for each in self.running.values() if each.row.host_id == host_id]:
            self._lose(each, reason)
            self.changed(each.job)

    def lose_attempts(self, container_ids: Collection[ContainerId], reason: str) -> None:
        """Give up on attempts, so that their tasks run again without using a retry."""
        for container_id in container_ids:
            if (running := self.running.get(container_id)) is not None:
                self._lose(running, reason)
                self.changed(running.job)

    def inputs_filled(self, job: Job, problem: str) -> None:
        """Let a job start, or cancel it if there was a problem with its inputs."""
        if not self.is_closed and self.without_inputs.get(job):
            del self.without_inputs[job]
            if problem:
                job.cancel(None, f"was cancelled: its --input cannot be read: {problem}")
            self.changed(job)

    def _ask_for_inputs(self, job: Job) -> None:
        if job.has_ended:
            del self.without_inputs[job]
        elif not self.without_inputs[job] and (job.status.is_released or job.count("queued")):
            self.without_inputs[job] = True
            self.due_inputs.append(job)

    def image_ready(self, job: Job, wait: ImageWait, revision: Revision | None = None) -> None:
        """Let a job start. The revision has its image, if that was built just now."""
        if self.is_closed or self.without_image.get(job) is not wait:
            return
        del self.without_image[job]
        if not job.terms.image_id:  # Like any wait in which it could not start, this earns no age.
            job.status = replace(job.status, queued_at_us=self._clock.wall_us())
        if revision is not None:
            self.revise(job, revision)
        self.changed(job)

    def image_failed(self, job: Job, wait: ImageWait, reason: str) -> None:
        """Fail the tasks that wait for an image which cannot be built."""
        if not self.is_closed and self.without_image.get(job) is wait:
            del self.without_image[job]
            job.fail_waiting(reason)
            self.changed(job)

    def _doubt_image(self, job: Job) -> None:
        """Have a job's image seen to before its next attempt, if the leader can build that."""
        if job.terms.recipe and job not in self.without_image:
            wait = self.without_image[job] = ImageWait()
            if not job.terms.image_id:
                wait.reason = "its image is being built"

    def _ask_for_image(self, job: Job, wait: ImageWait) -> None:
        if job.has_ended or job.status.is_cancelled:
            wait.is_dropped = True
            del self.without_image[job]
        elif not wait.is_asked and (not job.terms.image_id or job.wanted or job in self._overdue):
            wait.is_asked = True
            self.due_images.append((job, wait))

    def _copies(self, job: Job) -> dict[int | None, int]:
        if job in self.without_image:
            return {}
        is_early = job in self._paused or job in self.without_inputs
        copies = {} if is_early else self._wanted_parts(job)
        for each in self._overdue.get(job, ()):
            part = job.part_of(each.row.position)
            copies[part] = copies.get(part, 0) + 1
        return copies

    def _wanted_parts(self, job: Job) -> dict[int | None, int]:
        # Only ``tick`` lets an earliest start pass, so a clock that is set back strands no job.
        return job.wanted_parts(self._deferred.get(job, math.inf) - 1)

    def _on_start(self, start: Start) -> None:
        job_id, _, index = start.request.id.partition("_")
        job, now_us = self.jobs[job_id], self._clock.wall_us()
        part = int(index) if index else None
        overdue = [e for e in self._overdue.get(job, ()) if job.part_of(e.row.position) == part]
        for absent in overdue[:1]:
            host = self._host(absent.row.host_id)
            if host.is_connected or host.has_other_release or absent.is_end_kept_by(host):
                self._set_overdue(absent, is_overdue=False)
            else:
                self._lose(absent, host.cause("overdue"), now_us)
        if part in self._wanted_parts(job):
            self._begin(job, part, start, now_us)
        self.changed(job)

    def _begin(self, job: Job, part: int | None, start: Start, now_us: int) -> None:
        gang, placements = None, list(start.placements)
        if job.terms.of_task(part).nodes:
            # Rank 0 goes where the job's shared directory is, so that this need not move.
            tie = job.volumes and self._allocator.live_volumes.get(job.volumes[0].volume_id)
            placements.sort(key=lambda each: not tie or each.host_id != tie.host_id)
            gang, placements = form_gang(
                placements, job.terms.network, lambda host_id: self._host(host_id).address
            )
        task, attempts = job.start(now_us, part), []
        for rank, placement in enumerate(placements):
            container_id = gang.members[rank].container_id if gang else ContainerId(new_id("ct"))
            self._allocator.take(container_id, start.request, placement)
            where = placement.host_id, tuple(placement.gpus)
            attempts.append(NewAttempt(container_id, job.id, *task, *where, now_us, rank, gang))
            self.decisions.hosts.add(placement.host_id)
        self.decisions.attempts += attempts
        self._follow(job, [JobAttemptRow(*astuple(each)) for each in attempts])

    # --- time ------------------------------------------------------------------------------------

    def tick(self) -> None:
        """See to pauses, delays of dependencies, and hosts that are away or drained."""
        now_us = self._clock.wall_us()
        for due in (self._paused, self._timed, self._deferred):
            for job in [job for job, due_us in due.items() if due_us <= now_us]:
                del due[job]
                self._defer(job)
                self._evaluate(job, None)
                self.changed(job)
        hosts = {key: self._host(key) for key in {e.row.host_id for e in self.running.values()}}
        for each in tuple(self.running.values()):
            self._watch(each, hosts[each.row.host_id], now_us)

    def _watch(self, running: Running, host: HostState, now_us: int) -> None:
        row, job = running.row, running.job
        running.waits_until_us, finding = check_host(
            host,
            row.started_at_us,
            running.waits_until_us,
            now_us,
            is_end_kept=running.is_end_kept_by(host),
        )
        if finding == "drained":
            self.stop(row.container_id, "interrupted", f"was interrupted: {host.cause(finding)}")
        is_overdue = finding == "overdue"
        if is_overdue and running not in self._overdue.get(job, ()):
            self._doubt_image(job)
        cannot_move = row.stop is not None or job.status.is_held or bool(running.ranks)
        if finding == "removed" or (finding == "overdue" and cannot_move):
            self._lose(running, host.cause(finding))
        elif not self._set_overdue(running, is_overdue=is_overdue):
            return
        self.changed(job)

    def _set_overdue(self, running: Running, *, is_overdue: bool) -> bool:
        """Whether that is a change."""
        overdue = self._overdue.pop(running.job, [])
        others = [each for each in overdue if each is not running]
        if others or is_overdue:
            self._overdue[running.job] = [*others, running] if is_overdue else others
        return is_overdue != (running in overdue)

    def _lose(self, running: Running, cause: str, at_us: int = 0) -> None:
        row, reason = running.row, f"was lost: {cause}"
        end = AttemptEnd(row.container_id, at_us or self._clock.wall_us(), "lost", reason)
        self.decisions.ends.append(end)
        self.decisions.hosts.add(row.host_id)
        ended = replace(row, ended_at_us=end.ended_at_us, outcome="lost", reason=reason)
        self._settle(running, ended)

    # --- after each change -----------------------------------------------------------------------

    def changed(self, first: Job) -> None:
        """Draw the consequences of a change: for the job, the queue, and those that wait for it."""
        now_us, due = self._clock.wall_us(), deque((first,))
        while due:
            job = due.popleft()
            indexes, job.changed = job.changed, []
            self.decisions.jobs[job] = None
            self.decisions.tasks.update(((job.id, each), job.tasks[each]) for each in indexes)
            if job.conclude(now_us):
                self.counts[job.owner] -= 1
                self.decisions.notices.append(
                    (job.id, _EVENTS[job.status.state], job.status.reason)
                )
                self._paused.pop(job, None)
                self._timed.pop(job, None)
                self._deferred.pop(job, None)
            if job in self.without_inputs:
                self._ask_for_inputs(job)
            if (wait := self.without_image.get(job)) is not None:
                self._ask_for_image(job, wait)
            self.waiting.update(job)
            concerned = self.dependencies.changed(job, indexes)
            is_whole = job.status.is_cancelled  # Its pending tasks have no rows that changed.
            due += (
                other for other, at in concerned if self._evaluate(other, None if is_whole else at)
            )
        self._on_decision()

    def _evaluate(self, job: Job, indexes: Collection[int] | None) -> bool:
        """Release or cancel what waits for a dependency; whether anything was."""
        if job.status.is_released or job.status.is_cancelled or job.has_ended:
            return False
        now_us, is_changed = self._clock.wall_us(), False
        tasks: list[int | None] = [None]
        if parse_dependency(job.dependency).has("aftercorr"):
            looked_at = job.pending_indexes() if indexes is None else indexes
            tasks = [n for n in looked_at if job.array.has(n) and job.task(n).state == "held"]
        for index in dict.fromkeys(tasks):
            verdict = self.dependencies.verdict(job, index or 0, now_us)
            if verdict.is_met:
                job.release(index, now_us)
            elif verdict.is_met is False:
                job.cancel(
                    index, f"was cancelled: its --dependency cannot be met, {verdict.reason}"
                )
            elif verdict.due_us:
                self._timed[job] = verdict.due_us
            is_changed |= verdict.is_met is not None
        return is_changed
