"""The peer of ``nightly``: Dagster runs an empty asset once for each day, and records the runs.

This is the least that a backfill can cost in Dagster. Workers that have done their imports execute
the runs in their own processes, without Dagster's daemon, its queue, or a new process for each run.
It runs in the peer's environment, with ``DAGSTER_HOME`` set, and prints its times as JSON.
"""

from __future__ import annotations

import json
import multiprocessing
import sys
import time
from functools import cache
from typing import Any

import dagster

DAYS = dagster.DailyPartitionsDefinition(start_date="2025-01-01", timezone="Europe/Berlin")
QUIET = {"loggers": {"console": {"config": {"log_level": "ERROR"}}}}


def empty() -> None:
    """Do nothing for one day."""


@cache
def job_and_instance() -> tuple[Any, Any]:
    asset = dagster.asset(empty, partitions_def=DAYS)
    definitions = dagster.Definitions(assets=[asset], jobs=[dagster.define_asset_job("nightly")])
    return definitions.resolve_job_def("nightly"), dagster.DagsterInstance.get()


def run_day(day: str) -> float:
    """Run one day, and return the processor time that it took."""
    job, instance = job_and_instance()
    before = time.process_time()
    assert job.execute_in_process(QUIET, instance=instance, partition_key=day).success
    return time.process_time() - before


def main(count: int, parallel: int) -> None:
    days = DAYS.get_partition_keys()[:count]
    assert len(days) == count
    run_day(days[0])  # It creates the tables, and the workers inherit what it has imported.
    job_and_instance.cache_clear()  # Each worker needs its own connections.
    with multiprocessing.get_context("fork").Pool(parallel, job_and_instance) as pool:
        pool.map(run_day, days[:parallel], chunksize=1)
        began = time.perf_counter()
        cpu_s = sum(pool.map(run_day, days, chunksize=1))
        wall_s = time.perf_counter() - began
        pool.close()  # Dagster would take the signal of terminate() for Ctrl-C.
        pool.join()
    print(json.dumps({"wall_s": wall_s, "cpu_s": cpu_s, "version": dagster.__version__}))


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
