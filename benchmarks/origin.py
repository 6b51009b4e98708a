"""``hostctl origin`` among 100,000 ended jobs, against the same among 100.

Each job has a layer of its own, with weights that no other has and a configuration that all have.
Rows and layers are written into the data directory while no daemon runs, as jobs would leave them.
The daemon then makes its index from them, as a new leader does.
"""

from __future__ import annotations

import argparse
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from blake3 import blake3

from benchmarks.measure import ratio, report, timed
from hostd.agent.functions.function_spec import OUTPUT_TARGET
from hostd.fs import CAS, ImageStore, Tree
from hostd.fs.tree import directory, small_file
from hostd.ids import new_id, now_us
from hostd.model import ImageConfig
from hostd.model.jobs import JobProgram, JobTerms
from hostd.sdk.client import Client
from hostd.store import domains
from hostd.store.work.jobs import AddJob, JobStatus
from tests.daemon_process import DaemonProcess, free_port

FEW, ROUNDS, USERS = 100, 21, 10
CONFIGURATION = b'{"layers": 12}'
INDEXED_WITHIN_S = 1_800


def weights(number: int) -> bytes:
    """Return what only the job with this number has written."""
    return f"the weights of run {number}".encode()


def add_ended_jobs(data_dir: Path, count: int) -> list[str]:
    """Store jobs of several users with their files, and return their ids."""
    images = ImageStore(CAS(data_dir / "cas"), data_dir / "images")
    config = ImageConfig(workdir="/root", env={"HOSTD_OUTPUT": OUTPUT_TARGET})
    ids, at_us = [new_id("fc") for _ in range(count)], now_us() - count
    with closing(sqlite3.connect(data_dir / "state.db")) as db, db:
        for number, job_id in enumerate(ids):
            files = {b"model.pt": small_file(weights(number)), b"config": small_file(CONFIGURATION)}
            tree = Tree(directory(children={b"root": directory(children=files)}))
            job = AddJob(
                at_us=at_us,
                id=job_id,
                name=f"run-{number}",
                owner=f"user{number % USERS}",
                environment="main",
                terms=JobTerms(),
                program=JobProgram(command=("python", "train.py")),
                layers=(),
                status=JobStatus("succeeded", ended_at_us=at_us + number, counts={"succeeded": 1}),
            )
            domains.apply(db, 1, job)
            db.execute(
                "INSERT INTO job_tasks VALUES (?, 0, 'succeeded', 1, 0, 0, '', 'succeeded', 0, ?)",
                (job_id, images.save(tree, config, sync=False)),
            )
    return ids


@contextmanager
def lab(top: Path, count: int) -> Iterator[tuple[dict[str, Callable[[], None]], dict[str, float]]]:
    """Yield the questions of one user to a daemon with so many jobs, and the cost of its index."""
    listen, data_dir = f"127.0.0.1:{free_port()}", top / str(count)
    with DaemonProcess(data_dir) as host:
        host.hostctl("user", "add", "user0", check=True)
        token = host.client().request("POST", "/api/v1/tokens", {"user": "user0"})["token"]
    ids, number = add_ended_jobs(data_dir, count), count - USERS
    (file := top / f"{count}.pt").write_bytes(weights(number))
    env = {"HOSTD_URL": f"http://{listen}", "HOSTD_TOKEN": token}
    with (
        DaemonProcess(data_dir, **{"api.listen": listen}) as host,
        closing(Client(url=env["HOSTD_URL"], token=token)) as client,
    ):

        def ask(content: bytes) -> Any:
            name = f"blake3:{blake3(content).hexdigest()}"
            return client.request("GET", f"/api/v1/origins?digest={name}")

        def command() -> None:
            assert ids[number] in host.hostctl("origin", str(file), env=env, check=True).stdout

        def request() -> None:
            assert [each["id"] for each in ask(weights(number))["items"]] == [ids[number]]

        def common_file() -> None:
            assert {each["owner"] for each in ask(CONFIGURATION)["items"]} == {"user0"}

        def of_another_user() -> None:
            assert ask(weights(number + 1))["items"] == []

        begin = time.perf_counter()
        while not ask(CONFIGURATION)["is_complete"]:
            assert time.perf_counter() < begin + INDEXED_WITHIN_S, "the index is not made"
        index = {
            "made_in_s": round(time.perf_counter() - begin, 1),
            "mb": round(sum(e.stat().st_size for e in data_dir.glob("origins.db*")) / 1e6, 1),
        }
        yield {e.__name__: e for e in (command, request, common_file, of_another_user)}, index


def measure(count: int) -> dict[str, Any]:
    """Ask both daemons in turns, so that the machine's load is the same for both."""
    with (
        tempfile.TemporaryDirectory(prefix="hostd-origin-", dir="/var/tmp") as top,
        lab(Path(top), FEW) as (few, _),
        lab(Path(top), count) as (many, index),
    ):
        figures: dict[str, Any] = {}
        for name in few:
            pairs = [tuple(map(timed, (few[name], many[name]))) for _ in range(ROUNDS)]
            few_s, many_s = map(statistics.median, zip(*pairs, strict=True))
            figures[name] = {"few_ms": round(few_s * 1e3, 1), "vs_few": ratio(many_s, few_s)}
        return {**figures, "index": index}


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=100_000)
    count = parser.parse_args().jobs
    report("origin", {"jobs": count, **measure(count), "bars": {"vs_few": "<= 2"}})


if __name__ == "__main__":
    main()
