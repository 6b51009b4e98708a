"""The errors, from their classes. ``error_advice.toml`` adds what a user can do about each."""

from __future__ import annotations

import tomllib
from pathlib import Path

from hostd.errors import BY_CODE, Error
from scripts.reference.markdown import prose, table

ADVICE = Path(__file__).with_name("error_advice.toml")


def lists() -> dict[str, str]:
    """Return the page's lists by the names of their regions."""
    advice = tomllib.loads(ADVICE.read_text())
    if unknown := advice.keys() - BY_CODE.keys():
        raise ValueError(f"{ADVICE} has codes that no error has: {unknown}")
    rows = (_row(cls, advice.get(code, "")) for code, cls in sorted(BY_CODE.items()))
    return {"errors": table(("code", "class", "exit", "HTTP", "meaning", "what to do"), rows)}


def _row(cls: type[Error], advice: str) -> tuple[str, ...]:
    base = cls.__bases__[0]
    kind = "" if base in (Error, Exception) else f", a kind of `{base.__name__}`"
    statuses = str(cls.exit_status), str(cls.http_status)
    return f"`{cls.code}`", f"`{cls.__name__}`{kind}", *statuses, prose(cls.__doc__ or ""), advice
