"""Sizes as people read them, and text that cannot move the cursor."""

from __future__ import annotations

_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


def size(count: float | None) -> str:
    """Bytes with three digits and a binary unit."""
    if count is None:
        return "-"
    unit = 0
    while count >= 1000 and unit < len(_UNITS) - 1:
        count /= 1024
        unit += 1
    return f"{count:.0f} {_UNITS[unit]}" if unit == 0 else f"{count:.3g} {_UNITS[unit]}"


def plain(text: object) -> str:
    """Text on one line, with control characters made visible: names come from users."""
    return "".join(c if c.isprintable() else repr(c)[1:-1] for c in str(text))


def is_utf8(text: str) -> bool:
    """Whether an argument or a file's name was valid UTF-8."""
    return text.isascii() or not any("\ud800" <= char <= "\udfff" for char in text)
