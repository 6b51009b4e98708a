"""All counters that a run has printed, and the totals that its settings name. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import msgspec

from hostd.jobs.progress.counter import RANKS_APART_S, Counter, Mark
from hostd.jobs.progress.counts import Count, counts_in, has_metric, plain, totals_in

COUNTERS_MAX: Final = 24
COUNTED_CHARS_MAX: Final = 600
COMMAND_CHARS_MAX: Final = 2_000
LINE_CHARS_MAX: Final = 16_000
"""A line with all settings can be so long."""
_MAY_NAME_TOTAL = re.compile(r"max|num|total|epochs|n_|--|training for")
_SETTINGS = re.compile(r"namespace\(|arguments\(|config\(| --[a-z]")
_SEVERAL_RUNS = re.compile(r"\bfor \w+ in [^:]*\bdo\b|--multirun|\.py -m |\.py\b[^;&]*[;&].*\.py\b")
_ENDS_EPOCH = re.compile(r"\b(?:done|finished|completed?|end|took)\b")


class Counters(msgspec.Struct):
    """Reads the lines of one attempt in their order."""

    by_key: dict[str, Counter] = {}
    totals: dict[str, set[float]] = {}
    """Settings give these for each unit. Two are enough to know that they disagree."""
    moved_at_s: float = 0.0
    has_several_runs: bool = False
    has_trainer_log: bool = False
    """The run prints the dictionaries of transformers' Trainer, whose bar covers all epochs."""

    def read_command(self, command: Sequence[str]) -> None:
        """Note what the job's command says about the length of its run."""
        text = plain(" ".join(command)[:COMMAND_CHARS_MAX])
        self._read_settings(text)
        self.has_several_runs = _SEVERAL_RUNS.search(text) is not None

    def _read_settings(self, text: str) -> None:
        """Note the totals that a plain line or command names."""
        for unit, total in totals_in(text) if _MAY_NAME_TOTAL.search(text) else ():
            if len(known := self.totals.setdefault(unit, set())) < 2:
                known.add(total)

    def read(self, at_s: float, line: str) -> None:
        """Read a line. Of one that was redrawn, the first and the last state count."""
        states = [each for each in line.split("\r") if each.strip()]
        for state in states[:1] + states[1:][-1:]:
            text = plain(state[:LINE_CHARS_MAX])
            self._read_settings(text)
            if not _SETTINGS.search(text):
                self._read_counts(max(at_s, self.moved_at_s), text[:COUNTED_CHARS_MAX])

    def _read_counts(self, at_s: float, text: str) -> None:
        if text.startswith("{'loss':") and "'learning_rate':" in text:
            self.has_trainer_log = True
        counts = counts_in(text)
        for count in counts:
            counter, is_news = self._add(count, at_s)
            if count.kind != "epoch":
                continue
            if is_news:
                is_within = any(e.kind != "epoch" and e.value < e.total for e in counts)
                has_result = has_metric(text) or _ENDS_EPOCH.search(text) is not None
                counter.is_summary = has_result and not is_within
            elif at_s - counter.last.at_s > RANKS_APART_S:
                has_step = any(each.kind == "step" for each in counts)
                counter.is_repeated |= has_step or not re.search("val|test|sav", text)

    def _add(self, count: Count, at_s: float) -> tuple[Counter, bool]:
        key = f"{count.kind} {count.unit} {count.total} {count.is_exact}"
        mark = Mark(at_s, count.value)
        if (counter := self.by_key.get(key)) is None:
            self._make_room()
            self._note_move(at_s)
            counter = self.by_key[key] = Counter(
                kind=count.kind,
                unit=count.unit,
                total=count.total,
                is_exact=count.is_exact,
                first=mark,
                marks=[mark],
                burst_at_s=at_s,
            )
            return counter, True
        if has_moved := counter.move_to(mark):
            self._note_move(at_s)
        return counter, has_moved

    def _note_move(self, at_s: float) -> None:
        for each in self.by_key.values():
            each.longest_pause_s = max(each.longest_pause_s, at_s - self.moved_at_s)
        self.moved_at_s = at_s

    def _make_room(self) -> None:
        def worth(key: str) -> tuple[bool, float]:
            each = self.by_key[key]
            return each.kind != "aside" and not each.is_finished, each.last.at_s

        if len(self.by_key) >= COUNTERS_MAX:
            del self.by_key[min(self.by_key, key=worth)]


def read_lines(counters: Counters, lines: Sequence[tuple[float, str]]) -> Counters:
    """Read lines with their times. The pool may run this, so it returns what it has changed."""
    for at_s, line in lines:
        counters.read(at_s, line)
    return counters
