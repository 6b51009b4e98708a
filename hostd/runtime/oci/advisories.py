"""The known security holes of runc and crun that concern hostd, from their own change logs.

Holes in what hostd never uses are left out, such as krun and ``crun exec -u``. So are crun's
CVE-2026-88264 and -88265, which need the image's own /dev, because every container gets a new one.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from hostd.runtime.oci.oci import RuntimeProgram, version_numbers


class Advisory(NamedTuple):
    """A hole of one runtime."""

    program: str
    names: str
    fixed: tuple[tuple[int, int, int], ...]
    """The first release of each line that has the fix, oldest first. All later lines have it."""
    effect: str
    is_blocked: bool = False
    """hostd keeps work from using it."""

    @property
    def releases(self) -> str:
        """The fixed releases, for people."""
        return ", ".join(".".join(map(str, each)).removesuffix(".0") for each in self.fixed)


_DEV_LINK: Final = "but hostd refuses the images that could use it, whose /dev is a link"
"""``rootfs.check_pseudo_directories`` does that before the runtime sees the root."""

ADVISORIES: Final = (
    Advisory(
        "runc",
        "CVE-2025-31133, -52565 and -52881",
        ((1, 2, 8), (1, 3, 3), (1, 4, 0)),
        "so a hostile image may escape, although hostd's profile makes that harder",
    ),
    Advisory(
        "runc", "CVE-2026-41579", ((1, 3, 6), (1, 4, 3), (1, 5, 0)), _DEV_LINK, is_blocked=True
    ),
    Advisory(
        "crun",
        "CVE-2022-27650",
        ((1, 4, 4),),
        "so a command that enters a container may get inheritable capabilities",
    ),
    Advisory("crun", "CVE-2026-47766", ((1, 28, 0),), _DEV_LINK, is_blocked=True),
)
"""Those of each runtime are in the order of their fixes."""


def open_in(program: RuntimeProgram) -> list[Advisory]:
    """Return the holes of a runtime by its version, which hides a distribution's patches."""
    major, minor, patch = (*version_numbers(program.version), 0, 0, 0)[:3]
    if re.search(r"[-~]rc", program.version):  # A release candidate counts as older.
        patch -= 1
    own = (each for each in ADVISORIES if each.program == program.name)
    return [each for each in own if not _has_fix((major, minor, patch), each)]


def _has_fix(version: tuple[int, int, int], advisory: Advisory) -> bool:
    if version >= advisory.fixed[-1]:
        return True
    return any(version[:2] == first[:2] and version >= first for first in advisory.fixed)
