"""When a schedule is due. Pure: times come in and go out as microseconds since the Unix epoch.

Cron expressions are evaluated by cronsim with Debian's rules for daylight saving: a job at a fixed
time runs once on the day when that time comes twice, and when it is left out, right after the gap.
"""

from __future__ import annotations

import calendar
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from hostd.errors import InvalidError
from hostd.model import Schedule

SECONDS_MIN = 1.0
"""Of a period: shorter ones are loops, which functions can have themselves."""
MONTH_S = 31 * 86_400


def check(schedule: Schedule) -> None:
    """Refuse what can never be due.

    Raises:
        InvalidError: the expression or the time zone is not one, or the period is too short.
    """
    if schedule.cron is not None:
        try:
            zone = ZoneInfo(schedule.timezone)
        except (KeyError, OSError, ValueError) as error:
            raise InvalidError(
                f"time zone {schedule.timezone!r} is not known", hint='for example "Europe/Berlin"'
            ) from error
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
        after_us: not before the anchor.
    """
    if schedule.cron is not None:
        after = datetime.fromtimestamp(after_us // 1_000_000, ZoneInfo(schedule.timezone))
        times_us = (round(each.timestamp()) * 1_000_000 for each in CronSim(schedule.cron, after))
        # In the second pass of a repeated hour, cronsim still offers the times of the first.
        return next(each for each in times_us if each > after_us)
    length_us = (schedule.seconds + schedule.months * MONTH_S) * 1e6
    # The longest months make it an underestimate, from which a few steps lead to the answer.
    count = max(int((after_us - anchor_us) / length_us), 1)
    while (due_us := _moved(anchor_us, schedule, count)) <= after_us:
        count += 1
    return due_us


def _moved(anchor_us: int, schedule: Schedule, count: int) -> int:
    """The anchor, so many periods later."""
    seconds_us = round(count * schedule.seconds * 1e6)
    if not schedule.months:
        return anchor_us + seconds_us
    anchor = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=anchor_us)
    years, month = divmod(anchor.month - 1 + count * schedule.months, 12)
    year = anchor.year + years
    day = min(anchor.day, calendar.monthrange(year, month + 1)[1])
    moved = anchor.replace(year=year, month=month + 1, day=day)
    return (moved - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta(microseconds=1) + seconds_us
