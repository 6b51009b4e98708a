"""Reports of GPU-hours and core-hours, held against used; as records and as CSV."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Collection, Sequence
from datetime import date, timedelta
from decimal import Decimal

import msgspec

from hostd.clock import Clock
from hostd.errors import InvalidError
from hostd.model.served_models import ModelUsageReport
from hostd.model.usage import UsageReport, UsageRow
from hostd.runtime.meter import Meter
from hostd.shared.csv_cells import as_text_cell
from hostd.shared.units import DAY, parse_duration, round_up
from hostd.store import Store
from hostd.store.lab.accounting import DAY_US, KEYS

EPOCH = date(1970, 1, 1)
SINCE_DEFAULT = "4w"
HOURS = ("gpu_hours_held", "gpu_hours_used", "core_hours_held", "core_hours_used")


async def report(
    store: Store,
    clock: Clock,
    meter: Meter,
    *,
    by: str,
    since: str,
    until: str,
    owner: str | None,
    group: str | None,
) -> UsageReport:
    """Usage summed by the keys in ``by``, which commas separate. Empty texts are the defaults.

    Raises:
        InvalidError: a key or a day is none, or the period ends before it begins.
    """
    keys = keys_of(by or "user", KEYS)
    first, last = days_of(clock, since, until)
    await meter.record()
    days = range((first - EPOCH).days, (last - EPOCH).days + 1)
    sums = await store.accounting.sums(keys, days=days, owner=owner, group=group)
    rows = [_row(dict(zip(keys, each, strict=False)), each[-4:]) for each in sums]
    rows.sort(key=lambda row: (row.week, row.gpu_hours_held, row.core_hours_held), reverse=True)
    total = _row({}, [sum(each[column] for each in sums) for column in range(-4, 0)])
    return UsageReport(since=str(first), until=str(last), by=keys, items=rows, total=total)


def keys_of(by: str, known: Collection[str]) -> list[str]:
    """Return the keys that commas separate, each once. Raises InvalidError for an unknown one."""
    keys = list(dict.fromkeys(key.strip() for key in by.split(",")))
    if unknown := [key for key in keys if key not in known]:
        raise InvalidError(
            f"usage cannot be summed by {unknown[0][:40]!r}",
            hint=f"--by takes {', '.join(known)}, or several: --by week,user",
        )
    return keys


def days_of(clock: Clock, since: str, until: str) -> tuple[date, date]:
    """Return the first and the last day of a report. Raises InvalidError."""
    today = EPOCH + timedelta(clock.wall_us() // DAY_US)
    last = _day("until", until) if until else today
    first = _first_day(since or SINCE_DEFAULT, last)
    if first > last:
        raise InvalidError(f"the period begins on {first}, after its end on {last}")
    return first, last


def _row(keys: dict[str, str], seconds: Sequence[float]) -> UsageRow:
    hours = {name: round(each / 3600, 6) for name, each in zip(HOURS, seconds, strict=True)}
    return msgspec.convert({"id": "/".join(keys.values()), **keys, **hours}, UsageRow)


def _first_day(text: str, last: date) -> date:
    """Return the first day of a report, from a date or from a duration with a unit.

    ``7d`` means the last seven days. ``4w`` means this week and the three before, from Monday on.
    """
    # A number alone, or a date with a mistake in it, must not pass for a duration.
    length = parse_duration(text, DAY) if text[-1:].isalpha() else None
    if not length:
        return _day("since", text)
    days = round_up(length) - 1
    if re.fullmatch(r"\d+\s*w(eeks?)?", text, re.IGNORECASE):
        days -= 6 - last.weekday()
    return last - timedelta(min(days, max((last - EPOCH).days, 0)))


def _day(name: str, text: str) -> date:
    try:
        return date.fromisoformat(text)
    except ValueError:
        raise InvalidError(
            f"{name} is {text[:40]!r}, which is no day",
            hint="write it as 2026-03-02; --since also takes days or weeks: 7d, 4w",
        ) from None


def as_csv(usage: UsageReport | ModelUsageReport, columns: Sequence[str] = HOURS) -> str:
    """RFC 4180. A name that a spreadsheet would take for a formula gets a ``'`` before it."""
    text = io.StringIO()
    # All text is in quotes: some spreadsheets separate cells at semicolons and tabs too.
    writer = csv.writer(text, quoting=csv.QUOTE_NONNUMERIC)
    writer.writerow([*usage.by, *columns])
    for row in usage.items:
        names = (getattr(row, key) for key in usage.by)
        safe = map(as_text_cell, names)
        values = (getattr(row, name) for name in columns)
        writer.writerow([*safe, *(Decimal(f"{e:.6f}") if columns is HOURS else e for e in values)])
    return text.getvalue()
