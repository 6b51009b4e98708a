"""The one parser each of durations, sizes and points in time, for every flag and setting.

Durations are also printed here and nowhere else, in a form that every flag takes.

All flags take the same spellings. They differ only in the unit of a number that has none, which
each caller passes in. docs/reference/command-line.md lists the spellings.

Standard library only and Python 3.9: the SDK and the Slurm commands import this module.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable

SECOND, MINUTE, HOUR, DAY = 1, 60, 3_600, 86_400
BYTE, MIB, GIB = 1, 2**20, 2**30
DURATION_EXAMPLES = "90s, 1h30m, 3d, 02:00:00 or 1-12:00:00"
MOMENT_EXAMPLES = "now+2h, 18:00, midnight, tomorrow or 2027-01-31T08:00"
SIZE_EXAMPLES = "512M or 16G"

_SECONDS = {
    **dict.fromkeys(("y", "yr", "yrs", "year", "years"), 365 * DAY),
    **dict.fromkeys(("mo", "month", "months"), 30 * DAY),
    **dict.fromkeys(("w", "week", "weeks"), 7 * DAY),
    **dict.fromkeys(("d", "day", "days"), DAY),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), HOUR),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), MINUTE),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), SECOND),
    "ms": 0.001,
}
_DIGITS = r"\d+(?:_\d+)*"
_NUMBER = rf"\+?(?:{_DIGITS}(?:\.(?:{_DIGITS})?)?|\.{_DIGITS})(?:e[+-]?\d+)?"
"""A number as Python's ``float`` reads it, unless it is negative, infinite or not a number."""
_PART = rf"({_NUMBER})\s*({'|'.join(_SECONDS)})(?![a-z])\s*"
_CLOCK = r"(?:(\d+)-)?(\d+(?::\d+){0,2})"
_HOURS = {"midnight": 0, "elevenses": 11, "noon": 12, "fika": 15, "teatime": 16}
"""Slurm's names for times of the day."""
_LENGTH_MAX = 100
_AMOUNT_MAX = 1e30
"""A larger amount is refused, so that callers can multiply and round without overflow."""


def parse_duration(text: str, unit: int = SECOND, *, bare: int | None = None) -> float | None:
    """Return the length of a duration in ``unit``, or None if the text is not a duration.

    A duration is a number, numbers with units (``1h30m``, ``2 days``), or one of Slurm's forms:
    ``MM:SS``, ``HH:MM:SS``, ``D-HH``, ``D-HH:MM`` and ``D-HH:MM:SS``.

    Args:
        unit: the unit of the result, such as ``HOUR``.
        bare: the unit of a number that has none, if that differs from ``unit``.
    """
    text = text.strip().lower()
    if len(text) > _LENGTH_MAX:
        return None
    if re.fullmatch(_NUMBER, text):
        return _bounded(float(text) * ((bare or unit) / unit))
    if re.fullmatch(f"(?:{_PART})+", text):
        seconds = sum(float(count) * _SECONDS[name] for count, name in re.findall(_PART, text))
    elif found := re.fullmatch(_CLOCK, text):
        counts = [int(each) for each in found[2].split(":")]
        lengths = (HOUR, MINUTE, SECOND) if found[1] or len(counts) == 3 else (MINUTE, SECOND)
        seconds = int(found[1] or 0) * DAY + sum(n * lengths[at] for at, n in enumerate(counts))
    else:
        return None
    return _bounded(seconds / unit)


def parse_size(text: str, unit: int = BYTE) -> float | None:
    """Return a size in ``unit``, or None if the text is not a size.

    A number alone is in ``unit``. All suffixes are binary and may be in either case, so ``16G``,
    ``16gb``, ``16Gi`` and ``16 GiB`` are the same. ``B`` alone means bytes.
    """
    text = text.strip().lower()
    if len(text) > _LENGTH_MAX:
        return None
    found = re.fullmatch(rf"({_NUMBER})\s*(?:([kmgtp])i?b?|(i?b))?", text)
    if found is None:
        return None
    if not (found[2] or found[3]):
        return _bounded(float(found[1]))
    return _bounded(float(found[1]) * 1_024 ** "bkmgtp".index(found[2] or "b") / unit)


def parse_moment(text: str, now_s: float) -> float | None:
    """Return a point in time in seconds since the Unix epoch, or None if the text is not one.

    The forms are those of ``sbatch --begin``, in the local time zone: ``now+90m`` (also ``+90m``
    and ``90m``), ``18:00``, ``6pm``, ``noon``, ``tomorrow``, ``2027-01-31T08:00`` and ``01/31/27``.
    A time of day that has passed means the next day. After ``now+``, a number alone is seconds.
    """
    text = text.strip().lower()
    if len(text) > _LENGTH_MAX:
        return None
    found = re.fullmatch(rf"now|(?:now\s*)?\+(.+)|now\s*-(.+)|((?:{_PART})+)", text)
    if found is None:
        return _local_moment(text, now_s)
    seconds = parse_duration(found[1] or found[2] or found[3] or "0")
    if seconds is None or seconds > 36_500 * DAY:
        return None
    return max(now_s - seconds, 0.0) if found[2] else now_s + seconds


def parse_past_moment(text: str, now_s: float) -> float | None:
    """Return a time at which a search begins or ends, in seconds since the Unix epoch, or None.

    The forms are those of ``docker logs`` and ``journalctl``: a duration before now (``2h``,
    ``-2h``, ``2 hours ago``), ``today``, ``yesterday``, a time of today (``08:00``), an ISO date
    with or without a time and an offset, and a Unix time. Without an offset, times are local.
    """
    import datetime  # noqa: PLC0415 - few commands need it, and all of them import this module

    text = " ".join(text.lower().split())
    if len(text) > _LENGTH_MAX:
        return None
    if found := re.fullmatch(r"@(\d{1,10}(?:\.\d+)?)|(\d{9,10}(?:\.\d+)?)", text, re.ASCII):
        return float(found[1] or found[2])
    if text.startswith(("now", "+")):
        return parse_moment(text, now_s)
    # A duration needs its unit here, since 18:00 and 2027 look like times.
    if found := re.fullmatch(rf"-?((?:{_PART})+)(?:ago)?", text):
        ago_s = parse_duration(found[1])
        return None if ago_s is None else max(now_s - ago_s, 0.0)
    today = datetime.date(*time.localtime(now_s)[:3])
    text = text.replace("yesterday", str(today - datetime.timedelta(1)))
    if not re.match(r"today|tomorrow|\d{4}-", text):
        text = f"today {text}" if text else ""
    found = re.fullmatch(
        r"(.+?:\d\d)([.,]\d+)? ?(z|utc|([+-])([01]\d|2[0-3]):?([0-5]\d)?)?", text, re.ASCII
    )
    if found is None or not (found[2] or found[3]):
        return _local_moment(text, now_s)
    offset_s = None
    if found[3]:
        offset_s = int(found[5] or 0) * HOUR + int(found[6] or 0) * MINUTE
        offset_s = -offset_s if found[4] == "-" else offset_s
    at_s = _local_moment(found[1], now_s, offset_s)
    return None if at_s is None else at_s + float("0." + (found[2] or ".0")[1:])


def _local_moment(text: str, now_s: float, offset_s: int | None = None) -> float | None:
    import datetime  # noqa: PLC0415 - few commands need it, and all of them import this module

    found = re.fullmatch(
        r"(?:(today|tomorrow|\d{4}-\d\d?-\d\d?|\d\d([/.]?)\d\d\2\d\d|\d\d[/.]\d\d)(?:[t -]|$))?"
        rf"(?:({'|'.join(_HOURS)})|(\d\d?)(?=[: ap])(?::(\d\d)(?::(\d\d))?)? ?([ap]m)?)?",
        text,
        re.ASCII,
    )
    if found is None or not text:
        return None
    date, _, name, hours, minutes, seconds, half = found.groups()
    hour = _HOURS[name] if name else int(hours or 0)
    if half and not 1 <= hour <= 12:
        return None
    hour = hour % 12 + 12 * (half == "pm") if half else hour
    day, digits = datetime.date(*time.localtime(now_s)[:3]), re.sub(r"\D", "", date or "")
    try:
        if date == "tomorrow":
            day += datetime.timedelta(1)
        elif date and "-" in date:
            day = datetime.date(*map(int, date.split("-")))
        elif digits:
            month_day = int(digits[:2]), int(digits[2:4])
            year = (
                2000 + int(digits[4:])
                if digits[4:]
                else day.year + (month_day < (day.month, day.day))
            )
            day = datetime.date(year, *month_day)
        clock = datetime.time(hour, int(minutes or 0), int(seconds or 0))
        zone = None if offset_s is None else datetime.timezone(datetime.timedelta(0, offset_s))
        moment = datetime.datetime.combine(day, clock, zone)
        if not date and moment.timestamp() <= now_s:
            moment += datetime.timedelta(1)
        return max(moment.timestamp(), 0.0) if moment.year < 9_000 else None
    except (ValueError, OverflowError):
        return None


def spell_moment(at_s: float) -> str:
    """Spell a point in time in the local time zone, which it names: ``2027-01-31 08:00 CET``."""
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(at_s)).replace(":00 ", " ")


def _bounded(amount: float) -> float | None:
    return amount if amount <= _AMOUNT_MAX else None


def round_up(amount: float) -> int:
    """Round up to a whole unit, so that a small amount never becomes 0, which often means no limit.

    The error of binary fractions is ignored: 1.1 hours are 3,960 seconds, not 3,961.
    """
    nearest = round(amount)
    return nearest + (amount - nearest > amount * 1e-15)


def spell_duration(seconds: float) -> str:
    """Spell a duration as flags take it, in its two largest units: ``1h30m``."""
    whole = max(0, round(seconds))
    for (large, length), (small, part) in (
        (("d", DAY), ("h", HOUR)),
        (("h", HOUR), ("m", MINUTE)),
        (("m", MINUTE), ("s", SECOND)),
    ):
        if whole >= length:
            rest = whole % length // part
            return f"{whole // length}{large}" + (f"{rest}{small}" if rest else "")
    return f"{whole}s"


def spell_microseconds(length_us: float) -> str:
    """Spell a measured duration likewise, but with three digits below a minute: ``61.3ms``."""
    if length_us < 0.5 or length_us >= 59_950_000:
        return spell_duration(length_us / 1e6)
    if length_us < 999_500:
        return f"{round(length_us) / 1e3:.3g}ms"
    return f"{length_us / 1e6:.3g}s"


def spell_start(earliest_s: float, latest_s: float | None) -> str:
    """Spell in how long waiting work may start: ``within 3d``. It is empty if nothing is known."""
    first, last = (
        spell_duration(each if each < MINUTE else each // MINUTE * MINUTE)
        for each in (earliest_s, latest_s or 0)
    )
    if latest_s is None:
        return "" if first == "0s" else f"in {first} or later"
    if first == last:
        return "now" if last == "0s" else f"in about {last}"
    return f"within {last}" if first == "0s" else f"in {first} to {last}"


def spell_progress(
    text: str, fraction: float | None, ends_in_s: float | None, at_least_s: float | None
) -> str:
    """Spell how far a run is: ``step 57 of 100, 57 % done, ends in about 3m``."""
    parts = [text] if text else []
    if fraction is not None:
        parts.append(f"{int(round(fraction * 100, 6))} % done")
    if ends_in_s is not None:
        parts.append(f"ends in about {spell_duration(ends_in_s)}")
    elif at_least_s is not None:
        parts.append(f"needs at least {spell_duration(at_least_s)} more")
    return ", ".join(parts)


def spell_limit(seconds: float) -> str:
    """Spell a time limit as flags take it, without rounding: ``1h30m5s``, ``0.5s``."""
    text = ""
    for unit, length in (("d", DAY), ("h", HOUR), ("m", MINUTE)):
        count, seconds = divmod(seconds, length)
        text += f"{count:.0f}{unit}" if count else ""
    return text + (f"{seconds:.6g}s" if seconds or not text else "")


def memory_text(mib: int) -> str:
    """Spell an amount of memory as flags take it and as Slurm prints it: ``100M``, ``16G``."""
    return f"{mib // 1_024}G" if mib and not mib % 1_024 else f"{mib}M"


def spell_memory(mib: int) -> str:
    """Spell an amount of memory for a sentence: ``512 MiB``, ``16 GiB``, ``21.2 GiB``.

    It is rounded down, so that the amount which is named as available can be asked for.
    """
    if mib < 1_024:
        return f"{mib} MiB"
    return f"{mib * 10 // 1_024 / 10:.10g} GiB"


_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


def size_text(count: float | None) -> str:
    """Bytes with three digits and a binary unit."""
    if count is None:
        return "-"
    unit = 0
    while count >= 1000 and unit < len(_UNITS) - 1:
        count /= 1024
        unit += 1
    return f"{count:.0f} {_UNITS[unit]}" if unit == 0 else f"{count:.3g} {_UNITS[unit]}"


METRIC_DIGITS = 12
"""Numbers that agree in so many digits differ only by the rounding of their sums."""


def spell_metric(value: float, among: Iterable[float] = ()) -> str:
    """Return a metric exactly if that is short, and else in enough digits to differ from others."""
    others = {float(f"{each:.{METRIC_DIGITS}g}") for each in (value, *among)}
    is_short = float(f"{value:.7g}") == float(f"{value:.{METRIC_DIGITS}g}")
    digits = 7 if is_short or abs(value) >= 1_000 else 4
    while digits < METRIC_DIGITS and len({f"{each:.{digits}g}" for each in others}) < len(others):
        digits += 1
    return f"{value:.{digits}g}"
