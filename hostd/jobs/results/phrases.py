"""Rewrites common phrases of trainers as a name and a number. Pure."""

from __future__ import annotations

import re
from typing import Final

from hostd.jobs.results import names

_SPLIT: Final = r"train(?:ing)?|val(?:id(?:ation)?)?|dev|eval(?:uation)?|test(?:ing)?"
_METRIC: Final = r"acc(?:uracy)?|loss|error|perplexity|f1|auc|dice"
_MAY_HAVE_PHRASE = re.compile(
    r" (?:on|is|was|after|at|for) |cc(?:uracy)?[:= ]+\d+ ?/|rain(?:ing)?(?:[:/]| \d)"
    r"|op[- ]?[15][- ]"
)
_DECIMAL: Final = r"\d+\.\d+%?"
_TOP = re.compile(r"(?i)\b(top)[- ]?([15])[- ](?=acc|err)")
_AT_COUNT = re.compile(rf"(?i)({_METRIC}) (?:after|at|for) ((?:epoch|step) \d+): ({_DECIMAL})")
_BOTH = re.compile(
    rf"(?i)\b({_METRIC}):? train[:=]? ({_DECIMAL})[ ,|/]+({_SPLIT})[:=]? ({_DECIMAL})"
)
_SLASHED = re.compile(rf"(?i)\b({_METRIC}) \(?train/({_SPLIT})\)?:? ({_DECIMAL}) ?/ ?({_DECIMAL})")
_COCO = re.compile(r"Average Precision \(AP\) @\[ IoU=0.50:0.95 \| area= all \| maxDets= ?\d+ \] =")
_ON_DATA = re.compile(
    rf"(?i)\b({_METRIC})(?: of(?: \w+){{1,3}})? on(?: the)?(?: \d+)? ({_SPLIT})"
    r"(?: [a-z]+){0,2} ?[:=]?(?= ?\d)"
)
_IS = re.compile(rf"(?i)({_METRIC}) (?:is|was):? (?=\d)")
_CORRECT = re.compile(r"(?i)(acc(?:uracy)?)[:= ]+(\d{1,12}) ?/ ?([1-9]\d{0,11}) ?\( ?[\d.]+ ?%\)")
_UNNAMED_EPOCH = re.compile(r"\b(Train(?:ing)?): (?=(?:\[ ?\d+(?:/\d+)?\]|\d+) ?\[ ?\d+/)")
_MARK = re.compile(rf"(?i)(?:[(\[]|\bon (?:the )?)({_SPLIT})\b(?: set| data)?(?:[)\]]|(?![\w/:=]))")
_MARKED = re.compile(rf"(?i)({names.NUMBER}%?) ?{_MARK.pattern.removeprefix('(?i)')}")
_MARKED_LIST = re.compile(
    r"(?i)(?<![\w./@-])([a-z][\w/@.-]{0,60})(?: ?[:=] ?| )"
    rf"((?:(?:[ ,;|/]|and |vs\.? ){{0,4}}{_MARKED.pattern.removeprefix('(?i)')})+)"
)
_NEXT_NAME = re.compile(r":? ([\w/@.-]+)")


def _with_marks_first(text: str) -> str:
    """Return ``train_loss 0.1; val_loss 0.9`` for ``loss 0.1 (train) 0.9 (val)``.

    A mark may also head what follows it. So a line changes only if each of its marks follows a
    named number, and no metric follows the last one.
    """
    marks = list(_MARK.finditer(text))
    if len(marks) < 2:
        return text
    after = _NEXT_NAME.match(text, marks[-1].end())
    if after and names.goal_of(after[1]):
        return text

    def renamed(found: re.Match[str]) -> str:
        name = found[1]
        if names.counter_rank(name) is not None or names.split_of(name):
            return found[0]
        figures = _MARKED.findall(found[2])
        return " ".join(f"{names.split_of(mark)}_{name} {number};" for number, mark in figures)

    changed = _MARKED_LIST.sub(renamed, text)
    return text if _MARK.search(changed) else changed


def simplified(text: str) -> str:
    """Return ``test accuracy: 81`` for ``accuracy on the 100 test images: 81``, and the like."""
    if "(AP)" in text:
        return _COCO.sub("mAP:", text)
    text = _with_marks_first(text)
    if not _MAY_HAVE_PHRASE.search(text):
        return text
    text = _TOP.sub(r"\1\2_", text)
    text = _AT_COUNT.sub(r"\1: \3; \2", text)
    text = _BOTH.sub(r"train_\1 \2 \3_\1 \4", text)
    text = _SLASHED.sub(r"train_\1 \3 \2_\1 \4", text)
    text = _ON_DATA.sub(r"; \2 \1:", text)
    text = _IS.sub(r"\1: ", text)
    text = _CORRECT.sub(lambda found: f"{found[1]}: {100 * int(found[2]) / int(found[3])}%", text)
    return _UNNAMED_EPOCH.sub(r"\1 epoch: ", text)
