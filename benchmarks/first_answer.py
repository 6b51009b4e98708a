"""From the piped install.sh to the first function's answer, beside `make demo` in a fresh clone.

The bundle goes onto a bare Debian 11 that boots systemd in a container, from a server on the
loopback; making the bundle is not timed. `make demo` runs on this machine, with its system packages
and pip's cache in place, which favours it. Both end when their example has printed its result.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import tempfile
from pathlib import Path

from benchmarks.measure import ratio, report, summary, timed
from tests.bundle import URL, served, write_bundle
from tests.daemon_process import ROOT
from tests.machine import Machine, bare_debian_11

ROUNDS = 3


def from_the_bundle(directory: Path) -> tuple[float, float]:
    """Seconds for the installer, and then for the first function."""
    with Machine(bare_debian_11(), on_disk=True) as machine, served(directory, machine):
        install = f"curl -fsS {URL}/install.sh | sh -s -- --yes"
        hello = "cd examples; hostctl run hello.py::square 7 | grep -x 49"
        return timed(lambda: machine.run(install)), timed(lambda: machine.run(hello))


def demo(clone: Path) -> float:
    """Seconds for `make demo` in a new clone."""
    subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
    environ = {**os.environ, "MAKEFLAGS": ""}
    return timed(
        lambda: subprocess.run(
            ["make", "demo"], cwd=clone, env=environ, check=True, capture_output=True
        )
    )


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="hostd-bench-", dir="/var/tmp") as scratch:
        archive = write_bundle(Path(scratch, "dist"))
        archive_mb = round(archive.stat().st_size / 1e6)
        rounds = [from_the_bundle(archive.parent) for _ in range(ROUNDS)]
        demo_s = demo(Path(scratch, "clone"))
    whole = [sum(each) for each in rounds]
    figures = {
        "archive_mb": archive_mb,
        "install": summary([each[0] for each in rounds], unit="s"),
        "first_function": summary([each[1] for each in rounds], unit="s"),
        "whole": summary(whole, unit="s"),
        "make_demo_s": round(demo_s, 1),
        "to_make_demo": ratio(statistics.median(whole), demo_s),
    }
    report("first_answer", figures)


if __name__ == "__main__":
    main()
