"""Gives each run one score, and says what that score is and why it may mislead. Pure."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from statistics import median
from typing import Final, NamedTuple

from hostd.control.results.choosing import (
    Data,
    Goal,
    RunCurves,
    Wanted,
    choose,
    data_of,
    is_bare_split,
    is_of_batches,
)
from hostd.control.results.metrics import split_part
from hostd.jobs.results import names
from hostd.jobs.results.printed import MIXED_RUNS
from hostd.jobs.results.series import recent_count
from hostd.jobs.results.stored import StoredCurve
from hostd.model.job_results import Ranking, RunScore, ScoreMethod

SPIKE: Final = 0.15
"""A best value is suspect if it stands out from its neighbours by this part of the whole range."""
SPIKE_POINTS_MIN: Final = 20
WARNINGS_MAX: Final = 5
_OVERFITS: Final = ", so a run that overfits can come first"
_DOUBTS: Final = {
    Data.SECOND_LOOP: "is from a second loop that is not marked as validation, and may be training",
    Data.UNMARKED: "may be a training figure{}; val or test in a name marks other data",
    Data.TRAINING: "is a training figure{}",
}


class Scores(NamedTuple):
    """The scores of some runs, in their order."""

    ranking: Ranking | None
    of_runs: list[RunScore | None]
    tie_breaks: Sequence[float] = ()
    """Of runs with equal scores, the one with the lower number here comes first."""

    def ranks(self) -> dict[int, int]:
        """Return the rank of each run with a score by its index, beginning with the best."""
        sign = -1 if self.ranking and self.ranking.goal == "max" else 1
        breaks = self.tie_breaks or [0] * len(self.of_runs)
        order = sorted((sign * e.value, breaks[at], at) for at, e in enumerate(self.of_runs) if e)
        return {at: rank for rank, (*_, at) in enumerate(order, 1)}


def score_runs(runs: Sequence[RunCurves], wanted: Wanted) -> Scores:
    """Score all runs by the same metric."""
    name = choose(runs, wanted)
    if name is None:
        return Scores(None, [None] * len(runs))
    warnings = []
    goal = wanted.goal or names.goal_of(name)
    if goal and data_of(name) in _DOUBTS and not wanted.is_stated:
        doubt = _DOUBTS[data_of(name)].format(_OVERFITS if len(runs) > 1 else "")
        warnings.append(f"{name} {doubt}")
    if goal is None:
        goal = _trend(runs, name) if is_bare_split(name) else None
        warnings.append(
            f"the name {name} does not tell which values are good, and hostd takes the"
            f" {'highest' if goal == 'max' else 'lowest'}; ask for {name}:max or {name}:min"
        )
    scores = [_score_run(run, name, wanted, goal, warnings) for run in runs]
    ranking = Ranking(
        metric=name,
        goal=goal or "min",
        text=_statement(name, goal or "min", list(filter(None, scores))),
        warnings=list(dict.fromkeys(warnings))[:WARNINGS_MAX],
    )
    return Scores(ranking, scores)


def _trend(runs: Sequence[RunCurves], name: str) -> Goal:
    """Return the direction in which most runs have moved from their first value."""
    series = (run[name][0].points() for run in runs if name in run)
    votes = (1 if median(v for _, v in each) > each[0][1] else -1 for each in series if each)
    return "max" if sum(votes) > 0 else "min"


def _statement(name: str, goal: Goal, scores: Sequence[RunScore]) -> str:
    extreme = "highest" if goal == "max" else "lowest"
    if not scores:
        return f"{name}, of which no run has a finite value"
    ((method, _),) = Counter(each.method for each in scores).most_common(1)
    text = {
        "best": f"the {extreme} {name} of each run",
        "mean": f"the {extreme} mean of {name} over a run's last steps",
        "last": f"the {extreme} {name} at a run's end",
    }[method]
    is_one = len({each.source for each in scores}) == 1
    return f"{text}, from {scores[0].source}{'' if is_one else ' and others'}"


def _score_run(
    run: RunCurves, name: str, wanted: Wanted, goal: Goal | None, warnings: list[str]
) -> RunScore | None:
    own = [each for each in run if split_part(each)[1] == name and wanted.matches(each)]
    if not own:
        own = _other_spelling(run, name, wanted)
        warnings += [f"some runs have no {name}, and are ranked by their {each}" for each in own]
    own = [each for each in own if not each.startswith(MIXED_RUNS)] or own
    if len(own) > 1 or any(each.startswith(MIXED_RUNS) for each in own):
        warnings.append(
            "a job has several runs of Hydra's --multirun, and only one score;"
            " hostctl submit --each gives each run a row"
        )
    scores = []
    for each in own:
        method = _method(each, run, goal)
        step, value = _figure(run[each], method, goal)
        if math.isfinite(value):
            source = run[each][-1].source
            scores.append(
                RunScore(metric=each, value=value, method=method, source=source, step=step)
            )
        if method == "best":
            warnings += [f"{name} {text}" for text in _doubts(run[each][-1], value)]
    return (max if goal == "max" else min)(scores, key=lambda each: each.value, default=None)


def score_value(run: RunCurves, name: str, goal: Goal) -> float:
    """Return the score that one metric of a run gives, or NaN if it gives none."""
    return _figure(run[name], _method(name, run, goal), goal)[1]


def _other_spelling(run: RunCurves, name: str, wanted: Wanted) -> list[str]:
    key = (data_of(name), names.quantity_of(name))
    allowed = filter(wanted.matches, run) if wanted.is_stated else run
    return [each for each in allowed if (data_of(each), names.quantity_of(each)) == key][:1]


def _method(name: str, run: RunCurves, goal: Goal | None) -> ScoreMethod:
    curve = run[name][-1]
    if goal is None or not curve.axis or names.is_record(name):
        return "last"
    if is_of_batches(name):
        return "mean"
    if data_of(name) <= Data.TEST:
        return "best"
    # One point for each epoch is taken for the figure of that whole epoch.
    is_by_epoch = curve.axis == "epoch" and curve.count <= curve.last[0] - curve.first_step + 1
    is_summary = curve.axis == "entry" and any(e[-1].count >= 5 * curve.count for e in run.values())
    if is_by_epoch or is_summary or name.endswith("epoch"):
        return "best"
    return "mean" if curve.count > 3 else "last"


def _figure(
    curves: Sequence[StoredCurve], method: ScoreMethod, goal: Goal | None
) -> tuple[float | None, float]:
    """Return the step and the value of a score. The value is NaN if there is none."""
    latest = curves[-1]
    if method == "best":
        points = [point for each in curves for point in _whole_passes(each)] or latest.points()
        if not points:
            return None, math.nan
        return (max if goal == "max" else min)(points, key=itemgetter(1))
    if method == "last" or not math.isfinite(latest.last[1]):
        return None, latest.last[1]
    if latest.recent_mean is not None and math.isfinite(latest.recent_mean):
        return None, latest.recent_mean
    points = latest.points() or [latest.last]
    return None, _mean(points[-recent_count(len(points)) :])


def _whole_passes(curve: StoredCurve) -> list[tuple[float, float]]:
    if _has_batches(curve):
        return [(step, _mean(list(own))) for step, own in groupby(curve.points(), itemgetter(0))]
    if curve.is_partial and math.isfinite(curve.last[1]):
        return curve.points()[:-1]
    return list(filter(None, (curve.lowest, curve.highest)))


def _has_batches(curve: StoredCurve) -> bool:
    """Return whether a curve has three or more points for each step."""
    return curve.repeats * 3 >= curve.count * 2


def _mean(points: Sequence[tuple[float, float]]) -> float:
    return sum(value for _, value in points) / len(points)


def _doubts(curve: StoredCurve, best: float) -> Iterator[str]:
    if curve.is_partial:
        if curve.count == 1:
            yield "is from an evaluation that has not ended"
    elif curve.axis == "entry" and _has_batches(curve):
        yield "is reported many times in a row without a count, so its points may be single batches"
    elif curve.is_estimate or (_has_batches(curve) and not curve.parts):
        yield "is the mean of the reported batches, because no result of a whole pass was found"
    elif curve.count >= SPIKE_POINTS_MIN and _is_spike(curve, best):
        yield "has its best value in a spike, which may be a single batch"
    elif curve.axis == "step" and curve.count * curve.period > 3 * (curve.last[0] + 1):
        yield "has many points in each epoch, which may be single batches"
    elif curve.recent_mean is None and curve.axis == "step" and curve.kind in ("log", "text"):
        yield "was stored without its recent mean, so its points may be single batches"
    if curve.axis == "epoch" and curve.period and not curve.parts:
        yield "covers several trainings within one run, such as folds, and the best of them counts"


def _is_spike(curve: StoredCurve, best: float) -> bool:
    values = [value for _, value in curve.points()]
    if best not in values:
        return False
    at = values.index(best)
    usual = median(values[max(at - 3, 0) : at + 4])
    return abs(best - usual) > SPIKE * (max(values) - min(values))
