"""Ranks the runs of a table, and says when the first of them may not be the best. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from decimal import Decimal
from statistics import fmean
from typing import Final, NamedTuple

from msgspec.structs import replace

from hostd.control.results.choosing import Data, Goal, RunCurves, Wanted, data_of, is_of_batches
from hostd.control.results.metrics import current, split_part
from hostd.control.results.run import Run
from hostd.control.results.scores import Scores, score_runs, score_value
from hostd.jobs.results import names
from hostd.jobs.results.stored import StoredCurve
from hostd.jobs.results.unread import UnreadLine
from hostd.model.job_results import Ranking, RunGroup, RunScore
from hostd.shared.units import spell_metric

MARGINS: Final = {"min": 0.1, "max": 0.02}
"""Another held-out figure disagrees if a run beats the first one by this part of its value."""
RANKS_MARGIN: Final = 0.1
"""The ranks of a gang disagree if their held-out scores differ by this part of the larger one."""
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
    warnings += _mixed_parts(runs, curves, scores)
    if wanted.is_stated:
        warnings += _namesakes(curves, scores, wanted)
    warnings += _ranks_that_disagree(runs, scores, ranking.goal, is_averaged=is_averaged)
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
    """Warn if several runs have the best score."""
    values = {at: score.value for at in scores.ranks() if (score := scores.of_runs[at])}
    best = next(iter(values.values()), 0)
    tied = [at for at, value in values.items() if math.isclose(value, best, rel_tol=1e-12)]
    if len(tied) < 2:
        return
    first, second = tied[:2]
    text = f"{_labels(runs, tied)} tie with a score of {spell_metric(best)}"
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


def _mixed_parts(runs: Sequence[Run], curves: Sequence[RunCurves], scores: Scores) -> Iterator[str]:
    """Warn if the curve of a score has the points of several folds or data sets."""
    mixed = {
        at: (score.metric, each.parts)
        for at, score in enumerate(scores.of_runs)
        if score
        for each in curves[at][score.metric]
        if each.parts
    }
    if not mixed:
        return
    at, (metric, parts) = next(iter(mixed.items()))
    whose = f" of {_labels(runs, list(mixed))}" if len(runs) > 1 else ""
    remedy = "print the figure that should rank under a name of its own, and state it with --score"
    for name, own in curves[at].items():
        is_mean = not {"mean", "avg", "average"}.isdisjoint(names.words_of(name))
        if is_mean and _is_about(name, metric) and not own[-1].parts:
            remedy = f"if {name} covers them all, choose it with --metric {name}"
    yield (
        f"{metric}{whose} mixes several folds, data sets or the like ({_listed(parts)}), so one"
        f" of them may decide alone; {remedy}"
    )


def _namesakes(curves: Sequence[RunCurves], scores: Scores, wanted: Wanted) -> Iterator[str]:
    """Warn if a stated score fits ``mnist/val_acc`` as well as ``svhn/val_acc``."""

    def fit(name: str) -> tuple[int | None, Data, str]:
        return names.distance_to_score(name, wanted.text), data_of(name), split_part(name)[0]

    for run, score in zip(curves, scores.of_runs, strict=True):
        if score is None or "/" not in score.metric:
            continue
        last = run[score.metric][-1].last[1]
        for name, own in run.items():
            is_other = name != score.metric and not name.startswith("final/")
            if is_other and fit(name) == fit(score.metric) and own[-1].last[1] != last:
                yield (
                    f"--score {wanted.text} fits both {score.metric} and {name}, and only the"
                    " first counts; choose one by its whole name with --metric"
                )
                return


def _ranks_that_disagree(
    runs: Sequence[Run], scores: Scores, goal: Goal, *, is_averaged: bool
) -> Iterator[str]:
    """Warn if the first run's ranks are far apart, or if the means over ranks prefer another."""
    best = list(scores.ranks())[:CONTENDERS_MAX]
    contenders = {at: score for at in best if (score := scores.of_runs[at])}
    others = {at: _scores_of_ranks(runs[at], e.metric, goal) for at, e in contenders.items()}
    if not any(others.values()):
        return
    sign = -1 if goal == "max" else 1
    means = {at: sign * fmean([e.value, *others[at].values()]) for at, e in contenders.items()}
    first, rival = best[0], min(means, key=means.__getitem__)
    is_overturned = not is_averaged and not math.isclose(means[first], means[rival], rel_tol=1e-4)
    suspects = best if is_averaged else [first, rival]
    for at in (each for each in suspects if others[each]):
        score = contenders[at]
        _, rank = max((abs(value - score.value), rank) for rank, value in others[at].items())
        value = others[at][rank]
        data = data_of(score.metric)
        is_held_out = data <= Data.TEST or (data == Data.UNMARKED and runs[at].row.program.score)
        is_far = is_held_out and not math.isclose(value, score.value, rel_tol=RANKS_MARGIN)
        if is_far or (is_overturned and value != score.value):
            outcome = f", and by the mean of all ranks {_label(runs, rival)} is better"
            yield (
                f"the ranks of {_label(runs, at)} disagree on {score.metric}: rank"
                f" {runs[at].curves[score.metric][-1].rank} counts with {score.value:.4g}, but"
                f" rank {rank} has {value:.4g}{outcome if is_overturned else ''}; combine the"
                " figure over all ranks before you report it"
            )
            return


def _scores_of_ranks(run: Run, metric: str, goal: Goal) -> dict[int, float]:
    """Return the scores that the other ranks of a gang's last attempt would give."""
    found = {}
    lowest = run.current_curves() if metric in run.other_ranks else {}
    for rank, own in run.other_ranks.get(metric, {}).items():
        if own[-1].attempt != run.curves[metric][-1].attempt:
            continue
        counted = [each.curve for each in current(own, is_resumable=run.row.terms.is_resumable)]
        value = score_value({**lowest, metric: counted}, metric, goal)
        if math.isfinite(value):
            found[rank] = value
    return found


def incomplete_mean(groups: Sequence[RunGroup]) -> list[str]:
    """Warn if the best mean lacks some of its runs, which may be just the bad ones."""
    if len(groups) < 2 or groups[0].mean is None or groups[0].count == len(groups[0].runs):
        return []
    return [
        f"the best mean covers only {groups[0].count} of its {len(groups[0].runs)} runs, because"
        " the others have not succeeded with a score; wait for them or rerun them before you"
        " trust it"
    ]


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
