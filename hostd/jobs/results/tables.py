"""Reads a CSV file of metrics line by line. Pure.

A table counts if it has a column of steps, or mostly well-known metrics. So data sets and
predictions give no curves.
"""

from __future__ import annotations

import csv
import re
from typing import Final

import msgspec

from hostd.jobs.results import names
from hostd.jobs.results.events import UnreadableError
from hostd.jobs.results.names import NUMBER
from hostd.jobs.results.parts import label_of_record
from hostd.jobs.results.records import FIELDS_MAX, SPLIT_KEYS
from hostd.jobs.results.rows import Rows
from hostd.jobs.results.series import SeriesSet

TITLE_LINES_MAX: Final = 20
_CELL = re.compile(rf"(?:tensor\()?({NUMBER})(?: ?%|\)|, [a-z].*\))?")
_GROUPED = re.compile(r"[1-9]\d{0,2}(?:[,. '\xa0\u202f]\d{3})+")
_NAME_KEYS: Final = ("metric", "name", "tag", "key")


class Table(msgspec.Struct):
    """One table whose lines arrive in their order."""

    rows: Rows = msgspec.field(default_factory=Rows)
    columns: list[str] = []
    delimiter: str = ","
    title_lines: int = 0
    unclear: str = ""
    """A sentence about the first row or number that was left out."""

    def read(self, into: SeriesSet, line: str) -> None:
        """Take the next line. Raises UnreadableError if the file is no table of metrics."""
        if not line.strip():
            return
        if not self.columns:
            self._read_header(into, line)
            return
        cells = _cells(line, self.delimiter)
        if cells == self.columns or not any(cells) or line.startswith("#"):
            return
        if any(cells[len(self.columns) :]) or any(self.columns[len(cells) :]):
            self.unclear = self.unclear or f"the row {line[:40]!r} does not fit its header"
            return
        record = dict(zip(self.columns, cells, strict=False))
        row = self._numbers(record)
        if names.finest_counter(self.columns) and not names.finest_counter(row):
            return  # A row of totals has no step.
        lowered = {name.lower(): cell for name, cell in record.items()}
        metric = next((lowered[key] for key in _NAME_KEYS if key in lowered), "")
        if metric and "value" in row:
            row[metric[: names.NAME_CHARS_MAX]] = row.pop("value")
        split = names.split_of(" ".join(lowered.get(key, "") for key in SPLIT_KEYS))
        texts = {name: cell for name, cell in record.items() if name not in row}
        self.rows.add(into, row, split=split, label=label_of_record(texts))

    def _numbers(self, record: dict[str, str]) -> dict[str, float]:
        row = {}
        for name, cell in record.items():
            text = cell.replace("\N{MINUS SIGN}", "-")
            rank = names.counter_rank(name)
            is_grouped = bool(_GROUPED.fullmatch(text))
            is_decimal = self.delimiter != ";" and text.count(".") == 1
            if is_grouped and not is_decimal and rank not in (None, names.EPOCH):
                text = re.sub(r"\D", "", text)
            elif "(" not in text and (self.delimiter == ";" or not is_grouped):
                text = text.replace(",", ".")
            found = _CELL.fullmatch(text)
            if found and name:
                row[name] = float(found[1])
            elif re.search(r"\d", cell) and (rank is not None or names.goal_of(name)):
                self.unclear = self.unclear or f"{cell[:40]!r} in column {name} is no clear number"
        return row

    def _read_header(self, into: SeriesSet, line: str) -> None:
        delimiter = max(",;\t|", key=lambda each: len(_cells(line, each)))
        columns = [each[: names.NAME_CHARS_MAX] for each in _cells(line.lstrip("# "), delimiter)]
        titles = list(filter(None, columns))
        metrics = sum(map(into.is_metric, titles))
        if len(titles) == 1:
            is_header = bool(metrics) and " " not in titles[0]
        else:
            is_header = bool(names.finest_counter(titles)) or metrics * 2 > len(titles)
            is_header |= any(map(into.is_surely_score, titles)) and "id" not in titles
        if is_header and len(columns) <= FIELDS_MAX:
            if len(set(titles)) < len(titles):
                raise UnreadableError("two of its columns have the same name")
            self.columns = columns
            self.delimiter = delimiter
            return
        self.title_lines += 1
        if self.title_lines > TITLE_LINES_MAX:
            raise UnreadableError


def _cells(line: str, delimiter: str) -> list[str]:
    try:
        cells = next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))
    except csv.Error:
        return []
    return [each.strip() for each in cells]
