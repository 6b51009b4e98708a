"""Tells a release of gVisor that is too old for today's images."""

from __future__ import annotations

import functools
import re

from hostd.runtime.oci.oci import find_program

YEAR_MIN = 2023
"""Earlier releases, such as Debian 12's, refuse a flag of statx(2) that ``ls`` and ``stat`` use."""
UPGRADE = "install runsc from bookworm-backports, then restart hostd"


def is_too_old(version: str) -> bool:
    """Return whether this version of runsc has a date before ``YEAR_MIN``."""
    year = re.search(r"(20\d\d)\d{4}", version)
    return year is not None and int(year[1]) < YEAR_MIN


@functools.cache
def is_installed_too_old() -> bool:
    """Return the same of this host's runsc, which must exist. Blocks the first time."""
    return is_too_old(find_program("runsc").version)
