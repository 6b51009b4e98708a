"""Remembers lines that name a metric with a number and gave no point. Pure.

The leader warns of those that name a run's score (``control/results/ranking.py``). It passes over
the numbers that the score's curve has too, so it does no harm to remember too many.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import msgspec

from hostd.jobs.results import names
from hostd.jobs.results.names import NUMBER

NAMES_MAX: Final = 20
LINES_MAX: Final = 8
"""So many lines are kept for each name."""
EXCERPT_CHARS: Final = 100
_MENTION = re.compile(
    r"(?<![\w./@-])(?P<name>[A-Za-z][\w/@.-]{0,60})"
    r"(?=(?:(?: [a-z]+){0,3}? (?:is|was|of|to|reached|now))?[ :=|~'\"(\[]{1,6}"
    r"(?P<number>[-+]?\.?\d[\d.,/]{0,24}(?:[eE][-+]?\d{1,3})?))"
)
_NUMBER = re.compile(NUMBER)


class UnreadLine(msgspec.Struct, frozen=True):
    """A line with a metric that gave no point."""

    name: str
    number: str
    """It is spelled as in the line, so it may be no valid number, such as ``0,93``."""
    excerpt: str

    @property
    def value(self) -> float | None:
        """The number, if it is a clear one."""
        return float(self.number) if _NUMBER.fullmatch(self.number) else None


def mentions(text: str) -> Iterator[tuple[str, str]]:
    """Yield each word that a number follows, with that number."""
    for found in _MENTION.finditer(text):
        yield found["name"], found["number"].rstrip(".,/")


def remember(kept: dict[str, list[UnreadLine]], name: str, number: str, text: str) -> None:
    """Add a line. The lowest, the highest and the latest numbers of each name stay."""
    lines = kept.setdefault(name[: names.NAME_CHARS_MAX], [])
    if any(each.number == number for each in lines):
        return
    end = max(text.find(number), 0) + len(number)
    start = max(end + 10 - EXCERPT_CHARS, 0)
    excerpt = "".join(filter(str.isprintable, text[start : start + EXCERPT_CHARS]))
    lines.append(UnreadLine(name[: names.NAME_CHARS_MAX], number, excerpt))
    if len(lines) > LINES_MAX:
        by_value = sorted(lines, key=lambda each: each.value or 0)
        lines.remove(next(each for each in lines if each not in (by_value[0], by_value[-1])))
