"""Averages the scores of runs that differ only in a value such as the seed. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import Final

from hostd.control.results.arguments import differing
from hostd.control.results.columns import inputs_of
from hostd.control.results.run import Run
from hostd.control.results.scores import Scores
from hostd.errors import InvalidError
from hostd.model.job_results import RunGroup

REPEATS: Final = "task"
"""Stands for runs that differ in nothing, such as the tasks of a plain array."""


def groups_of(
    runs: Sequence[Run], scores: Scores, over: Sequence[str], notes: set[str]
) -> list[RunGroup]:
    """Return the groups, with the best mean first. Raises InvalidError for an unknown name."""
    actual = inputs_of(runs, notes)
    averaged = {title for name in over for title in _titles(name, actual)}
    inputs = inputs_of(runs, notes, blanked=averaged)
    titles = [each for each in differing(inputs) if each not in averaged]
    members: dict[tuple[tuple[str, str], ...], list[int]] = {}
    for at, own in enumerate(inputs):
        members.setdefault(tuple((e, own[e]) for e in titles if e in own), []).append(at)
    values = {
        at: score.value
        for at, score in enumerate(scores.of_runs)
        if score is not None and runs[at].state == "succeeded" and not runs[at].has_crashed
    }
    if len(values) < len(runs):
        notes.add("a mean covers only the runs that have succeeded with a score")
    if REPEATS not in over and len({frozenset(actual[at].items()) for at in values}) < len(values):
        notes.add(f"some runs repeat the same {' and '.join(over)}, and each of them counts")
    if 1 < len(runs) == len(members):
        notes.add(f"no two runs are averaged, because they also differ in {', '.join(titles):.200}")
    if not all(run.shows_variables for run in runs) and len({run.row.id for run in runs}) > 1:
        notes.add("a mean may join runs that differ in variables or files that you may not see")
    groups = [
        _group(dict(key), [runs[at].id for at in own], [values[at] for at in own if at in values])
        for key, own in members.items()
    ]
    sign = -1 if scores.ranking and scores.ranking.goal == "max" else 1
    return sorted(groups, key=lambda each: math.inf if each.mean is None else sign * each.mean)


def _titles(name: str, inputs: Sequence[dict[str, str]]) -> set[str]:
    """Return the columns of a name. ``seed`` also means ``$SEED`` and ``run.yaml:seed``."""
    titles = {title for own in inputs for title in own}
    found = {e for e in titles if name == e or name.lower() == re.split(r"[$:]", e)[-1].lower()}
    if not found and name != REPEATS:
        others = ", ".join(differing(inputs)) or "nothing"
        raise InvalidError(
            f"the runs have no value {name!r:.80} to average over",
            hint=f"they differ in {others:.200}; {REPEATS} averages runs that differ in nothing",
        )
    return found


def _group(arguments: dict[str, str], ids: list[str], values: list[float]) -> RunGroup:
    count = len(values)
    mean = math.fsum(each / count for each in values)
    distance = math.hypot(*(each - mean for each in values))
    return RunGroup(
        id=ids[0],
        arguments=arguments,
        runs=ids,
        count=count,
        mean=mean if values else None,
        deviation=distance / math.sqrt(count - 1) if count > 1 else None,
        lowest=min(values, default=None),
        highest=max(values, default=None),
    )
