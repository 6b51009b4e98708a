"""Many sandboxes that one asyncio program starts and follows: their start, memory and threads.

python -m benchmarks.many_sandboxes [--sandboxes 200] [--at-once 8]

The floor of the start is that of one sandbox on the idle host. Memory is the growth of the
proportional set size of this program, the daemon and all containers; the kernel's is not in it.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import threading
import time

import psutil

import hostd
from benchmarks.measure import ratio, report
from hostd.sdk.client import Client
from tests.daemon_process import DaemonProcess, shared_data_dir

SCRIPT = "echo ready; read word; echo $word"


def used_bytes() -> int:
    own = psutil.Process()
    living = (p for p in (own, *own.children(recursive=True)) if p.status() != psutil.STATUS_ZOMBIE)
    return sum(each.memory_full_info().pss for each in living)


async def started(client: Client) -> tuple[hostd.Sandbox, float]:
    """Return a sandbox, and the seconds until its first line has arrived."""
    begun_s = time.perf_counter()
    box = await hostd.Sandbox.create.aio("sh", "-c", SCRIPT, client=client)
    assert await anext(box.stdout) == "ready\n"
    return box, time.perf_counter() - begun_s


async def measure(client: Client, count: int, at_once: int) -> dict[str, float]:
    alone = []
    for _ in range(11):
        box, seconds = await started(client)
        alone.append(seconds)
        await box.terminate.aio()
    places, before = asyncio.Semaphore(at_once), used_bytes()
    followers: list[asyncio.Task[str]] = []

    async def start_and_follow() -> tuple[hostd.Sandbox, float]:
        async with places:
            box, seconds = await started(client)
        followers.append(asyncio.create_task(box.stdout.read.aio()))
        return box, seconds

    begun_s = time.perf_counter()
    found = await asyncio.gather(*(start_and_follow() for _ in range(count)))
    boxes, times_s = zip(*found, strict=True)
    all_s = time.perf_counter() - begun_s
    await asyncio.sleep(2)
    used, threads = used_bytes() - before, threading.active_count()
    for box in boxes:
        box.stdin.write("bye\n")
        await box.stdin.drain.aio()
    assert await asyncio.gather(*followers) == ["bye\n"] * count
    median_s, alone_s = statistics.median(times_s), statistics.median(alone)
    return {
        "alone_ms": round(alone_s * 1e3),
        "median_ms": round(median_s * 1e3),
        "p95_ms": round(statistics.quantiles(times_s, n=20)[-1] * 1e3),
        "all_s": round(all_s, 1),
        "all_times_one_after_another": ratio(all_s, count * alone_s),
        "mib_each": round(used / count / 2**20, 1),
        "threads_while_waiting": threads,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sandboxes", type=int, default=200)
    parser.add_argument("--at-once", type=int, default=8)
    options = parser.parse_args()
    settings = {"limits.sandboxes_max": options.sandboxes + 20}
    with DaemonProcess(shared_data_dir(), **settings) as daemon:
        figures = asyncio.run(measure(daemon.client(), options.sandboxes, options.at_once))
    report("many_sandboxes", figures)


if __name__ == "__main__":
    main()
