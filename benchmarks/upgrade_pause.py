"""How long a lab accepts no change during an upgrade, beside the start of one daemon.

The lab has three hosts and a guest, each with its own installation and a running job. A client of
one host writes to a dict without pause, and the figure is the longest time between two acknowledged
writes. The floor is the median time from starting a killed daemon until it answers.

    python -m benchmarks.upgrade_pause --rounds 3
"""

from __future__ import annotations

import argparse
import itertools
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import hostd
from benchmarks.measure import ratio, report, timed
from hostd import __version__
from tests.releases import LAST
from tests.support.upgrading_lab import UpgradingLab, ended, upgrade_of

STARTS = 3
WRITE_EVERY_S = 0.02
SETTLE_S = 3.0
"""The writes go on for this long after the command, in case a host restarts later."""


def start_of_one_daemon(lab: UpgradingLab) -> float:
    """Kill the daemon of a host with a running job, and return how long its start takes."""
    host = lab.members[-1]
    host.kill9()
    seconds = timed(host.start)
    lab.wait_whole(lab.versions()[0])
    return seconds


def longest_pause(lab: UpgradingLab, upgrade: subprocess.Popen[str]) -> float:
    """Write until the upgrade has ended, and return the longest time without an acknowledgement."""
    client = lab.hosts[1].client()
    client.accepts_older_lab = True
    entries = hostd.Dict.from_name("pause", create_if_missing=True, client=client)
    moments = [running_at := time.perf_counter()]
    while moments[-1] < running_at + SETTLE_S:
        entries[len(moments)] = 1
        moments.append(time.perf_counter())
        if upgrade.poll() is None:
            running_at = moments[-1]
        time.sleep(WRITE_EVERY_S)
    status, _, errors = ended(upgrade)
    assert status == 0, errors
    assert entries.len() == len(moments) - 1
    return max(later - earlier for earlier, later in itertools.pairwise(moments))


def one_upgrade(origin: str, scratch: Path) -> tuple[float, float]:
    """Return the seconds of the pause, and those of one daemon's start after the upgrade."""
    source, version, wheel, _ = upgrade_of(origin, scratch)
    with UpgradingLab(3, origin, source, has_guest=True) as lab:
        for host in lab.hosts:
            place = ("--cpu", "0.1", "--host", lab.id_of(host))
            job = lab.ctl("submit", "-o", "id", "--no-files", *place, "sleep", "3600").strip()
            lab.wait_running(job)
        pause_s = longest_pause(lab, lab.begin_ctl("upgrade", "apply", lab.offer(version, wheel)))
        lab.wait_whole(version)
        return pause_s, statistics.median(start_of_one_daemon(lab) for _ in range(STARTS))


def main() -> None:
    """Upgrade from the last release, and from this code to a later schema."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--origins", nargs="+", default=[LAST, __version__])
    options = parser.parse_args()
    os.environ.pop("PYTHONPATH", None)  # Each daemon must import its own installation.
    figures = {}
    for origin in options.origins:
        with tempfile.TemporaryDirectory() as scratch:
            rounds = [one_upgrade(origin, Path(scratch, str(n))) for n in range(options.rounds)]
        pause_s, start_s = map(statistics.median, zip(*rounds, strict=True))
        figures[f"from_{origin}"] = {
            "pause_to_start": ratio(pause_s, start_s),
            "pause_s": round(pause_s, 2),
            "longest_pause_s": round(max(rounds)[0], 2),
            "start_s": round(start_s, 2),
        }
    report("upgrade_pause", {**figures, "wanted": {"pause_to_start": "<= 3"}})


if __name__ == "__main__":
    main()
