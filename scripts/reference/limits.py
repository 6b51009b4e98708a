"""Makes the table of limits from the declarations in ``hostd/shared/limits.py``."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

from hostd.shared import limits
from scripts.reference.markdown import prose, table

_DECLARATION = re.compile(r'(?ms)^# --- ([^\n]+) ---$|^(\w+) = [^\n]+\n"""(.*?)(?:\n\n|""")')


class Limit(NamedTuple):
    """One row of the table."""

    name: str
    area: str
    subject: str
    amount: int

    @property
    def spelled(self) -> str:
        """The amount with its unit."""
        if self.name.endswith("_BYTES_MAX"):
            power = max(each for each in range(5) if self.amount % 1024**each == 0)
            return f"{self.amount // 1024**power:,} {('bytes', 'KiB', 'MiB', 'GiB', 'TiB')[power]}"
        return f"{self.amount:,}" + " characters" * self.name.endswith("_CHARS_MAX")


def declared() -> list[Limit]:
    """Return all limits in the order of their declarations."""
    found = []
    area = ""
    for heading, name, subject in _DECLARATION.findall(Path(limits.__file__).read_text()):
        area = heading or area
        if name:
            found.append(Limit(name, area, subject, getattr(limits, name)))
    if missing := set(filter(str.isupper, vars(limits))).difference(each.name for each in found):
        raise ValueError(f"these limits need a docstring: {sorted(missing)}")
    return found


def lists() -> dict[str, str]:
    """Return the table."""
    rows = ((each.area, prose(each.subject), each.spelled) for each in declared())
    return {"limits": table(("area", "what", "at most"), rows)}
