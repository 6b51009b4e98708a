"""100 containers of one image, each answering one call, until the last answer is here.

In the same run: 100 bare interpreters, ``python -c pass``, four at a time; the same, each in a container
that the runtime alone makes, without daemon, image, runner or call; and with ``--docker`` as many ``docker run``.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import uvloop

from benchmarks.cold_start import wait_quiet
from benchmarks.container_create import fan_out, overlay
from benchmarks.docker_engine import docker
from benchmarks.functions import app, once
from benchmarks.measure import daemon, ratio, report, summary, timed
from hostd.clock import SystemClock
from hostd.config import RuntimeConfig
from hostd.model.apps import MEMORY_SNAPSHOT
from hostd.runtime import Runtime, syscalls
from hostd.runtime.sweep import unmount_below


def bare_pythons(count: int) -> None:
    command = f"seq {count} | xargs -P 4 -I{{}} " + sys.executable + " -c pass"
    subprocess.run(command, shell=True, check=True)


async def contained_pythons(oci: str, top: Path, count: int) -> float:
    """Seconds for the bare interpreters in containers on this machine's files, mounted before."""
    runtime = Runtime(config=RuntimeConfig(oci=oci), run_dir=top / "run", clock=SystemClock())
    await runtime.start()
    try:
        roots = [overlay(Path("/"), top, f"r{n}") for n in range(count)]
        return await fan_out(runtime, roots, 4, (sys.executable, "-c", "pass"))
    finally:
        await runtime.close()


def floor_s(oci: str, count: int) -> float:
    with tempfile.TemporaryDirectory(prefix="hostd-bench-") as directory:
        syscalls.mount("tmpfs", directory, "tmpfs")
        try:
            return uvloop.run(contained_pythons(oci, Path(directory), count))
        finally:
            unmount_below(Path(directory))


def answered_s(function, inputs: list[int]) -> float:
    begin = time.perf_counter()
    assert list(function.map(inputs)) == inputs
    return time.perf_counter() - begin


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--containers", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--oci", default="auto", help="runc, crun or a path")
    parser.add_argument("--docker", action="store_true")
    options = parser.parse_args()
    times, forked, bare, floors, peer = [], [], [], [], None
    inputs = list(range(options.containers))
    with daemon(**{"runtime.oci": options.oci, "runtime.template_idle_s": 0}) as process:
        for _ in range(options.rounds):
            with app.run():
                once.remote(0)  # The first start on an image checks and traces it.
                wait_quiet(process.client())
                bare.append(timed(lambda: bare_pythons(options.containers)))
                floors.append(floor_s(options.oci, options.containers))
                times.append(answered_s(once, inputs))
                wait_quiet(process.client())
                forked.append(answered_s(once.with_options(env={MEMORY_SNAPSHOT: "1"}), inputs))
                used = process.client().request("GET", "/api/v1/containers?all=1")["items"]
                assert len(used) >= 2 * options.containers
        if options.docker:
            with docker(process, used[0]["image_id"]) as engine:
                peer = engine and timed(
                    lambda: engine.run_many(options.containers, "python3", "-c", "pass")
                )
    contained, bare_s = statistics.median(floors), statistics.median(bare)
    answered = summary(times, unit="s")
    report(
        "fanout_100",
        {
            "oci": options.oci,
            "containers": options.containers,
            "all_answered": answered,
            "bare_pythons_s": round(bare_s, 3),
            "answered_vs_contained_pythons": ratio(answered["median_s"], contained),
            "with_memory_snapshot_vs_contained_pythons": ratio(
                statistics.median(forked), contained
            ),
            "contained_pythons_vs_bare_pythons": ratio(contained, bare_s),
            "docker_run_s": round(peer, 3) if peer else None,
            "answered_vs_docker_run": ratio(answered["median_s"], peer) if peer else None,
            "bars": {"answered_vs_contained_pythons": "<= 1.4"},
        },
    )


if __name__ == "__main__":
    main()
