"""Rewrites common phrases of trainers as a name and a number. Pure."""

from __future__ import annotations

import re
from typing import Final

_SPLIT: Final = r"train(?:ing)?|val(?:id(?:ation)?)?|dev|eval(?:uation)?|test(?:ing)?"
_METRIC: Final = r"acc(?:uracy)?|loss|error|perplexity|f1|auc|dice"
_MAY_HAVE_PHRASE = re.compile(r" (?:on|is|was) |cc(?:uracy)?[:= ]+\d+ ?/|rain(?:ing)?: ")
_ON_DATA = re.compile(
    rf"(?i)\b({_METRIC})(?: of(?: \w+){{1,3}})? on(?: the)?(?: \d+)? ({_SPLIT})"
    r"(?: [a-z]+){0,2} ?[:=]?(?= ?\d)"
)
_IS = re.compile(rf"(?i)({_METRIC}) (?:is|was):? (?=\d)")
_CORRECT = re.compile(r"(?i)(acc(?:uracy)?)[:= ]+(\d{1,12}) ?/ ?([1-9]\d{0,11}) ?\( ?[\d.]+ ?%\)")
_UNNAMED_EPOCH = re.compile(r"\b(Train(?:ing)?): (?=(?:\[ ?\d+(?:/\d+)?\]|\d+) ?\[ ?\d+/)")


def simplified(text: str) -> str:
    """Return ``test accuracy: 81`` for ``accuracy on the 100 test images: 81``, and the like."""
    if not _MAY_HAVE_PHRASE.search(text):
        return text
    text = _ON_DATA.sub(r"; \2 \1:", text)
    text = _IS.sub(r"\1: ", text)
    text = _CORRECT.sub(lambda found: f"{found[1]}: {100 * int(found[2]) / int(found[3])}%", text)
    return _UNNAMED_EPOCH.sub(r"\1 epoch: ", text)
