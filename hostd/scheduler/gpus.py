"""Which GPUs a container gets: pure choices among those that are free on one host.

A wish is ``KIND:COUNT``. Kinds are words of the model's name: ``A100`` is any A100, ``A100-80GB``
one with 80 GB, ``RTX-4090`` and ``RTX4090`` the same, ``ANY`` every GPU. The GPUs of one container
are of one model, so that work that is split evenly ends evenly.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from functools import lru_cache
from itertools import combinations

from hostd.model import GPU

_SAME = {"A10G": "A10"}
"""A cloud's name of a model, and its own."""


@lru_cache(maxsize=4_096)
def is_kind(model: str, kind: str) -> bool:
    """Whether a GPU of this model is what the kind asks for."""
    words = re.findall(r"[A-Z0-9]+", model.upper())
    spans = combinations(range(len(words) + 1), 2)
    names = {"ANY", *("".join(words[first:last]) for first, last in spans)}
    names |= {_SAME[name] for name in names & _SAME.keys()}
    return all(_SAME.get(part, part) in names for part in kind.split("-"))


@lru_cache(maxsize=16_384)
def choose(wish: str, free: tuple[GPU, ...]) -> tuple[GPU, ...]:
    """GPUs that fulfil the wish, of the model that fewest are left of; empty: there are not enough.

    So larger groups stay whole for those who need many.
    """
    kind, _, count = wish.partition(":")
    left = Counter(gpu.model for gpu in free)
    models = [model for model in left if left[model] >= int(count) and is_kind(model, kind)]
    if not models:
        return ()
    model = min(models, key=lambda each: (left[each], each))
    return tuple(gpu for gpu in free if gpu.model == model)[: int(count)]


def choose_first(wishes: Sequence[str], free: Sequence[GPU]) -> tuple[GPU, ...]:
    """GPUs for the first wish that can be fulfilled; empty: none can."""
    for wish in wishes if free else ():
        if found := choose(wish, tuple(free)):
            return found
    return ()


def count_of(wish: str) -> int:
    """How many GPUs it asks for."""
    return int(wish.partition(":")[2])


def in_words(wishes: Sequence[str]) -> str:
    """``ANY:4`` as ``4 GPUs``, ``A100:1`` as ``1 A100 GPU``."""
    words = []
    for kind, _, count in (wish.partition(":") for wish in wishes):
        model = "" if kind == "ANY" else f" {kind}"
        words.append(f"{count}{model} GPU{'' if count == '1' else 's'}")
    return " or ".join(words)


def described(gpus: Sequence[GPU]) -> str:
    """For people: ``4 x NVIDIA L4 and 1 x Tesla T4``."""
    counts = Counter(gpu.model for gpu in gpus)
    return " and ".join(f"{count} x {model}" for model, count in counts.items()) or "no GPU"
