"""Makes the table of gathered runs, and its form for a spreadsheet. Pure."""

from __future__ import annotations

import csv
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, TextIO

from msgspec.structs import replace

from hostd.control.results.arguments import differing
from hostd.control.results.choosing import Wanted
from hostd.control.results.columns import inputs_of
from hostd.control.results.groups import groups_of
from hostd.control.results.metrics import drawn_curve, metric_of, nan_warnings
from hostd.control.results.ranking import close_means, incomplete_mean, rank_runs
from hostd.control.results.run import Run, hours_of
from hostd.control.results.scores import Scores
from hostd.jobs.results.names import goal_of, importance, is_same_metric
from hostd.model.job_results import ComparedRun, MetricInfo, RunComparison, RunMetric
from hostd.shared.csv_cells import as_text_cell

DRAWN_RUNS_MAX: Final = 100
DRAWN_RANKS_MAX: Final = 32


class Query(NamedTuple):
    """What a table shall show."""

    texts: Sequence[str] = ()
    """If any texts are given, the table shows only the metrics that match one. The first ranks."""
    curves: int = 0
    """So many metrics come with their points: the one that ranks, and the first of the others."""
    mean_over: Sequence[str] = ()
    with_namesakes: bool = False
    is_csv: bool = False


def table_of(
    runs: Sequence[Run], query: Query, notes: set[str], now_us: int
) -> tuple[RunComparison, Iterable[ComparedRun]]:
    """Return a table without its items, and those in their order, which are made on demand."""
    wanted = [Wanted.parse(text) for text in query.texts]
    asked = wanted[0] if wanted else Wanted()
    scores = rank_runs(runs, asked, is_averaged=bool(query.mean_over))
    metrics = _metrics(runs, wanted, scores, has_goal=bool(asked.goal))
    shown = {each.name: each for each in metrics}
    ranks = scores.ranks()
    lacking = [e.name for at, e in enumerate(runs) if e.state == "succeeded" and at not in ranks]
    if lacking and scores.ranking and len(runs) > 1:
        metric = scores.ranking.metric
        notes.add(f"runs without a finite {metric} come last: {', '.join(lacking):.200}")
    with_curve = sorted((e for e in metrics if e.has_curve), key=lambda e: not e.is_score)
    drawn = [each.name for each in with_curve[: query.curves]]
    if query.curves and len(runs) > DRAWN_RUNS_MAX:
        notes.add(f"only the best {DRAWN_RUNS_MAX} runs come with their curves")
    best = sorted(range(len(runs)), key=lambda at: ranks.get(at, len(runs)))[:DRAWN_RUNS_MAX]
    given = [own | run.resources for run, own in zip(runs, inputs_of(runs, notes), strict=True)]
    titles = differing(given)

    def item_at(at: int) -> ComparedRun:
        run = runs[at]
        arguments = {title: given[at][title] for title in titles if title in given[at]}
        item = _item(run, arguments, shown, drawn if at in best else [], now_us)
        if len(runs) == 1:
            item.metrics.update(_with_other_ranks(run, item.metrics, notes))
        return replace(item, score=scores.of_runs[at], rank=ranks.get(at))

    # The item of a single run is made at once, because it may add a note.
    items = [item_at(0)] if len(runs) == 1 else map(item_at, range(len(runs)))
    groups = groups_of(runs, scores, query.mean_over, notes) if query.mean_over else []
    ranking = scores.ranking
    if ranking is not None:
        doubts = [*incomplete_mean(groups), *close_means(groups)]
        ranking = replace(ranking, warnings=[*doubts, *ranking.warnings])
    table = RunComparison(
        items=[],
        total=len(runs),
        arguments=titles,
        metrics=metrics,
        notes=sorted(notes),
        ranking=ranking,
        groups=groups,
        unmatched=[each.text for each in wanted if not any(map(each.matches, shown))],
    )
    return table, items


def _item(
    run: Run,
    arguments: dict[str, str],
    shown: dict[str, MetricInfo],
    drawn: Sequence[str],
    now_us: int,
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
                goal=shown[name].goal,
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


def _with_other_ranks(
    run: Run, metrics: dict[str, RunMetric], notes: set[str]
) -> dict[str, RunMetric]:
    """Return the drawn metrics that several ranks of a gang report, with all their curves."""
    found = {}
    for name, ranks in run.other_ranks.items():
        if name in metrics and metrics[name].curves:
            if len(ranks) >= DRAWN_RANKS_MAX:
                notes.add(f"only the first {DRAWN_RANKS_MAX} ranks come with their curves")
            own = [each for rank in sorted(ranks)[: DRAWN_RANKS_MAX - 1] for each in ranks[rank]]
            curves = [drawn_curve(each) for each in own if each.curve.axis]
            found[name] = replace(metrics[name], other_ranks=curves)
    return found


def _metrics(
    runs: Sequence[Run], wanted: Sequence[Wanted], scores: Scores, *, has_goal: bool
) -> list[MetricInfo]:
    """Return the metrics in the order in which people look for them."""
    coverage = Counter(name for run in runs for name in run.curves)
    with_curve = {name for run in runs for name in run.curves if _has_curve(run, name)}
    scored = {each.metric for each in scores.of_runs if each}
    # A score from a file of final results shows in the curve of the same metric.
    for name in scored - with_curve:
        twins = [each for each in with_curve if is_same_metric(each, name)]
        if twins:
            scored = scored - {name} | {min(twins, key=lambda each: (len(each), each))}
    ranking = scores.ranking
    goal = ranking.goal if ranking and (has_goal or ranking.is_stated) else None
    reporting = sum(bool(run.curves) for run in runs)

    def order(name: str) -> tuple[object, ...]:
        is_rare = coverage[name] * 2 < reporting
        return is_rare, name not in with_curve, importance(name)

    names = sorted(coverage, key=order)
    first = [name for name in names[:1] if name not in scored and goal_of(name)]
    names.sort(key=lambda name: (name not in first, name not in scored))
    return [
        MetricInfo(
            name=name,
            goal=(goal if name in scored else None) or goal_of(name),
            has_curve=name in with_curve,
            is_score=name in scored,
        )
        for name in names
        if not wanted or any(each.matches(name) for each in wanted)
    ]


def _has_curve(run: Run, name: str) -> bool:
    """A value that was reported twice at one step is no curve."""
    curves = [each.curve for each in run.curves[name] if each.curve.axis]
    return len(curves) > 1 or any(each.last[0] != each.first_step for each in curves)


def write_csv(table: RunComparison, items: Iterable[ComparedRun], text: TextIO) -> None:
    """Write the table as RFC 4180 has it. No name or argument can be taken for a formula."""
    writer = csv.writer(text, quoting=csv.QUOTE_NONNUMERIC)
    for cells in _group_rows(table) if table.groups else _run_rows(table, items):
        writer.writerow(as_text_cell(each) if isinstance(each, str) else each for each in cells)


def _group_rows(table: RunComparison) -> Iterator[Sequence[object]]:
    titles = list(dict.fromkeys(title for each in table.groups for title in each.arguments))
    yield [*titles, "metric", "mean", "deviation", "lowest", "highest", "count", "runs"]
    metric = table.ranking and table.ranking.metric
    for each in table.groups:
        figures = (each.mean, each.deviation, each.lowest, each.highest, each.count)
        yield [*map(each.arguments.get, titles), metric, *figures, " ".join(each.runs)]


def _run_rows(table: RunComparison, items: Iterable[ComparedRun]) -> Iterator[Sequence[object]]:
    titles = ["id", "run", "state", "finished", *table.arguments]
    metrics = sorted(table.metrics, key=lambda each: importance(each.name))
    for metric in metrics:
        titles.append(f"last {metric.name}")
        if metric.goal:
            titles.append(f"best {metric.name}")
    titles += ["run_s", "gpu_hours", "core_hours", "dollars", "warnings"]
    yield [*titles, "rank", "score", "score_metric"]
    for run in items:
        cells: list[object] = [run.id, run.name, run.state, "yes" if run.is_finished else "no"]
        cells += [run.arguments.get(name) for name in table.arguments]
        for metric in metrics:
            own = run.metrics.get(metric.name)
            cells.append(own and ("NaN" if own.last is None else own.last))
            if metric.goal:
                cells.append(own and own.best)
        costs = (run.run_s, run.gpu_hours, run.core_hours, run.dollars)
        cells += [each and round(each, 6) for each in costs]
        cells.append("; ".join(run.warnings))
        yield [*cells, run.rank, run.score and run.score.value, run.score and run.score.metric]
