"""The latencies of this checkout beside those of a release, or of another commit.

Each side runs its own ``warm_call`` and ``cold_start``, and this checkout's ``client_starts``,
``work_starts`` and ``web_requests``. The sides take turns, so that both meet the same load: in the
last three, after every single measurement.
Each runs on the Python of its own bundle, from a new directory with new data.
Both have this checkout's base image, and use all that this
machine's kernel offers.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks import client_starts, web_requests
from benchmarks.measure import ratio, report
from benchmarks.work_starts import WARM_UP
from hostd.linux.kernel import OWN_KERNEL, SWITCH_VARIABLE
from tests.base_image import copy_base_image
from tests.daemon_process import CACHE
from tests.releases import COMMITS, LAST, python_for

ROOT = Path(__file__).resolve().parent.parent
RELEASE = COMMITS[LAST]
TIMEOUT_S = 1_800
STARTS = (
    "sandbox_start",
    "sandbox_exec",
    "sandbox_cpu",
    "command_cpu",
    "log_cpu",
    "log_with_secret_cpu",
    "submit_to_running",
    "submit_and_wait",
    "job_with_volume",
    "array_with_volume",
    "tasks_with_checkpoints",
    "cold_data_set",
    "cached_build",
)
IN_TURNS = {
    "client_starts": client_starts.NAMES,
    "work_starts": STARTS,
    "web_requests": web_requests.NAMES,
}
PATHS = ("feedback_loop", "--parts", "paths", "--hosts", "3", "--turns", "1")
SETTLE_S = 0.1
"""A side cleans up after a start, which must not slow the other side's."""
BASE_IMAGE = """
@contextlib.contextmanager
def _kept():
    yield Path(__file__).parent.parent / "base"
"""


def prepare(tree: Path, commit: str) -> None:
    """Unpack a commit, and give it this checkout's base image and what is measured in turns."""
    files = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    tree.mkdir()
    subprocess.run(["tar", "-x", "-C", tree], input=files, check=True)
    # With PYTHONDONTWRITEBYTECODE, each start would otherwise compile hostd again.
    subprocess.run([python_for(tree), "-m", "compileall", "-q", tree / "hostd"], check=True)
    for program in IN_TURNS:
        shutil.copy(ROOT / f"benchmarks/{program}.py", tree / "benchmarks")
    # A release's Python has its libraries, but not its commands.
    script = f"#!{python_for(tree)}\nfrom hostd.cli import main\nraise SystemExit(main())\n"
    (tree / "hostctl").write_text(script)
    (tree / "hostctl").chmod(0o755)
    loop, installed = (
        tree / "benchmarks/feedback_loop.py",
        'Path(sys.executable).with_name("hostctl")',
    )
    loop.write_text(loop.read_text().replace(installed, 'ROOT / "hostctl"'))
    _, image = copy_base_image(tree / "base")
    (tree / "base/id").write_text(image)
    with (tree / "tests/base_image.py").open("a") as module:
        module.write(BASE_IMAGE)


def commit_of_checkout() -> str:
    """Return a commit with this checkout's tracked files, including their uncommitted changes."""
    # Without this, a file that was only touched makes the next command fail.
    subprocess.run(["git", "update-index", "-q", "--refresh"], cwd=ROOT, check=False)
    stash = subprocess.check_output(["git", "stash", "create"], cwd=ROOT, text=True)
    return stash.strip() or "HEAD"


def environment(tree: Path) -> dict[str, str]:
    """Return the variables of one side, which keeps its data in its own tree."""
    own = {"HOSTD_TEST_CACHE": str(tree), "PYTHONPATH": str(tree)}
    return {**os.environ, **own, SWITCH_VARIABLE: OWN_KERNEL}


def starts_in_turns(
    other: Path, own: Path, program: str, names: Sequence[str], count: int
) -> dict[str, dict[str, float]]:
    """Run the daemons of both sides at once, and compare the medians of their starts."""

    def ask(side: subprocess.Popen[str], name: str) -> float:
        assert side.stdout is not None
        time.sleep(SETTLE_S)
        print(name, file=side.stdin, flush=True)
        return round(1_000 * float(side.stdout.readline()), 4)

    figures = {}
    with contextlib.ExitStack() as stack:
        sides = []
        for tree in (other, own):
            side = subprocess.Popen(
                [python_for(tree), "-m", f"benchmarks.{program}", "--in-turns"],
                cwd=tree,
                env=environment(tree),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            sides.append(stack.enter_context(side))
        for name in names:
            pairs = [[ask(side, name) for side in sides] for _ in range(WARM_UP + count)]
            there, here = map(statistics.median, zip(*pairs[WARM_UP:], strict=True))
            figures[f"{name}_ms"] = {
                "here_vs_there": ratio(here, there),
                "here": here,
                "there": there,
            }
            print(name, figures[f"{name}_ms"], file=sys.stderr)
    return figures


def run(tree: Path, name: str, *options: str) -> Any:
    """What one benchmark of a tree prints."""
    done = subprocess.run(
        [python_for(tree), "-m", f"benchmarks.{name}", *options],
        cwd=tree,
        env=environment(tree),
        stdout=subprocess.PIPE,
        timeout=TIMEOUT_S,
        check=True,
    )
    return json.loads(done.stdout)


def measure(tree: Path) -> dict[str, float]:
    """One round of a tree."""
    warm, cold = (run(tree, name) for name in ("warm_call", "cold_start"))
    return {
        "warm_call_ms": warm["remote"]["median_ms"],
        "map_per_s": warm["map_per_s"],
        "cold_start_ms": cold["start"]["median_ms"],
    }


def crossings(other: Path, own: Path, megabytes: int) -> dict[str, dict[str, float]]:
    """Compare the crossings of ``data_paths``, which each side measures with its own code."""
    there, here = (
        run(tree, *PATHS, "--path-megabytes", str(megabytes))["paths"] for tree in (other, own)
    )
    return {
        name: {
            "here_vs_there": ratio(here[name]["crossings"], row["crossings"]),
            "here": here[name]["crossings"],
            "there": row["crossings"],
        }
        for name, row in there.items()
    }


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commit", default=RELEASE)
    parser.add_argument("--rounds", type=int, default=5, help="of the calls; 0 leaves them out")
    parser.add_argument("--starts", type=int, default=30)
    rows = [name for names in IN_TURNS.values() for name in names]
    parser.add_argument("--only", nargs="+", choices=rows, default=rows, help="these rows")
    parser.add_argument("--path-megabytes", type=int, default=0, help="0 leaves the crossings out")
    options = parser.parse_args()
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as top:  # The base image's files are linked.
        other, own = Path(top, "other"), Path(top, "own")
        prepare(other, options.commit)
        prepare(own, commit_of_checkout())
        starts: dict[str, dict[str, float]] = {}
        for program, names in IN_TURNS.items():
            if chosen := [name for name in options.only if name in names]:
                starts |= starts_in_turns(other, own, program, chosen, options.starts)
        rounds = [(measure(other), measure(own)) for _ in range(options.rounds)]
        paths = crossings(other, own, options.path_megabytes) if options.path_megabytes else {}
    figures: dict[str, Any] = {"commit": options.commit, **starts, **paths}
    for name in rounds[0][0] if rounds else ():
        there, here = ([each[side][name] for each in rounds] for side in (0, 1))
        middle = ratio(statistics.median(here), statistics.median(there))
        figures[name] = {"here_vs_there": middle, "here": here, "there": there}
    report("against_release", figures)


if __name__ == "__main__":
    main()
