"""When functions of deployed apps run by themselves: ``Cron`` and ``Period``."""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked_class
from hostd.sdk.context import is_local

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Literal

    Overlap = Literal["skip", "allow", "replace"]

CRON_FIELDS = 5


class Schedule:
    """What ``schedule=`` takes."""


@checked_class
class Cron(Schedule):
    """By a cron expression: ``Cron("0 9 * * 1-5", timezone="Europe/Berlin")``.

    ``overlap`` says what happens when the call before still runs: ``skip`` leaves the new one out,
    ``allow`` runs both, ``replace`` cancels the old one.
    """

    def __init__(
        self, cron_string: str, timezone: str = "UTC", *, overlap: Overlap = "skip"
    ) -> None:
        if not isinstance(cron_string, str) or len(cron_string.split()) != CRON_FIELDS:
            raise InvalidError(
                f"cron expression {cron_string!r:.80} does not have {CRON_FIELDS} fields",
                hint="minute hour day-of-month month day-of-week, such as 0 9 * * 1-5",
            )
        # The host parses the fields, when the app is deployed or run.
        _check_timezone(timezone)
        self.fields = {
            "cron": cron_string,
            "timezone": timezone,
            "overlap": _checked(overlap),
        }

    def __repr__(self) -> str:
        return f"Cron({self.fields['cron']!r}, timezone={self.fields['timezone']!r})"


@checked_class
class Period(Schedule):
    """Every so often, from its first deployment on: ``Period(hours=4)``; see ``Cron``."""

    def __init__(
        self,
        *,
        years: int = 0,
        months: int = 0,
        weeks: int = 0,
        days: int = 0,
        hours: int = 0,
        minutes: int = 0,
        seconds: float = 0,
        overlap: Overlap = "skip",
    ) -> None:
        given = (years, months, weeks, days, hours, minutes, seconds)
        if any(
            isinstance(value, bool) or not isinstance(value, (int, float)) or not 0 <= value < 1e9
            for value in given
        ):
            raise InvalidError("a period is made of numbers that are not negative")
        total = ((weeks * 7 + days) * 24 + hours) * 3_600 + minutes * 60 + seconds
        if total < 1 and not years and not months:
            raise InvalidError(f"a period of {total:g} s is too short, the least is 1 s")
        self.fields = {
            "months": years * 12 + months,
            "seconds": float(total),
            "overlap": _checked(overlap),
        }

    def __repr__(self) -> str:
        return f"Period(months={self.fields['months']}, seconds={self.fields['seconds']})"


def _checked(overlap: str) -> str:
    if overlap not in ("skip", "allow", "replace"):
        raise InvalidError(f"overlap is {overlap!r:.80}, expected skip, allow or replace")
    return overlap


def schedule_fields(schedule: object) -> dict[str, object]:
    """``schedule=`` in the words of the API.

    Raises:
        InvalidError: it is neither of the two.
    """
    if schedule is None:
        return {}
    if not isinstance(schedule, (Cron, Period)):
        raise InvalidError(
            f"schedule is {schedule!r:.80}, expected hostd.Cron(...) or hostd.Period(...)"
        )
    return {"schedule": schedule.fields}


def _check_timezone(name: str) -> None:
    if not is_local() or name == "UTC":
        return
    from zoneinfo import ZoneInfo, available_timezones

    try:
        ZoneInfo(name)
    except Exception:  # noqa: BLE001 - it has many ways to say no
        # A machine without any time zones (some containers, Windows) cannot judge.
        if available_timezones():
            raise InvalidError(
                f"timezone is {name!r:.80}, which is not known", hint='such as "Europe/Berlin"'
            ) from None
