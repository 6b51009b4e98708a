"""Warm call, map and cold start of this checkout beside those of the release, or of another commit.

Each side runs its own ``warm_call`` and ``cold_start``, in turns, so that both meet the same load.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from benchmarks.measure import ratio, report

ROOT = Path(__file__).resolve().parent.parent
RELEASE = "4e35cd1"
TIMEOUT_S = 1_800


def run(tree: Path, name: str) -> Any:
    """What one benchmark of a tree prints."""
    done = subprocess.run(
        [sys.executable, "-m", f"benchmarks.{name}"],
        cwd=tree,
        env={**os.environ, "PYTHONPATH": str(tree)},
        stdout=subprocess.PIPE,
        timeout=TIMEOUT_S,
        check=True,
    )
    return json.loads(done.stdout)


def measure(tree: Path) -> dict[str, float]:
    """One round of a tree."""
    warm, cold = run(tree, "warm_call"), run(tree, "cold_start")
    return {
        "warm_call_ms": warm["remote"]["median_ms"],
        "map_per_s": warm["map_per_s"],
        "cold_start_ms": cold["start"]["median_ms"],
    }


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commit", default=RELEASE)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    files = subprocess.check_output(["git", "archive", options.commit], cwd=ROOT)
    with tempfile.TemporaryDirectory() as other:
        subprocess.run(["tar", "-x", "-C", other], input=files, check=True)
        rounds = [(measure(Path(other)), measure(ROOT)) for _ in range(options.rounds)]
    figures: dict[str, Any] = {"commit": options.commit}
    for name in rounds[0][0]:
        there, here = ([each[side][name] for each in rounds] for side in (0, 1))
        middle = ratio(statistics.median(here), statistics.median(there))
        figures[name] = {"here_vs_there": middle, "here": here, "there": there}
    report("against_release", figures)


if __name__ == "__main__":
    main()
