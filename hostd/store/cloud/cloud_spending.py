"""Books the price of instances by day, and says how much more the budgets allow."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from datetime import date, timedelta
from functools import lru_cache
from typing import Final, Literal, NamedTuple

from hostd.model.cloud import Pool

HOUR_US: Final = 3_600 * 1_000_000
DAY_US: Final = 24 * HOUR_US
_EPOCH: Final = date(1970, 1, 1)


class Period(NamedTuple):
    """A day or a month in UTC, in days since 1970, and the budget for it."""

    name: Literal["day", "month"]
    first: int
    end: int
    budget: float | None


def date_of(day: int) -> date:
    """Of a day since 1970."""
    return _EPOCH + timedelta(day)


@lru_cache(maxsize=64)
def _month(day: int) -> tuple[int, int]:
    first = day - date_of(day).day + 1
    return first, first + 32 - date_of(first + 31).day


def periods(pool: Pool, user: str, at_us: int) -> tuple[Period, Period]:
    """The day and the month of a time, with the budgets of a user; without one, of the pool."""
    day = at_us // DAY_US
    first, end = _month(day)
    return (
        Period("day", day, day + 1, pool.user_budget_day if user else pool.budget_day),
        Period("month", first, end, pool.user_budget_month if user else pool.budget_month),
    )


def _days(from_us: int, until_us: int) -> Iterator[tuple[int, int]]:
    """A span of time, cut at each midnight."""
    while from_us < until_us:
        end_us = min(until_us, (from_us // DAY_US + 1) * DAY_US)
        yield from_us, end_us
        from_us = end_us


def book(
    db: sqlite3.Connection, pool: str, user: str, price: float, span_us: tuple[int, int]
) -> None:
    """Add a price an hour over a span of time; a span that runs backwards gives it back."""
    sign = 1 if span_us[0] <= span_us[1] else -1
    for begin_us, end_us in _days(min(span_us), max(span_us)):
        book_once(db, pool, user, sign * price * (end_us - begin_us) / HOUR_US, begin_us)


def book_once(db: sqlite3.Connection, pool: str, user: str, dollars: float, at_us: int) -> None:
    """Add an amount to the day of a moment."""
    db.execute(
        "INSERT INTO cloud_spending VALUES (?, ?, ?, ?)"
        " ON CONFLICT DO UPDATE SET dollars = dollars + excluded.dollars",
        (pool, user, at_us // DAY_US, dollars),
    )


def affordable_until_us(
    db: sqlite3.Connection, pool: Pool, user: str, price: float, span_us: tuple[int, int]
) -> int:
    """How far into a span of time the budgets of a user or pool bear one more price an hour."""
    added: dict[Period, float] = {}
    for begin_us, end_us in _days(*span_us):
        dollars = wanted = price * (end_us - begin_us) / HOUR_US
        for period in periods(pool, user, begin_us):
            if period.budget is not None:
                (booked,) = db.execute(
                    "SELECT total(dollars) FROM cloud_spending"
                    " WHERE pool = ? AND user = ? AND day >= ? AND day < ?",
                    (pool.name, user, period.first, period.end),
                ).fetchone()
                dollars = min(dollars, period.budget - booked - added.get(period, 0))
                added[period] = added.get(period, 0) + wanted
        if dollars < wanted:
            return begin_us + int(max(dollars, 0) / price * HOUR_US)
    return span_us[1]
