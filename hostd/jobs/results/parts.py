"""Notices that one name stands for several things, such as folds or validation sets. Pure.

The points stay on one curve, because hostd cannot know how to combine them. The leader warns if
that curve gives a run's score (``control/results/ranking.py``).
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from typing import Final

import msgspec

from hostd.jobs.results import names

LABEL_CHARS_MAX: Final = 40
SAME_VALUE: Final = 0.01
"""Values that differ by less than this part may be one figure that was rounded differently."""
_REPETITIONS: Final = ("fold", "split", "seed", "run", "repeat")
_SETS: Final = ("dataset", "data", "set", "split", "subset", "task", "domain", "dataloader")
_FOLD = re.compile(r"(?i)(?<![\w-])(fold)[ _:=#-]{0,3}(\d{1,4})(?!\.?\d)")
_HEADING = re.compile(
    rf"(?i)\W{{0,80}}({'|'.join(_REPETITIONS)})[ :=#]{{1,3}}(\d{{1,9}})"
    r"(?:(?: ?/ ?| of )\d{1,9})?\W{0,80}"
)
_TAG = re.compile(rf"(?i)\[([a-z][\w-]*)\]|\b(?:{'|'.join(_SETS)}|on)[:= ] ?([a-z][\w-]*)")
_WORD = re.compile(r"(?<![\w.])(?:rank \d+|[A-Za-z][\w-]*)")
_STATUS = re.compile(r"(?i)best|improv|sav|restor|final|last|stop")
"""A line with such a word tells of an evaluation that another line has reported."""


class Origin(msgspec.Struct, frozen=True):
    """What a source has said about the thing that a point measures."""

    repetition: str = ""
    """The latest fold, seed or the like, such as ``fold 2``."""
    label: str | None = None
    """The words that tell its row from others, such as ``mnist``. None: they do not count."""

    def after_line(self, text: str) -> Origin:
        """Return the origin of the points that follow a printed line, which may name a fold."""
        found = _HEADING.fullmatch(text) or ("fold" in text.lower() and _FOLD.search(text))
        return Origin(f"{found[1].lower()} {int(found[2])}") if found else self

    def of_row(self, numbers: Mapping[str, float], label: str | None) -> Origin:
        """Return the origin of a row's points. The row may number its fold or its data."""
        given = {name.lower(): value for name, value in numbers.items() if value % 1 == 0}
        key = next((each for each in _REPETITIONS if each in given), None)
        if label is not None:
            numbered = (f"{each} {given[each]:.0f}" for each in _SETS if each in given)
            label = " ".join((label, *numbered)).strip()[:LABEL_CHARS_MAX]
        repetition = f"{key} {given[key]:.0f}"[:LABEL_CHARS_MAX] if key else self.repetition
        return Origin(repetition, label)


def label_of_line(before: str, rest: str, fillers: re.Pattern[str]) -> str | None:
    """Return the words before a line's first metric, and tags such as ``[mnist]`` after it."""
    if _STATUS.search(before):
        return None
    tags = (first or second for first, second in _TAG.findall(rest))
    words = dict.fromkeys((*_WORD.findall(before), *tags))
    return " ".join(e for e in words if not fillers.fullmatch(e) and not _is_bare_split(e))


def _is_bare_split(word: str) -> bool:
    return word.isalpha() and bool(names.split_of(word))


def label_of_record(record: Mapping[str, object]) -> str:
    """Return the texts by which a row of a table or a JSON object names its data."""
    texts = (value for key, value in record.items() if key.lower() in _SETS)
    return " ".join(e for e in texts if isinstance(e, str) and e.isprintable())


def other_repetitions(old: Origin, new: Origin, *, has_advanced: bool) -> tuple[str, ...]:
    """Return the repetitions of two consecutive points if they differ, and otherwise nothing.

    A seed that changes while the steps go on belongs to one training.
    """
    kind = new.repetition.partition(" ")[0]
    is_other = old.repetition != new.repetition and old.repetition.partition(" ")[0] == kind
    counts = is_other and (kind == "fold" or not has_advanced)
    return (old.repetition, new.repetition) if counts else ()


def other_labels(old: Origin, new: Origin, values: tuple[float, float]) -> tuple[str, ...]:
    """Return the labels of two points of one evaluation if they measure different things."""
    if old.label is None or new.label is None or old.label == new.label:
        return ()
    if math.isclose(*values, rel_tol=SAME_VALUE):
        return ()
    return (old.label or "no label", new.label or "no label")
