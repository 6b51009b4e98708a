"""Sizes as people read them, and text that cannot move the cursor."""

from __future__ import annotations

from hostd.shared.units import size_text

size = size_text


def plain(text: object) -> str:
    """Text on one line, with control characters made visible: names come from users."""
    return "".join(c if c.isprintable() else repr(c)[1:-1] for c in str(text))


def is_utf8(text: str) -> bool:
    """Whether an argument or a file's name was valid UTF-8."""
    return text.isascii() or not any("\ud800" <= char <= "\udfff" for char in text)
