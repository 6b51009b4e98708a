"""Makes one set of metrics from all sources, ranks and attempts of a run. Pure."""

from __future__ import annotations

import math
import posixpath
from collections.abc import Iterator, Sequence
from typing import NamedTuple, get_args

from hostd.jobs.results.names import goal_of, split_of, with_split
from hostd.jobs.results.stored import StoredCurve
from hostd.model.job_results import MetricCurve, RunMetric, SourceKind

_KINDS = get_args(SourceKind)


class AttemptCurve(NamedTuple):
    """A curve with the number of its attempt."""

    attempt: int
    curve: StoredCurve


def by_name(curves: Sequence[StoredCurve]) -> dict[str, list[StoredCurve]]:
    """Choose the source of each metric of one container, and tell namesakes apart."""
    groups: dict[str, list[StoredCurve]] = {}
    with_steps = {each.name for each in curves if each.axis}
    for each in curves:
        name = each.name
        if each.axis:  # Keras writes the same names to the directories train and validation.
            stem = posixpath.splitext(posixpath.basename(_writer(each)))[0]
            name = with_split(
                split_of(stem) if stem.isalpha() and _has_twin(each, curves) else "", name
            )
        elif name in with_steps:
            name = f"final/{name}"
        groups.setdefault(name, []).append(each)
    named: dict[str, list[StoredCurve]] = {}
    for name, group in groups.items():
        kind = min((each.kind for each in group), key=_KINDS.index)
        chosen = [each for each in group if each.kind == kind]
        if len({(each.last, each.packed) for each in chosen}) == 1:
            del chosen[1:]  # They are copies.
        writers = {_writer(each) for each in chosen}
        common = posixpath.commonprefix(list(writers)).rfind("/") + 1
        for each in sorted(chosen, key=lambda each: each.last[0]):
            prefix = f"{_writer(each)[common:]}/" if len(writers) > 1 else ""
            named.setdefault(prefix + name, []).append(each)
    return named


def _writer(curve: StoredCurve) -> str:
    """To TensorBoard, all event files of a directory are one run."""
    return posixpath.dirname(curve.source) if curve.kind == "events" else curve.source


def _has_twin(curve: StoredCurve, curves: Sequence[StoredCurve]) -> bool:
    namesakes = (each for each in curves if (each.name, each.kind) == (curve.name, curve.kind))
    return any(_writer(each) != _writer(curve) for each in namesakes)


def metric_of(
    name: str, curves: Sequence[AttemptCurve], *, is_resumable: bool, with_points: bool
) -> RunMetric:
    """Return the last and the best value. An attempt that starts over outdates earlier ones."""
    counted: list[AttemptCurve] = []
    for each in curves:
        if not (is_resumable and each.curve.axis):
            step = each.curve.first_step
            counted = [e for e in counted if e.attempt == each.attempt or e.curve.first_step < step]
        counted.append(each)
    best = None
    if goal_of(name) == "min":
        best = min(filter(None, (e.curve.lowest for e in counted)), key=_value, default=None)
    elif goal_of(name) == "max":
        best = max(filter(None, (e.curve.highest for e in counted)), key=_value, default=None)
    latest = curves[-1].curve
    step, value = latest.last
    return RunMetric(
        source=latest.source,
        last=value if math.isfinite(value) else None,
        last_step=step if latest.axis else None,
        best=best[1] if best else None,
        best_step=best[0] if best and latest.axis else None,
        curves=[_shown(each) for each in curves if each.curve.axis and with_points],
    )


def _value(point: tuple[float, float]) -> float:
    return point[1]


def _shown(found: AttemptCurve) -> MetricCurve:
    points = found.curve.points()
    return MetricCurve(
        attempt=found.attempt,
        source=found.curve.source,
        axis=found.curve.axis,
        count=found.curve.count,
        steps=[step for step, _ in points],
        values=[value for _, value in points],
    )


def nan_warnings(name: str, curves: Sequence[AttemptCurve], attempts: int) -> Iterator[str]:
    """Yield a sentence for each attempt in which a loss was no finite number, the latest first."""
    for attempt, curve in reversed(curves) if goal_of(name) == "min" else ():
        has_recovered = math.isfinite(curve.last[1])
        # Many trainers show a loss of NaN, or a best loss of infinity, until they have one.
        if curve.nan_step is None or (has_recovered and curve.nan_step == curve.first_step):
            continue
        text = f"{name} turned NaN or infinite"
        if curve.axis:
            text += f" at {curve.axis} {curve.nan_step:.12g}"
        if attempts > 1:
            text += f" of attempt {attempt}"
        yield f"{text}, and has recovered" if has_recovered else text
