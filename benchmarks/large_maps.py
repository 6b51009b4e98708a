"""Maps with values of 3 MB in and out: how much memory they take, and their rate beside Ray's tasks.

For the memory, each size gets a new lab and a new client, which talks to a follower if there is one.
A process grows by its highest anonymous and shared memory during the map, less what it had after a
small one. For the rate, hostd and Ray take turns on one host, each with two workers. Both read their
inputs lazily, and each result once.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from benchmarks.comparison import peers_python
from benchmarks.measure import daemon, ratio, report
from tests.cluster.lab import Lab

VALUE_BYTES = 3_000_000
SAMPLE_S = 0.02
LOOP = """
print("ready", flush=True)
for line in sys.stdin:
    count, begin = int(line), time.perf_counter()
    assert sum(map(len, results(count))) == count * len(value)
    print(time.perf_counter() - begin, flush=True)
"""
HOSTD = f"""
import os, sys, time, hostd
app = hostd.App("large-maps")
@app.function(serialized=True, min_containers=2, max_containers=2)
def echo(value): return value
running = app.run()
running.__enter__()
value = os.urandom({VALUE_BYTES})
def results(count): return echo.map(value for _ in range(count))
{LOOP}
running.__exit__(None, None, None)
"""
RAY = f"""
import collections, os, sys, time, ray
ray.init(num_cpus=2, object_store_memory=2 << 30, include_dashboard=False, logging_level="ERROR")
echo = ray.remote(lambda value: value)
value = os.urandom({VALUE_BYTES})
def results(count):
    waiting = collections.deque()
    for _ in range(count):
        if len(waiting) == 16:
            yield ray.get(waiting.popleft())
        waiting.append(echo.remote(value))
    while waiting:
        yield ray.get(waiting.popleft())
{LOOP}
"""


class Client:
    """A process that runs a map when it is told to."""

    def __init__(self, python: Path | str, program: str, environ: dict[str, str]) -> None:
        self.process = subprocess.Popen(
            [python, "-c", program],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environ,
        )  # fmt: skip
        assert self.process.stdout is not None
        if "ready\n" not in iter(self.process.stdout.readline, ""):
            raise RuntimeError("the client did not start")

    def seconds(self, count: int) -> float:
        """Run a map over so many values, and return how long it took."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        print(count, file=self.process.stdin, flush=True)
        return float(self.process.stdout.readline())

    def close(self) -> None:
        self.process.communicate()


def used_mib(pid: int) -> float:
    """Return the memory of a process that the kernel cannot simply drop."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return (
        sum(int(line.split()[1]) for line in lines if line.startswith(("RssAnon", "RssShmem")))
        / 1024
    )


def growth_mib(
    environ: dict[str, str], daemons: dict[str, int], gigabytes: float
) -> dict[str, float]:
    """Return by how much one map grows each daemon and its client."""
    with closing(Client(sys.executable, HOSTD, environ)) as client, ThreadPoolExecutor(1) as pool:
        client.seconds(2)
        pids = {**daemons, "client": client.process.pid}
        before = {name: used_mib(pid) for name, pid in pids.items()}
        highest = dict(before)
        work = pool.submit(client.seconds, round(gigabytes * 1e9 / VALUE_BYTES))
        while not work.done():
            highest = {name: max(highest[name], used_mib(pid)) for name, pid in pids.items()}
            time.sleep(SAMPLE_S)
        work.result()
    return {name: round(highest[name] - before[name], 1) for name in pids}


def measure_memory(gigabytes: float, hosts: int) -> dict[str, Any]:
    """Compare a map of this size with one of a tenth."""
    grown = []
    for size in (gigabytes / 10, gigabytes):
        with Lab(hosts) as lab:
            lab.join_all()
            leader = lab.leader()
            others = [each for each in lab.hosts if each is not leader]
            named = {"leader": leader} | {f"follower_{n}": each for n, each in enumerate(others, 1)}
            pids = {name: each.process.pid for name, each in named.items() if each.process}
            grown.append(growth_mib([*others, leader][0].environ, pids, size))
    small, large = grown
    return {
        "gigabytes": gigabytes,
        "growth_of_a_tenth_mib": small,
        "growth_mib": large,
        "growth_vs_a_tenth": {name: ratio(large[name], small[name]) for name in large},
    }


def measure_rate(ray_python: Path | None, count: int, rounds: int) -> dict[str, Any]:
    """Return the median rates of hostd and Ray, in megabytes of arguments a second."""
    missing: dict[str, str] = {}
    python = ray_python or peers_python(missing, {"ray": "ray"})
    with daemon() as process, ExitStack() as stack:
        programs: dict[str, tuple[Path | str, str]] = {
            "hostd": (sys.executable, HOSTD),
            "ray_task": (python, RAY),
        }
        if missing:
            del programs["ray_task"]
        clients = {
            name: stack.enter_context(closing(Client(*program, process.environ)))
            for name, program in programs.items()
        }
        turns = [
            {name: each.seconds(count) for name, each in clients.items()} for _ in range(rounds + 1)
        ]
    megabytes = count * VALUE_BYTES / 1e6
    # The first turn warms both systems up.
    rates = {
        name: megabytes / statistics.median(turn[name] for turn in turns[1:]) for name in clients
    }
    figures: dict[str, Any] = {f"{name}_mb_per_s": round(rate) for name, rate in rates.items()}
    if not missing:
        figures["hostd_vs_ray_task"] = ratio(rates["hostd"], rates["ray_task"])
    return {**figures, "missing": missing}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=("memory", "rate"))
    parser.add_argument("--gigabytes", type=float, default=10, help="in, and as many out")
    parser.add_argument("--hosts", type=int, default=2, help="of the lab whose memory is measured")
    parser.add_argument("-n", type=int, default=300, help="values in one round of the rate")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--ray-python", type=Path, help="of an environment with ray")
    options = parser.parse_args()
    figures: dict[str, Any] = {}
    if options.only != "rate":
        figures |= measure_memory(options.gigabytes, options.hosts)
    if options.only != "memory":
        figures |= measure_rate(options.ray_python, options.n, options.rounds)
    bars = {"growth_vs_a_tenth": "<= 1.2", "growth_mib": "<= 300", "hostd_vs_ray_task": ">= 1"}
    report("large_maps", {**figures, "bars": bars})


if __name__ == "__main__":
    main()
