"""Which jobs wait for which, and whether their dependencies are met. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from hostd.jobs.job import ENDED, Job
from hostd.jobs.options import Condition, parse_dependency

_WISHES = {
    "after": "start",
    "afterany": "end",
    "afterok": "succeed",
    "afternotok": "fail",
    "aftercorr": "succeed in the same task",
}


class Verdict(NamedTuple):
    """How a dependency stands."""

    is_met: bool | None
    """None: not yet. False: never."""
    reason: str = ""
    """What it waits for, or why it can never be met."""
    due_us: int = 0
    """When time alone may change it."""


class Dependencies:
    """The jobs that wait for others, and the ended jobs that they name."""

    def __init__(self, jobs: Mapping[str, Job]) -> None:
        self._jobs = jobs
        self._dependents: dict[str, set[Job]] = {}
        self._targets: dict[str, Job] = {}
        self._namesakes: dict[tuple[str, str], dict[Job, None]] = {}
        """Open jobs by owner and name, oldest first; only where one of them is a singleton."""

    @property
    def target_ids(self) -> Collection[str]:
        """The jobs that somebody waits for."""
        return self._dependents.keys()

    def unknown(self, dependency: str) -> set[str]:
        """The jobs of a dependency that must be read from the store for ``add``."""
        named = {each.job_id for each in parse_dependency(dependency).conditions if each.job_id}
        return {each for each in named if each not in self._jobs and each not in self._targets}

    def add(self, job: Job, ended: Mapping[str, Job]) -> None:
        """A job is open; ``ended`` has what ``unknown`` named."""
        if (namesakes := self._namesakes.get((job.owner, job.name))) is not None:
            namesakes[job] = None
        if job.id in self._targets:
            self._targets[job.id] = job
        for each in () if job.status.is_released else parse_dependency(job.dependency).conditions:
            if each.job_id:
                self._dependents.setdefault(each.job_id, set()).add(job)
                if target := self._jobs.get(each.job_id) or ended.get(each.job_id):
                    self._targets.setdefault(each.job_id, target)
            elif namesakes is None:
                self._namesakes[job.owner, job.name] = {
                    other: None
                    for other in self._jobs.values()
                    if other.name == job.name and other.owner == job.owner and not other.has_ended
                }

    def changed(
        self, job: Job, indexes: Collection[int]
    ) -> list[tuple[Job, Collection[int] | None]]:
        """The jobs that may stand otherwise now, each with the tasks to look at; None: all."""
        found: list[tuple[Job, Collection[int] | None]] = []
        for dependent in self._dependents.get(job.id, ()):
            named = parse_dependency(dependent.dependency).conditions
            is_alike = all(each.kind == "aftercorr" for each in named if each.job_id == job.id)
            found.append((dependent, indexes if is_alike else None))
        if job.has_ended or job.status.is_released:
            self._forget_targets(job)
        namesakes = self._namesakes.get(key := (job.owner, job.name))
        if job.has_ended and namesakes is not None:
            namesakes.pop(job, None)
            if namesakes:
                found.append((next(iter(namesakes)), None))
            else:
                del self._namesakes[key]
        return found

    def _forget_targets(self, job: Job) -> None:
        for each in parse_dependency(job.dependency).conditions:
            if (dependents := self._dependents.get(each.job_id)) is not None:
                dependents.discard(job)
                if not dependents:
                    del self._dependents[each.job_id]
                    self._targets.pop(each.job_id, None)

    def verdict(self, job: Job, index: int, now_us: int) -> Verdict:
        """For one task of a job that is not released; only ``aftercorr`` tells tasks apart."""
        conditions, is_any = parse_dependency(job.dependency)
        verdicts = [self._of(each, job, index, now_us) for each in conditions]
        if decisive := next((each for each in verdicts if each.is_met is is_any), None):
            return decisive
        undecided = [each for each in verdicts if each.is_met is None]
        if not undecided:
            return verdicts[0]
        more = f" {'or' if is_any else 'and'} {len(undecided) - 1} more" if undecided[1:] else ""
        due_us = min((each.due_us for each in undecided if each.due_us), default=0)
        return Verdict(None, undecided[0].reason + more, due_us)

    def _of(self, condition: Condition, job: Job, index: int, now_us: int) -> Verdict:
        if condition.kind == "singleton":
            first = next(iter(self._namesakes.get((job.owner, job.name), ())), job)
            return Verdict(first is job or None, f"it waits for {first.id}, which has its name")
        target = self._targets.get(condition.job_id)
        if target is None:
            return Verdict(False, f"{condition.job_id} is known no more")
        if condition.kind == "aftercorr":
            condition = condition._replace(position=index)
        is_met = _is_met(condition, target)
        who = f'{condition.target} "{target.name}"'
        if is_met and condition.minutes and target.status.started_at_us:
            due_us = target.status.started_at_us + condition.minutes * 60_000_000
            reason = f"it waits until {condition.minutes} min after the start of {who}"
            return Verdict(due_us <= now_us or None, reason, due_us)
        if is_met is False:
            result = "succeeded" if condition.kind == "afternotok" else "did not succeed"
            return Verdict(False, f"{who} {result}")
        return Verdict(is_met, f"it waits for {who} to {_WISHES[condition.kind]}")


def _is_met(condition: Condition, target: Job) -> bool | None:
    if condition.position is None:
        has_ended, succeeded = target.has_ended, target.status.state == "succeeded"
        is_spoilt = (
            target.status.is_cancelled or target.count("failed") or target.count("cancelled")
        )
        has_started = target.status.started_at_us > 0 and not target.pending
    else:
        task = target.task(condition.position)
        has_ended, succeeded = task.state in ENDED, task.state == "succeeded"
        is_spoilt, has_started = False, task.attempts > 0
    if condition.kind == "after":
        return has_started or has_ended or None
    if condition.kind == "afterany":
        return has_ended or None
    if condition.kind == "afternotok":
        return not succeeded if has_ended else None
    return succeeded if has_ended or (is_spoilt and target.terms.array) else None
