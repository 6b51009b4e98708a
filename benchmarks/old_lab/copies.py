"""What the copies of an old lab's state cost: two hosts' joins, a backup, and its restore.

    python -m benchmarks.old_lab.copies [--jobs 20000 200000] [--keep DIRECTORY]

Each step runs at each size, in a lab of ``make.py``. It is linear if its time for each job does not
grow. The joins and the backup run beside a bystander, and the leader's changes are counted. With
``--keep``, the labs are the subdirectories that are named by their numbers of jobs.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.measure import ratio, report, timed
from benchmarks.old_lab.bystander import Bystander
from benchmarks.old_lab.looking import first_value
from benchmarks.old_lab.make import SAMPLES, Person, make
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import CACHE, DaemonProcess
from tests.support.backups import back_up, restored_copy

DEADLINE_S = 3_600


class LocalPerson(Person):
    """Somebody at a host's socket, since its port is in another network namespace."""

    def __init__(self, host: DaemonProcess) -> None:
        self.host, self.environ = host, {}

    def post(self, path: str, body: object) -> bytes:
        """Send a change that must succeed."""
        return json.dumps(self.host.client().request("POST", f"/api/v1{path}", body)).encode()


def _peak_mib(host: DaemonProcess) -> int:
    assert host.process is not None
    peak = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{host.process.pid}/status").read_text())
    assert peak is not None
    return int(peak[1]) >> 10


def _term(host: DaemonProcess) -> int:
    return int(first_value(host.data_dir, "SELECT term FROM meta"))


def _join(lab: Lab, host: DaemonProcess, job_id: str) -> None:
    lab.join(host)
    sql = f"SELECT 1 FROM jobs WHERE id = '{job_id}'"
    wait_for("it has the state", lambda: first_value(host.data_dir, sql), deadline_s=DEADLINE_S)


def measure(original: Path, jobs: int, top: Path) -> dict[str, dict[str, Any]]:
    """Return the figures of each step for one lab, which is made unless the directory has it."""
    if not (original / SAMPLES).exists():
        make(original, jobs)
    job_id = json.loads((original / SAMPLES).read_text())["jobs"]["plain"]
    (top / "passphrase").write_text("the passphrase of an old lab\n")
    found: dict[str, dict[str, Any]] = {}
    lab = Lab(3)
    leader, *others = lab.hosts
    subprocess.run(["cp", "-aT", original, leader.data_dir], check=True)
    with lab:
        bystander = Bystander(LocalPerson(leader))
        steps = {
            "second host joins": partial(_join, lab, others[0], job_id),
            "third host joins": partial(_join, lab, others[1], job_id),
            "backup": partial(back_up, leader, top, "backups"),
        }
        for name, step in steps.items():
            term = _term(leader)
            found[name] = bystander.beside(step)._asdict() | {"elections": _term(leader) - term}
            print(jobs, name, *found[name].values(), sep="\t", file=sys.stderr)
        for name, host in zip(steps, others, strict=False):
            found[name]["new_host_peak_mib"] = _peak_mib(host)

    def restore() -> None:
        with restored_copy(top, "backups") as host:
            host.client().request("GET", f"/api/v1/jobs/{job_id}")
            found["restore"] = {"peak_mib": _peak_mib(host)}

    seconds = timed(restore)
    found["restore"]["seconds"] = seconds
    return {name: each | {"seconds": round(each["seconds"], 1)} for name, each in found.items()}


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, nargs="+", default=[20_000, 200_000])
    parser.add_argument("--keep", type=Path, help="make the labs here, or use those that it has")
    options = parser.parse_args()
    CACHE.mkdir(parents=True, exist_ok=True)
    sizes = {}
    for jobs in sorted(options.jobs):
        with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            original = (options.keep or Path(scratch)).resolve() / str(jobs)
            sizes[jobs] = measure(original, jobs, Path(scratch))
    least, most = min(sizes), max(sizes)
    growth = {
        name: ratio(each["seconds"] / most, sizes[least][name]["seconds"] / least)
        for name, each in sizes[most].items()
    }
    targets = {"time_per_job_vs_smallest": 1, "peak_mib": 500, "elections": 0}
    figures = {"jobs": sizes, "time_per_job_vs_smallest": growth, "targets": targets}
    report("old_lab_copies", figures)


if __name__ == "__main__":
    main()
