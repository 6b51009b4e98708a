"""What logs cost the leader's network, their host's disk, and the event loops, in a lab of three.

A job on a follower prints random lines, first below its log's limit and then as many beyond it,
while a reader follows it through the third host. The floor for the leader is the same time without
output. Then jobs and a function print empty lines as fast as they can. A client asks each daemon
for a sign of life again and again, and the processor time of the loop's thread between two answers
bounds its longest pause.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.measure import ratio, report
from tests.daemon_process import DaemonProcess
from tests.support.job_logs import gated, go_on, log_of, run_flooding_function
from tests.support.small_lab import SmallLab

LIMIT_BYTES = 16 * 2**20
ROUNDS, ROUND_BYTES = 8, 300_000
PRINTS = (
    f"for n in $(seq {ROUNDS}); do head -c {ROUND_BYTES * 3 // 4} /dev/urandom | base64; sleep 1;"
    " done; echo done"
)
FILLS = f"yes | head -n {LIMIT_BYTES // 140}; sleep 3; echo done"
"""A short line takes more than 140 bytes in a log."""
ASK_EVERY_S = 0.01


def proc_file(host: DaemonProcess, name: str) -> str:
    assert host.process is not None, "the daemon runs"
    return Path(f"/proc/{host.process.pid}/{name}").read_text()


def received_bytes(host: DaemonProcess) -> int:
    return int(proc_file(host, "net/dev").partition("eth0:")[2].split()[0])


def written_bytes(host: DaemonProcess) -> int:
    return int(proc_file(host, "io").partition("\nwrite_bytes:")[2].split()[0])


def measure_bytes(lab: SmallLab) -> dict[str, float]:
    leader, own, other = lab.hosts
    job = lab.job(2, gated("echo done", PRINTS, FILLS, PRINTS, "true")).split()[0]
    followed = log_of(other, job, "follow=1")
    assert "done" in followed

    def step() -> tuple[int, int, float]:
        received, written, began_s = received_bytes(leader), written_bytes(own), time.monotonic()
        go_on(own, job)
        assert "done" in followed
        took_s = time.monotonic() - began_s
        return received_bytes(leader) - received, written_bytes(own) - written, took_s

    (received, below, took_s), _, (_, beyond, _) = step(), step(), step()
    before = received_bytes(leader)
    time.sleep(took_s)
    silent = received_bytes(leader) - before
    go_on(own, job)
    list(followed)
    return {
        "printed": ROUNDS * ROUND_BYTES,
        "leader_received": received,
        "leader_received_without_output": silent,
        "written_below_limit": below,
        "written_beyond_vs_below": ratio(beyond, below),
    }


def longest_pauses_s(lab: SmallLab, work: Callable[[], object]) -> dict[str, float]:
    def watch(host: DaemonProcess) -> float:
        longest_ns, before_ns = 0, int(proc_file(host, "schedstat").split()[0])
        while not done.done():
            host.client().request_bytes("GET", "/healthz")
            after_ns = int(proc_file(host, "schedstat").split()[0])
            longest_ns, before_ns = max(longest_ns, after_ns - before_ns), after_ns
            time.sleep(ASK_EVERY_S)
        return round(longest_ns / 1e9, 3)

    with ThreadPoolExecutor(4) as threads:
        done = threads.submit(work)
        pauses = list(threads.map(watch, lab.hosts))
        done.result()
    return dict(zip(("leader", "own_host", "holder"), pauses, strict=True))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--floods", type=int, default=4, help="jobs that print at once")
    parser.add_argument("--lines", type=int, default=100_000, help="of each flood")
    options = parser.parse_args()
    with SmallLab(3, has_base_image=True, settings={"runtime.log_bytes_max": LIMIT_BYTES}) as lab:
        lab.wait_safe()

        def jobs(lines: int) -> None:
            job = lab.job(2, f"yes '' | head -n {lines}", "--array", f"1-{options.floods}")
            list(log_of(lab.host(3), job.split()[0], "follow=1&text=nothing"))

        figures = {
            "bytes": measure_bytes(lab),
            "pause_s_without_flood": longest_pauses_s(lab, lambda: jobs(1)),
            "pause_s_jobs": longest_pauses_s(lab, lambda: jobs(options.lines)),
        }
        run_flooding_function(lab, 2, 1)
        figures["pause_s_function"] = longest_pauses_s(
            lab, lambda: run_flooding_function(lab, 2, options.lines)
        )
        assert lab.leader() is lab.host(1), "the leader has changed"
    report("logs", figures)


if __name__ == "__main__":
    main()
