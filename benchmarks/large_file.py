"""One large file from another host, as a container reads it, beside nginx and curl with TLS.

Needs root and nginx. Both hosts are processes of this machine, so the processor is the limit unless
``--link-mbit`` makes the loopback a link. Four ways take turns, each doing more than the one before:

    nginx_curl   sent with TLS and thrown away
    received     the same between two hosts of hostd
    stored       also hashed and written to the store
    read         also read by a program, through its root, while it arrives

Prints the median rate of each, its ratio to the first, and the machine's processor time for a gigabyte.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import uvloop

from benchmarks.file_access import make_tree, neighbour, read_rate, served
from benchmarks.measure import ratio, report, touch_memory
from benchmarks.peer_transfer import Null, nginx
from hostd.fs import CAS, Fetcher, ImageStore, ingest_directory
from hostd.fs.chunks import ChunkStore
from hostd.ids import Digest
from hostd.model import ImageConfig
from hostd.peer import Peers
from hostd.peer.exchange import PeerSource
from hostd.runtime import syscalls


class Ways:
    """The ways to one blob, and the seconds and processor seconds of each time."""

    def __init__(self, top: Path, cas: CAS, blob: Digest, peers: Peers) -> None:
        self._top, self._blob, self._peers = top, blob, peers
        self._chunks = ChunkStore(cas).of(blob)
        self.runs: dict[str, list[tuple[float, float]]] = {}

    def touch_memory(self) -> None:
        """Call it in a thread: it can take 10 s, and the other host gives a silent one up in 5."""
        touch_memory(3 * self._chunks.size)

    @contextmanager
    def timing(self, name: str) -> Iterator[None]:
        busy_s, begin = _busy_s(), time.perf_counter()
        yield
        self.runs.setdefault(name, []).append((time.perf_counter() - begin, _busy_s() - busy_s))

    async def received(self) -> None:
        with self.timing("received"):
            await PeerSource(self._peers).fetch(self._blob, Null())

    async def stored(self) -> None:
        with tempfile.TemporaryDirectory(dir=self._top) as own:
            cas = CAS(Path(own))
            ChunkStore(cas).keep(self._blob, self._chunks)
            fetcher, numbers = (
                Fetcher(cas, [PeerSource(self._peers)], 20.0),
                iter(range(len(self._chunks))),
            )

            async def bring() -> None:
                for number in numbers:
                    await fetcher.fetch_chunk(self._blob, number)

            with self.timing("stored"):
                await asyncio.gather(*(bring() for _ in range(4)))

    async def read(self) -> None:
        def work(root: Path) -> None:
            self.touch_memory()
            with self.timing("read"):
                read_rate(root / "big")

        await served(self._top, "erofs", work, source=self._peers)


def _busy_s() -> float:
    times = psutil.cpu_times()
    return float(times.user + times.nice + times.system + times.irq + times.softirq)


def limit_loopback(mbit: int) -> None:
    """Go on in a network namespace whose loopback is as slow as a link; before any thread."""
    syscalls.unshare(syscalls.CLONE_NEWNET)
    shape = f"tc qdisc add dev lo root tbf rate {mbit}mbit burst 1mb latency 20ms"
    for command in ("ip link set lo up", shape):
        subprocess.run(command.split(), check=True, timeout=30)


async def compare(top: Path, mib: int, rounds: int) -> dict[str, object]:
    make_tree(top / "tree", 1, mib)
    cas = CAS(top / "cas")
    ImageStore(cas, top / "images").save(ingest_directory(top / "tree", cas), ImageConfig())
    blob = max(cas, key=cas.size)
    (top / "tree/big").unlink()
    os.sync()
    async with neighbour(top) as peers:
        with nginx(top, cas) as fetch:
            assert fetch is not None, "nginx and curl are needed"
            await asyncio.to_thread(fetch, min(cas, key=cas.size))  # Until nginx listens.
            ways = Ways(top, cas, blob, peers)

            async def with_curl() -> None:
                with ways.timing("nginx_curl"):
                    await asyncio.to_thread(fetch, blob)

            turns: list[Callable[[], Awaitable[None]]] = [with_curl, ways.received, ways.stored]
            for way in [*turns, ways.read] * rounds:
                await asyncio.to_thread(ways.touch_memory)
                await way()
    gigabytes = cas.size(blob) / 1e9
    medians = {
        name: [statistics.median(each) for each in zip(*runs, strict=True)]
        for name, runs in ways.runs.items()
    }
    return {
        name: {
            "mb_s": round(1e3 * gigabytes / seconds),
            "vs_nginx_curl": ratio(medians["nginx_curl"][0], seconds),
            "cpu_s_per_gb": round(busy_s / gigabytes, 2),
        }
        for name, (seconds, busy_s) in medians.items()
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=2_048)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--link-mbit", type=int, help="speed between the two hosts")
    options = parser.parse_args()
    if options.link_mbit:
        limit_loopback(options.link_mbit)
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir="/var/tmp") as top:
        figures = uvloop.run(compare(Path(top), options.mib, options.rounds))
    report("large_file", {**figures, "bars": {"read.vs_nginx_curl": ">= 1"}})


if __name__ == "__main__":
    main()
