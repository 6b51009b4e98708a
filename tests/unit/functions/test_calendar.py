"""When schedules are due, above all around daylight-saving changes."""

import pickle
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from hostd.errors import InvalidError
from hostd.functions.calendar import (
    check,
    due_times,
    latest_due_times,
    next_due_us,
    parse_range_end,
)
from hostd.functions.schedules import arguments_for
from hostd.model import Schedule

BERLIN = ZoneInfo("Europe/Berlin")


def us(text, zone=BERLIN, **fields):
    return (
        round(datetime.fromisoformat(text).replace(tzinfo=zone, **fields).timestamp()) * 1_000_000
    )


def due(schedule, anchor, count, zone=BERLIN):
    """The first times after the anchor, in local words."""
    found, at_us = [], us(anchor, zone)
    for _ in range(count):
        at_us = next_due_us(schedule, anchor_us=us(anchor, zone), after_us=at_us)
        found.append(datetime.fromtimestamp(at_us / 1e6, zone).strftime("%m-%d %H:%M"))
    return found


def cron(text, zone="Europe/Berlin"):
    return Schedule(cron=text, timezone=zone)


def test_job_at_a_time_that_comes_twice_runs_once():
    assert due(cron("30 2 * * *"), "2026-10-24 12:00", 2) == ["10-25 02:30", "10-26 02:30"]


def test_job_at_a_time_that_is_left_out_runs_after_the_gap():
    assert due(cron("30 2 * * *"), "2026-03-28 12:00", 2) == ["03-29 03:00", "03-30 02:30"]


def test_job_that_is_made_in_the_repeated_hour_waits_for_the_next_day():
    made_us = us("2026-10-25 02:10", fold=1)
    due_us = next_due_us(cron("30 2 * * *"), anchor_us=made_us, after_us=made_us)
    assert due_us == us("2026-10-26 02:30")


@pytest.mark.parametrize("text", ["30 2 * * *", "0,45 0-3 * * *", "*/20 2 * * *", "15 * * * *"])
@pytest.mark.parametrize(
    ("zone", "day"),
    [
        *(("Europe/Berlin", day) for day in ("2026-03-29", "2026-10-25")),
        *(("America/New_York", day) for day in ("2026-03-08", "2026-11-01")),
        *(("America/Santiago", day) for day in ("2026-04-05", "2026-09-06")),
    ],
)
def test_every_minute_around_a_change_leads_to_the_next_of_the_same_times(text, zone, day):
    schedule, minute_us = cron(text, zone), 60_000_000
    first_us = due_us = us(day, ZoneInfo(zone)) - 180 * minute_us
    for now_us in range(first_us, first_us + 9 * 60 * minute_us, minute_us):
        if now_us >= due_us:
            due_us = next_due_us(schedule, anchor_us=0, after_us=due_us)
        assert next_due_us(schedule, anchor_us=0, after_us=now_us) == due_us > now_us


def test_hourly_job_runs_every_hour_through_both_changes():
    for day in ("2026-03-29 00:30", "2026-10-25 00:30"):
        at_us = first_us = us(day)
        for _ in range(6):
            at_us = next_due_us(cron("0 * * * *"), anchor_us=0, after_us=at_us)
        assert at_us - first_us == round(5.5 * 3_600e6)


def test_periods_are_counted_from_the_deployment():
    every = Schedule(seconds=90)
    assert due(every, "2026-01-01 00:00", 3) == ["01-01 00:01", "01-01 00:03", "01-01 00:04"]
    anchor_us = us("2026-01-01 00:00")
    late_us = next_due_us(every, anchor_us=anchor_us, after_us=anchor_us + 10**12)
    assert late_us == anchor_us + 11_112 * 90_000_000


def test_months_end_on_their_last_day():
    utc = ZoneInfo("UTC")
    found = due(Schedule(months=1), "2026-01-31 06:00", 4, utc)
    assert found == ["02-28 06:00", "03-31 06:00", "04-30 06:00", "05-31 06:00"]


@pytest.mark.parametrize(
    "schedule",
    [
        cron("* * * *"),
        cron("61 * * * *"),
        cron("0 0 31 2 *"),
        cron("0 0 * * *", "Mars/Olympus"),
        cron("0 0 * * *", "../../etc/passwd"),
        Schedule(),
        Schedule(seconds=0.1),
    ],
)
def test_what_can_never_be_due_is_refused(schedule):
    with pytest.raises(InvalidError):
        check(schedule)


def test_a_function_without_a_parameter_for_the_due_time_gets_no_arguments():
    assert pickle.loads(arguments_for(Schedule(seconds=5), 1)) == ((), {})


def test_a_period_is_counted_backwards_from_its_anchor():
    anchor = us("2027-03-31T12:00")
    times = due_times(
        Schedule(months=1), anchor_us=anchor, after_us=us("2027-01-01"), last_us=anchor, limit=9
    )
    assert times == [us("2027-01-31T11:00"), us("2027-02-28T11:00"), anchor]


@pytest.mark.parametrize("schedule", [Schedule(seconds=60), Schedule(cron="* * * * *")])
def test_the_latest_due_times_of_many_years_are_found(schedule):
    first, last = us("2000-01-01"), us("2027-01-01")
    times = latest_due_times(schedule, anchor_us=first, after_us=first, last_us=last, limit=3)
    assert times == [last - 120_000_000, last - 60_000_000, last]


@pytest.mark.parametrize(("day", "hours"), [("2027-03-28", 23), ("2027-10-31", 25)])
def test_a_date_means_the_whole_day_in_the_schedules_zone(day, hours):
    schedule = Schedule(cron="0 * * * *", timezone="Europe/Berlin")
    first, last = (parse_range_end(schedule, day, is_last=each) for each in (False, True))
    assert (
        len(due_times(schedule, anchor_us=0, after_us=first - 1, last_us=last, limit=99)) == hours
    )
