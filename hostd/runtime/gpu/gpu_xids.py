"""What an Xid, the number of an error report from NVIDIA's driver, means for its GPU.

The classes follow the column "Resolution Bucket (Immediate Action)" of NVIDIA's Xid catalog,
https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html. An Xid that is in none of
them, such as one that is newer than this table, takes its GPU out of use.
"""

from __future__ import annotations

from typing import Final

RESTART_APPLICATION: Final = frozenset(
    {8, 11, 13, 25, 31, 32, 60, 69, 80, 94}
    | {39, 40, 41, 70, 71, 72, 75, 76, 77, 85, *range(126, 136)}  # Copy engines.
    | {68, 83, 84, 88, 89, 96, 97, 98}  # Video decoders.
    | {82, *range(99, 106)}  # JPEG decoders.
    | {86, 139}  # Optical flow accelerators.
)
"""The error has ended a program's work on the GPU, and the next program can use the GPU."""
IGNORE: Final = frozenset(
    {14, 37, 38, 43, 44, 63, 66, 67, 92, 93, 106, 107, 108, 121, 137, 141, 152, 153, 157, 160, 161}
    | {45}  # The driver has cleaned up after a killed program or after another Xid.
    | {162, 163, 164, 165}  # Notices about power smoothing, for which the catalog has no action.
)
"""The report needs no action."""
ASK_DRIVER: Final = frozenset({*range(144, 151), 154})
"""The number alone does not decide: most errors of fifth-generation NVLink are harmless, and 154
announces a change of the GPU's recovery action. That action then says what is needed."""

MEANINGS: Final = {
    46: "it has stopped processing",
    48: "a double-bit error of its memory",
    54: "its auxiliary power is not connected",
    62: "its microcontroller has halted",
    64: "bad memory could not be retired",
    74: "an error of NVLink",
    79: "it has fallen off the bus",
    95: "an uncorrectable error of its memory",
    109: "a context switch timed out",
    119: "its firmware does not answer",
    120: "an error of its firmware",
    140: "an uncorrectable error of its memory",
}


def is_failure(xid: int, *, has_recovery_action: bool) -> bool:
    """Return whether the Xid takes a GPU out of use, given what else its driver can report."""
    if xid in ASK_DRIVER:
        return not has_recovery_action
    return xid not in RESTART_APPLICATION and xid not in IGNORE


def describe(xid: int) -> str:
    """Return the reason for the outage that this Xid causes."""
    return f"Xid {xid}: {MEANINGS.get(xid, 'see the log of the kernel')}"
