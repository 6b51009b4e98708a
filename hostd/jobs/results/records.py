"""Reads numbers from JSON: from a line of a log of metrics, or from a final file. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final

from hostd.jobs.results import names
from hostd.jobs.results.names import NUMBER
from hostd.jobs.results.parts import label_of_record
from hostd.jobs.results.rows import Rows
from hostd.jobs.results.series import SeriesSet

FIELDS_MAX: Final = 500
DEPTH_MAX: Final = 4
SPLIT_KEYS: Final = ("split", "phase", "mode", "stage", "set", "subset")
_NUMBER = re.compile(NUMBER)
_RESULTS = re.compile(r"(?i)result|metric|eval|score|summary|final|report|best")
_SETTINGS = re.compile(r"(?i)config|args|param|setting|option|cfg|vocab|token|trainer_state")


def decoded(text: str | bytes) -> object:
    """Return a JSON value, which may have Python's ``NaN``. Return None if the text is none."""
    try:
        return json.loads(text, parse_int=float)
    except ValueError, RecursionError:
        return None


def numbers_of(record: Mapping[str, object]) -> dict[str, float]:
    """Return the numbers of an object. Those of inner objects get names such as ``val/loss``."""
    return dict(islice(_numbers(record, "", DEPTH_MAX), FIELDS_MAX))


def _numbers(record: Mapping[str, object], prefix: str, depth: int) -> Iterator[tuple[str, float]]:
    for key, value in record.items():
        name = prefix + key
        if not name.isprintable() or len(name) > names.NAME_CHARS_MAX:
            continue
        if isinstance(value, float) or (isinstance(value, str) and _NUMBER.fullmatch(value)):
            yield name, float(value)
        elif isinstance(value, dict) and depth and not _SETTINGS.search(key):
            yield from _numbers(value, f"{name}/", depth - 1)


def add_record(rows: Rows, into: SeriesSet, record: Mapping[str, object], split: str = "") -> bool:
    """Add the points of one object. Return False if it looks like data, settings or a log."""
    row = numbers_of(record)
    if not _is_report(record, row, into):
        return False
    named = " ".join(str(record[key]) for key in SPLIT_KEYS if key in record)
    rows.add(into, row, split=names.split_of(named) or split, label=label_of_record(record))
    return True


def _is_report(record: Mapping[str, object], row: dict[str, float], into: SeriesSet) -> bool:
    has_score = any(map(into.is_surely_score, row))
    if any(isinstance(record.get(key), float) for key in ("epochs", "num_epochs", "max_epochs")):
        return has_score
    metrics = sum(map(into.is_metric, row))
    if names.finest_counter(row) is None:
        return (has_score or metrics * 2 >= len(record)) and "id" not in record
    return bool(metrics) or len(row) >= len(record)


def holds_settings(file_name: str) -> bool:
    """Return whether the name of a JSON file says that it has no results."""
    return bool(_SETTINGS.search(file_name)) and not _RESULTS.search(file_name)


def add_document(into: SeriesSet, file_name: str, document: object) -> None:
    """Add the single values of a whole JSON file, and the curves of a history in it."""
    rows = Rows()
    if isinstance(document, list):
        for record in document:
            if isinstance(record, dict):
                add_record(rows, into, record)
    if not isinstance(document, dict):
        return
    numbers = numbers_of(document)
    if len(numbers) < FIELDS_MAX:  # A larger one is a vocabulary, or has a value per sample.
        for name, value in numbers.items():
            is_result = _RESULTS.search(file_name) or into.is_metric(name)
            if is_result and names.counter_rank(name) is None:
                into.add(name, "", 0, value)
    for name, history in document.items():
        is_name = name.isprintable() and len(name) <= names.NAME_CHARS_MAX
        if isinstance(history, list) and is_name and into.is_metric(name):
            for number, entry in enumerate(history, 1):
                if isinstance(entry, float):
                    into.add(name, "entry", number, entry)
