"""100,000 queued jobs of one user: what they cost that user, another one, and the daemon.

The floor of each figure is the same daemon before they were submitted. They wait behind a job
that holds the memory that they ask for. The first go through the API; the others are copies of
their rows, which the leader reads from the store as it reads every job.
"""

from __future__ import annotations

import argparse
import signal
import sqlite3
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from typing import Any

import psutil

from benchmarks.long_queue import share_of_a_core
from benchmarks.measure import daemon, ratio, report, timed
from hostd.errors import Error, QuotaExceededError
from hostd.ids import new_id
from tests.daemon_process import DaemonProcess, free_port

ROUNDS = 9
THROUGH_THE_API = 1_000


def commands(host: DaemonProcess, other: dict[str, str], memory: str) -> dict[str, float]:
    """Median seconds of what the owner of the queue does, and of what another user does."""

    def run(env: dict[str, str], *words: str) -> None:
        done = host.hostctl("-q", *words, env=env)
        assert done.returncode == 0, done.stderr

    submit = "submit", "--no-files", "--cpu", "0.1"
    works = {
        "submit": partial(run, {}, *submit, "--name", "probe", "--memory", memory, "true"),
        "job_list": partial(run, {}, "job", "list"),
        "others_job_list": partial(run, other, "job", "list", "--mine"),
        "others_job": partial(run, other, *submit, "--wait", "true"),
    }
    times: dict[str, list[float]] = {name: [] for name in works}
    for _ in range(ROUNDS):
        for name, work in works.items():
            times[name].append(timed(work))
            if name == "submit":
                run({}, "job", "cancel", "--name", "probe")
    return {name: statistics.median(each) for name, each in times.items()}


def copy_last_job(host: DaemonProcess, count: int) -> None:
    """Add this many jobs to the store of a single host, under other ids and names."""
    with closing(sqlite3.connect(host.data_dir / "state.db", timeout=60)) as db, db:
        _, _, _, *rest = db.execute("SELECT * FROM jobs ORDER BY number DESC").fetchone()
        rows = ((new_id("fc"), f"copy-{number}", *rest) for number in range(count))
        db.executemany(f"INSERT INTO jobs VALUES (NULL, ?, ?{', ?' * len(rest)})", rows)


def restart_s(host: DaemonProcess, count: int) -> float:
    """From SIGHUP until all jobs are listed again."""
    assert host.process is not None
    request = host.client().request
    before, begin = request("GET", "/api/v1/status")["started_at_us"], time.perf_counter()
    host.process.send_signal(signal.SIGHUP)
    while time.perf_counter() < begin + 300:
        with suppress(Error):
            if request("GET", "/api/v1/status")["started_at_us"] > before:
                assert request("GET", "/api/v1/jobs?limit=1")["total"] == count
                return time.perf_counter() - begin
        time.sleep(0.05)
    raise AssertionError("the daemon did not come back")


def measure(count: int) -> dict[str, Any]:
    """All figures."""
    listen = f"127.0.0.1:{free_port()}"
    with daemon(**{"api.listen": listen, "limits.jobs_per_user_max": count + 1}) as host:
        assert host.process is not None
        process, request = psutil.Process(host.process.pid), host.client().request
        host.hostctl("user", "add", "other", check=True)
        token = request("POST", "/api/v1/tokens", {"user": "other"})["token"]
        other = {"HOSTD_SOCKET": "", "HOSTD_URL": f"http://{listen}", "HOSTD_TOKEN": token}
        memory_mib = int(psutil.virtual_memory().total * 0.6 / 2**20)
        words = "--no-files", "--cpu", "0.1", "--grace", "0", "--memory", f"{memory_mib}M"
        holder = host.hostctl("-q", "submit", *words, "sleep", "1d", check=True).stdout.strip()
        job = {"image_id": request("GET", f"/api/v1/jobs/{holder}")["image_id"], "cpu": 0.1}

        def submit(number: int) -> None:
            own = {"name": f"sweep-{number}", "command": ["python", "train.py", f"--seed={number}"]}
            request("POST", "/api/v1/jobs", {**job, **own, "memory_mib": memory_mib})

        try:
            empty = commands(host, other, f"{memory_mib}M")
            empty_mb = process.memory_info().rss / 1e6
            first = min(THROUGH_THE_API, count - 2)
            with ThreadPoolExecutor(8) as threads:
                fill_s = timed(lambda: list(threads.map(submit, range(first))))
            copy_last_job(host, count - 2 - first)
            submit(first)
            full = commands(host, other, f"{memory_mib}M")
            figures = {
                name: {
                    "empty_ms": round(empty[name] * 1e3),
                    "vs_empty": ratio(full[name], empty[name]),
                }
                for name in empty
            }
            rest = {
                "submits_per_s": round(first / fill_s),
                "idle_pct": share_of_a_core(process, 10),
                "empty_daemon_mb": round(empty_mb),
                "daemon_mb": round(process.memory_info().rss / 1e6),
                "restart_s": round(restart_s(host, count), 1),
            }
            submit(count)
            try:
                submit(count + 1)
            except QuotaExceededError as error:
                refusal = error.text
            else:
                raise AssertionError("the cap let a job pass")
        finally:
            cancel = partial(request, "POST", "/api/v1/jobs/cancel", {"mine": True}, timeout=600)
            cancel_s = timed(cancel)
        return {**figures, **rest, "refusal": refusal, "cancel_all_s": round(cancel_s, 1)}


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=100_000)
    count = parser.parse_args().jobs
    bars = {"vs_empty": "<= 2", "daemon_mb": "< 400"}
    report("many_jobs", {"jobs": count, **measure(count), "bars": bars})


if __name__ == "__main__":
    main()
