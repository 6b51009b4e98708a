"""A queue of 10,000 requests: what it costs a real daemon while nothing happens, and one pass.

The floor of the first figure is the same daemon with an empty queue. The pass is over 50 full
hosts of 8 GPUs and requests of 10 users and 20 shapes: once when nothing fits, once after a job has
ended. All jobs may be preempted, and the users hold nearly equal parts.

A submission is timed behind 10 and behind 10,000 waiting jobs that all have different sizes. It
includes the notes and the place in the answer, and the passes that follow.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

import psutil

import hostd
from benchmarks.measure import new_daemon, ratio, report, summary
from hostd.clock import SystemClock
from hostd.ids import HostId
from hostd.model import GPU
from hostd.scheduler.ledger import Allocation, Host, Ledger, Placement
from hostd.scheduler.plan import History, plan
from hostd.scheduler.queue import Queue
from hostd.scheduler.request import AllocationRequest, Demand
from hostd.scheduler.resources import Resources
from tests.fakes.unlike_hosts import UnlikeHosts

SHAPES = [
    Demand(cpu=cpu, memory_mib=8_192 * count, gpu=(f"{kind}:{count}",))
    for cpu in (2.0, 6.0)
    for kind, count in [(kind, count) for kind in ("A100", "ANY") for count in (1, 2, 3, 4, 8)]
]

USERS = 10
JOBS = 900
SUBMISSIONS = 10
SETTLE_S = 45
"""A new daemon checks its store, and that work must not count as the cost of an empty queue."""

app = hostd.App("long-queue")


@app.function(cpu=os.cpu_count(), timeout=3_600, serialized=True)
def hold() -> None:
    time.sleep(3_600)


@app.function(cpu=1, serialized=True)
def wait() -> None:
    pass


def full_cluster(hosts: int) -> Ledger:
    """Every GPU has a job of its own, beside 24 small containers on each host."""
    ledger, now_us = Ledger(), SystemClock().wall_us()
    turns = itertools.count()
    for host_id in (HostId(f"ho-{number}") for number in range(hosts)):
        gpus = tuple(GPU(id=f"{host_id}/{n}", model="NVIDIA A100", minor=n) for n in range(8))
        capacity = Resources(cpu=64, memory_mib=512_000, gpus=gpus, containers=500, starts=512)
        ledger.set_host(Host(id=host_id, name=host_id, capacity=capacity))
        for number in range(32):
            own = tuple(gpu.id for gpu in gpus[number : number + 1])
            request = AllocationRequest(
                id=f"{host_id}.{number}",
                kind="job",
                owner=f"user{(next(turns) if own else number) % USERS}",
                name="",
                submitted_at_us=0,
                demand=Demand(cpu=4 if own else 0.5),
                time_limit_s=3_600 + random.Random(number).randrange(10**5),
                is_preemptible=True,
            )
            begun_us = now_us - 3_600_000_000
            ledger.put(Allocation.of(request.id, request, Placement(host_id, own), begun_us))
    return ledger


def pass_seconds(hosts: int, requests: int) -> dict[str, object]:
    """Processor time of one pass."""
    ledger, queue, now_us = full_cluster(hosts), Queue(), SystemClock().wall_us()
    for number in range(requests):
        request = AllocationRequest(
            id=f"fu-{number}",
            kind="job",
            owner=f"user{number // len(SHAPES) % USERS}",
            name="",
            submitted_at_us=now_us + number,
            demand=SHAPES[number % len(SHAPES)],
            is_paced=True,
        )
        queue.put(request)

    def timed_passes(starts: int) -> dict[str, float]:
        times = []
        for _ in range(50):
            begin = time.process_time()
            decided = plan(queue, ledger, History(), tuple, now_us=SystemClock().wall_us())
            times.append(time.process_time() - begin)
            assert len(decided.starts) == starts
        return summary(times)

    nothing_fits = timed_passes(0)
    ledger.release("ho-0.0")
    return {"nothing_fits": nothing_fits, "one_starts": timed_passes(1)}


def submission_ms(hosts: int, waiting: int) -> float:
    """Return the processor time that the scheduler spends on one more job that has to wait."""
    lab, sizes = UnlikeHosts(), itertools.count(1)
    for account in full_cluster(hosts).accounts.values():
        lab.allocator.set_host(account.host)
    lab.submit("all", gpu=["ANY:8"], copies=hosts, time_limit_s=86_400)

    def submit() -> str:
        size = next(sizes)
        wanted = {"memory_mib": size, "gpu": ["ANY:1"], "time_limit_s": 86_400}
        request = lab.request(f"job-{size}", owner=f"user{size % USERS}", **wanted)
        lab.allocator.submission_notes(request)
        lab.allocator.submit(request, lab.take)
        return str(request.id)

    for _ in range(waiting):
        submit()
    lab.timers.advance(10)
    times = []
    for _ in range(SUBMISSIONS):
        begin = time.process_time()
        assert lab.allocator.waiting(submit()) is not None
        lab.timers.advance(10)
        times.append(time.process_time() - begin)
    return round(1e3 * sum(times) / SUBMISSIONS, 2)


def submission_cost(hosts: int, requests: int) -> dict[str, object]:
    """Compare a submission behind many different jobs with one behind ten."""
    few, many = submission_ms(hosts, 10), submission_ms(hosts, requests)
    return {"behind_10_ms": few, "behind_all_ms": many, "vs_10": ratio(many, few)}


def share_of_a_core(process: psutil.Process, seconds: float) -> float:
    """In percent, over so many seconds."""
    before = sum(process.cpu_times()[:2])
    time.sleep(seconds)
    return round(100 * float(sum(process.cpu_times()[:2]) - before) / seconds, 2)


def idle_cost(requests: int, seconds: float) -> dict[str, object]:
    """Behind a call that holds all cores wait jobs, and spawned calls of a variant each."""
    with new_daemon() as host, app.run():
        assert host.process is not None
        process, client = psutil.Process(host.process.pid), host.client()
        hold.spawn()
        time.sleep(SETTLE_S)
        empty = share_of_a_core(process, seconds)
        jobs = min(requests, JOBS)
        for number in range(jobs):
            hostd.Job.submit("true", name=f"job-{number}", no_files=True)
        variants = (
            wait.with_options(memory=128 + number % len(SHAPES), timeout=60 + number)
            for number in range(requests - jobs)
        )
        with ThreadPoolExecutor(16) as threads:
            list(threads.map(lambda each: each.spawn(), variants))
        time.sleep(5)
        full = share_of_a_core(process, seconds)
        work = client.request("GET", "/api/v1/metrics")["series"]
        assert (work["inputs_queued"][-1], work["inputs_running"][-1]) == (requests - jobs, 1)
        assert len(client.request("POST", "/api/v1/jobs/cancel", {"mine": True})["ids"]) == jobs
        return {
            "empty_pct": empty,
            "waiting_pct": full,
            "vs_empty": ratio(full, empty),
            "daemon_mb": round(process.memory_info().rss / 1e6),
        }


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, default=50)
    parser.add_argument("--requests", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=30)
    options = parser.parse_args()
    figures = {
        "requests": options.requests,
        "pass": pass_seconds(options.hosts, options.requests),
        "submission": submission_cost(options.hosts, options.requests),
        "idle": idle_cost(options.requests, options.seconds),
        "bars": {"pass_ms": "< 20", "waiting_pct": "< 2", "vs_10": "<= 1.2"},
    }
    report("long_queue", figures)


if __name__ == "__main__":
    main()
