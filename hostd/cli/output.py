"""Data on standard output: tables for people, JSON for programs, ids for pipes."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar, overload

from hostd.cli.settings import Settings
from hostd.cli.units import plain

if TYPE_CHECKING:
    from hostd.sdk.api.replies import Page

T = TypeVar("T")
ColumnsOf = Sequence[tuple[str, Callable[[T], str]]]
"""Title and text of each column; titles that begin with ``>`` are set flush right."""
Item = Mapping[str, Any]
Columns = ColumnsOf[Item]
"""The columns of a reply whose keys are not checked. New commands use ``ColumnsOf``."""


@overload
def print_list(settings: Settings, reply: Item, columns: Columns) -> None: ...
@overload
def print_list(settings: Settings, reply: Page[T], columns: ColumnsOf[T]) -> None: ...
def print_list(settings: Settings, reply: Item, columns: ColumnsOf[Any]) -> None:
    """Print the items of a list reply as ``-o`` says."""
    items: Sequence[Item] = reply["items"]
    if settings.output == "table":
        print_table(columns, items)
    elif settings.output == "json":
        print(json.dumps(reply, indent=2))
    else:
        for item in items:
            print(_id_of(item) if settings.output == "id" else json.dumps(item))


def _id_of(item: Item) -> object:
    """By what other commands know it; files have a path, processes a number."""
    return next(item[name] for name in ("id", "path", "pid") if name in item)


def print_table(columns: ColumnsOf[T], items: Sequence[T]) -> None:
    """Print aligned columns; a list without items prints its titles only."""
    for line in table_lines(columns, items):
        print(line)


def table_lines(columns: ColumnsOf[T], items: Sequence[T], gap: str = "  ") -> list[str]:
    """The titles and a line for each item, in aligned columns."""
    lines = []
    rows = [[title.lstrip(">") for title, _ in columns]]
    rows += [[plain(text_of(item)) for _, text_of in columns] for item in items]
    widths = [max(len(row[i]) for row in rows) for i in range(len(columns))]
    for row in rows:
        cells = [
            row[i].rjust(widths[i]) if title.startswith(">") else row[i].ljust(widths[i])
            for i, (title, _) in enumerate(columns)
        ]
        lines.append(gap.join(cells).rstrip())
    return lines


def print_notes(settings: Settings, notes: Sequence[str]) -> None:
    """Print the daemon's remarks about a request on standard error, unless ``-q`` is given."""
    for note in () if settings.quiet else notes:
        print(f"note: {plain(note)}", file=sys.stderr)


def print_record(settings: Settings, record: Item, lines: Sequence[tuple[str, object]]) -> None:
    """Print one object: as JSON, as its id, or as names and values."""
    if settings.output == "table":
        width = max(len(name) for name, _ in lines)
        for name, value in lines:
            print(f"{name:{width}}  {plain(value)}".rstrip())
    elif settings.output == "id":
        print(record["id"])
    else:
        print(json.dumps(record, indent=2 if settings.output == "json" else None))


def print_warning(text: str) -> None:
    """Print a warning that ``--quiet`` must not hide."""
    print(f"warning: {plain(text)}", file=sys.stderr)


def print_csv(content: bytes) -> None:
    """Print a table exactly for a file or a pipe, and without control sequences at a terminal."""
    if sys.stdout.isatty():
        print(*map(plain, content.decode().splitlines()), sep="\n")
    else:
        sys.stdout.buffer.write(content)
