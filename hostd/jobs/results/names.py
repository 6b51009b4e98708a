"""Tells from its name whether a number is a metric, a step or a setting. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, Literal

NAME_CHARS_MAX: Final = 120
NUMBER: Final = r"[-+]?(?:(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][-+]?\d+)?|(?i:nan|inf(?:inity)?))"
_WORD = re.compile(r"mAP|m?IoU|mAcc|[A-Z]+(?![a-z])|[A-Z]?[a-z]+")
_LOWER_IS_BETTER = re.compile(
    r"loss|\b(?:nll|ppl|perplexity|bpc|bpb|bpd|xent|r?mse|mae|mape|wer|cer|fid|lpips"
    r"|cross ?entropy|(?:train|val|valid|validation|dev|test|eval|top) m?err(?:or)?)\b"
)
_HIGHER_IS_BETTER = re.compile(
    r"\b(?:acc|accuracy|auc|auroc|bleu|rouge|psnr|ssim|m?iou|dice|precision|prec|recall|ndcg|mrr"
    r"|rewards?|rew|(?:episod\w+|ep|mean|average|avg) returns?|exact match|success rate"
    r"|macc|accu|accuracies|rocauc|auprc|sacrebleu|jaccard|mcc|matthews|pearsonr?|spearmanr?"
    r"|(?:val|valid|validation|dev|test|eval) (?:score|m?ap|returns?))\b"
)
_HIGHER_AS_WRITTEN = re.compile(r"(?<![A-Za-z])(?:[fF]1|[rR]2|[tT]op[-_]?[15])(?![a-z\d])|mAP")
_NO_METRIC = re.compile(
    r"\b(?:scale|scaler|scaling|weights?|coeff?|coefficient|factor|lambda|threshold|interval|every"
    r"|freq|frequency|type|fn|patience|size|steps|num|time|packets?|ping|gamma|margin|grad"
    r"|lossless|lossy)\b|[a-fh-z]loss[a-z]|gloss(?:ary|y)"
    r"|\b(?:alpha|beta|eps|delta|tol|tolerance|decay|smoothing|goal|std|stderr|multiplier)$"
)
_STEPS: Final = (
    r"(?:trainer )?global steps?|num updates|total (?:time)?steps|num timesteps",
    r"(?:(?:train|training|trainer|current|env) )?(?:steps?|iters?|iterations?|itrs?)(?: num)?",
    r"timesteps?|updates?|batch(?:es| idx)?|it",
    r"(?:(?:train|training|current) )?(?:epochs?|ep|episode|round)",
)
"""The names of counters, the finest first. The last entry counts epochs."""
EPOCH: Final = len(_STEPS) - 1
_SPLITS: Final = {
    **dict.fromkeys(("train", "training"), "train"),
    **dict.fromkeys(("val", "vali", "valid", "validation", "validating", "validate", "dev"), "val"),
    **dict.fromkeys(("heldout", "holdout"), "val"),
    **dict.fromkeys(("eval", "evaluation", "evaluating", "evaluate"), "eval"),
    **dict.fromkeys(("test", "testing"), "test"),
}
_SYNONYMS: Final = {
    **dict.fromkeys(("accuracy", "accuracies", "accu"), "acc"),
    **dict.fromkeys(("rew", "rewards", "return", "returns"), "reward"),
    **dict.fromkeys(("auroc", "rocauc"), "auc"),
    "losses": "loss",
    "perplexity": "ppl",
    "err": "error",
    "miou": "iou",
}
_PADDING: Final = frozenset(
    ("avg", "average", "mean", "total", "overall", "epoch", "final", "metrics", "set", "top")
)
_TOP = re.compile(r"(?i)(?<![a-z])(?:top|acc(?:uracy)?|prec)[-_@]?([15])(?!\d)")
_ADDED = re.compile(r"^#\w+/| \((?:by \w+|of \d+)\)$")
"""hostd adds these to tell namesakes apart."""


def words_of(name: str) -> list[str]:
    """Return the words of a name such as ``trainLoss`` or ``val/acc_top1``, in lower case."""
    return [word.lower() for word in _WORD.findall(name)]


@lru_cache(4_096)
def goal_of(name: str) -> Literal["min", "max"] | None:
    """Return which values of a well-known metric are the best, or None for any other name."""
    name = _ADDED.sub("", name)
    text = " ".join(words_of(name))
    if _NO_METRIC.search(text):
        return None
    # The last part decides, because some tools file all their numbers under "losses/".
    group, _, last = name.rpartition("/")
    if group and (goal_of(last) or not (split_of(last) or last.lower() == "total")):
        return goal_of(f"{split_of(group)} {last}")
    if _LOWER_IS_BETTER.search(text):
        return "min"
    if _HIGHER_IS_BETTER.search(text) or _HIGHER_AS_WRITTEN.search(name):
        return "max"
    return None


@lru_cache(4_096)
def counter_rank(name: str) -> int | None:
    """Return the place of a name among the counters of steps, or None if it is no counter."""
    group, _, last = name.rpartition("/")
    if group and group.lower() not in (*_SPLITS, "trainer", "time", "charts"):
        return None  # It is a rate, such as ms/batch.
    text = " ".join(words_of(last))
    return next((at for at, each in enumerate(_STEPS) if re.fullmatch(each, text)), None)


def counts_batches(name: str) -> bool:
    """Return whether the name of a counter says that it counts batches."""
    return "batch" in name.lower()


def finest_counter(names: Iterable[str]) -> str | None:
    """Return the name that counts the smallest steps, if any is a counter."""
    counters = [name for name in names if counter_rank(name) is not None]
    return min(counters, key=lambda name: counter_rank(name) or 0, default=None)


@lru_cache(1_024)
def split_of(text: str) -> str:
    """Return the last of train, val, eval and test that a text mentions, or nothing."""
    return next((_SPLITS[word] for word in reversed(words_of(text)) if word in _SPLITS), "")


@lru_cache(4_096)
def is_evaluation(name: str) -> bool:
    """Return whether a name says that it is about other data than that of the training."""
    return split_of(name) not in ("", "train")


@lru_cache(4_096)
def quantity_of(name: str) -> frozenset[str]:
    """Return words for what is measured. ``val/accuracy``, ``Acc@1`` and ``top1`` give the same."""
    text = _TOP.sub(lambda found: " acc " if found[1] == "1" else " acc 5 ", _ADDED.sub("", name))
    words = (each for each in words_of(text) if each not in _SPLITS and each not in _PADDING)
    found = {*(_SYNONYMS.get(each, each) for each in words), *re.findall(r"\d+", text)}
    return frozenset(found - {"acc"} if "error" in found else found)


def is_record(name: str) -> bool:
    """Return whether a name is that of an extreme so far, such as ``best_acc``."""
    return not quantity_of(name).isdisjoint(("best", "max", "min", "highest", "lowest"))


def is_same_metric(first: str, second: str) -> bool:
    """Return whether two names mean the same quantity on the same data."""
    return split_of(first) == split_of(second) and quantity_of(first) == quantity_of(second)


def split_goal(given: str) -> tuple[str, Literal["min", "max"] | None]:
    """Return the name and the direction of ``NAME``, ``NAME:min`` or ``NAME:max``."""
    text, _, ending = given.rpartition(":")
    if text and ending in ("min", "max"):
        return text, "min" if ending == "min" else "max"
    return given, None


@lru_cache(4_096)
def key_of(name: str) -> str:
    """Return what the spellings ``eval/loss``, ``eval_loss`` and ``Eval Loss`` have in common."""
    return "_".join(re.findall(r"[^\W_]+", name.lower()))


@lru_cache(4_096)
def distance_to_score(name: str, score: str) -> int | None:
    """Return how well a name fits the one that ``--score`` states, with 0 for the best, or None.

    It fits if it differs only in its spelling, or in the data or directory that stands before it.
    """
    name = _ADDED.sub("", name)
    key = key_of(score)
    if not key or not key_of(name).endswith(key):
        return None
    head, _, rest = key_of(name).partition("_")
    fits = (
        name == score,
        key_of(name) == key,
        rest == key and head in _SPLITS,
        any(key_of(name[at + 1 :]) == key for at, each in enumerate(name) if each == "/"),
    )
    return fits.index(True) if any(fits) else None


def with_split(split: str, name: str) -> str:
    """Return a name that cannot be taken for a training metric, unless it is one."""
    if split in ("", "train") or split_of(name):
        return name
    return f"{split}_{name}"


@lru_cache(4_096)
def importance(name: str) -> tuple[int, int, str]:
    """Return a key that sorts the main losses first, then scores, and then all else."""
    words = [word for word in words_of(name) if word not in (*_SPLITS, "total", "epoch")]
    rank = {"max": 1, "min": 2, None: 3}[goal_of(name)]
    return 0 if words == ["loss"] else rank, is_evaluation(name), name
