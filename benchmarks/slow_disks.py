"""What a busy disk and a hung one cost a lab of three hosts.

First a job writes checkpoints on the leader's disk, which takes 100 MB/s, and the elections are
counted. Then that disk is frozen, and a short job on a good host is compared with its quiet time.
Only cgroup v1 can limit a whole device, so the first part needs its controller ``blkio``.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.measure import ratio, report, summary
from tests.support.slow_disks import frozen_disk
from tests.support.small_lab import SmallLab

THROTTLE = Path("/sys/fs/cgroup/blkio/blkio.throttle.write_bps_device")
BYTES_PER_S = 100_000_000
TRAINER = """while :; do
    { date; dd if=/dev/zero bs=4000000 count=100 2>/dev/null; } >new.pt
    mv new.pt model.pt && echo checkpoint
    sleep 15
done"""
SETTLE_S = 30
JOBS = 15


@contextlib.contextmanager
def throttled(place: Path) -> Iterator[None]:
    """Limit the writes to the device of a file system."""
    number = place.stat().st_dev
    device = f"{os.major(number)}:{os.minor(number)}"
    THROTTLE.write_text(f"{device} {BYTES_PER_S}")
    try:
        yield
    finally:
        THROTTLE.write_text(f"{device} 0")


def under_checkpoints(lab: SmallLab, minutes: float) -> dict[str, object]:
    """Change the state once a second while the leader's disk takes checkpoints."""
    assert lab.leader() is lab.host(1)
    term = lab.api("GET", "/cluster/leader")["term"]
    changes: list[float] = []
    with throttled(lab.host(1).data_dir):
        job = lab.job(1, TRAINER, "--grace", "0").strip()
        until_s = time.monotonic() + 60 * minutes
        while (began_s := time.monotonic()) < until_s:
            lab.api("PATCH", f"/hosts/{lab.id(2)}", {"labels": {"turn": str(len(changes))}})
            changes.append(time.monotonic() - began_s)
            time.sleep(1)
        elections = lab.api("GET", "/cluster/leader")["term"] - term
    lab.ctl("-y", "job", "cancel", job)
    return {
        "elections": elections,
        "checkpoints": lab.try_ctl("attach", job).stdout.split().count("checkpoint"),
        "change": summary(changes),
        "slowest_change_s": round(max(changes), 1),
    }


def short_jobs_s(lab: SmallLab) -> list[float]:
    """Return the times of ``submit --wait`` for jobs on host 2 that write a result."""
    words = "-q", "submit", "--wait", "--no-files", "--image", "box", "--host", lab.id(2)
    times = []
    for _ in range(JOBS):
        began_s = time.monotonic()
        lab.host(2).hostctl(*words, "sh", "-c", "head -c 9000 /dev/urandom >result", check=True)
        times.append(time.monotonic() - began_s)
    return times


def with_hung_disk(lab: SmallLab) -> dict[str, object]:
    """Time short jobs before, while and after the disk of host 1 takes no write."""
    quiet = short_jobs_s(lab)
    with frozen_disk(lab.host(1).data_dir):
        time.sleep(SETTLE_S)
        hung = short_jobs_s(lab)
    time.sleep(SETTLE_S)
    quiet += short_jobs_s(lab)
    return {
        "hung_vs_quiet": ratio(statistics.median(hung), statistics.median(quiet)),
        "quiet": summary(quiet),
        "hung": summary(hung),
    }


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=10, help="of checkpoints")
    options = parser.parse_args()
    lab = SmallLab(3, disks={1: 12_000})
    for host in lab.hosts:
        host.time_scale = 1
    figures: dict[str, object] = {"checkpoints": "not measured: there is no blkio of cgroup v1"}
    with lab:
        lab.wait_safe()
        if THROTTLE.exists():
            figures["checkpoints"] = under_checkpoints(lab, options.minutes)
        try:
            figures["hung_disk"] = with_hung_disk(lab)
        except subprocess.SubprocessError:
            print(*(host.log() for host in lab.hosts), sep="\n", file=sys.stderr)
            raise
        finally:
            report("slow_disks", figures)


if __name__ == "__main__":
    main()
