"""Makes the table of gathered runs, and its form for a spreadsheet. Pure."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from hostd.control.results.arguments import differing
from hostd.control.results.choosing import Wanted
from hostd.control.results.columns import inputs_of, resources_of
from hostd.control.results.groups import groups_of
from hostd.control.results.metrics import metric_of, nan_warnings
from hostd.control.results.run import Run, hours_of
from hostd.control.results.scores import score_runs
from hostd.control.usage.accounting import as_text_cell
from hostd.jobs.results.names import goal_of, importance
from hostd.model.job_results import ComparedRun, MetricInfo, RunComparison

DRAWN_RUNS_MAX: Final = 100


class Query(NamedTuple):
    """What a table shall show."""

    texts: Sequence[str] = ()
    """If any texts are given, the table shows only the metrics that match one. The first ranks."""
    curves: int = 0
    """So many metrics come with their points: the one that ranks, and the first of the others."""
    mean_over: Sequence[str] = ()
    with_namesakes: bool = False


def table_of(runs: Sequence[Run], query: Query, notes: set[str], now_us: int) -> RunComparison:
    """Return the runs in their order, with their scores and ranks."""
    wanted = [Wanted.parse(text) for text in query.texts]
    metrics = _metrics(runs, wanted)
    shown = {each.name for each in metrics}
    scores = score_runs([run.current_curves() for run in runs], wanted[0] if wanted else Wanted())
    ranks = scores.ranks()
    lacking = [e.name for at, e in enumerate(runs) if e.state == "succeeded" and at not in ranks]
    if lacking and scores.ranking:
        metric = scores.ranking.metric
        notes.add(f"runs without a finite {metric} come last: {', '.join(lacking):.200}")
    scored = {each.metric for each in scores.of_runs if each}
    with_curve = [each.name for each in metrics if each.has_curve]
    drawn = sorted(with_curve, key=lambda name: name not in scored)[: query.curves]
    if query.curves and len(runs) > DRAWN_RUNS_MAX:
        notes.add(f"only the best {DRAWN_RUNS_MAX} runs come with their curves")
    best = sorted(range(len(runs)), key=lambda at: ranks.get(at, len(runs)))[:DRAWN_RUNS_MAX]
    given = [own | resources_of(run) for run, own in zip(runs, inputs_of(runs, notes), strict=True)]
    titles = differing(given)
    items = []
    for at, run in enumerate(runs):
        arguments = {title: given[at][title] for title in titles if title in given[at]}
        item = _item(run, arguments, shown, drawn if at in best else [], now_us)
        items.append(replace(item, score=scores.of_runs[at], rank=ranks.get(at)))
    groups = groups_of(runs, scores, query.mean_over, notes) if query.mean_over else []
    return RunComparison(
        items=items,
        total=len(items),
        arguments=titles,
        metrics=metrics,
        notes=sorted(notes),
        ranking=scores.ranking,
        groups=groups,
        unmatched=[each.text for each in wanted if not any(map(each.matches, shown))],
    )


def _item(
    run: Run, arguments: dict[str, str], shown: set[str], drawn: Sequence[str], now_us: int
) -> ComparedRun:
    row = run.row
    count = run.attempts[-1].number if run.attempts else 0
    names = sorted(run.curves, key=importance)
    diverged = [text for name in names for text in nan_warnings(name, run.curves[name], count)]
    return ComparedRun(
        id=run.id,
        name=run.name,
        state=run.state,
        is_finished=run.state == "succeeded",
        attempts=count,
        arguments=arguments,
        metrics={
            name: metric_of(
                name,
                run.curves[name],
                is_resumable=row.terms.is_resumable,
                with_points=name in drawn,
            )
            for name in names
            if name in shown
        },
        run_s=sum(hours_of(each, now_us) for each in run.attempts if not each.rank) * 3_600,
        gpu_hours=sum(hours_of(each, now_us) * len(each.gpus) for each in run.attempts),
        core_hours=sum(hours_of(each, now_us) for each in run.attempts) * row.terms.cores,
        dollars=run.dollars,
        warnings=list(dict.fromkeys(diverged[:1] + run.warnings)),
        is_being_read=run.is_being_read,
    )


def _metrics(runs: Sequence[Run], wanted: Sequence[Wanted]) -> list[MetricInfo]:
    has_curve: dict[str, bool] = {}
    for run in runs:
        for name, curves in run.curves.items():
            points = sum(each.curve.count for each in curves if each.curve.axis)
            has_curve[name] = has_curve.get(name, False) or points > 1
    return [
        MetricInfo(name=name, goal=goal_of(name), has_curve=has_curve[name])
        for name in sorted(has_curve, key=importance)
        if not wanted or any(each.matches(name) for each in wanted)
    ]


def as_csv(table: RunComparison) -> str:
    """Return the table as RFC 4180 has it. No name or argument can be taken for a formula."""
    text = io.StringIO()
    writer = csv.writer(text, quoting=csv.QUOTE_NONNUMERIC)
    for cells in _group_rows(table) if table.groups else _run_rows(table):
        writer.writerow(as_text_cell(each) if isinstance(each, str) else each for each in cells)
    return text.getvalue()


def _group_rows(table: RunComparison) -> Iterator[Sequence[object]]:
    titles = list(dict.fromkeys(title for each in table.groups for title in each.arguments))
    yield [*titles, "metric", "mean", "deviation", "lowest", "highest", "count", "runs"]
    metric = table.ranking and table.ranking.metric
    for each in table.groups:
        figures = (each.mean, each.deviation, each.lowest, each.highest, each.count)
        yield [*map(each.arguments.get, titles), metric, *figures, " ".join(each.runs)]


def _run_rows(table: RunComparison) -> Iterator[Sequence[object]]:
    titles = ["id", "run", "state", "finished", *table.arguments]
    for metric in table.metrics:
        titles.append(f"last {metric.name}")
        if metric.goal:
            titles.append(f"best {metric.name}")
    titles += ["run_s", "gpu_hours", "core_hours", "dollars", "warnings"]
    yield [*titles, "rank", "score", "score_metric"]
    for run in table.items:
        cells: list[object] = [run.id, run.name, run.state, "yes" if run.is_finished else "no"]
        cells += [run.arguments.get(name) for name in table.arguments]
        for metric in table.metrics:
            own = run.metrics.get(metric.name)
            cells.append(own and ("NaN" if own.last is None else own.last))
            if metric.goal:
                cells.append(own and own.best)
        costs = (run.run_s, run.gpu_hours, run.core_hours, run.dollars)
        cells += [each and round(each, 6) for each in costs]
        cells.append("; ".join(run.warnings))
        yield [*cells, run.rank, run.score and run.score.value, run.score and run.score.metric]
