"""Ranks the runs of a table, and says when the first of them may not be the best. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Final, NamedTuple

from msgspec.structs import replace

from hostd.control.results.choosing import Data, Goal, RunCurves, Wanted, data_of, is_of_batches
from hostd.control.results.run import Run
from hostd.control.results.scores import Scores, score_runs
from hostd.jobs.results import names
from hostd.jobs.results.stored import StoredCurve
from hostd.jobs.results.unread import UnreadLine
from hostd.model.job_results import Ranking, RunGroup, RunScore

MARGINS: Final = {"min": 0.1, "max": 0.02}
"""Another held-out figure disagrees if a run beats the first one by this part of its value."""
DISAGREEMENTS_MAX: Final = 2
CONTENDERS_MAX: Final = 50
"""The other figures of so many of the best runs are looked at."""
NAMED_MAX: Final = 4
_TRADED_OFF: Final = frozenset(("precision", "prec", "recall"))
"""One of these falls when the other rises, so they disagree in every sweep."""


class _Figure(NamedTuple):
    """A held-out metric other than the score, where each run has reached its score."""

    name: str
    goal: Goal
    values: dict[int, float]
    """By the indexes of the runs."""

    def badness(self, at: int) -> float:
        """Return a run's value, signed so that the lowest is the best."""
        if at not in self.values:
            return math.inf
        return self.values[at] if self.goal == "min" else -self.values[at]


def rank_runs(runs: Sequence[Run], asked: Wanted, *, is_averaged: bool = False) -> Scores:
    """Score the runs by the metric that was asked for, that their jobs state, or that seems best.

    Args:
        is_averaged: groups of runs compete, so it does not matter which single run is first.
    """
    stated = list(dict.fromkeys(filter(None, (run.row.program.score for run in runs))))
    wanted = _wanted(asked, stated)
    curves = [run.current_curves() for run in runs]
    scores = score_runs(curves, wanted)
    ranking = scores.ranking
    if ranking is None and wanted.is_stated:
        text = f"{wanted.text}, which --score states"
        warning = f"no run has reported {wanted.text}; print a line such as {wanted.text}: 0.43"
        ranking = Ranking(
            metric=wanted.text, goal=wanted.goal or "min", text=text, warnings=[warning]
        )
    if ranking is None:
        return scores
    figures = _other_figures(curves, scores, ranking.metric)
    # The test data must not choose a run, so only a figure of the score's own data breaks a tie.
    breaker = next((e for e in figures if data_of(e.name) <= data_of(ranking.metric)), None)
    if breaker is not None:
        scores = scores._replace(tie_breaks=[breaker.badness(at) for at in range(len(runs))])
    warnings = []
    if len(stated) > 1 and not asked.text:
        warnings.append(
            f"the jobs state different scores, {_listed(stated[:NAMED_MAX])}, and the first counts"
        )
    if not is_averaged:
        warnings += _ties(runs, scores, breaker)
        if not (wanted.is_stated and all(run.row.program.score for run in runs)):
            warnings += list(_disagreements(runs, scores, figures))[:DISAGREEMENTS_MAX]
    warnings += _unread_lines(runs, ranking.metric)
    ranking = replace(
        ranking,
        text=ranking.text + _ranks_text(runs, scores),
        warnings=[*warnings, *ranking.warnings],
        is_stated=wanted.is_stated,
    )
    return scores._replace(ranking=ranking)


def _wanted(asked: Wanted, stated: Sequence[str]) -> Wanted:
    for each in map(Wanted.parse, stated):
        if not asked.text or names.key_of(asked.text) == names.key_of(each.text):
            goal = asked.goal or each.goal or names.goal_of(each.text)
            return Wanted(each.text, goal, is_stated=True)
    return asked


def _ranks_text(runs: Sequence[Run], scores: Scores) -> str:
    """Say which rank of a gang has given the scores."""
    pairs = zip(runs, scores.of_runs, strict=True)
    ranks = {run.curves[score.metric][-1].rank for run, score in pairs if score} - {None}
    if len(ranks) > 1:
        return ", as each gang's lowest rank with that metric reports it"
    return f", as rank {ranks.pop()} reports it" if ranks else ""


def _other_figures(runs: Sequence[RunCurves], scores: Scores, metric: str) -> list[_Figure]:
    """Return the other held-out figures, with the losses first."""
    found: dict[tuple[Data, frozenset[str]], _Figure] = {}
    own = (data_of(metric), names.quantity_of(metric))
    best = list(scores.ranks())[:CONTENDERS_MAX]
    contenders = {at: score for at in best if (score := scores.of_runs[at])}
    known = {name for at in contenders for name in runs[at]}
    # A curve goes before its final value, unless the score is a final value too.
    is_final = metric.startswith("final/")
    for name in sorted(known, key=lambda e: (e.startswith("final/") != is_final, e)):
        key = (data_of(name), names.quantity_of(name))
        goal = names.goal_of(name)
        if goal is None or key == own or key in found or key[0] > Data.TEST:
            continue
        if names.is_record(name) or is_of_batches(name) or key[1] & _TRADED_OFF:
            continue
        values = {
            at: _value_at(runs[at][name], score, runs[at][score.metric])
            for at, score in contenders.items()
            if name in runs[at]
        }
        found[key] = _Figure(name, goal, {k: v for k, v in values.items() if math.isfinite(v)})
    return sorted(
        found.values(), key=lambda each: (data_of(each.name), names.importance(each.name))
    )


def _value_at(
    curves: Sequence[StoredCurve], score: RunScore, scored: Sequence[StoredCurve]
) -> float:
    """Return the value at the step of a run's score, or else the last one."""
    step = score.step
    points = [point for each in curves for point in each.points()]
    if curves[-1].axis != scored[-1].axis:
        # Two curves with as many points are of the same evaluations, whatever they count.
        steps = [at for each in scored for at, _ in each.points()]
        is_paired = len(steps) == len(points) == sum(each.count for each in curves)
        points = [(at, e[1]) for at, e in zip(steps, points, strict=True)] if is_paired else []
    if step is None or not points:
        return curves[-1].last[1]
    return min(reversed(points), key=lambda point: abs(point[0] - step))[1]


def _ties(runs: Sequence[Run], scores: Scores, breaker: _Figure | None) -> Iterator[str]:
    """Warn if several runs have the best score, in the four digits that a page shows."""
    values = {at: score.value for at in scores.ranks() if (score := scores.of_runs[at])}
    best = f"{next(iter(values.values()), 0):.4g}"
    tied = [at for at, value in values.items() if f"{value:.4g}" == best]
    if len(tied) < 2:
        return
    first, second = tied[:2]
    text = f"{_labels(runs, tied)} tie with a score of {best}"
    is_exact = values[first] == values[second]
    if is_exact and breaker is not None and breaker.badness(first) < breaker.badness(second):
        yield f"{text}; {_label(runs, first)} stands first for its better {breaker.name}"
    else:
        yield f"{text}, so their order means nothing"


def _disagreements(
    runs: Sequence[Run], scores: Scores, figures: Sequence[_Figure]
) -> Iterator[str]:
    first = next(iter(scores.ranks()), None)
    for each in figures:
        if first is None or first not in each.values:
            continue
        best = min(each.values, key=each.badness)
        lead = each.badness(first) - each.badness(best)
        if lead > MARGINS[each.goal] * abs(each.values[best]):
            yield (
                f"{each.name} disagrees: {_label(runs, best)} has {each.values[best]:.4g}, and"
                f" {_label(runs, first)}, which stands first, has {each.values[first]:.4g};"
                " choose with --metric, or state the score with submit --score"
            )


def close_means(groups: Sequence[RunGroup]) -> list[str]:
    """Warn if the two best means differ by no more than the standard error of their difference."""
    if len(groups) < 2 or groups[0].mean is None or groups[1].mean is None:
        return []
    error = math.hypot(*((each.deviation or 0) / math.sqrt(each.count) for each in groups[:2]))
    distance = abs(groups[0].mean - groups[1].mean)
    if distance > error:
        return []
    return [
        f"the two best means tie: they differ by {distance:.3g}, with a standard error of"
        f" {error:.3g}"
    ]


def _unread_lines(runs: Sequence[Run], metric: str) -> Iterator[str]:
    found = {}
    for at, run in enumerate(runs):
        named = [line for line in run.unread if _is_about(line.name, metric)]
        if not named:
            continue
        own = (each for name, each in run.curves.items() if _is_about(name, metric))
        curves = [each.curve for attempts in own for each in attempts]
        if lines := [line for line in named if not _is_repeat(line, curves)]:
            found[at] = lines[-1]
    if found:
        whose = f" of {_labels(runs, list(found))}" if len(runs) > 1 else ""
        example = next(iter(found.values())).excerpt
        yield f'lines{whose} name {metric} and gave no point, such as "{example}"'


def _is_about(name: str, metric: str) -> bool:
    is_same_data = data_of(name) == data_of(metric)
    return is_same_data and names.quantity_of(name) == names.quantity_of(metric)


def _is_repeat(line: UnreadLine, curves: Sequence[StoredCurve]) -> bool:
    """Return whether a line repeats a point, perhaps rounded or in per cent."""
    value = line.value
    if value is None or not math.isfinite(value):
        return False
    rounding = float(Decimal(1).scaleb(int(Decimal(line.number).as_tuple().exponent))) / 2
    for curve in curves:
        values = [each for _, each in curve.points()]
        if values and len(values) < curve.count and min(values) <= value <= max(values):
            return True  # It may be one of the points that the curve has not kept.
        for each in (*values, *(100 * each for each in values)):
            if math.isclose(each, value, rel_tol=5e-4, abs_tol=rounding):
                return True
    return False


def _label(runs: Sequence[Run], at: int) -> str:
    has_namesake = sum(run.name == runs[at].name for run in runs) > 1
    return runs[at].id if has_namesake else runs[at].name


def _labels(runs: Sequence[Run], indexes: Sequence[int]) -> str:
    texts = [_label(runs, at) for at in indexes[:NAMED_MAX]]
    if len(indexes) > NAMED_MAX:
        texts[-1] = f"{len(indexes) - NAMED_MAX + 1} others"
    return _listed(texts)


def _listed(texts: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(texts[:-1]), texts[-1])))
