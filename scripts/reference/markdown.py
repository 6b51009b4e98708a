"""Turns help texts and docstrings into Markdown."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

_CODE = re.compile(r"(`[^`]*`)")


def prose(text: str) -> str:
    """Return plain text as one line, in which Markdown finds only the code spans."""
    parts = _CODE.split(" ".join(text.replace("``", "`").split()))
    parts[::2] = [re.sub(r"[*<\\\[]|(?<!\w)_", r"\\\g<0>", each) for each in parts[::2]]
    return "".join(parts)


def code_block(text: str, language: str = "text") -> str:
    """Return a fenced block."""
    return f"```{language}\n{text}\n```"


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table, or nothing if there are no rows."""
    lines = ["| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in rows]
    if not lines:
        return ""
    return "\n".join([f"| {' | '.join(heads)} |", "|" + "---|" * len(heads), *lines])


def blocks(parts: Iterable[str]) -> str:
    """Join headings, paragraphs and tables, leaving out the empty ones."""
    return "\n\n".join(each for each in parts if each)
