"""Names the tasks of a sweep that have run with other resources than their siblings. Pure.

These get no column, because more memory or time must not part a run from its other seeds.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from hostd.control.results.run import Run
from hostd.jobs.options import index_text
from hostd.model.jobs import JobTerms
from hostd.units import memory_text, spell_limit

NOTES_MAX: Final = 10


def resource_notes(runs: Sequence[Run]) -> list[str]:
    """Return a note for each group of tasks that differs from most tasks of its job."""
    jobs = defaultdict[str, list[Run]](list)
    for run in runs:
        jobs[run.row.id].append(run)
    notes = [note for tasks in jobs.values() for note in _of_job(tasks)]
    if len(notes) > NOTES_MAX:
        notes[NOTES_MAX:] = ["further tasks have other resources: see hostctl job show"]
    return notes


def _of_job(runs: Sequence[Run]) -> Iterator[str]:
    options = {run.position: _options(run.row.terms) for run in runs}
    usual, _ = Counter(options.values()).most_common(1)[0]
    groups = defaultdict[str, list[int]](list)
    for position, own in options.items():
        if own != usual:
            groups[" ".join(each for each in own if each not in usual)].append(position)
    for text, positions in groups.items():
        tasks, verb = ("tasks", "have") if positions[1:] else ("task", "has")
        yield f"{tasks} {index_text(sorted(positions)):.100} of {runs[0].row.name} {verb} {text}"


def _options(terms: JobTerms) -> tuple[str, ...]:
    gpus = " or ".join(each.removeprefix("ANY:") for each in terms.gpu)
    return (
        f"--gpus {gpus or 0}",
        f"--nodes {terms.nodes or 1}",
        f"--cpu {terms.cores:g}",
        f"--memory {memory_text(terms.memory_mib)}" if terms.memory_mib else "no --memory",
        f"--time {spell_limit(terms.time_s)}",
    )
