"""Warm calls beside Ray, Dask and Celery with Redis: one after the other, in several rounds.

Each system answers a no-op from one worker process; hostd's is in a container of its own image. The
peers live in an environment outside the project (``HOSTD_BENCH_PEERS``, by default in the temporary
directory), which the first run makes with pip; Redis comes from apt when this user may install it.
What cannot be had is named under ``missing``. Medians of the rounds.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from benchmarks import peer_calls
from benchmarks.functions import app, noop
from benchmarks.measure import daemon, ratio, report

PACKAGES = {"ray task": "ray", "ray actor": "ray", "dask": "distributed", "celery": "celery[redis]"}
PEER_TIMEOUT_S = 300


class Hostd:
    """Calls of the function in ``functions.py``."""

    def begin(self, value: object) -> object:
        return noop.remote(value)

    def finish(self, handle: object) -> object:
        return handle

    def map(self, values: Sequence[object]) -> list[object]:
        return list(noop.map(values))


def hostd_rate(_: Hostd, in_flight: int, count: int) -> float:
    """Calls per second: blocking ones, or as many tasks of an event loop as are in flight."""
    if in_flight == 1:
        return peer_calls.rate_of(Hostd(), 1, count)

    async def work() -> None:
        for _ in range(count // in_flight):
            await noop.remote.aio(0)

    async def everybody() -> float:
        begin = asyncio.get_running_loop().time()
        await asyncio.gather(*(work() for _ in range(in_flight)))
        took = asyncio.get_running_loop().time() - begin
        return count // in_flight * in_flight / took

    return asyncio.run(everybody())


def hostd_figures(calls: int, inputs: int) -> dict[str, float]:
    with daemon(), app.run():
        return peer_calls.measure(Hostd(), calls, inputs, hostd_rate)


def peers_python(missing: dict[str, str], packages: dict[str, str] = PACKAGES) -> Path:
    """The interpreter of the peers; what pip cannot install becomes missing."""
    default = Path(tempfile.gettempdir(), "hostd-bench-peers")
    folder = Path(os.environ.get("HOSTD_BENCH_PEERS", default))
    python = folder / "bin" / "python"
    if not python.exists():
        subprocess.run([sys.executable, "-m", "venv", folder], check=True)
    for name, package in packages.items():
        install = [python, "-m", "pip", "install", "-q", "--disable-pip-version-check", package]
        done = subprocess.run(install, capture_output=True, text=True, check=False)
        if done.returncode:
            missing[name] = f"pip install {package}: {done.stderr.strip().splitlines()[-1]}"
    return python


@contextmanager
def redis(missing: dict[str, str]) -> Iterator[dict[str, str]]:
    """A Redis on a socket of its own; the environment that leads Celery there."""
    if not shutil.which("redis-server") and os.getuid() == 0 and shutil.which("apt-get"):
        install = ["apt-get", "install", "-qq", "--no-install-recommends", "redis-server"]
        subprocess.run(install, capture_output=True, check=False, stdin=subprocess.DEVNULL)
    if not shutil.which("redis-server"):
        missing["celery"] = "redis-server is not installed: apt-get install redis-server"
        yield {}
        return
    with tempfile.TemporaryDirectory(prefix="hostd-redis-") as folder:
        path = f"{folder}/redis.sock"
        command = [
            "redis-server",
            "--port",
            "0",
            "--unixsocket",
            path,
            "--save",
            "",
            "--dir",
            folder,
        ]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
            try:
                yield {"HOSTD_BENCH_REDIS": path}
            finally:
                server.terminate()


def peer_figures(
    python: Path, name: str, calls: int, inputs: int, environ: dict[str, str]
) -> dict[str, float] | str:
    """What ``peer_calls.py`` prints, or why it does not."""
    command = [python, peer_calls.__file__, name, str(calls), str(inputs)]
    try:
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            check=True,
            timeout=PEER_TIMEOUT_S,
            env={**os.environ, **environ},
        )
    except subprocess.TimeoutExpired:
        return f"not done after {PEER_TIMEOUT_S} s"
    except subprocess.CalledProcessError as error:
        return str(error.stderr).strip().splitlines()[-1]
    figures: dict[str, float] = json.loads(done.stdout.splitlines()[-1])
    return figures


def medians(rounds: list[dict[str, float]]) -> dict[str, float]:
    return {key: statistics.median(each[key] for each in rounds) for key in rounds[0]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--calls", type=int, default=1_000)
    parser.add_argument("--inputs", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    missing: dict[str, str] = {}
    found: dict[str, list[dict[str, float]]] = {"hostd": []}
    python = peers_python(missing)
    with redis(missing) as environ:
        for _ in range(options.rounds):
            found["hostd"].append(hostd_figures(options.calls, options.inputs))
            for name in PACKAGES:
                if name in missing:
                    continue
                figures = peer_figures(python, name, options.calls, options.inputs, environ)
                if isinstance(figures, str):
                    missing[name] = figures
                else:
                    found.setdefault(name, []).append(figures)
    results = {name: medians(rounds) for name, rounds in found.items()}
    ours = results["hostd"]
    ratios = {
        name: {key: ratio(ours[key], theirs[key]) for key in ours}
        for name, theirs in results.items()
        if name != "hostd"
    }
    bars = {
        "p50_ms vs ray task": "< 1",
        "map_per_s vs ray actor": ">= 1",
        "map_per_s vs ray task": ">= 3",
    }
    report("comparison", {**results, "hostd_vs": ratios, "missing": missing, "bars": bars})


if __name__ == "__main__":
    main()
