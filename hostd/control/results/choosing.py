"""Chooses the metric that ranks runs, from a word that a person gave or from none. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from enum import IntEnum
from functools import lru_cache
from typing import Final, Literal, NamedTuple

from hostd.control.results.metrics import split_part
from hostd.jobs.results import names
from hostd.jobs.results.stored import StoredCurve

Goal = Literal["min", "max"]
RunCurves = Mapping[str, Sequence[StoredCurve]]
"""The curves that count of each metric of a run, in the order of its attempts."""
_MAIN: Final = (
    *("map", "iou", "dice", "acc", "f", "auc", "bleu", "rouge", "wer", "psnr", "fid", "reward"),
    *("ndcg", "mrr", "matthews", "error", "loss"),
)
"""If no metric is asked for, the first of these quantities ranks."""
_ONLY_EVALUATED: Final = frozenset(("map", "bleu", "rouge", "fid"))
_OF_BATCHES: Final = frozenset(("step", "batch", "iter"))


class Data(IntEnum):
    """The data on which a metric is measured. The first is the best to rank by."""

    VALIDATION = 0
    TEST = 1
    SECOND_LOOP = 2
    UNMARKED = 3
    TRAINING = 4


class Wanted(NamedTuple):
    """A text of ``--metric``, or of a job's ``--score``."""

    text: str = ""
    goal: Goal | None = None
    is_stated: bool = False
    """It is the whole name of the score, so no similar metric may stand for it."""

    @classmethod
    def parse(cls, given: str) -> Wanted:
        """Read ``NAME``, ``NAME:min`` or ``NAME:max``."""
        return cls(*names.split_goal(given))

    def matches(self, name: str) -> bool:
        """Return whether a name contains the text, or is another spelling of it."""
        if self.is_stated:
            return names.distance_to_score(name, self.text) is not None
        return self.text.lower() in name.lower() or self.means(name)

    def means(self, name: str) -> bool:
        """Return whether a metric is the quantity of the text, on the data that the text names."""
        quantity = names.quantity_of(self.text)
        if not (quantity and quantity <= names.quantity_of(name)):
            return False
        if split_part(self.text)[0] not in ("", split_part(name)[0]):
            return False
        if names.split_of(self.text) == "train":
            return data_of(name) >= Data.UNMARKED
        return not names.split_of(self.text) or data_of(self.text) == data_of(name)


@lru_cache(4_096)
def data_of(name: str) -> Data:
    """Return what the name of a metric tells about its data."""
    if split := names.split_of(name):
        return {"train": Data.TRAINING, "test": Data.TEST}.get(split, Data.VALIDATION)
    if names.goal_of(name) and names.quantity_of(name) & _ONLY_EVALUATED:
        return Data.VALIDATION
    return Data.SECOND_LOOP if re.search(r" \(of \d+\)$", name) else Data.UNMARKED


def is_of_batches(name: str) -> bool:
    """Return whether a name such as ``val_acc_step`` says that its points are single batches."""
    return not names.quantity_of(name).isdisjoint(_OF_BATCHES)


def is_bare_split(name: str) -> bool:
    """Return whether a name is only that of its data, as in ``Train: 0.9, Valid: 0.8``."""
    return names.is_evaluation(name) and not names.quantity_of(name)


def choose(runs: Sequence[RunCurves], wanted: Wanted) -> str | None:
    """Return the name of the metric that ranks, without the prefix of a run of Hydra."""
    samples: dict[str, StoredCurve] = {}
    coverage: Counter[str] = Counter()
    for run in runs:
        found = {split_part(name)[1]: run[name][-1] for name in run if wanted.matches(name)}
        samples |= found
        coverage.update(found.keys())
    spread = Counter(each for run in runs for each in set(map(names.quantity_of, run)))
    reporting = sum(map(bool, runs))
    text = wanted.text
    if wanted.is_stated:
        return min(
            samples,
            key=lambda e: (names.distance_to_score(e, text), data_of(e), len(e), e),
            default=None,
        )
    if text in samples and (names.split_of(text) or re.search(r"[/(]|_(?:step|epoch)$", text)):
        return text

    def order(name: str) -> tuple[object, ...]:
        quantity = names.quantity_of(name)
        curve = samples[name]
        data = data_of(name)
        is_known = bool(names.goal_of(name)) or is_bare_split(name)
        main = next((at for at, each in enumerate(_MAIN) if each in quantity), len(_MAIN))
        return (
            not wanted.means(name) if text else spread[quantity] * 2 < reporting,
            not is_known and quantity != names.quantity_of(text),
            names.split_of(text) == "train" and data != Data.TRAINING,
            min(data, Data.UNMARKED),
            is_of_batches(name),
            names.is_record(name),
            data,
            0 if text else main,
            {"acc", "5"} <= quantity,
            # The mean over all thresholds is the main mAP, although its name is the longest.
            0 if "95" in quantity and text in ("", "mAP", "map") else len(quantity),
            name.startswith("validation_0-"),  # In XGBoost, the first set is often the training's.
            -coverage[name],
            curve.is_estimate,
            curve.kind in ("log", "text"),
            data >= Data.UNMARKED and curve.axis == "step" and "epoch" not in name,
            -curve.count,
            curve.kind == "log",
            len(names.words_of(name)),
            name,
        )

    candidates = (name for name in samples if text or names.goal_of(name) or is_bare_split(name))
    return min(candidates, key=order, default=None)
