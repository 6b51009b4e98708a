"""Puts waiting jobs into the scheduler's queue: of each owner and size only the first ones.

So a pass, a place and a forecast cost the same whether a thousand jobs wait or a hundred thousand.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import islice
from operator import itemgetter

from hostd.jobs.job import Job
from hostd.model.jobs import JobTerms
from hostd.scheduler.loop import Allocator
from hostd.scheduler.plan import Start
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

_Entry = tuple[int, int, int, Job]
"""Sorts by priority, then by age."""


def request_of(
    job_id: str, name: str, owner: str, terms: JobTerms, *, at_us: int, priority: int, copies: int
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
    )


def request_for(job: Job, copies: int = 1) -> AllocationRequest:
    """``request_of`` a job in memory."""
    order = {"at_us": job.queued_at_us, "priority": job.status.priority}
    request = request_of(job.id, job.name, job.owner, job.terms, copies=copies, **order)
    if directories := _directories(job):
        constraints = request.constraints._replace(directories=directories)
        request = replace(request, constraints=constraints)
    if not (job.volumes or job.overlay):
        return request
    return replace(request, volumes=job.volumes, volume_ids=_volume_ids(job), overlay=job.overlay)


def _directories(job: Job) -> tuple[str, ...]:
    return (*ALL_DIRECTORIES, *job.directories) if job.terms.is_as_user else job.directories


def _volume_ids(job: Job) -> tuple[str, ...]:
    return tuple(each.volume_id for each in job.volumes)


def _line_key(job: Job) -> tuple[object, ...]:
    terms = job.terms
    size = terms.cores, terms.memory_mib, terms.gpu, terms.hosts, terms.labels, terms.cloud
    gang = terms.nodes, terms.spread, terms.network, terms.needs
    return job.owner, terms.work_class, *size, *gang, _volume_ids(job), _directories(job)


class WaitingJobs:
    """All open jobs: those that wait for room in their order, and the others."""

    def __init__(
        self, allocator: Allocator, copies: Callable[[Job], int], on_start: Callable[[Start], None]
    ) -> None:
        """``copies`` says how many containers a job wants."""
        self._allocator = allocator
        self._copies = copies
        self._on_start = on_start
        self._lines: dict[tuple[object, ...], list[_Entry]] = {}
        self._entries: dict[str, _Entry] = {}
        self._others: dict[Job, None] = {}

    def update(self, job: Job) -> None:
        """A job is new, has ended, wants more or fewer containers, or has another priority."""
        order = -job.status.priority, job.queued_at_us, job.number
        entry = (*order, job) if self._copies(job) else None
        if (before := self._entries.get(job.id)) is not None and before != entry:
            self._remove(before)
        if entry is None and not job.has_ended:
            self._others[job] = None
        else:
            self._others.pop(job, None)
        if entry is None:
            return
        line = self._lines.setdefault(_line_key(job), [])
        at = bisect_left(line, order)
        if before != entry:
            line.insert(at, self._entries.setdefault(job.id, entry))
            if at < WINDOW < len(line):
                self._allocator.withdraw(line[WINDOW][-1].id)
        if at < WINDOW:
            self._submit(job)

    def withdraw(self, job: Job) -> None:
        """Take a job out of its line, before its size changes; ``update`` must follow."""
        if (entry := self._entries.get(job.id)) is not None:
            self._remove(entry)

    def _remove(self, entry: _Entry) -> None:
        job = entry[-1]
        line = self._lines[key := _line_key(job)]
        del self._entries[job.id], line[at := bisect_left(line, entry[:-1])]
        self._allocator.withdraw(job.id)
        if at < WINDOW <= len(line):
            self._submit(line[WINDOW - 1][-1])
        elif not line:
            del self._lines[key]

    def _submit(self, job: Job) -> None:
        if copies := self._copies(job):  # None: its own update follows.
            self._allocator.submit(request_for(job, copies), self._on_start)

    def clear(self) -> None:
        """Take all out of the scheduler's queue."""
        for line in self._lines.values():
            for *_, job in line[:WINDOW]:
                self._allocator.withdraw(job.id)

    def in_order(self, owner: str | None) -> Iterator[Job]:
        """The jobs of one owner or of all, by their places; then those that wait for no room."""
        for key in self._allocator.places():
            if (entry := self._entries.get(key)) and owner in (None, entry[-1].owner):
                yield entry[-1]
        lines = [line for key, line in self._lines.items() if owner in (None, key[0])]
        rests = (enumerate(islice(line, WINDOW, None)) for line in lines if len(line) > WINDOW)
        yield from (entry[-1] for _, entry in heapq.merge(*rests, key=itemgetter(0)))
        yield from (job for job in self._others if owner in (None, job.owner))

    def beyond(self, job: Job) -> tuple[int, Job, float] | None:
        """Of a job that waits behind the window, else None.

        Returns:
            Its place, as if the lines took turns; the last of its line that the scheduler knows;
            and how many times as far back it is as that one.
        """
        if (entry := self._entries.get(job.id)) is None:
            return None
        own = self._lines[_line_key(job)]
        if (at := bisect_left(own, entry[:-1])) < WINDOW:
            return None
        ahead, turns = len(self._allocator.queue), at - WINDOW + 1
        for line in self._lines.values():
            turns -= line is own
            ahead += min(max(len(line) - WINDOW, 0), turns)
        return ahead + 1, own[WINDOW - 1][-1], (at + 1) / WINDOW
