"""Puts the generated lists into their pages."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from scripts.reference import commands, errors, limits, routes, settings, signatures

FOLDER = Path(__file__).resolve().parents[2] / "docs/reference"
_REGION = re.compile(r"(?ms)^<!-- generated: ([\w ]+) -->$.*?^<!-- end -->$")


def generate() -> dict[Path, str]:
    """Return the text that each page should have."""
    lists_of_pages = {
        "cli.md": commands.lists(),
        "api.md": routes.lists(),
        "configuration.md": settings.lists(),
        "errors.md": errors.lists(),
        "limits.md": limits.lists(),
        "sdk-signatures.md": signatures.lists(),
    }
    return {FOLDER / name: filled(FOLDER / name, lists) for name, lists in lists_of_pages.items()}


def filled(page: Path, lists: Mapping[str, str]) -> str:
    """Return a page with each list in its region. Every list needs exactly one region."""
    text = page.read_text()
    if sorted(_REGION.findall(text)) != sorted(lists):
        raise ValueError(f"{page} needs one region <!-- generated: NAME --> for each of {[*lists]}")
    return _REGION.sub(
        lambda found: f"<!-- generated: {found[1]} -->\n\n{lists[found[1]]}\n\n<!-- end -->", text
    )
