"""Sizes as people read them, and whether a name is text."""

from __future__ import annotations

from hostd.shared.units import size_text

size = size_text


def is_utf8(text: str) -> bool:
    """Whether an argument or a file's name was valid UTF-8."""
    return text.isascii() or not any("\ud800" <= char <= "\udfff" for char in text)
