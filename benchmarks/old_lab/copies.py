"""What the copies of an old lab's state cost: two hosts' joins, a backup, and its restore.

    python -m benchmarks.old_lab.copies [--jobs 100000 1000000] [--keep DIRECTORY]

Each step runs at each size, in a lab of ``make.py``. It is linear if its time for each job does not
grow. The joins and the backup run beside a bystander, and the leader's changes are counted. With
``--keep``, the labs are the subdirectories that are named by their numbers of jobs. Daemons run only
on copies of them.

``hostctl submit`` returns only when its image has all its copies, so in a lab that has just grown it
waits for the base image. That wait does not depend on the history. The bystander therefore names the
image by its id, and ``next_submit_s`` is the time of a usual submission right after a join.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psutil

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


class BystanderWithImage(Bystander):
    """Submits without a build, and then holds the job, so that ``hostctl`` starts as usual."""

    def __init__(self, person: Person, image_id: str) -> None:
        self._job = {"name": "bystander", "image_id": image_id, "command": ["true"]}
        super().__init__(person)

    def _submit(self) -> None:
        job = json.loads(self._person.post("/jobs", {**self._job, "begin_at_us": 1 << 52}))
        self._person.run("job", "hold", job["id"])


def _peak_mib(host: DaemonProcess) -> int:
    assert host.process is not None
    peak = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{host.process.pid}/status").read_text())
    assert peak is not None
    return int(peak[1]) >> 10


def _term(host: DaemonProcess) -> int:
    return int(first_value(host.data_dir, "SELECT term FROM meta"))


def _processor_s(hosts: Iterable[DaemonProcess]) -> float:
    """Return the processor time that these daemons have used."""
    running = (psutil.Process(host.process.pid) for host in hosts if host.process is not None)
    return float(sum(sum(each.cpu_times()[:2]) for each in running))


def _ended_children_s() -> float:
    times = os.times()
    return times.children_user + times.children_system


def _forget_log(data_dir: Path) -> None:
    """Delete the log, as years of use would have. A new host then needs a copy of the state."""
    with closing(sqlite3.connect(data_dir / "state.db")) as db, db:
        before = "SELECT term FROM log WHERE log_index = applied - 1"
        db.execute(f"UPDATE meta SET base_term = coalesce(({before}), base_term)")
        db.execute("DELETE FROM log WHERE log_index < (SELECT applied FROM meta)")


def _join(lab: Lab, host: DaemonProcess) -> None:
    oldest = first_value(lab.hosts[0].data_dir, "SELECT id FROM jobs ORDER BY number LIMIT 1")
    lab.join(host)
    sql = f"SELECT 1 FROM jobs WHERE id = '{oldest}'"
    wait_for("it has the state", lambda: first_value(host.data_dir, sql), deadline_s=DEADLINE_S)


def _copy_beside_bystander(
    lab: Lab, image_id: str, top: Path
) -> Iterator[tuple[str, dict[str, Any]]]:
    leader, second, third = lab.hosts
    person = LocalPerson(leader)
    bystander = BystanderWithImage(person, image_id)

    def beside(step: Callable[[], object]) -> dict[str, Any]:
        term, began_s = _term(leader), _processor_s(lab.hosts)
        burden = bystander.beside(step)
        used_s = _processor_s(lab.hosts) - began_s
        return burden._asdict() | {"processor_s": used_s, "elections": _term(leader) - term}

    submit = partial(person.run, "submit", "--no-files", "--hold", "true", timeout_s=DEADLINE_S)
    for name, host in {"second host joins": second, "third host joins": third}.items():
        figures = beside(partial(_join, lab, host))
        yield name, figures | {"new_host_peak_mib": _peak_mib(host), "next_submit_s": timed(submit)}
    yield "backup", beside(partial(back_up, leader, top, "backups", DEADLINE_S))


def _restore(top: Path, job_id: str) -> dict[str, Any]:
    began, began_s = time.perf_counter(), _ended_children_s()
    with restored_copy(top, "backups", DEADLINE_S) as host:
        host.client().request("GET", f"/api/v1/jobs/{job_id}")
        figures = {"seconds": time.perf_counter() - began, "peak_mib": _peak_mib(host)}
    return figures | {"processor_s": _ended_children_s() - began_s}


def _steps(original: Path, top: Path) -> Iterator[tuple[str, dict[str, Any]]]:
    samples = json.loads((original / SAMPLES).read_text())
    (top / "passphrase").write_text("the passphrase of an old lab\n")
    lab = Lab(3)
    subprocess.run(["cp", "-aT", "--reflink=auto", original, lab.hosts[0].data_dir], check=True)
    _forget_log(lab.hosts[0].data_dir)
    with lab:
        yield from _copy_beside_bystander(lab, samples["image"], top)
    yield "restore", _restore(top, samples["jobs"]["plain"])


def measure(original: Path, jobs: int, top: Path) -> dict[str, dict[str, Any]]:
    """Return the figures of each step for one lab, which is made unless the directory has it."""
    if not (original / SAMPLES).exists():
        make(original, jobs)
    found = {}
    # A restored daemon checks its whole state before it answers.
    with patch("tests.daemon_process.READY_TIMEOUT_S", DEADLINE_S):
        for name, figures in _steps(original, top):
            found[name] = {key: round(value, 1) for key, value in figures.items()}
            print(jobs, name, found[name], sep="\t", file=sys.stderr)
    return found


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--keep", type=Path, help="make the labs here, or use those that it has")
    options = parser.parse_args()
    CACHE.mkdir(parents=True, exist_ok=True)
    sizes = {}
    for jobs in sorted(options.jobs):
        with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            original = ((options.keep or Path(scratch)) / str(jobs)).resolve()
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
