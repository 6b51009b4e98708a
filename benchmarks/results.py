"""How soon a job's curves appear, and the processor time of reading and comparing them.

A real daemon runs a job that prints 100 lines a second. The floor is a job whose lines have no
metrics. The reader alone is timed too: in a job's first minute, and with the series of ten hours.

Further jobs write one point each, to the log or to a CSV file, with the time as its value. The delay
until the API has that point is wall time.

The daemon then compares 100 runs of 100,000 points. The floor has runs of 1,000 points. Their
results are thinned and stored as a host does it, while the daemon is stopped.
"""

from __future__ import annotations

import asyncio
import copy
import math
import random
import sqlite3
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from statistics import mean

import psutil

from benchmarks.measure import ratio, report
from hostd.fs import CAS, ImageStore
from hostd.jobs.results import stored
from hostd.jobs.results.collector import READ_EVERY_S
from hostd.jobs.results.reading import Reading
from hostd.jobs.results.series import Series, SeriesSet
from hostd.runtime.logs.logread import Cursor
from hostd.runtime.logs.logstore import log_line
from tests.cluster.lab import give_base_image, wait_for
from tests.daemon_process import CACHE, DaemonProcess

LINES_PER_S = 100
MEASURED_S = 18
METRICS = ("loss", "acc", "lr")
LINE = "step {} loss {:.4f} acc 0.9012 lr 3.0e-04"
OTHER_LINE = "file {} size {:.4f} has been copied again"
PRINTER = """
import random, sys, time
start = time.monotonic()
for step in range(100_000):
    print(sys.argv[1].format(step, random.random()))
    time.sleep(max(0, start + step / 100 - time.monotonic()))
"""
WRITER = """
import sys, time
time.sleep(float(sys.argv[2]))
if sys.argv[1] == "log":
    print("step 1 loss", time.time())
else:
    with open("metrics.csv", "w") as file:
        print(f"step,loss\\n1,{time.time()}", file=file)
time.sleep(600)
"""
SUBMIT = ("-q", "submit", "--no-files", "--cpu", "0.2")


def series_of(points: int) -> Series:
    found = SeriesSet()
    for step in range(points):
        found.add("loss", "step", float(step), math.exp(-step / points) + random.random() / 10)
    return found.by_name["loss"]


def reader_rounds(earlier_lines: int) -> Iterator[float]:
    """Yield the percent of a core that each round of the reader takes in a job's next minute."""
    reading = Reading([])
    reading.read_lines([log_line("ct", "stdout", LINE.format(0, 1).encode(), 0)], Cursor())
    # A series with 256 times the points has the same buckets, each 256 times as large.
    factor = min(256, earlier_lines)
    earlier = series_of(earlier_lines // factor)
    earlier.bucket_size *= factor
    earlier.filled *= factor
    reading.state.of_log.by_name = {name: copy.deepcopy(earlier) for name in METRICS}
    texts = (LINE.format(earlier_lines + n, random.random()) for n in range(60 * LINES_PER_S))
    lines = [log_line("ct", "stdout", text.encode(), 0) for text in texts]
    size = round(READ_EVERY_S * LINES_PER_S)
    rounds = (lines[at : at + size] for at in range(0, len(lines), size))
    for each in rounds:
        yield reading.read_lines(each, Cursor()) / READ_EVERY_S * 100


def reader_figures() -> dict[str, object]:
    """The two readers take turns, so that the machine's other load meets both alike."""
    pairs = list(zip(reader_rounds(1), reader_rounds(10 * 3_600 * LINES_PER_S), strict=True))
    return {
        "reader_first_minute_pct": round(mean(first for first, _ in pairs), 2),
        "reader_tenth_hour_pct": round(mean(tenth for _, tenth in pairs), 2),
    }


def cpu_s(host: DaemonProcess) -> float:
    assert host.process is not None
    daemon = psutil.Process(host.process.pid)
    pool = [each for each in daemon.children() if "hostd.pool.worker" in each.cmdline()]
    # The last two times are those of ended children, among them the pool's idle processes.
    return float(sum(sum(each.cpu_times()[:4]) for each in (daemon, *pool)))


def daemon_pct(host: DaemonProcess, line: str) -> float:
    job = host.hostctl(*SUBMIT, "python", "-c", PRINTER, line, timeout_s=600).stdout.strip()
    wait_for("its first line", lambda: host.hostctl("logs", job).stdout)
    before_s = cpu_s(host)
    time.sleep(MEASURED_S)
    used_s = cpu_s(host) - before_s
    host.hostctl("job", "cancel", job).check_returncode()
    return round(used_s / MEASURED_S * 100, 2)


def delay_s(host: DaemonProcess, source: str, pause_s: float) -> float:
    """Return the time from a running job's first point until the API shows it."""
    words = ("python", "-c", WRITER, source, str(pause_s))
    job = host.hostctl(*SUBMIT, *words, timeout_s=600).stdout.strip()
    with closing(host.client()) as client:
        path = f"/api/v1/jobs/{job}/results?curves=1"
        metrics = wait_for("a curve", lambda: client.request("GET", path)["items"][0]["metrics"])
    found_s: float = time.time() - metrics["loss"]["last"]
    host.hostctl("job", "cancel", job).check_returncode()
    return round(found_s, 2)


def give_results(data: Path, points: int) -> None:
    series = series_of(points)
    with closing(CAS(data / "cas")) as cas, closing(sqlite3.connect(data / "state.db")) as db, db:
        images = ImageStore(cas, data / "images")
        sql = "SELECT container_id FROM job_attempts JOIN jobs ON id = job_id WHERE name = ?"
        for (attempt,) in db.execute(sql, (f"points-{points}",)).fetchall():
            curves = [stored.curve_of(e, series, attempt, "csv", stored.FILES) for e in METRICS]
            image = stored.save(images, stored.Results(curves, [], [stored.LOG, stored.FILES]))
            db.execute("REPLACE INTO attempt_results VALUES (?, ?)", (attempt, image))


def answer_ms(host: DaemonProcess, points: int, curves: int, times: int) -> float:
    path = f"/api/v1/jobs/points-{points}/results?curves={curves}"
    client = host.client()
    before_s = cpu_s(host)
    for _ in range(times):
        runs = client.request("GET", path)["items"]
        assert [run["metrics"]["loss"]["last_step"] for run in runs] == [points - 1] * 100
    return round((cpu_s(host) - before_s) / times * 1_000, 1)


def main() -> None:
    figures = reader_figures()
    sizes = (1_000, 100_000)
    with tempfile.TemporaryDirectory(prefix="hostd-bench-", dir=CACHE) as data:
        asyncio.run(give_base_image(Path(data)))
        with DaemonProcess(Path(data)) as host:
            for points in sizes:
                array = ("--wait", "--array", "0-99", "--name", f"points-{points}", "true")
                host.hostctl(*SUBMIT, *array, timeout_s=600).check_returncode()
            host.stop()
            for points in sizes:
                give_results(Path(data), points)
            host.start()
            figures["daemon_with_metrics_pct"] = daemon_pct(host, LINE)
            figures["daemon_without_metrics_pct"] = daemon_pct(host, OTHER_LINE)
            for source in ("log", "csv"):
                # The second point comes just after a round of the reader, which is the worst case.
                delays_s = [delay_s(host, source, each) for each in (0, READ_EVERY_S + 0.1)]
                figures[f"curve_from_{source}_max_s"] = max(delays_s)
            for name, curves, times in (("first_table", 0, 1), ("table", 0, 15), ("curves", 3, 15)):
                short, long = (answer_ms(host, points, curves, times) for points in sizes)
                figures[name] = {"short_ms": short, "long_ms": long, "ratio": ratio(long, short)}
    report("results", figures)


if __name__ == "__main__":
    main()
