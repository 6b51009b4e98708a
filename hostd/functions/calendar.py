"""When a schedule is due. Pure: times come in and go out as microseconds since the Unix epoch.

Cron expressions are evaluated by cronsim with Debian's rules for daylight saving: a job at a fixed
time runs once on the day when that time comes twice, and when it is left out, right after the gap.
"""

from __future__ import annotations

import calendar
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import count, islice, takewhile
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from hostd.errors import InvalidError
from hostd.model import Schedule

SECONDS_MIN = 1.0
"""Of a period: shorter ones are loops, which functions can have themselves."""
MONTH_S = 31 * 86_400
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def check(schedule: Schedule) -> None:
    """Refuse what can never be due.

    Raises:
        InvalidError: the expression or the time zone is not one, or the period is too short.
    """
    try:
        zone = ZoneInfo(schedule.timezone)
    except (KeyError, OSError, ValueError) as error:
        raise InvalidError(
            f"time zone {schedule.timezone!r} is not known", hint='for example "Europe/Berlin"'
        ) from error
    if schedule.cron is not None:
        try:
            if len(schedule.cron.split()) != 5:
                raise CronSimError("Wrong number of fields")
            next(CronSim(schedule.cron, datetime(2000, 1, 1, tzinfo=zone)))
        except (CronSimError, StopIteration) as error:
            why = str(error).lower() or "no day fits it"
            raise InvalidError(
                f"cron expression {schedule.cron!r} cannot be used: {why}",
                hint="minute hour day-of-month month day-of-week, such as 0 9 * * 1-5",
            ) from error
    elif not schedule.months and schedule.seconds < SECONDS_MIN:
        raise InvalidError(
            f"a period of {schedule.seconds:g} s is too short, the least is {SECONDS_MIN:g} s"
        )


def next_due_us(schedule: Schedule, *, anchor_us: int, after_us: int) -> int:
    """The first time after ``after_us`` at which the schedule is due.

    Args:
        schedule: one that ``check`` let pass.
        anchor_us: where periods are counted from.
        after_us: it may be before the anchor, from which periods are then counted backwards.
    """
    return next(_due_after(schedule, anchor_us, after_us))


def due_times(
    schedule: Schedule, *, anchor_us: int, after_us: int, last_us: int, limit: int
) -> list[int]:
    """Return the first ``limit`` due times that are after one time and not after another."""
    times = takewhile(lambda each: each <= last_us, _due_after(schedule, anchor_us, after_us))
    return list(islice(times, limit))


def latest_due_times(
    schedule: Schedule, *, anchor_us: int, after_us: int, last_us: int, limit: int
) -> list[int]:
    """Return the last ``limit`` of those due times, without going through a long range."""
    between = partial(due_times, schedule, anchor_us=anchor_us, last_us=last_us)
    if len(times := between(after_us=after_us, limit=limit + 1)) <= limit:
        return times
    window_us = limit * 1_000_000
    while len(between(after_us=last_us - window_us, limit=limit)) < limit:
        window_us *= 2
    return between(after_us=max(last_us - window_us, after_us), limit=sys.maxsize)[-limit:]


def local_time(schedule: Schedule, at_us: int) -> datetime:
    """Return a time in the schedule's time zone."""
    return (_EPOCH + timedelta(microseconds=at_us)).astimezone(ZoneInfo(schedule.timezone))


def parse_range_end(schedule: Schedule, text: str, *, is_last: bool = False) -> int:
    """Read a date or a time, which is in the schedule's time zone unless it has an offset.

    A date means the first moment of that day, or with ``is_last`` the last one. A time in whole
    seconds likewise includes the rest of its second.

    Raises:
        InvalidError: it is not in the format of ISO 8601, or is not in this era.
    """
    try:
        moment = datetime.fromisoformat(text.strip())
    except ValueError:
        moment = None
    if moment is None or not 1971 <= moment.year < 9000:
        raise InvalidError(
            f"{text[:64]!r} is no date or time after 1970",
            hint="write 2027-01-31, or 2027-01-31T02:00",
        )
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=ZoneInfo(schedule.timezone))
    if not is_last or moment.microsecond:
        return _microseconds(moment)
    if len(text.strip()) <= len("2027-01-31"):
        return _microseconds(moment + timedelta(days=1)) - 1
    return _microseconds(moment) + 999_999


def _microseconds(moment: datetime) -> int:
    return (moment - _EPOCH) // timedelta(microseconds=1)


def _due_after(schedule: Schedule, anchor_us: int, after_us: int) -> Iterator[int]:
    if schedule.cron is not None:
        after = datetime.fromtimestamp(after_us // 1_000_000, ZoneInfo(schedule.timezone))
        for moment in CronSim(schedule.cron, after):
            # In the second pass of a repeated hour, cronsim still offers the times of the first.
            if (due_us := round(moment.timestamp()) * 1_000_000) > after_us:
                yield (after_us := due_us)
        return
    length_us = (schedule.seconds + schedule.months * MONTH_S) * 1e6
    # Months are counted at their longest, so a few steps lead from this estimate to the answer.
    first = int((after_us - anchor_us) / length_us)
    while _moved(anchor_us, schedule, first) > after_us:
        first -= 1
    for number in count(first + 1):
        if (due_us := _moved(anchor_us, schedule, number)) > after_us:
            yield due_us


def _moved(anchor_us: int, schedule: Schedule, periods: int) -> int:
    """The anchor, so many periods later."""
    seconds_us = round(periods * schedule.seconds * 1e6)
    if not schedule.months:
        return anchor_us + seconds_us
    anchor = _EPOCH + timedelta(microseconds=anchor_us)
    years, month = divmod(anchor.month - 1 + periods * schedule.months, 12)
    year = anchor.year + years
    day = min(anchor.day, calendar.monthrange(year, month + 1)[1])
    moved = anchor.replace(year=year, month=month + 1, day=day)
    return _microseconds(moved) + seconds_us
