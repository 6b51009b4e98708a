"""What a host costs that does nothing: processor time and memory of all its processes.

Twice: fresh after the start, and with one deployed app whose container waits for calls. Processor time
does not depend on what else the machine does; memory is the sum of the resident sets, which counts
shared pages more than once, and of the proportional sets, which does not.
"""

from __future__ import annotations

import argparse
import time

import psutil

from benchmarks.functions import app, noop
from benchmarks.measure import new_daemon, report


def family(pid: int) -> dict[int, psutil.Process]:
    """The daemon and everything that it started."""
    root = psutil.Process(pid)
    return {each.pid: each for each in (root, *root.children(recursive=True))}


def name_of(process: psutil.Process) -> str:
    """Its module or program."""
    line = process.cmdline()
    named = [line[at + 1] for at, word in enumerate(line[:-1]) if word == "-m"]
    return named[0] if named else " ".join(line[:2]).rpartition("/")[2]


def idle_cost(pid: int, seconds: float) -> dict[str, object]:
    """Measure for so long."""
    processes = family(pid)
    before = {key: sum(each.cpu_times()[:2]) for key, each in processes.items()}
    time.sleep(seconds)
    parts = {}
    for key, each in processes.items():
        memory = each.memory_full_info()
        parts[f"{name_of(each)} {key}"] = {
            "cpu_percent": round((sum(each.cpu_times()[:2]) - before[key]) / seconds * 100, 2),
            "rss_mb": round(memory.rss / 1e6, 1),
            "pss_mb": round(memory.pss / 1e6, 1),
        }
    total = {
        unit: round(sum(part[unit] for part in parts.values()), 2)
        for unit in ("cpu_percent", "rss_mb", "pss_mb")
    }
    return {**total, "processes": parts}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--settle", type=float, default=45.0, help="a new daemon checks its store")
    options = parser.parse_args()
    with new_daemon() as process:
        assert process.process is not None
        pid = process.process.pid
        time.sleep(options.settle)
        fresh = idle_cost(pid, options.seconds)
        with app.run():
            noop.remote(0)
            time.sleep(5)  # The container ends after a minute without calls.
            waiting = idle_cost(pid, options.seconds)
    bars = {"cpu_percent": "< 1", "rss_mb": "< 150"}
    report("idle", {"idle": fresh, "with_a_waiting_container": waiting, "bars": bars})


if __name__ == "__main__":
    main()
