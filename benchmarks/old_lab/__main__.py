"""What each read costs in a lab with 1,000,000 ended jobs, against a lab with a hundredth of that.

    python -m benchmarks.old_lab [--jobs 1000000] [--keep DIRECTORY] [--only PATTERN] [--all]

Every route, command and page that reads is timed in both labs, as a member and as an admin. In the
large lab it runs once more while a bystander submits jobs. The ten worst are printed for each
target. A read whose answer is itself more than twice as long still counts there, and is also listed
with the time for each further 100 kB.

``make.py`` describes the labs; ``writes.py`` and ``copies.py`` time changes and backups.
"""

from __future__ import annotations

import argparse
import json
import re
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from playwright.sync_api import Browser

from benchmarks.measure import daemon, ratio, report
from benchmarks.old_lab import reads
from benchmarks.old_lab.bystander import Bystander
from benchmarks.old_lab.make import SAMPLES, Person, listening, make
from tests.browser import Tab, open_browser
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, DaemonProcess

TARGETS = {"vs_small": 2, "submit_vs_quiet": 3, "peak_mib": 500}
ROUNDS = 3
REPEATED_BELOW_S = 2
WORST = 10


class Lab(NamedTuple):
    """A running lab, with its reads by their names."""

    host: DaemonProcess
    bob: Person
    reads: dict[str, reads.Read]


def start_s(host: DaemonProcess) -> float:
    """Restart a daemon, and return the time from its start until it lists the queue and the apps."""
    host.stop()
    began = time.perf_counter()
    host.start()
    for path in ("jobs", "apps"):
        wait_for(f"it lists its {path}", lambda: host.client().request("GET", f"/api/v1/{path}"))  # noqa: B023
    return time.perf_counter() - began


@contextmanager
def running_lab(data_dir: Path, jobs: int, browser: Browser) -> Iterator[Lab]:
    """Start a lab of this size, which is made first unless the directory has it."""
    if not (data_dir / SAMPLES).exists():
        make(data_dir, jobs)
    samples = json.loads((data_dir / SAMPLES).read_text())
    with daemon(data_dir, **listening()) as host, tempfile.TemporaryDirectory() as slurm:
        host.hostctl("slurm", "install", slurm, check=True)
        ada, bob, admin = (
            Person(host, samples["tokens"][name]) for name in ("ada", "bob", "admin")
        )
        things = reads.things_of(ada, samples, jobs)
        found = dict(reads.commands(admin, things, Path(slurm)))
        found |= reads.pages(Tab(browser, host, user="ada"), things)
        found |= reads.routes(ada, things)
        found |= {f"{name} (admin)": read for name, read in reads.routes(admin, things)}
        try:
            yield Lab(host, bob, found)
        finally:
            ada.run("sandbox", "stop", things["sandbox"])


def compare(name: str, small: Lab, large: Lab, bystander: Bystander) -> dict[str, Any]:
    """Time one read in both labs by turns. The best of the rounds counts."""
    sizes: dict[str, int] = {}
    times: dict[str, list[float]] = {"small": [], "large": []}
    for _ in range(ROUNDS):
        for size, lab in (("small", small), ("large", large)):
            began = time.perf_counter()
            sizes[size] = lab.reads[name]()
            times[size].append(time.perf_counter() - began)
        if times["large"][-1] > REPEATED_BELOW_S:
            break
    figures: dict[str, Any] = {
        "read": name,
        "vs_small": ratio(min(times["large"]), min(times["small"])),
        "large_ms": round(min(times["large"]) * 1e3, 1),
        "first_ms": round(times["large"][0] * 1e3, 1),
        "answer_vs_small": ratio(sizes["large"] + 1, sizes["small"] + 1),
    }
    if figures["answer_vs_small"] > TARGETS["vs_small"]:
        # No read can send a hundred times as much in twice the time. This is what each row adds.
        added_s = min(times["large"]) - min(times["small"])
        added_bytes = sizes["large"] - sizes["small"]
        figures["ms_per_further_100_kb"] = round(added_s * 1e3 / (added_bytes / 1e5), 1)
    if name.startswith("page "):  # The browser obeys only this thread; its routes are measured.
        return figures
    burden = bystander.beside(large.reads[name])
    return figures | {"submit_vs_quiet": burden.submit_vs_quiet, "peak_mib": burden.peak_mib}


def measure(top: Path, jobs: int, pattern: str, *, shows_all: bool) -> dict[str, Any]:
    """Return the worst reads, and the times of the daemons' starts."""
    rows, refused = [], []
    with ExitStack() as stack:
        browser = stack.enter_context(open_browser())
        small = stack.enter_context(running_lab(top / "small", jobs // 100, browser))
        large = stack.enter_context(running_lab(top / "large", jobs, browser))
        bystander = Bystander(large.bob)
        for name in filter(re.compile(pattern).search, large.reads):
            try:
                rows.append(compare(name, small, large, bystander))
                print(*rows[-1].values(), sep="\t", file=sys.stderr)
            except reads.RefusedError as error:
                refused.append(f"{name}: {error}" if shows_all else name)
        rounds = [(start_s(small.host), start_s(large.host)) for _ in range(ROUNDS)]
        starts = [min(each) for each in zip(*rounds, strict=True)]
    figures: dict[str, Any] = {"reads": len(rows), "refused": refused}
    figures["start"] = {"vs_small": ratio(starts[1], starts[0]), "large_s": round(starts[1], 2)}
    figures["quiet_submit_ms"] = round(bystander.quiet_s * 1e3)
    for figure, target in TARGETS.items():
        ordered = sorted((row for row in rows if figure in row), key=lambda row: -row[figure])
        above = sum(row[figure] > target for row in ordered)
        figures[figure] = {"target": target, "above": above, "worst": ordered[:WORST]}
    figures["longer_answers"] = [row for row in rows if "ms_per_further_100_kb" in row]
    return figures | ({"all": rows} if shows_all else {})


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    parser.add_argument("--keep", type=Path, help="make the labs here, or use those that it has")
    parser.add_argument("--only", default="", help="time the reads whose names match")
    parser.add_argument("--all", action="store_true", help="print every read, not only the worst")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        top = (options.keep or Path(scratch)).resolve()
        figures = measure(top, options.jobs, options.only, shows_all=options.all)
    report("old_lab", {"jobs": options.jobs, **figures})


if __name__ == "__main__":
    main()
