"""``import sklearn`` in a container whose image is on another host, behind added latency.

Rounds are interleaved: all blobs here, absent without a trace, absent with the trace of an earlier
start. The other host is a process that serves its store over mutual TLS, as daemons do; every request
to it waits first. Each absent round begins with an empty store.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from benchmarks.file_access import neighbour
from benchmarks.import_sklearn import Book, build_image, import_in
from benchmarks.measure import ratio, report, summary
from hostd.fs import CAS, Fetcher, FileSystem, ImageStore, Sink
from hostd.ids import Digest, ImageId
from hostd.peer import Peers
from hostd.peer.exchange import PeerSource
from tests.daemon_process import shared_data_dir


class Distant(PeerSource):
    """Another host's blobs, ``delay_s`` away."""

    def __init__(self, peers: Peers, delay_s: float) -> None:
        super().__init__(peers)
        self.delay_s = delay_s

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        await asyncio.sleep(self.delay_s)
        await super().fetch(d, sink, offset=offset, length=length)

    async def fetch_batch(
        self, digests: Sequence[Digest], deliver: Callable[[Digest, bytes], None]
    ) -> None:
        await asyncio.sleep(self.delay_s)
        await super().fetch_batch(digests, deliver)


async def start(image: ImageId, data: Path, source: Distant | None, book: Book | None) -> float:
    """Seconds of the import in a new root of a new daemon."""
    cas = CAS(data / "cas")
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir="/run") as run_dir:
        fs = FileSystem(
            cas=cas,
            images=ImageStore(cas, data / "images"),
            data_dir=data,
            run_dir=Path(run_dir),
            mode="auto",
            fetcher=Fetcher(cas, [source] if source else [], 20.0),
            traces=book,
        )
        async with asyncio.TaskGroup() as tasks:
            await fs.start()
            serving = tasks.create_task(fs.run())
            try:
                # Manifest and index are small and there in a moment; they are not what is measured.
                await fs.prepare_image(image)
                root = await fs.mount_rootfs("bench", [image], function="f" if book else None)
                took_s = await asyncio.to_thread(import_in, root.path)
                await fs.unmount_rootfs(root)
            finally:
                serving.cancel()
                await fs.close()
        return took_s


async def compare(
    image: ImageId, peers: Peers, delays_ms: Sequence[float], rounds: int
) -> dict[str, object]:
    data = shared_data_dir()
    book = Book()
    await start(image, data, None, book)
    times: dict[str, list[float]] = {"local": []}
    for number in range(rounds + 1):
        local_s = await start(image, data, None, None)
        if number:
            times["local"].append(local_s)
        for delay_ms in delays_ms:
            for name, used in (("no_trace", None), ("trace", Book(book.reads))):
                source = Distant(peers, delay_ms / 1e3)
                with tempfile.TemporaryDirectory(prefix="hostd-b-", dir="/var/tmp") as empty:
                    took_s = await start(image, Path(empty), source, used)
                if number:
                    times.setdefault(f"{name}_{delay_ms:g}ms", []).append(took_s)
    medians = {name: summary(values) for name, values in times.items()}
    local = medians["local"]["median_ms"]
    ratios = {
        f"{name}_vs_local": ratio(found["median_ms"], local) for name, found in medians.items()
    }
    return {**medians, **ratios, "files_in_trace": len(book.reads)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--delays-ms", type=float, nargs="+", default=[1.0, 5.0])
    options = parser.parse_args()

    async def measure(image: ImageId, top: Path) -> dict[str, object]:
        for name in ("cas", "images"):
            (top / name).symlink_to(shared_data_dir() / name)
        async with neighbour(top) as peers:
            return await compare(image, peers, options.delays_ms, options.rounds)

    with tempfile.TemporaryDirectory(prefix="hostd-b-") as top:
        figures = asyncio.run(measure(build_image(), Path(top)))
    report("absent_image", {**figures, "bars": {"trace_*_vs_local": "<= 2"}})


if __name__ == "__main__":
    main()
