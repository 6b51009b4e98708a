"""Puts waiting jobs into the scheduler's queue: of each owner and size only the first ones.

So a pass, a place and a forecast cost the same whether a thousand jobs wait or a hundred thousand.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from itertools import chain, islice
from operator import itemgetter
from typing import NamedTuple

from hostd.jobs.job import Job
from hostd.model.jobs import JobTerms
from hostd.scheduler.loop import Allocator
from hostd.scheduler.plan import Start
from hostd.scheduler.private_data import PrivateData
from hostd.scheduler.request import (
    ALL_DIRECTORIES,
    AllocationRequest,
    CloudWish,
    Constraints,
    Demand,
)
from hostd.store.work.job_records import app_id_of

WINDOW = 200
"""Jobs of one owner and size that the scheduler knows; backfill chooses among them."""


class Part(NamedTuple):
    """The tasks of a job that share a request: one with terms of its own, or all the others."""

    job: Job
    position: int | None = None

    @property
    def id(self) -> str:
        """The id of its request, which is that of the job or of the task."""
        return self.job.id if self.position is None else f"{self.job.id}_{self.position}"

    @property
    def terms(self) -> JobTerms:
        """What each of its tasks asks for."""
        return self.job.terms.of_task(self.position)

    @property
    def queued_at_us(self) -> int:
        """Its age in the queue counts from here."""
        job = self.job
        own = None if self.position is None else job.terms.of_tasks[self.position].begin_at_us
        if own is None:
            return job.queued_at_us
        return max(job.status.queued_at_us or job.submitted_at_us, own)


_Entry = tuple[int, int, int, int, Part]
"""Sorts by priority, then by age."""


def request_of(
    job_id: str,
    name: str,
    owner: str,
    terms: JobTerms,
    *,
    at_us: int,
    priority: int,
    copies: int,
    private: PrivateData | None = None,
) -> AllocationRequest:
    """What some tasks of a job ask the scheduler for."""
    return AllocationRequest(
        id=job_id,
        kind="job",
        owner=owner,
        name=name,
        submitted_at_us=at_us,
        app_id=app_id_of(job_id),
        demand=Demand(cpu=terms.cores, memory_mib=terms.memory_mib or 0, gpu=terms.gpu),
        constraints=Constraints(
            hosts=terms.hosts,
            labels=terms.labels,
            needs=terms.needs,
            is_spread=terms.spread,
            waits_for_disk=True,
        ),
        cloud=CloudWish(terms.cloud, allows_spot=terms.work_class != "nonpreemptible"),
        priority=priority,
        work_class=terms.work_class,
        is_preemptible=True,
        is_resumable=terms.is_resumable,
        count=terms.nodes or 1,
        copies=copies,
        image=terms.image_id,
        time_limit_s=terms.time_s,
        private=private and private._replace(hosts=terms.hosts),
    )


def request_for(job: Job, copies: int = 1, position: int | None = None) -> AllocationRequest:
    """``request_of`` a job in memory, or of the part to which one of its tasks belongs."""
    part = Part(job, job.part_of(position))
    order = {"at_us": part.queued_at_us, "priority": job.status.priority}
    private = job.private
    if (resumed := job.resumed) is not None:
        private = (private or PrivateData(job.owner, ()))._replace(resumed=resumed)
    request = request_of(
        job.id, job.name, job.owner, part.terms, copies=copies, private=private, **order
    )
    if part.position is not None:
        request = replace(request, id=part.id)
    if directories := _directories(job):
        constraints = request.constraints._replace(directories=directories)
        request = replace(request, constraints=constraints)
    if not (job.volumes or job.overlay):
        return request
    return replace(
        request,
        volumes=job.volumes,
        volume_ids=_volume_ids(job),
        written_ids=job.written_ids,
        overlay=job.overlay,
    )


def _directories(job: Job) -> tuple[str, ...]:
    return (*ALL_DIRECTORIES, *job.directories) if job.terms.is_as_user else job.directories


def _volume_ids(job: Job) -> tuple[str, ...]:
    return tuple(each.volume_id for each in job.volumes)


def _line_key(part: Part) -> tuple[object, ...]:
    job, terms = part.job, part.terms
    size = terms.cores, terms.memory_mib, terms.gpu, terms.hosts, terms.labels, terms.cloud
    gang = terms.nodes, terms.spread, terms.network, terms.needs
    mounts = _volume_ids(job), job.written_ids, _directories(job)
    return job.owner, terms.work_class, *size, *gang, *mounts, job.private is None


class WaitingJobs:
    """All open jobs: those that wait for room in their order, and the others."""

    def __init__(
        self,
        allocator: Allocator,
        copies: Callable[[Job], Mapping[int | None, int]],
        on_start: Callable[[Start], None],
    ) -> None:
        """``copies`` says how many containers each part of a job wants."""
        self._allocator = allocator
        self._copies = copies
        self._on_start = on_start
        self._lines: dict[tuple[object, ...], list[_Entry]] = {}
        self._entries: dict[str, _Entry] = {}
        """The key is the id of the entry's request."""
        self._apart: dict[Job, list[int]] = {}
        """The tasks of each job that have entries of their own."""
        self._others: dict[Job, None] = {}

    def update(self, job: Job) -> None:
        """A job is new, has ended, wants more or fewer containers, or has another priority."""
        copies = self._copies(job)
        if copies or job.has_ended:
            self._others.pop(job, None)
        else:
            self._others[job] = None
        apart = sorted(each for each in copies if each is not None)
        for position in dict.fromkeys((*self._apart.pop(job, ()), *apart, None)):
            self._update(Part(job, position), copies.get(position, 0))
        if apart:
            self._apart[job] = apart

    def _update(self, part: Part, copies: int) -> None:
        job, position = part
        order = (
            -job.status.priority,
            part.queued_at_us,
            job.number,
            -1 if position is None else position,
        )
        entry = (*order, part) if copies else None
        if (before := self._entries.get(part.id)) is not None and before != entry:
            self._remove(before)
        is_known = position is not None and self._allocator.queue.get(part.id) is not None
        if entry is None or is_known:
            return
        line = self._lines.setdefault(_line_key(part), [])
        at = bisect_left(line, order)
        if before != entry:
            line.insert(at, self._entries.setdefault(part.id, entry))
            if at < WINDOW < len(line):
                self._allocator.withdraw(line[WINDOW][-1].id)
        if at < WINDOW:
            self._submit(part, copies)

    def withdraw(self, job: Job) -> None:
        """Take a job out of its lines, before its size changes; ``update`` must follow."""
        # The last go first, so that none of them moves up into the window.
        for position in (*reversed(self._apart.pop(job, [])), None):
            if (entry := self._entries.get(Part(job, position).id)) is not None:
                self._remove(entry)

    def _remove(self, entry: _Entry) -> None:
        part = entry[-1]
        line = self._lines[key := _line_key(part)]
        del self._entries[part.id], line[at := bisect_left(line, entry[:-1])]
        self._allocator.withdraw(part.id)
        if at < WINDOW <= len(line):
            last = line[WINDOW - 1][-1]
            self._submit(last, self._copies(last.job).get(last.position, 0))
        elif not line:
            del self._lines[key]

    def _submit(self, part: Part, copies: int) -> None:
        if copies:  # None: its own update follows.
            self._allocator.submit(request_for(part.job, copies, part.position), self._on_start)

    def clear(self) -> None:
        """Take all out of the scheduler's queue."""
        for line in self._lines.values():
            for *_, part in line[:WINDOW]:
                self._allocator.withdraw(part.id)

    def in_order(self, owner: str | None) -> Iterator[Job]:
        """The jobs of one owner or of all, by their places; then those that wait for no room."""
        known = filter(None, map(self._entries.get, self._allocator.places()))
        lines = [line for key, line in self._lines.items() if owner in (None, key[0])]
        rests = (enumerate(islice(line, WINDOW, None)) for line in lines if len(line) > WINDOW)
        seen: set[Job] = set()
        for entry in chain(known, (each for _, each in heapq.merge(*rests, key=itemgetter(0)))):
            job = entry[-1].job
            if owner in (None, job.owner) and job not in seen:
                seen.add(job)
                yield job
        yield from (job for job in self._others if owner in (None, job.owner))

    def part(self, job: Job, position: int | None) -> Part:
        """Return the part in which a task waits. For a whole job, it is any part that waits."""
        if position is None and job.id not in self._entries and job in self._apart:
            return Part(job, self._apart[job][0])
        return Part(job, job.part_of(position))

    def beyond(self, job: Job, position: int | None = None) -> tuple[int, Part, float] | None:
        """Locate a job or task that waits behind the window, or return None.

        Returns:
            Its place, as if the lines took turns; the last of its line that the scheduler knows;
            and how many times as far back it is as that one.
        """
        part = self.part(job, position)
        if (entry := self._entries.get(part.id)) is None:
            return None
        own = self._lines[_line_key(part)]
        if (at := bisect_left(own, entry[:-1])) < WINDOW:
            return None
        ahead, turns = len(self._allocator.queue), at - WINDOW + 1
        for line in self._lines.values():
            turns -= line is own
            ahead += min(max(len(line) - WINDOW, 0), turns)
        return ahead + 1, own[WINDOW - 1][-1], (at + 1) / WINDOW
