"""The one parser of durations and the one parser of sizes, for every flag and setting.

All flags take the same spellings. They differ only in the unit of a number that has none, which
each caller passes in. docs/cli.md lists the spellings.

Standard library only and Python 3.9: the SDK and the Slurm commands import this module.
"""

from __future__ import annotations

import re

SECOND, MINUTE, HOUR, DAY = 1, 60, 3_600, 86_400
BYTE, MIB, GIB = 1, 2**20, 2**30
DURATION_EXAMPLES = "90s, 1h30m, 3d, 02:00:00 or 1-12:00:00"
SIZE_EXAMPLES = "512M or 16G"

_SECONDS = {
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
