"""Patience: how long running work waits for a host and a leader to find each other again.

Each host has its own settings and tells them to the leader, so both sides compute the same times.
The leader waits ``wait_s`` before it starts the work elsewhere. The host keeps a container for
longer than that; a container of an exclusive function it ends earlier, when its lease runs out.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path

import msgspec

from hostd.config import RuntimeConfig
from hostd.peer.connection import GUEST_SILENCE_S, SILENCE_S

BOOT_ID_PATH = "/proc/sys/kernel/random/boot_id"
IRREPLACEABLE_WAIT_S = 300.0
"""The shortest wait for work that nothing can start in place of, such as a sandbox or a shell."""
FENCE_S = 30.0
"""Added to the leader's wait for an exclusive input. A host notices a lost leader up to 6 s later
than the leader notices it, and its input is older by as much; the rest is for unequal clocks."""
GUEST_FENCE_S = FENCE_S + 2 * (GUEST_SILENCE_S - SILENCE_S)
"""The same for a guest, which bears a longer silence."""


class Patience(msgspec.Struct, frozen=True, array_like=True):
    """The settings ``runtime.patience_min_s`` and ``runtime.patience_max_s`` of one host."""

    min_s: float
    max_s: float

    @classmethod
    def of(cls, config: RuntimeConfig) -> Patience:
        """As a host's configuration has it."""
        return cls(config.patience_min_s, config.patience_max_s)

    def wait_s(self, age_s: float) -> float:
        """How long work of this age is waited for: as long as it has run, within the bounds."""
        return min(max(age_s, self.min_s), self.max_s)


@cache
def boot_id() -> str:
    """The kernel's name for this boot of the machine."""
    return Path(BOOT_ID_PATH).read_text().strip()
