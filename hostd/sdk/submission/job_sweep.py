"""Reads ``--each``: lists of values and CSV files, whose combinations are the tasks of a sweep."""

from __future__ import annotations

import csv
import io
import itertools
import math
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

from hostd.errors import InvalidError
from hostd.sdk.text_files import read_text
from hostd.sdk.units import is_utf8
from hostd.shared.limits import SWEEP_NAMES_MAX, SWEEP_TASKS_MAX

_FORMS = "--each lr=0.1,0.01, or --each runs.csv with a header and a row for each task"
_VALUE = re.compile(r'\s*(?:"((?:[^"]|"")*)"\s*|([^,]*))(,|\Z)')
_NUMBER = re.compile(r"[-+]?(?:\d+[.,]?\d*|\.\d+)(?:[eE][-+]?\d+)?")
_TOTAL = re.compile(r"(?:grand |sub)?totals?:?|gesamt\w*:?|summe:?|合计|总计|合計", re.IGNORECASE)
_SUMMARY = re.compile(r"(?:sum|mean|average|avg|median|overall):?|Σ", re.IGNORECASE)


class _Table(NamedTuple):
    names: list[str]
    rows: list[list[str]]


def sweep_of(texts: Sequence[str]) -> dict[str, Any]:
    """Return a Sweep record. The values of the last option change from task to task."""
    tables = [_table(text) for text in texts]
    names = [name for table in tables for name in table.names]
    _check_names(len(names))
    for name in names:
        if names.count(name) > 1:
            raise InvalidError(f"--each names {name} twice", hint=f"--each {name}=1,2 gives both")
    count = math.prod(len(table.rows) for table in tables)
    if count > SWEEP_TASKS_MAX:
        raise InvalidError(f"--each gives {count:,} tasks, and at most {SWEEP_TASKS_MAX:,} may be")
    combinations = itertools.product(*(table.rows for table in tables))
    return {"names": names, "rows": [list(itertools.chain(*each)) for each in combinations]}


def _check_names(count: int) -> None:
    if count > SWEEP_NAMES_MAX:
        raise InvalidError(f"--each has {count:,} names, and may have {SWEEP_NAMES_MAX}")


def row_of_units(text: str) -> str:
    """Return a warning if an option names a file whose first row looks like units, not values."""
    rows = _rows(text) if os.path.isfile(text) else []
    if len(rows) < 3:
        return ""
    _, (number, first), *rest = rows
    columns = zip(first, *(cells for _, cells in rest))
    above_numbers = [top for top, *below in columns if all(map(_NUMBER.fullmatch, below))]
    if not any(above_numbers) or any(map(_NUMBER.fullmatch, above_numbers)):
        return ""
    return (
        f"{text}:{number} becomes a task, but has {', '.join(filter(None, above_numbers)):.80}"
        " where the other rows have numbers; delete the line if it holds units or descriptions"
    )


def row_of_totals(text: str) -> str:
    """Return a warning if an option names a file whose last row looks like a spreadsheet's sums."""
    rows = _rows(text) if os.path.isfile(text) else []
    verdict = _totals(rows)
    if verdict is None:
        return ""
    place = f"{text}:{rows[-1][0]}"
    if verdict == "sure":
        return f"{place} is left out, because it holds totals; to run it, move it up in the file"
    return f"{place} becomes a task, but looks like a row of totals; delete the line if it is one"


def _totals(rows: Sequence[tuple[int, list[str]]]) -> Literal["sure", "likely"] | None:
    """Judge the last row. A word is not enough, because "sum" and "total" can be values."""
    if len(rows) < 4:
        return None
    last = rows[-1][1]
    above = [cells for _, cells in rows[1:-1]]
    has_sum = has_mean = has_gap = has_stray_label = False
    for cell, column in zip(itertools.chain(last, itertools.repeat("")), zip(*above)):
        has_gap |= not cell and all(column)
        if not all(map(_NUMBER.fullmatch, column)):
            continue
        has_stray_label |= bool(_TOTAL.fullmatch(cell) or _SUMMARY.fullmatch(cell))
        if _NUMBER.fullmatch(cell) and cell not in column:
            own, *numbers = (float(each.replace(",", ".")) for each in (cell, *column))
            has_sum |= math.isclose(own, sum(numbers), rel_tol=1e-3)
            has_mean |= math.isclose(own, sum(numbers) / len(numbers), rel_tol=1e-2)
    labels = set(last).difference(*above)
    if any(map(_TOTAL.fullmatch, labels)):
        return "sure" if has_sum else "likely"
    if any(map(_SUMMARY.fullmatch, labels)) and (has_sum or has_mean or has_stray_label):
        return "likely"
    return "likely" if has_sum and has_gap else None


def texts_of(given: Any) -> list[str]:
    """Return what would be typed for a mapping from names to values, or for paths of files."""
    if isinstance(given, (str, os.PathLike)):
        return [os.fspath(given)]
    if not isinstance(given, Mapping):
        return [os.fspath(each) for each in given]
    texts = []
    for name, values in given.items():
        if isinstance(values, str) or not isinstance(values, Iterable):
            raise InvalidError(f"each[{name!r}] is {values!r:.80}, expected a list of values")
        quoted = ('"' + str(value).replace('"', '""') + '"' for value in values)
        texts.append(f"{name}={','.join(quoted)}")
    return texts


def _table(text: str) -> _Table:
    if not is_utf8(text):
        raise InvalidError("--each is not UTF-8 text")
    if os.path.exists(text):
        return _file(text)
    name, equals, values = text.partition("=")
    if not (equals and name.strip()):
        raise InvalidError(f"--each {text:.80} is no file, and has no NAME=", hint=_FORMS)
    return _Table([name.strip()], [[value] for value in _values(name, values)])


def _values(name: str, text: str) -> list[str]:
    """Split at the commas that are neither in double quotes nor in brackets."""
    values: list[str] = []
    for found in _VALUE.finditer(text):
        quoted, plain, comma = found.groups()
        if values and _is_open(values[-1]) and not text.lstrip().startswith('"'):
            values[-1] += "," + found[0].removesuffix(",")
        elif quoted is not None:
            values.append(quoted.replace('""', '"'))
        elif plain.strip():
            values.append(plain.strip())
        else:
            hint = 'write no space after a comma; "" is an empty value'
            raise InvalidError(f"--each {name}={text:.80} lacks a value", hint=hint)
        if not comma:
            break
    if _is_open(values[-1]) and not text.rstrip().endswith('"'):
        hint = "put a value with a single bracket in double quotes"
        raise InvalidError(f"--each {name}={text:.80} has a bracket that is not closed", hint=hint)
    return values


def _is_open(value: str) -> bool:
    return sum(map(value.count, "([{")) > sum(map(value.count, ")]}"))


def _file(path: str) -> _Table:
    rows = _rows(path)
    if len(rows) < 2:
        raise InvalidError(f"{path} has no row below a header", hint=_FORMS)
    if _totals(rows) == "sure":
        rows.pop()
    first, header = rows[0]
    for name in header:
        if re.fullmatch(r"[-+\d.,e]*\d", name) and name[0] != "e":
            raise InvalidError(f"{path}:{first}: {name} is a value, not a name", hint=_FORMS)
    named = [at for at, name in enumerate(header) if name]
    _check_names(len(named))
    for number, cells in rows[1:]:
        has_unnamed = any(cell for at, cell in enumerate(cells) if at not in named)
        if has_unnamed or len(cells) <= named[-1] or cells == header:
            raise InvalidError(
                f"{path}:{number} does not fit the names in line {first}: {', '.join(header):.200}",
                hint="the first line names every column, and each other line has a value for each;"
                " a value with a comma needs double quotes",
            )
    return _Table([header[at] for at in named], [[e[at] for at in named] for _, e in rows[1:]])


def _rows(path: str) -> list[tuple[int, list[str]]]:
    """Return the rows that are not empty, each with the number of its line."""
    text = read_text(path)
    preamble = re.match(r"(?:(?:sep=.|#.*|[ \t]*)\n)*", text)
    skipped = preamble[0] if preamble else ""
    text = text[len(skipped) :]
    delimiter = max(",;\t|", key=text.partition("\n")[0].count)
    reader = csv.reader(io.StringIO(text), delimiter=delimiter, skipinitialspace=True, strict=True)
    above = skipped.count("\n")
    stripped = ([cell.strip() for cell in row] for row in reader)
    numbered = ((above + reader.line_num, cells) for cells in stripped if any(cells))
    rows_max = SWEEP_TASKS_MAX + 2  # The header and a row of totals are no tasks.
    try:
        rows = list(itertools.islice(numbered, rows_max + 1))
    except csv.Error as error:
        raise InvalidError(f"{path}:{above + reader.line_num} is not CSV: {error}") from None
    if len(rows) > rows_max:
        raise InvalidError(f"{path} has more than {SWEEP_TASKS_MAX:,} rows, the limit of --each")
    return rows
