"""How much a container asks of its host's cores and memory. The autoscaler goes by that."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

THREADS_MAX: Final = 128
"""Only so many threads of a container are looked at."""


class Pressure(NamedTuple):
    """One reading of a container."""

    cpu_s: float
    """Processor time since it was started."""
    runnable: int = 0
    """Its threads that ran at that moment, or waited for a core."""
    held_bytes: int = 0
    """Its memory without the cache of files."""
    age_s: float = 0.0
    """How old the reading is."""


def count_runnable(thread_ids: Iterable[str]) -> int:
    """Return how many of these threads are in the kernel's state R."""
    count = 0
    for each in islice(thread_ids, THREADS_MAX):
        with contextlib.suppress(OSError):  # It has ended.
            status = Path(f"/proc/{each}/task/{each}/stat").read_bytes()
            count += status.rpartition(b") ")[2].startswith(b"R")
    return count
