"""What the score and the table of a sweep cost at the manual's limits: 1,000 runs of 200 metrics.

python -m benchmarks.large_sweep [--runs 1000]

One task runs for real. The others are copies of its rows, each with results of its own, which are
stored while the daemon is stopped. A bystander submits jobs during each request.
"""

from __future__ import annotations

import argparse
import random
import sqlite3
import statistics
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

import psutil

from benchmarks.measure import new_daemon, ratio, report, timed
from benchmarks.mixed_work import hostctl, peak_during
from benchmarks.results import cpu_s, series_of
from hostd.fs import CAS, ImageStore
from hostd.jobs.results import stored
from hostd.jobs.results.series import SERIES_MAX
from tests.daemon_process import DaemonProcess

POINTS = 2_000
NAMES = ("loss", "val_acc", *(f"acc_class{number}" for number in range(SERIES_MAX - 2)))


def copy_task(db: sqlite3.Connection, job: str, runs: int) -> None:
    """Make an array of one task into one with so many."""
    sql = "UPDATE jobs SET terms = json_set(terms, '$.array', ?) WHERE id = ?"
    db.execute(sql, (f"0-{runs - 1}", job))
    changed = {"position": "?1", "container_id": "printf('%.25s%04d', container_id, ?1)"}
    for table in ("job_tasks", "job_attempts"):
        names = db.execute("SELECT name FROM pragma_table_info(?)", (table,))
        columns = ", ".join(changed.get(name, name) for (name,) in names)
        sql = (
            f"INSERT INTO {table} SELECT {columns} FROM {table} WHERE job_id = ?2 AND position = 0"
        )
        db.executemany(sql, ((position, job) for position in range(1, runs)))


def give_results(data: Path, job: str, runs: int) -> None:
    """Give a stopped host's job its runs, each with another choice among the same series."""
    series = [series_of(POINTS) for _ in range(8)]
    choices = [
        [stored.curve_of(name, each, "metrics.csv", "csv", stored.FILES) for each in series]
        for name in NAMES
    ]
    with closing(CAS(data / "cas")) as cas, closing(sqlite3.connect(data / "state.db")) as db, db:
        images = ImageStore(cas, data / "images")
        copy_task(db, job, runs)
        sql = "SELECT container_id FROM job_attempts WHERE job_id = ?"
        for (attempt,) in db.execute(sql, (job,)).fetchall():
            curves = list(map(random.choice, choices))
            image = stored.save(images, stored.Results(curves, [], [stored.LOG, stored.FILES]))
            db.execute("REPLACE INTO attempt_results VALUES (?, ?)", (attempt, image))


def make_sweep(host: DaemonProcess, runs: int) -> str:
    job = hostctl(host, "submit", "--no-files", "--name", "sweep", "--array", "0-0", "true")
    hostctl(host, "attach", job)
    host.stop()
    give_results(host.data_dir, job, runs)
    host.start()
    return job


def submit_s(host: DaemonProcess) -> float:
    return timed(partial(hostctl, host, "submit", "--no-files", "--hold", "true"))


def cost_of(host: DaemonProcess, path: str, quiet_s: float) -> dict[str, float]:
    assert host.process is not None
    daemon = psutil.Process(host.process.pid)
    figures = {"pool_peak_mib": 0.0}

    def ask() -> None:
        get = partial(host.client().request_bytes, "GET", f"/api/v1{path}", timeout=600)
        with ThreadPoolExecutor(1) as thread:
            answer = thread.submit(get)
            slowest_s = submit_s(host)
            while not answer.done():
                slowest_s = max(slowest_s, submit_s(host))
                most = max(each.memory_info().rss >> 20 for each in daemon.children())
                figures["pool_peak_mib"] = max(figures["pool_peak_mib"], most)
        figures["answer_mb"] = round(len(answer.result()) / 1e6, 1)
        figures["submit_vs_quiet"] = ratio(slowest_s, quiet_s)

    before_s = cpu_s(host)
    of_daemon = peak_during(daemon.pid, ask)
    return figures | {
        "daemon_peak_mib": of_daemon["peak_mib"],
        "daemon_cpu_s": of_daemon["cpu_s"],
        "cpu_s": round(cpu_s(host) - before_s, 1),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=1_000)
    with new_daemon() as host:
        job = make_sweep(host, parser.parse_args().runs)
        quiet_s = statistics.median(submit_s(host) for _ in range(5))
        paths = {
            "first_score": f"/scores?jobs={job}",
            "second_score": f"/scores?jobs={job}",
            "table": f"/jobs/{job}/results",
            "csv": f"/jobs/{job}/results.csv",
            "page": f"/jobs/{job}/results?curves=12",
            "all_curves": f"/jobs/{job}/results?curves={SERIES_MAX}",
        }
        report("large_sweep", {name: cost_of(host, path, quiet_s) for name, path in paths.items()})


if __name__ == "__main__":
    main()
