"""Finds work under which one GPU after another has failed. Pure.

An Xid does not say whether the GPU or the program is at fault. The first failure under a piece of
work is taken for the GPU's. If another GPU fails under the same work while the first is still out
of use, the work is blamed: that GPU is resumed unless its driver confirms the failure.

The hosts keep the suspects with each failure, so a new leader comes to the same conclusion.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from hostd.ids import HostId
from hostd.model.hosts import GPUSuspect
from hostd.store.work.job_records import JobAttemptRow


class Fault(NamedTuple):
    """A GPU that has failed, and the containers that had it then."""

    host_id: HostId
    gpu_id: str
    reason: str
    suspects: tuple[GPUSuspect, ...]


class Repeat(NamedTuple):
    """A fault that is not the first under its work."""

    fault: Fault
    attempts: tuple[JobAttemptRow, ...]
    """The attempts of jobs that are blamed; empty if the work is of another kind."""


def find_repeats(faults: Iterable[Fault], attempts: Mapping[str, JobAttemptRow]) -> list[Repeat]:
    """Return the faults that are blamed on work.

    All tasks of an array are one piece of work, and so are all containers of one function. GPUs
    that fail under one attempt or container are one incident: a broken link concerns both its ends.

    Args:
        faults: in the order in which they happened.
        attempts: the attempts of jobs among the suspects, by container id.
    """
    first_runs: dict[object, set[object]] = {}
    repeats = []
    for fault in faults:
        runs: dict[object, set[object]] = {}
        rows = []
        for each in fault.suspects:
            if (row := attempts.get(each.container_id)) is None:
                runs.setdefault((each.kind, each.owner, each.name), set()).add(each.container_id)
            else:
                runs.setdefault(row.job_id, set()).add((row.position, row.number))
                rows.append(row)
        blamed = {work for work, own in runs.items() if not own <= first_runs.get(work, own)}
        if blamed:
            repeats.append(Repeat(fault, tuple(row for row in rows if row.job_id in blamed)))
        else:
            first_runs = runs | first_runs
    return repeats
