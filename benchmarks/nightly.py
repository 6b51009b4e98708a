"""A data team's pipeline: one warm night, and a backfill of a year of empty runs.

``night`` runs ``examples/warehouse`` on a real PostgreSQL, from the request until the run has
ended. Its baseline is the same code in one warm process of this machine, on a plain directory.
``backfill`` is the whole command ``hostctl schedule run --from --to``, with the starts of its
containers. Its baseline is ``dagster_runs.py``, with the same number of runs at a time.

The two sides take turns, and each ratio is the median of the rounds' ratios. hostd's processor time
is that of the daemon with its containers and helpers, and of hostctl. PostgreSQL's is left out.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import date, datetime, timedelta
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import hostd
from benchmarks.measure import new_daemon, report
from benchmarks.volume_start import processor_s
from tests.daemon_process import CACHE, DaemonProcess
from tests.kept import kept
from tests.support.pythons import python_of
from tests.support.warehouse import EXAMPLE, SERVERS, PlainMachine, lab_with_image, shop

TIMEOUT_S = 1_800
FIRST_DAY = date(2025, 1, 1)
EMPTY_APP = """
import hostd

app = hostd.App("empty")

@app.function(schedule=hostd.Cron("30 2 * * *", timezone="Europe/Berlin"))
def nightly(due): ...
"""
DAGSTER = "dagster==1.13.35"
DAGSTER_PYTHON = "3.14"
"""Dagster has no release for a newer one."""
DAGSTER_SETTINGS = """
telemetry:
  enabled: false
compute_logs:
  module: dagster._core.storage.noop_compute_log_manager
  class: NoOpComputeLogManager
event_log_storage:
  module: dagster._core.storage.event_log
  class: ConsolidatedSqliteEventLogStorage
  config:
    base_dir: {home}
"""
"""These make Dagster faster than its defaults, which are a database and log files for each run."""


class Cost(NamedTuple):
    """The wall time and the processor time of one piece of work, in seconds."""

    wall_s: float
    cpu_s: float


def cost_on(host: DaemonProcess, work: Callable[[], object]) -> Cost:
    """Measure work that this process, or a command that it runs, gives to a host."""

    def used_s() -> float:
        assert host.process is not None
        own = os.times()
        return processor_s(host.process.pid) + own.children_user + own.children_system

    before_s, began = used_s(), time.perf_counter()
    work()
    wall_s = time.perf_counter() - began
    return Cost(wall_s, used_s() - before_s)


def in_turns(rounds: int, ours: Callable[[], Cost], theirs: Callable[[], Cost]) -> dict[str, Any]:
    """Measure both sides in each round, and let them take turns in going first."""
    pairs = []
    for number in range(rounds):
        costs = {side: side() for side in ((ours, theirs) if number % 2 else (theirs, ours))}
        pairs.append((costs[ours], costs[theirs]))
    figures: dict[str, Any] = {"rounds": rounds}
    for index, field in enumerate(Cost._fields):
        ratios = [own[index] / other[index] for own, other in pairs]
        figures[field] = {
            "hostd": round(median(own[index] for own, _ in pairs), 3),
            "baseline": round(median(other[index] for _, other in pairs), 3),
            "ratio": round(median(ratios), 3),
            "ratio_range": [round(min(ratios), 3), round(max(ratios), 3)],
        }
    return figures


def night(rounds: int) -> dict[str, Any]:
    now = datetime.now(ZoneInfo("Europe/Berlin"))
    with (
        lab_with_image(1) as lab,
        shop(lab.address(SERVERS), lab.outside, now) as source,
        tempfile.TemporaryDirectory(dir=CACHE) as folder,
        PlainMachine(source, Path(folder), lab.outside).running() as run_night,
    ):
        host = lab.host(1)
        lab.ctl("cluster", "set", "runtime.open_addresses", f"{source.address}:{source.port}")
        variables = (f"{name}={value}" for name, value in source.variables.items())
        lab.ctl("secret", "create", "shop-db", *variables)
        lab.ctl("deploy", EXAMPLE / "pipeline.py")
        (schedule,) = lab.api("GET", "/schedules")["items"]

        def run_on_hostd() -> None:
            run = lab.api("POST", f"/schedules/{schedule['id']}/run")
            hostd.FunctionCall.from_id(run["id"], client=host.client()).get(timeout=TIMEOUT_S)

        def on_plain_machine() -> Cost:
            began = time.perf_counter()
            cpu_s = run_night(now)
            return Cost(time.perf_counter() - began, cpu_s)

        def on_hostd() -> Cost:
            return cost_on(host, run_on_hostd)

        first = in_turns(1, on_hostd, on_plain_machine)
        in_turns(2, on_hostd, on_plain_machine)
        return {"first_night": first, "warm_night": in_turns(rounds, on_hostd, on_plain_machine)}


def dagster_python() -> Path:
    """Return the interpreter of an environment that has Dagster."""

    def make(top: Path) -> None:
        subprocess.run([python_of(DAGSTER_PYTHON), "-m", "venv", top], check=True, timeout=600)
        install = [str(top / "bin/python"), "-m", "pip", "install", "-q", DAGSTER]
        subprocess.run(install, stdout=sys.stderr, check=True, timeout=TIMEOUT_S)

    return kept("dagster", (DAGSTER, python_of(DAGSTER_PYTHON)), make) / "bin/python"


def backfill(rounds: int, runs: int, parallel: int) -> dict[str, Any]:
    peer = [str(dagster_python()), "-I", str(Path(__file__).with_name("dagster_runs.py"))]
    days = ("--from", str(FIRST_DAY), "--to", str(FIRST_DAY + timedelta(days=runs - 1)))
    command = ("schedule", "run", "empty.nightly", *days, "--parallel", str(parallel))

    def on_dagster() -> Cost:
        with tempfile.TemporaryDirectory(dir=CACHE) as home:
            Path(home, "dagster.yaml").write_text(DAGSTER_SETTINGS.format(home=home))
            variables = {"DAGSTER_HOME": home, "DAGSTER_DISABLE_TELEMETRY": "1"}
            words = [*peer, str(runs), str(parallel)]
            times = json.loads(subprocess.check_output(words, env=variables, timeout=TIMEOUT_S))
        return Cost(times["wall_s"], times["cpu_s"])

    with new_daemon() as host, tempfile.TemporaryDirectory() as folder:
        Path(folder, "empty.py").write_text(EMPTY_APP)

        def run_on_hostd() -> None:
            done = host.hostctl(*command, check=True, timeout_s=TIMEOUT_S)
            assert done.stdout.count("succeeded") == runs, done.stdout

        def on_hostd() -> Cost:
            host.hostctl("deploy", "empty.py", cwd=folder, check=True)
            cost = cost_on(host, run_on_hostd)
            host.hostctl("--yes", "app", "stop", "empty", check=True)
            return cost

        figures = in_turns(rounds, on_hostd, on_dagster)
    return {"backfill": {"runs": runs, "parallel": parallel, "peer": DAGSTER, **figures}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=("night", "backfill"))
    parser.add_argument("--nights", type=int, default=15, help="rounds of the warm night")
    parser.add_argument("--backfills", type=int, default=3, help="rounds of the backfill")
    parser.add_argument("--runs", type=int, default=365)
    parser.add_argument("--parallel", type=int, default=4)
    options = parser.parse_args()
    figures: dict[str, Any] = {}
    if options.only != "backfill":
        figures |= night(options.nights)
    if options.only != "night":
        figures |= backfill(options.backfills, options.runs, options.parallel)
    bars = {"warm_night wall_s ratio": "<= 1.1", "backfill wall_s ratio": "<= 0.5"}
    report("nightly", {**figures, "load": round(os.getloadavg()[1], 1), "bars": bars})


if __name__ == "__main__":
    main()
