"""The daemon's settings, from the configuration's classes and the catalogue of the lab's."""

from __future__ import annotations

import operator
from collections.abc import Mapping

from hostd import config
from hostd.control.settings.catalog import SETTINGS
from hostd.control.settings.descriptions import DESCRIPTIONS
from scripts.reference.markdown import table

NO_REAL_LIMIT = 1 << 30
"""An upper limit of at least this only guards against overflows."""


def lists() -> dict[str, str]:
    """Return a table for each section, by the names of the page's regions."""
    keys = dict.fromkeys([*config.known_keys(), *SETTINGS])
    if differing := keys.keys() ^ DESCRIPTIONS.keys():
        raise ValueError(
            f"hostd/control/settings/descriptions.py and the settings differ in {differing}"
        )
    sections: dict[str, list[str]] = {}
    for key in keys:
        sections.setdefault(key.rpartition(".")[0] or "general", []).append(key)
    heads = ("setting", "default", "meaning")
    return {section: table(heads, map(_row, own)) for section, own in sections.items()}


def _row(key: str) -> tuple[str, str, str]:
    sentences = [DESCRIPTIONS[key]]
    least, most = config._RANGES.get(key, (0, NO_REAL_LIMIT))
    if most < NO_REAL_LIMIT:
        sentences.append(f"The range is {least:,} to {most:,}.")
    if key in SETTINGS:
        sentences.append("*Lab, after a restart.*" if SETTINGS[key].needs_restart else "*Lab.*")
    return f"`{key}`", f"`{_default(key)}`", " ".join(sentences)


def _default(key: str) -> str:
    value = operator.attrgetter(key)(config.Config())
    if isinstance(value, bool):
        return str(value).lower()
    return str(dict(value)) if isinstance(value, Mapping) else str(value) or '""'
