"""Computes a table or a score from the files of gathered runs, in a thread or in the pool.

The runs come without curves, and get them here. A table is written run by run, so that only the
points of one run are in memory at a time.
"""

from __future__ import annotations

import io
import os
from collections.abc import Sequence
from dataclasses import replace
from typing import BinaryIO, Final

import msgspec

from hostd.control.results.choosing import Wanted
from hostd.control.results.metrics import AttemptCurve, by_name, continued
from hostd.control.results.ranking import rank_runs
from hostd.control.results.run import Run, hours_of
from hostd.control.results.table import DRAWN_RUNS_MAX, Query, table_of, write_csv
from hostd.jobs.results.summary import read_results
from hostd.model.job_results import JobScore

SMALL_COST: Final = 8_000
"""A table of this cost takes about a fifth of a second, which is less than a process's start."""
RUN_COST: Final = 6
DRAWN_BYTES_PER_COST: Final = 300


class Order(msgspec.Struct, frozen=True, kw_only=True):
    """All that a table is computed from."""

    runs: list[Run]
    query: Query
    notes: set[str]
    now_us: int
    total: int
    namesakes: list[str]


def is_small(runs: Sequence[Run], drawn_curves: int = 0) -> bool:
    """Return whether the daemon may compute a table itself. One curve's figures cost 1."""
    heads = [each.file.head for run in runs for each in run.sources]
    drawn_bytes = sum(e.size_bytes * min(drawn_curves / (e.curve_count or 1), 1) for e in heads)
    drawn_bytes *= DRAWN_RUNS_MAX / max(len(runs), DRAWN_RUNS_MAX)
    figures = sum(each.curve_count for each in heads) + RUN_COST * len(runs)
    return figures + drawn_bytes / DRAWN_BYTES_PER_COST <= SMALL_COST


def with_curves(gathered: Run) -> Run:
    """Return a run with the curves and the unread lines of its sources that the caller may see."""
    run = replace(gathered, curves={}, other_ranks={}, unread=[])
    for attempt, file, allowed in run.sources:
        results = read_results(file)
        run.unread += [line for access, line in results.unread if access in allowed]
        rank = attempt.rank if run.row.terms.nodes > 1 else None
        earlier = (e for e in run.attempts if e.number < attempt.number and not e.rank)
        earlier_s = sum(hours_of(each, attempt.started_at_us) for each in earlier) * 3_600
        origin_s = attempt.started_at_us / 1e6 - earlier_s
        for name, curves in by_name([e for e in results.curves if e.access in allowed]).items():
            known = run.curves.setdefault(name, [])
            # In a gang, the lowest rank that reports a metric gives its values and the score.
            if known and known[-1].attempt == attempt.number:
                known = run.other_ranks.setdefault(name, {}).setdefault(attempt.rank, [])
            known += [AttemptCurve(attempt.number, each, rank, origin_s) for each in curves]
    of_other_ranks = [each for ranks in run.other_ranks.values() for each in ranks.values()]
    for own in (*run.curves.values(), *of_other_ranks):
        if len(own) > 1:
            own[:] = continued(own, is_resumable=run.row.terms.is_resumable)
    return run


def best_score(gathered: Sequence[Run], *, is_complete: bool) -> JobScore | None:
    """Return the score of the best run, as lists show it."""
    runs = [with_curves(each) for each in gathered]
    scores = rank_runs(runs, Wanted())
    at = next(iter(scores.ranks()), None)
    if at is None or scores.ranking is None or (score := scores.of_runs[at]) is None:
        return None
    return JobScore(
        id=runs[at].row.id,
        run=runs[at].name,
        metric=score.metric,
        value=score.value,
        is_doubtful=bool(scores.ranking.warnings) or not is_complete,
    )


def write_table(order: Order, out: BinaryIO) -> None:
    """Write a ``RunComparison`` as JSON, or as CSV if the query asks for that."""
    runs = [with_curves(each) for each in order.runs]
    table, items = table_of(runs, order.query, set(order.notes), order.now_us)
    if order.query.is_csv:
        text = io.TextIOWrapper(out, "utf-8", newline="")
        write_csv(table, items, text)
        text.detach()
        return
    table = msgspec.structs.replace(table, total=order.total, namesakes=order.namesakes)
    before, _, after = msgspec.json.encode(table).partition(b"[]")  # The items come first.
    out.write(before + b"[")
    for at, item in enumerate(items):
        out.write(b"," if at else b"")
        out.write(msgspec.json.encode(item))
    out.write(b"]" + after)


def write_table_to_file(order: Order, descriptor: int) -> None:
    """Replace a file's content with a table. This is the form of ``write_table`` for the pool."""
    os.ftruncate(descriptor, 0)
    with open(descriptor, "wb", closefd=False) as out:
        out.seek(0)
        write_table(order, out)
