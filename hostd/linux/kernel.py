"""The features that older Linux kernels lack, and the switch that hides them on a newer one.

hostd finds out what a kernel can do by trying, because distributions add and leave out features.
With ``HOSTD_TEST_KERNEL=5.15`` or ``6.8``, each such try fails as it does on that kernel. So tests
and benchmarks take the code paths that labs take. docs/reference/kernels.md has the same table.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from typing import Final

SWITCH_VARIABLE: Final = "HOSTD_TEST_KERNEL"
OWN_KERNEL: Final = "own"
"""This value of the switch hides nothing."""
_IMITATED: Final = {"5.15": (5, 15), "6.8": (6, 8), OWN_KERNEL: None}


@dataclass(frozen=True, slots=True)
class Feature:
    """Something that Linux offers from one version on."""

    since: tuple[int, int]
    cost: str = ""
    """What users notice without it. It is empty if that is not worth a line of ``doctor``."""

    def is_hidden(self) -> bool:
        """Return whether the switch imitates a kernel without this feature."""
        imitated = imitated_version()
        return imitated is not None and imitated < self.since

    def is_expected(self) -> bool:
        """Return whether a kernel of this version has the feature without a backport."""
        major, minor = map(int, re.findall(r"\d+", os.uname().release)[:2])
        return (major, minor) >= self.since and not self.is_hidden()

    def refuse_if_hidden(self, code: int) -> None:
        """Raise the OSError with which a kernel without this feature answers."""
        if self.is_hidden():
            raise OSError(code, os.strerror(code))


IDMAPPED_MOUNTS: Final = Feature(
    (5, 12), "only one user other than root can write to a live volume at a time"
)
EROFS_CHUNKS: Final = Feature(
    (5, 15), "each mounted image takes about 2 KiB of memory for each file"
)
MEMORY_PEAK: Final = Feature((5, 19), "a short peak of memory may be missing from a job's figures")
IGNORED_FILE_EVENTS: Final = Feature((6, 0))
DATA_ONLY_LAYERS: Final = Feature(
    (6, 5),
    "an image or volume that is not all on the host is read through FUSE, and sandboxes under runc"
    " get no user namespace",
)
UPPER_EVENTS: Final = Feature((6, 5), "each commit of a volume checks all files that were written")
TMPFS_USER_XATTRS: Final = Feature((6, 6))
SECCOMP_SYNC_WAKE_UP: Final = Feature((6, 6))
UNIQUE_MOUNT_IDS: Final = Feature((6, 8))
FUSE_RESEND: Final = Feature((6, 9), "reads that are under way fail if hostd-fs crashes")
EROFS_FROM_FILES: Final = Feature((6, 12), "each mounted image takes a loop device")
PIDFD_EXIT_STATUS: Final = Feature((6, 15))
DATA_LAYERS_WITHOUT_METACOPY: Final = Feature((6, 16))

WITH_COSTS: Final = (
    IDMAPPED_MOUNTS,
    EROFS_CHUNKS,
    MEMORY_PEAK,
    DATA_ONLY_LAYERS,
    UPPER_EVENTS,
    FUSE_RESEND,
    EROFS_FROM_FILES,
)


def imitated_version() -> tuple[int, int] | None:
    """Return the version that the switch names, or None if it is off."""
    text = os.environ.get(SWITCH_VARIABLE) or OWN_KERNEL
    if text not in _IMITATED:
        raise ValueError(f"{SWITCH_VARIABLE} is {text!r}, expected one of {', '.join(_IMITATED)}")
    return _IMITATED[text]
