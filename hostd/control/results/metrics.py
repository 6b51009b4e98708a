"""Makes one set of metrics from all sources, ranks and attempts of a run. Pure."""

from __future__ import annotations

import math
import posixpath
import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Literal, NamedTuple, get_args

from msgspec.structs import replace

from hostd.jobs.results.axes import translated
from hostd.jobs.results.names import goal_of, split_of, with_split
from hostd.jobs.results.stored import StoredCurve, Traces, pack_points, unpack_points
from hostd.jobs.results.summary import deferred
from hostd.model.job_results import MetricCurve, RunMetric, SourceKind

_KINDS = get_args(SourceKind)
_HYDRA_RUN = re.compile(r"(?:^|/)multiruns?/(?:[^/]+/){0,2}?(\d{1,6})/")


class AttemptCurve(NamedTuple):
    """A curve with the number of its attempt."""

    attempt: int
    curve: StoredCurve
    rank: int | None = None
    """None: the job is no gang."""
    origin_s: float = 0
    """The Unix time of the attempt's start, less the time for which earlier attempts have run."""


def by_name(curves: Sequence[StoredCurve]) -> dict[str, list[StoredCurve]]:
    """Choose the source of each metric of one container, and tell namesakes apart."""
    curves = [_with_hydra_run(each) for each in curves]
    groups: dict[str, list[StoredCurve]] = {}
    with_steps = {each.name for each in curves if each.axis}
    writers_of: dict[tuple[str, str], set[str]] = {}
    for each in curves:
        writers_of.setdefault((each.name, each.kind), set()).add(_writer(each))
    for each in curves:
        part, name = split_part(each.name)
        if each.axis:  # Keras writes the same names to the directories train and validation.
            if len(writers_of[each.name, each.kind]) > 1:
                stem = posixpath.splitext(posixpath.basename(_writer(each)))[0]
                name = with_split(split_of(stem) if stem.isalpha() else "", name)
        elif each.name in with_steps:
            name = f"final/{name}"
        groups.setdefault(part + name, []).append(each)
    named: dict[str, list[StoredCurve]] = {}
    for name, group in groups.items():
        if len(group) == 1:
            named.setdefault(name, []).extend(group)
            continue
        if len(group) == 2:  # A file goes before the log, unless it has only a part of the points.
            most = max((each.count for each in group if each.kind != "log"), default=0)
            group[:] = [each for each in group if each.kind != "log" or each.count > most]
        kind = min((each.kind for each in group), key=_KINDS.index)
        chosen = [each for each in group if each.kind == kind]
        if _are_copies(chosen):
            del chosen[1:]
        writers = {_writer(each) for each in chosen}
        common = _shared_directory_length(writers)
        for each in sorted(chosen, key=lambda each: each.last[0]):
            prefix = f"{_writer(each)[common:]}/" if len(writers) > 1 else ""
            named.setdefault(prefix.join(split_part(name)), []).append(each)
    return named


def _are_copies(curves: Sequence[StoredCurve]) -> bool:
    """Return whether there are several curves, all with the same points."""
    if len(curves) == 1 or len({each.last for each in curves}) > 1:
        return False
    return len({each.traces().packed for each in curves}) == 1


def _shared_directory_length(paths: set[str]) -> int:
    """Return the length of the longest beginning of all paths that ends with a slash."""
    first, last = min(paths), max(paths)  # What these two share, all share.
    length = first.rfind("/") + 1
    while not last.startswith(first[:length]):
        length = first.rfind("/", 0, length - 1) + 1
    return length


@lru_cache(4_096)
def split_part(name: str) -> tuple[str, str]:
    """Return the prefix of one of Hydra's runs within a job, such as ``#2/``, and the rest."""
    found = re.match(r"#\w+/", name)
    return (found[0], name[found.end() :]) if found else ("", name)


def _with_hydra_run(curve: StoredCurve) -> StoredCurve:
    found = _HYDRA_RUN.search(curve.source)
    return replace(curve, name=f"#{found[1]}/{curve.name}") if found else curve


def _writer(curve: StoredCurve) -> str:
    """To TensorBoard, all event files of a directory are one run."""
    return posixpath.dirname(curve.source) if curve.kind == "events" else curve.source


def continued(curves: Sequence[AttemptCurve], *, is_resumable: bool) -> list[AttemptCurve]:
    """Move the curves of resumed attempts to their place, if they count from their own start."""
    placed = list(curves[:1])
    period = max(each.curve.period for each in curves)
    first = curves[0].curve
    for each in curves[1:]:
        attempt, curve = each.attempt, each.curve
        before = placed[-1].curve
        shift = 0.0
        if attempt == placed[-1].attempt or curve.axis != first.axis:
            pass
        elif curve.axis == "entry" and is_resumable and curve.kind != "json":
            shift = before.last[0]
        elif curve.axis == "step" and curve.first_epoch and first.first_epoch is not None:
            epochs = curve.first_epoch - first.first_epoch
            if period:
                shift = epochs * period
            elif epochs > 0 and curve.first_step <= first.first_step:
                shift = before.last[0]  # No attempt has seen how long an epoch is.
        if 0 < shift < 1e18:
            curve = _shifted(curve, shift)
        elif curve.axis == "epoch" and _counts_steps_anew(first, curve):
            curve = _without_epochs(curve)
        placed.append(each._replace(curve=curve))
    return placed


def _counts_steps_anew(first: StoredCurve, later: StoredCurve) -> bool:
    """Return whether a later attempt has reached a later epoch with no more steps."""
    old, new = (unpack_points(each.traces().epoch_ends)[:2] for each in (first, later))
    return bool(old and new) and new[-1][1] > old[-1][1] and new[-1][0] <= old[-1][0]


def _without_epochs(curve: StoredCurve) -> StoredCurve:
    return deferred(curve, lambda _: curve.traces()._replace(epoch_ends=b""))


def _shifted(curve: StoredCurve, shift: float) -> StoredCurve:
    def moved(point: tuple[float, float]) -> tuple[float, float]:
        return point[0] + shift, point[1]

    def moved_traces(_: int) -> Traces:
        return Traces(*(pack_points(map(moved, unpack_points(each))) for each in curve.traces()))

    return replace(
        deferred(curve, moved_traces),
        first_step=curve.first_step + shift,
        last=moved(curve.last),
        lowest=curve.lowest and moved(curve.lowest),
        highest=curve.highest and moved(curve.highest),
        nan_step=None if curve.nan_step is None else curve.nan_step + shift,
    )


def current(curves: Sequence[AttemptCurve], *, is_resumable: bool) -> list[AttemptCurve]:
    """Return the curves that count. An attempt that starts over outdates earlier ones."""
    counted: list[AttemptCurve] = []
    for each in curves:
        if not (is_resumable and each.curve.axis):
            step = each.curve.first_step
            counted = [e for e in counted if e.attempt == each.attempt or e.curve.first_step < step]
        counted.append(each)
    return counted


def metric_of(
    name: str,
    curves: Sequence[AttemptCurve],
    *,
    is_resumable: bool,
    with_points: bool,
    goal: Literal["min", "max"] | None = None,
) -> RunMetric:
    """Return the last and the best value. Without a goal, the name tells which values are good."""
    goal = goal or goal_of(name)
    counted = current(curves, is_resumable=is_resumable)
    best = None
    if goal == "min":
        best = min(filter(None, (e.curve.lowest for e in counted)), key=_value, default=None)
    elif goal == "max":
        best = max(filter(None, (e.curve.highest for e in counted)), key=_value, default=None)
    latest = curves[-1].curve
    step, value = latest.last
    return RunMetric(
        source=latest.source,
        last=value if math.isfinite(value) else None,
        last_step=step if latest.axis else None,
        best=best[1] if best else None,
        best_step=best[0] if best and latest.axis else None,
        rank=curves[-1].rank,
        curves=[drawn_curve(each) for each in curves if each.curve.axis and with_points],
    )


def _value(point: tuple[float, float]) -> float:
    return point[1]


def drawn_curve(found: AttemptCurve) -> MetricCurve:
    """Return a curve with its points."""
    traces = found.curve.traces()
    points = unpack_points(traces.packed)
    steps = [step for step, _ in points]
    return MetricCurve(
        attempt=found.attempt,
        source=found.curve.source,
        axis=found.curve.axis,
        count=found.curve.count,
        steps=steps,
        values=[value for _, value in points],
        rank=found.rank,
        other_axes=_other_axes(found, traces, steps),
    )


def _other_axes(found: AttemptCurve, traces: Traces, steps: list[float]) -> dict[str, list[float]]:
    curve = found.curve
    marks = {"seconds": [(at, time - found.origin_s) for at, time in unpack_points(traces.times)]}
    if curve.axis == "step":
        marks["epoch"] = unpack_points(traces.epoch_ends)
    elif curve.axis == "epoch":
        marks["step"] = [(epoch, step) for step, epoch in unpack_points(traces.epoch_ends)]
    axes = {}
    for axis, own in marks.items():
        places = translated(steps, own)
        if places is not None and all(map(math.isfinite, places)):
            axes[axis] = [round(each, 3) for each in places]
    return axes


def nan_warnings(name: str, curves: Sequence[AttemptCurve], attempts: int) -> Iterator[str]:
    """Yield a sentence for each attempt in which a loss was no finite number, the latest first."""
    for attempt, curve, *_ in reversed(curves) if goal_of(name) == "min" else ():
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
