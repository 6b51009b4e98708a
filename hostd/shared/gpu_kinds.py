"""The kinds by which work asks for models of GPU, such as ``A100`` or ``RTX-4090``."""

from __future__ import annotations

import re
from functools import lru_cache
from itertools import combinations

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


def kind_of(model: str) -> str:
    """Return the kind that names a model in full."""
    return "-".join(re.findall(r"[A-Z0-9]+", model.upper()))
