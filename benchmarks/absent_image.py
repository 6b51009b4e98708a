"""``import sklearn`` in a container whose image is on another host, behind added latency.

Rounds are interleaved: all blobs here, absent without a trace, absent with the trace of an earlier
start. The other host is a process that serves its store over mutual TLS, as daemons do, behind a
relay that delays the connections (``distance.py``). Each absent round begins with an empty store and
new connections for content. ``index_*`` is what comes before the container: manifest and index are
fetched, validated and mounted.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from collections import defaultdict
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path

import uvloop

from benchmarks.file_access import neighbour
from benchmarks.import_sklearn import Book, build_image, import_in
from benchmarks.measure import ratio, report, summary, touch_memory
from hostd.fs import CAS, Fetcher, FileSystem, ImageStore
from hostd.ids import ImageId
from hostd.peer import Peers
from hostd.peer.exchange import PeerSource
from tests.daemon_process import shared_data_dir

MEMORY_BYTES = 1 << 30
"""More than an import needs, with its files."""


async def start(
    image: ImageId, data: Path, peers: Peers | None, book: Book | None
) -> tuple[float, float]:
    """Seconds until a new daemon has the image ready, and of the import in a new root."""
    cas = CAS(data / "cas")
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir="/run") as run_dir:
        fs = FileSystem(
            cas=cas,
            images=ImageStore(cas, data / "images"),
            data_dir=data,
            run_dir=Path(run_dir),
            mode="auto",
            fetcher=Fetcher(cas, [PeerSource(peers)] if peers else [], 20.0),
            traces=book,
        )
        async with asyncio.TaskGroup() as tasks:
            await fs.start()
            serving = tasks.create_task(fs.run())
            try:
                await asyncio.to_thread(touch_memory, MEMORY_BYTES)
                begin = time.perf_counter()
                await fs.prepare_image(image)
                ready_s = time.perf_counter() - begin
                root = await fs.mount_rootfs("bench", [image], function="f" if book else None)
                took_s = await asyncio.to_thread(import_in, root.path)
                await fs.unmount_rootfs(root)
            finally:
                serving.cancel()
                await fs.close()
        return ready_s, took_s


async def compare(image: ImageId, others: Mapping[float, Peers], rounds: int) -> dict[str, object]:
    data = shared_data_dir()
    book = Book()
    await start(image, data, None, book)
    times: dict[str, list[float]] = defaultdict(list)
    ready: dict[str, list[float]] = defaultdict(list)
    for _ in range(rounds):
        times["local"].append((await start(image, data, None, None))[1])
        for delay_ms, peers in others.items():
            for name, used in (("no_trace", None), ("trace", Book(book.reads))):
                peers.bulk.close()
                with tempfile.TemporaryDirectory(prefix="hostd-b-", dir="/var/tmp") as empty:
                    ready_s, took_s = await start(image, Path(empty), peers, used)
                times[f"{name}_{delay_ms:g}ms"].append(took_s)
                ready[f"index_{delay_ms:g}ms"].append(ready_s)
    medians = {name: summary(values) for name, values in times.items()}
    local = medians["local"]["median_ms"]
    ratios = {
        f"{name}_vs_local": ratio(found["median_ms"], local) for name, found in medians.items()
    }
    indexes = {name: summary(values) for name, values in ready.items()}
    return {**medians, **indexes, **ratios, "files_in_trace": len(book.reads)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--delays-ms", type=float, nargs="+", default=[1.0, 5.0])
    options = parser.parse_args()

    async def measure(image: ImageId, top: Path) -> dict[str, object]:
        async with AsyncExitStack() as stack:
            others = {}
            for delay_ms in options.delays_ms:
                own = top / f"{delay_ms:g}"
                own.mkdir()
                for name in ("cas", "images"):
                    (own / name).symlink_to(shared_data_dir() / name)
                others[delay_ms] = await stack.enter_async_context(neighbour(own, delay_ms / 1e3))
            return await compare(image, others, options.rounds)

    with tempfile.TemporaryDirectory(prefix="hostd-b-") as top:
        figures = uvloop.run(measure(build_image(), Path(top)))
    report("absent_image", {**figures, "bars": {"trace_*_vs_local": "<= 2"}})


if __name__ == "__main__":
    main()
