"""The part ``paths`` of ``feedback_loop``: how often a person waits for bytes to cross a link.

The links are so slow that two cores are as plentiful as a lab's cores are at 1 Gbit/s. Each row
gives its time in crossings of one link, and the traffic of links as multiples of the data.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from tests.cluster.lab import Lab, wait_for

if TYPE_CHECKING:
    from benchmarks.feedback_loop import Laptop, Rows

MBIT_PER_S = 40
SMALL_FILE_BYTES = 100_000
RSYNC_PORT = 8_873
QUIET_BYTES, QUIET_S = 1_000_000, 2.0
"""The lab counts as settled when its links carry less than this in so many seconds."""

Work = Callable[[], object]


def traffic(lab: Lab) -> list[tuple[int, int]]:
    """Return the bytes that each host has received and sent."""
    found = []
    for host in lab.hosts:
        assert host.process is not None
        row = Path(f"/proc/{host.process.pid}/net/dev").read_text().partition("eth0:")[2].split()
        found.append((int(row[0]), int(row[8])))
    return found


def settle(lab: Lab) -> None:
    """Wait until the copies that an earlier row has left to the background are made."""
    for _ in range(60):
        before = sum(map(sum, traffic(lab)))
        time.sleep(QUIET_S)
        if sum(map(sum, traffic(lab))) - before < QUIET_BYTES:
            return


def measure(lab: Lab, work: Work, size_bytes: int) -> dict[str, float]:
    """Run one step of a person, and return its crossings and its traffic."""
    settle(lab)
    before, begin = traffic(lab), time.perf_counter()
    work()
    took_s = time.perf_counter() - begin
    moved = [
        [(new - old) / size_bytes for old, new in zip(then, now, strict=True)]
        for then, now in zip(before, traffic(lab), strict=True)
    ]
    return {
        "crossings": took_s / (size_bytes * 8 / (MBIT_PER_S * 1e6)),
        "busiest_link": max(map(max, moved)),
        "received_in_all": sum(received for received, _ in moved),
    }


@contextmanager
def rsync_server(laptop: Laptop) -> Iterator[str]:
    """Yield the address of an empty directory that rsync serves on the first host."""
    served, settings = laptop.top / "rsync", laptop.top / "rsyncd.conf"
    served.mkdir()
    lines = ("reverse lookup = no", "[data]", f"path = {served}", "read only = no", "uid = 0")
    settings.write_text("\n".join(lines) + "\n")
    url = f"rsync://{laptop.lab.address(1)}:{RSYNC_PORT}/data/"
    options = ["--daemon", "--no-detach", f"--port={RSYNC_PORT}", f"--config={settings}"]
    command = [*laptop.lab.hosts[0].prefix, "rsync", *options, "--log-file=/dev/null"]

    def is_listening() -> bool:
        listing = [*laptop.lab.outside, "rsync", url]
        return not subprocess.run(listing, capture_output=True, timeout=60, check=False).returncode

    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as server:
        try:
            wait_for("rsync listens", is_listening)
            yield url
        finally:
            server.terminate()


def steps(laptop: Laptop, size_bytes: int, turn: int, url: str) -> Iterator[tuple[str, Work]]:
    """Yield what a person does, with new random data. Each step runs before the next is made."""
    lab, top = laptop.lab, laptop.top / f"turn-{turn}"
    one, small = f"one-{turn}", f"small-{turn}"
    for name, count in ((one, 1), (small, size_bytes // SMALL_FILE_BYTES)):
        (top / name).mkdir(parents=True)
        for number in range(count):
            (top / name / str(number)).write_bytes(os.urandom(size_bytes // count))
        laptop.hostctl("volume", "create", name)
    last, cores = len(lab.hosts), os.cpu_count()
    host_id = (lab.hosts[-1].data_dir / "host-id").read_text().strip()
    shards = f"for n in 1 2 3; do head -c {size_bytes // 3} /dev/urandom > shard$n; done"
    write = ("--no-files", "sh", "-c", shards)
    setup = f"for n in $(seq 64); do head -c {size_bytes // 64} /dev/urandom > /opt/{turn}-$n; done"

    def rsync(source: object, target: object) -> Work:
        return lambda: laptop.run(*lab.outside, "rsync", "-r", "--fsync", source, target)

    def read_everywhere() -> None:
        words = ("--no-files", "--volume", f"{one}:/v:ro", "sh", "-c", "cat /v/d/* >/dev/null")
        with ThreadPoolExecutor(last) as pool:
            list(pool.map(lambda number: laptop.job(number, *words), range(1, last + 1)))

    def next_in_line() -> None:
        laptop.hostctl("submit", "--host", host_id, "--cpu", cores, "--name", "before", *write)
        laptop.job(last, "--cpu", cores, "--no-files", "true")

    yield "put one large file", lambda: laptop.hostctl("volume", "put", one, top / one, "/d")
    yield "get one large file", lambda: laptop.hostctl("volume", "get", one, "/d", top / "back")
    yield "all hosts read one large file", read_everywhere
    yield "put small files", lambda: laptop.hostctl("volume", "put", small, top / small, "/d")
    yield "a job ends with a checkpoint", lambda: laptop.job(last, *write)
    yield "the next job on its host starts", next_in_line
    laptop.hostctl("attach", "before")
    new_image = ("submit", "--wait", "--setup", setup, "true")
    yield "a job starts on a new image", lambda: laptop.hostctl(*new_image)
    if not turn:  # The floors hardly vary.
        yield "rsync puts one large file", rsync(top / one, url)
        yield "rsync gets one large file", rsync(f"{url}{one}", top / "rsync-back")
        yield "rsync puts small files", rsync(top / small, url)
    shutil.rmtree(top)


def crossings(laptop: Laptop, given: argparse.Namespace) -> Rows:
    """Yield the median of each step over some turns, since owners follow from random content."""
    lab, size_bytes = laptop.lab, given.path_megabytes * 1_000_000
    for number in range(1, len(lab.hosts) + 1):  # Each host fetches what a shell reads.
        laptop.job(number, "--no-files", "sh", "-c", "head -c 1 /dev/urandom | cat >/dev/null")
    lab.throttle_both_ways(MBIT_PER_S)
    rows: dict[str, list[dict[str, float]]] = {}
    with rsync_server(laptop) as url:
        for turn in range(given.turns):
            for name, work in steps(laptop, size_bytes, turn, url):
                rows.setdefault(name, []).append(measure(lab, work, size_bytes))
    for name, found in rows.items():
        yield name, {key: statistics.median(row[key] for row in found) for key in found[0]}
