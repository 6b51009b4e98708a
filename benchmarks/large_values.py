"""100 MB into a function and out of it again: an array that the function returns.

Beside it, a Ray task and an actor do the same, each after warm-up, in turns with hostd. Ray is
installed into the environment of ``comparison``, unless ``--ray-python`` names another.
"""

from __future__ import annotations

import argparse
import subprocess
import time
from pathlib import Path
from typing import Any

from benchmarks.arrays import app, echo
from benchmarks.comparison import peers_python
from benchmarks.measure import daemon, ratio, report, summary

RAY = """
import json, os, sys, time
import numpy, ray
ray.init(num_cpus=2, object_store_memory=2 << 30, include_dashboard=False, logging_level="ERROR")
task = ray.remote(lambda value: value)
@ray.remote
class Actor:
    def echo(self, value): return value
actor = Actor.remote()
array = numpy.random.default_rng(0).random(int(sys.argv[1]) * 125_000)
calls = {"task": lambda: ray.get(task.remote(array)), "actor": lambda: ray.get(actor.echo.remote(array))}
for call in calls.values():
    call(), call()
print("ready", flush=True)
for line in sys.stdin:
    begin = time.perf_counter()
    found = calls[line.strip()]()
    took = time.perf_counter() - begin
    assert found.shape == array.shape
    del found
    print(took, flush=True)
"""


class Ray:
    """A process that measures a call when it is told to."""

    def __init__(self, python: Path, megabytes: int) -> None:
        self._process = subprocess.Popen(
            [python, "-c", RAY, str(megabytes)],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip
        assert self._process.stdout is not None
        while line := self._process.stdout.readline():
            if line == "ready\n":
                return
        raise RuntimeError("Ray did not start")

    def seconds(self, kind: str) -> float:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(kind + "\n")
        self._process.stdin.flush()
        return float(self._process.stdout.readline())

    def close(self) -> None:
        self._process.communicate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-n", type=int, default=15)
    parser.add_argument("--megabytes", type=int, default=100)
    parser.add_argument("--ray-python", type=Path, help="of an environment with ray and numpy")
    options = parser.parse_args()
    import numpy

    array = numpy.random.default_rng(0).random(options.megabytes * 125_000)
    missing: dict[str, str] = {}
    python = options.ray_python or peers_python(missing, {"ray": "ray", "numpy": "numpy"})
    ray = None if missing else Ray(python, options.megabytes)
    times: dict[str, list[float]] = {"hostd": [], "task": [], "actor": []}
    with daemon(), app.run():
        for _ in range(2):
            echo.remote(array)
        for _ in range(options.n):
            begin = time.perf_counter()
            found = echo.remote(array)
            times["hostd"].append(time.perf_counter() - begin)
            assert found.shape == array.shape
            del found
            for kind in ("task", "actor") if ray else ():
                times[kind].append(ray.seconds(kind))
    if ray is not None:
        ray.close()
    figures: dict[str, Any] = {name: summary(each) for name, each in times.items() if each}
    for kind in ("task", "actor") if ray else ():
        figures[f"hostd_vs_ray_{kind}"] = ratio(
            figures["hostd"]["median_ms"], figures[kind]["median_ms"]
        )
    report("large_values", {**figures, "missing": missing, "bars": {"hostd_vs_ray_task": "<= 1"}})


if __name__ == "__main__":
    main()
