"""The latencies of this checkout beside those of a release, or of another commit.

Each side runs its own ``warm_call`` and ``cold_start``, and this checkout's ``work_starts``. The
sides take turns, so that both meet the same load. Both use all that this machine's kernel offers,
because the releases up to 0.4.0 cannot imitate an older one.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from benchmarks.measure import ratio, report
from hostd.kernel import OWN_KERNEL, SWITCH_VARIABLE

ROOT = Path(__file__).resolve().parent.parent
RELEASE = "0b5babb"
TIMEOUT_S = 1_800
STARTS = ("sandbox_start", "sandbox_exec", "submit_to_running")


def run(tree: Path, name: str) -> Any:
    """What one benchmark of a tree prints."""
    done = subprocess.run(
        [sys.executable, "-m", f"benchmarks.{name}"],
        cwd=tree,
        env={**os.environ, "PYTHONPATH": str(tree), SWITCH_VARIABLE: OWN_KERNEL},
        stdout=subprocess.PIPE,
        timeout=TIMEOUT_S,
        check=True,
    )
    return json.loads(done.stdout)


def measure(tree: Path) -> dict[str, float]:
    """One round of a tree."""
    warm, cold, starts = (run(tree, name) for name in ("warm_call", "cold_start", "work_starts"))
    return {
        "warm_call_ms": warm["remote"]["median_ms"],
        "map_per_s": warm["map_per_s"],
        "cold_start_ms": cold["start"]["median_ms"],
        **{f"{name}_ms": starts[name]["median_ms"] for name in STARTS},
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
        shutil.copy(ROOT / "benchmarks/work_starts.py", Path(other, "benchmarks"))
        rounds = [(measure(Path(other)), measure(ROOT)) for _ in range(options.rounds)]
    figures: dict[str, Any] = {"commit": options.commit}
    for name in rounds[0][0]:
        there, here = ([each[side][name] for each in rounds] for side in (0, 1))
        middle = ratio(statistics.median(here), statistics.median(there))
        figures[name] = {"here_vs_there": middle, "here": here, "there": there}
    report("against_release", figures)


if __name__ == "__main__":
    main()
