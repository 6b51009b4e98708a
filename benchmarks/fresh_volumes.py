"""What it costs that every input sees the newest files, and commits before its result counts.

Each figure is a ratio to the same function without a volume, in the same run. The calls take
turns, so that a change in the machine's load meets both alike.
"""

from __future__ import annotations

import argparse
import statistics
from functools import partial
from pathlib import Path
from typing import Any

import hostd
from benchmarks.measure import new_daemon, ratio, report, timed
from benchmarks.results import cpu_s
from tests.daemon_process import DaemonProcess

CONTAINERS = 8


def nothing(_: int) -> None:
    """Stand for a function that does not touch its volume."""


def write(number: int) -> None:
    """Write a file of its own."""
    Path(f"/data/{number}").write_bytes(b"%100d" % number)


def read(number: int) -> None:
    """Read what ``write`` has written."""
    assert int(Path(f"/data/{number}").read_bytes()) == number


def warm_calls(functions: dict[str, Any], calls: int) -> dict[str, float]:
    """Return the median times of warm calls that write nothing, and their ratio."""
    times: dict[str, list[float]] = {"plain": [], "clean": []}
    for _ in range(calls):
        for name, found in times.items():
            found.append(timed(partial(functions[name].remote, 0)))
    plain_s, clean_s = map(statistics.median, times.values())
    return {"ratio": ratio(clean_s, plain_s), "plain_ms": round(plain_s * 1e3, 3)}


def handovers(functions: dict[str, Any], rounds: int) -> dict[str, float]:
    """Return the median times of a call that writes a file, and of the next one, which reads it."""
    times: dict[str, list[float]] = {"write": [], "read": []}
    for number in range(-rounds, 0):
        for name, found in times.items():
            found.append(timed(partial(functions[name].remote, number)))
    return {f"{name}_ms": round(statistics.median(e) * 1e3, 1) for name, e in times.items()}


def maps(functions: dict[str, Any], daemon: DaemonProcess, inputs: int) -> dict[str, float]:
    """Return what a map costs whose inputs each write a file, beside one of empty inputs."""
    found: dict[str, float] = {}
    for name in ("plain", "write"):
        before_s = cpu_s(daemon)
        wall_s = timed(partial(list, functions[name].map(range(inputs))))
        found |= {f"{name}_cpu_s": cpu_s(daemon) - before_s, f"{name}_wall_s": wall_s}
    figures = {name: round(value, 2) for name, value in found.items()}
    return {"ratio": ratio(found["write_cpu_s"], found["plain_cpu_s"]), **figures}


def main() -> None:
    """Measure on a new daemon, and print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--calls", type=int, default=2_000)
    parser.add_argument("--inputs", type=int, default=10_000)
    options = parser.parse_args()
    with new_daemon() as daemon, hostd.Volume.ephemeral() as volume:
        app, volumes = hostd.App("fresh"), {"/data": volume}
        many = {"min_containers": CONTAINERS, "max_containers": CONTAINERS}
        kinds: dict[str, tuple[Any, dict[str, Any]]] = {
            "plain": (nothing, many),
            "clean": (nothing, {"volumes": volumes}),
            "write": (write, {"volumes": volumes, **many}),
            "read": (read, {"volumes": volumes}),
        }
        functions = {
            name: app.function(name=name, serialized=True, cpu=0.1, **more)(code)
            for name, (code, more) in kinds.items()
        }
        with app.run():
            list(functions["plain"].map(range(options.inputs)))
            figures = {
                "warm_call": warm_calls(functions, options.calls),
                "write_then_read": handovers(functions, max(options.calls // 40, 1)),
                "map": maps(functions, daemon, options.inputs),
            }
    report("fresh_volumes", figures)


if __name__ == "__main__":
    main()
