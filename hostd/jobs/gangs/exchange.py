"""Notices a rank that counts steps while it exchanges nothing with the other ranks."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import BinaryIO, Final

from hostd.clock import scaled
from hostd.runtime.network.gang_network import INTERFACE

ALONE_S: Final = scaled(30.0)
"""A running rank must have been alone for so long, since ranks often prepare their data alone."""
STEPS_MIN: Final = 2
JOINED_STEPS: Final = 3
"""A rank that has had traffic between so many pairs of steps has joined the others for good."""
STRAY_PACKETS_MAX: Final = 8
"""The kernel sends a few packets by itself. A connection that carries any data takes more."""
WARNING: Final = (
    "the ranks count steps but exchange no data, so each of them trains alone; to train one model,"
    " start the program with a launcher such as torchrun, and let it use torch.distributed"
)


class Traffic:
    """Counts the packets of a rank in the gang's network, also after its processes have ended.

    The open file keeps the rank's network namespace alive, so close it at the rank's end.
    """

    def __init__(self, pid: int) -> None:
        self._file: BinaryIO | None = None
        with contextlib.suppress(OSError):  # The process has ended.
            self._file = Path(f"/proc/{pid}/net/dev").open("rb", buffering=0)  # noqa: SIM115

    def packets(self) -> int | None:
        """Return how many packets the rank has sent and received, if that is known."""
        if self._file is None:
            return None
        try:
            self._file.seek(0)
            lines = self._file.read().decode(errors="replace").splitlines()
        except OSError:
            return None
        for name, _, counters in (each.partition(":") for each in lines):
            if name.strip() == INTERFACE:
                return int(counters.split()[1]) + int(counters.split()[9])
        return None

    def close(self) -> None:
        """Stop counting. This may be repeated."""
        if self._file is not None:
            self._file.close()
            self._file = None


class Exchange:
    """Compares a rank's progress with its traffic. Pure."""

    def __init__(self) -> None:
        self._progress: object = None
        self._packets: int | None = None
        self._quiet_since_s = self._stepped_at_s = 0.0
        self._quiet_steps = 0
        self._joined_steps = 0

    def note(self, progress: object, packets: int, now_s: float) -> None:
        """Take one look at the rank. It has stepped if its progress differs from the last."""
        if progress == self._progress:
            return
        if packets == self._packets:
            self._quiet_steps += 1
        else:
            self._joined_steps += self._packets is not None
            self._quiet_steps, self._quiet_since_s = 0, now_s
        self._progress, self._packets, self._stepped_at_s = progress, packets, now_s

    @property
    def has_stepped(self) -> bool:
        """Whether any progress was noted."""
        return self._packets is not None

    def is_alone(self, *, has_ended: bool) -> bool:
        """Return whether its latest steps came without any traffic."""
        if self._joined_steps >= JOINED_STEPS or self._quiet_steps < STEPS_MIN:
            return False
        is_long = self._stepped_at_s - self._quiet_since_s >= ALONE_S
        return is_long or (has_ended and not self._joined_steps)
