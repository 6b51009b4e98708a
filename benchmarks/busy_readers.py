"""The pauses of a daemon's event loop while it reads the metrics of 24 jobs at once.

All tasks of an array get a long log file at the same moment. A client asks the daemon for a sign of
life again and again, until all numbers are in the table. The processor time of the loop's thread
between two answers bounds its longest pause. That of all threads also has the waits for the
interpreter's lock. The floor is the same daemon, with the same jobs, before they get their files.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from pathlib import Path

import psutil

from benchmarks.measure import report
from tests.cluster.lab import wait_for
from tests.support.small_lab import SmallLab

SCRIPT = "touch /s/up$HOSTD_ARRAY_INDEX; until cp /s/go train.log; do sleep 1; done 2>&-; sleep 900"
ASK_EVERY_S = 0.02
ASKS_PER_CHECK = 100
TIMEOUT_S = 600


def measure(lab: SmallLab, is_over: Callable[[], bool]) -> dict[str, float]:
    host = lab.host(1)
    daemon = psutil.Process(host.process.pid)

    def used_s() -> tuple[float, float]:
        loop_ns = int(Path(f"/proc/{daemon.pid}/schedstat").read_text().split()[0])
        return loop_ns / 1e9, sum(daemon.cpu_times()[:2])

    steps: list[tuple[float, float]] = []
    first = before = used_s()
    started_s = time.monotonic()
    while not steps or not is_over():
        assert time.monotonic() - started_s < TIMEOUT_S, "the numbers have not arrived"
        for _ in range(ASKS_PER_CHECK):
            host.client().request_bytes("GET", "/healthz")
            after = used_s()
            steps.append((after[0] - before[0], after[1] - before[1]))
            before = after
            time.sleep(ASK_EVERY_S)
    workers = [each for each in daemon.children() if "hostd.pool.worker" in each.cmdline()]
    return {
        "loop_pause_max_s": round(max(loop_s for loop_s, _ in steps), 3),
        "all_threads_max_s": round(max(all_s for _, all_s in steps), 3),
        "daemon_cpu_s": round(before[1] - first[1], 2),
        "pool_cpu_s": round(sum(sum(each.cpu_times()[:2]) for each in workers), 2),
        "wall_s": round(time.monotonic() - started_s, 1),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--readers", type=int, default=24)
    parser.add_argument("--lines", type=int, default=8_000)
    options = parser.parse_args()
    with SmallLab(1) as lab:
        lines = (f"step {n} loss {9 / n:.5f} lr 0.001\n" for n in range(1, options.lines + 1))
        (lab.shared / "lines").write_text("".join(lines))
        array = ("--array", f"1-{options.readers}", "--cpu", "0.01")
        job = lab.job(1, SCRIPT, *array, "--host-dir", f"{lab.shared}:/s").strip()
        wait_for("all tasks", lambda: len(list(lab.shared.glob("up*"))) == options.readers)

        def has_all_numbers() -> bool:
            runs = lab.api("GET", f"/jobs/{job}/results")["items"]
            steps = {run["metrics"].get("loss", {}).get("last_step") for run in runs}
            return steps == {options.lines}

        floor = measure(lab, lambda: True)
        (lab.shared / "lines").rename(lab.shared / "go")
        busy = measure(lab, has_all_numbers)
        lab.ctl("job", "cancel", job)
    report("busy_readers", {**vars(options), "idle": floor, "busy": busy})


if __name__ == "__main__":
    main()
