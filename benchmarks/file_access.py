"""Files of a served root beside a plain directory: single operations, and one big file in order.

Operations are measured on small files through an overlay, at the first touch and later ones, in
microseconds; also as after a restart of the machine, when each blob is hashed at its first use. The
big file is read warm; ``large_file`` reads one that comes from another host.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import TypeVar

import uvloop

from benchmarks.distance import distant
from benchmarks.import_sklearn import drop_caches
from benchmarks.measure import ratio, report, summary
from benchmarks.peer_transfer import other_host
from hostd.fs import CAS, Fetcher, FileSystem, ImageStore, ingest_directory
from hostd.fs.mounting import OverlayLayers, mount_overlay, unmount
from hostd.model import ImageConfig
from hostd.peer import Peers
from hostd.peer.exchange import PeerSource
from tests.integration.fs.fs_host import until
from tests.unit.peer.hosts_on_loopback import trusts

PIECE = 1 << 20

T = TypeVar("T")


def make_tree(top: Path, files: int, big_mib: int) -> None:
    for number in range(files):
        folder = top / f"{number % 50:02}"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"{number}").write_bytes(os.urandom(5_000))
    with (top / "big").open("wb") as file:
        for _ in range(big_mib):
            file.write(os.urandom(PIECE))


def operations(root: Path, files: int) -> dict[str, dict[str, float]]:
    """Each operation on each file, first in new inodes, then again."""
    paths = [f"{root}/{number % 50:02}/{number}" for number in range(files)]
    found = {}
    for turn in ("first", "again"):
        for name, operation in (("stat", os.stat), ("open", _open), ("read", _read)):
            times = []
            for path in paths:
                begin = time.perf_counter()
                operation(path)
                times.append(time.perf_counter() - begin)
            found[f"{turn}_{name}"] = summary(times, unit="us")
    return found


def _open(path: str) -> None:
    os.close(os.open(path, os.O_RDONLY))


def _read(path: str) -> None:
    fd = os.open(path, os.O_RDONLY)
    os.pread(fd, 4096, 0)
    os.close(fd)


def read_rate(path: Path) -> float:
    """MB/s of reading a file in order."""
    begin, total, buffer = time.perf_counter(), 0, bytearray(PIECE)
    with path.open("rb", buffering=0) as file:
        while count := file.readinto(buffer):
            total += count
    return total / 1e6 / (time.perf_counter() - begin)


def warm_rates(top: Path, root: Path) -> tuple[float, float]:
    """Median MB/s of the big file in a root and in the plain directory, read in turns."""
    # Both come into the page cache by reading: how a file was written decides the size of its pages.
    drop_caches()
    turns = plain(
        top, lambda it: [(read_rate(root / "big"), read_rate(it / "big")) for _ in range(15)]
    )
    own, other = map(statistics.median, zip(*turns, strict=True))
    return own, other


async def served(
    top: Path,
    mode: str,
    work: Callable[[Path], T],
    *,
    source: Peers | None = None,
    is_restarted: bool = False,
) -> T:
    """What the work returns for a new root; with other hosts as source the store here is empty."""
    if is_restarted:
        (top / "cas" / "verified").write_bytes(_without_eras(top / "cas" / "verified"))
    home = CAS(top / "cas")
    image = ImageStore(home, top / "images").list()[0]
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir=top) as own:
        cas = home if source is None else CAS(Path(own) / "cas")
        run_dir = Path(own) / "run"
        run_dir.mkdir()
        fs = FileSystem(
            cas=cas,
            images=ImageStore(cas, cas.root.parent / "images"),
            data_dir=Path(own),
            run_dir=run_dir,
            mode=mode,
            fetcher=Fetcher(cas, [PeerSource(source)] if source else [], 20.0),
        )
        async with asyncio.TaskGroup() as tasks:
            await fs.start()
            serving = tasks.create_task(fs.run())
            try:
                root = await fs.mount_rootfs("bench", [image])
                found = await asyncio.to_thread(work, root.path)
                # A file that has arrived is hashed as a whole, in a thread that cannot be cancelled.
                await until(lambda: not fs.statistics().fetch.running)
                return found
            finally:
                serving.cancel()
                await fs.close()


def _without_eras(stamps: Path) -> bytes:
    """The stamps of a store, as if all had been hashed before the disk was mounted."""
    data = stamps.read_bytes()
    records = (data[start : start + 64] for start in range(0, len(data), 64))
    return b"".join(record for record in records if not record.startswith(b"\xff" * 32))


@asynccontextmanager
async def neighbour(top: Path, round_trip_s: float = 0.0) -> AsyncIterator[Peers]:
    """This host's connection to another one that has all the content."""
    own, other = trusts(top / "pki", 2)
    with (
        other_host(top, top / "pki" / "1") as (_, ports),
        distant(ports[0], round_trip_s) if round_trip_s else nullcontext(ports[0]) as port,
    ):
        peers = Peers(own, address="")
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(peers.run())
            peers.know({other.host_id: f"127.0.0.1:{port}"})
            await peers.wait_connected(other.host_id)
            yield peers
            running.cancel()


def plain(top: Path, work: Callable[[Path], T]) -> T:
    """The same for a plain directory below a new overlay."""
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir=top) as own:
        upper, scratch, merged = (Path(own) / name for name in ("upper", "work", "merged"))
        for path in (upper, scratch, merged):
            path.mkdir()
        mount_overlay(merged, OverlayLayers(lower=[top / "tree"], upper=upper, work=scratch))
        try:
            return work(merged)
        finally:
            unmount(merged)


async def compare(top: Path, files: int, big_mib: int) -> dict[str, object]:
    make_tree(top / "tree", files, big_mib)
    cas = CAS(top / "cas")
    ImageStore(cas, top / "images").save(ingest_directory(top / "tree", cas), ImageConfig())
    figures: dict[str, object] = {"plain": plain(top, lambda root: operations(root, files))}
    modes = ("erofs", "tmpfs", "fuse")
    for mode in modes:
        figures[mode] = await served(top, mode, lambda root: operations(root, files))
    for mode in modes:  # After the others: they would be left with blobs that are not hashed.
        figures[f"{mode}_restarted"] = await served(
            top, mode, lambda root: operations(root, files), is_restarted=True
        )
    again = CAS(top / "cas")
    assert all(again.is_whole(blob) for blob in again)
    os.sync()  # Or what was made above is written while the big file is read.
    rates = {}
    for mode in ("erofs", "fuse"):
        rates[mode], rates["plain"] = await served(top, mode, partial(warm_rates, top))
        figures[f"{mode}_vs_plain_warm"] = ratio(rates[mode], rates["plain"])
    figures["big_file_mb_s"] = {name: round(float(rate)) for name, rate in rates.items()}
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=2_000)
    parser.add_argument("--big-mib", type=int, default=2_048)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir="/var/tmp") as top:
        figures = uvloop.run(compare(Path(top), options.files, options.big_mib))
    bars = {"erofs_vs_plain_warm": ">= 0.9"}
    report("file_access", {**figures, "bars": bars})


if __name__ == "__main__":
    main()
