"""Measurements that all comparisons with a library share."""

from __future__ import annotations

import statistics
import subprocess
import sys
import time
from collections.abc import Callable

from benchmarks.measure import ratio

ROUNDS = 5
_IMPORT = """
import sys, time, psutil, hostd.running
before = time.process_time(), psutil.Process().memory_info().rss
__import__(sys.argv[1])
print(time.process_time() - before[0], psutil.Process().memory_info().rss - before[1])
"""


def in_turns(ours: Callable[[], float], library: Callable[[], float]) -> dict[str, float]:
    """Take two measurements of seconds in turns, and return their medians and the ratio."""
    rounds = [(ours(), library()) for _ in range(ROUNDS)]
    ours_s, library_s = map(statistics.median, zip(*rounds, strict=True))
    return {
        "ours_us": round(ours_s * 1e6, 1),
        "library_us": round(library_s * 1e6, 1),
        "ratio": ratio(library_s, ours_s),
    }


def compare(ours: Callable[[], object], library: Callable[[], object], n: int) -> dict[str, float]:
    """Compare the processor time of one call of two functions, each called ``n`` times a round."""

    def seconds(work: Callable[[], object]) -> float:
        began = time.process_time()
        for _ in range(n):
            work()
        return (time.process_time() - began) / n

    return in_turns(lambda: seconds(ours), lambda: seconds(library))


def import_cost(module: str) -> dict[str, float]:
    """Return what a module adds to a process that has already imported the daemon."""
    command = [sys.executable, "-c", _IMPORT, module]
    runs = [tuple(map(float, subprocess.check_output(command).split())) for _ in range(3)]
    seconds, size = min(runs)
    return {"ms": round(seconds * 1e3), "mb": round(size / 1e6, 1)}
