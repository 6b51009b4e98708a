"""The first epoch, in random order, over a volume of small files that is on another host.

python -m benchmarks.absent_volume [--files 20000] [--delay-ms 1] [--rounds 3]

The other host is a process that serves its store over mutual TLS, behind a relay that adds the
round trip (``distance.py``). Each round begins with an empty store, and is timed from before the
volume's index is fetched until the epoch ends. ``staged`` fetches the volume first, as for a job
with GPUs. ``read_around`` begins the epoch at once, as all other work does. The floor is ``rsync -a``
from an rsync daemon behind the same relay, without encryption, then ``sync`` and the same epoch.
``*_vs_unsynced`` leaves that ``sync`` out: hostd syncs what it has fetched within a minute.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import uvloop

from benchmarks.distance import distant
from benchmarks.file_access import neighbour
from benchmarks.measure import ratio, report, timed, touch_memory
from benchmarks.transfers import FILE_BYTES, make_files
from hostd.fs import CAS, Fetcher, FileSystem, ImageStore, ingest_directory
from hostd.fs.fetching.prefetch import Prefetcher
from hostd.fs.fetching.read_around import ReadAround
from hostd.ids import ImageId
from hostd.model import ImageConfig
from hostd.model.staging import DataSet, StagingOrder
from hostd.peer import Peers
from hostd.peer.exchange import PeerSource
from hostd.scheduler.staging import HELD_EVERY_S
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, free_port

TIMEOUT_S = 3_600
EPOCH = """
import os, random, sys
paths = [os.path.join(d, n) for d, _, names in os.walk(sys.argv[1]) for n in names]
random.shuffle(paths)
size = 0
for path in paths:
    with open(path, "rb") as file:
        size += len(file.read())
assert size == int(sys.argv[2]), size
"""


def epoch(directory: Path, files: int) -> None:
    command = [sys.executable, "-I", "-S", "-c", EPOCH, str(directory), str(files * FILE_BYTES)]
    subprocess.run(command, check=True, timeout=TIMEOUT_S)


@contextmanager
def rsync_daemon(tree: Path, round_trip_s: float) -> Iterator[str]:
    """Yield the address at which a distant rsync daemon offers a directory."""
    port, config = free_port(), tree.with_name("rsyncd.conf")
    config.write_text(f"use chroot = no\nuid = 0\nlog file = /dev/null\n[data]\npath = {tree}\n")
    options = "--daemon", "--no-detach", "--address=127.0.0.1", f"--port={port}"
    command = ["rsync", *options, f"--config={config}"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as server:
        try:
            wait_for("rsync", lambda: socket.create_connection(("127.0.0.1", port))).close()
            with distant(port, round_trip_s) as relayed:
                yield f"rsync://127.0.0.1:{relayed}/data/"
        finally:
            server.terminate()


def floor_s(address: str, target: Path, files: int) -> tuple[float, float]:
    """Return the seconds of rsync and the epoch, and those of the sync between them."""
    copy_s = timed(lambda: subprocess.run(["rsync", "-a", address, target], check=True))
    sync_s = timed(lambda: subprocess.run(["sync", "-f", target], check=True))
    return copy_s + timed(lambda: epoch(target, files)), sync_s


async def hostd_s(image: ImageId, data: Path, peers: Peers, files: int, *, stages: bool) -> float:
    """Return the seconds until a host with an empty store has finished the epoch."""
    cas = CAS(data / "cas")
    images, fetcher = ImageStore(cas, data / "images"), Fetcher(cas, [PeerSource(peers)], 20.0)
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir="/run") as run_dir:
        fs = FileSystem(
            cas=cas,
            images=images,
            data_dir=data,
            run_dir=Path(run_dir),
            mode="auto",
            fetcher=fetcher,
            may_hide=True,
        )
        prefetcher = Prefetcher(images, fetcher)
        fetcher.on_miss = ReadAround(images, fetcher, prefetcher, fs).note_miss
        order = StagingOrder([DataSet(image)], [DataSet(image)])
        async with asyncio.TaskGroup() as tasks:
            await fs.start()
            serving = tasks.create_task(fs.run())
            try:
                await asyncio.sleep(0.1)
                begin = time.perf_counter()
                while (
                    stages
                    and (found := (await prefetcher.stage(order)).items[0]).state != "present"
                ):
                    assert not found.problem, found.problem
                    await asyncio.sleep(HELD_EVERY_S)
                plain = await fs.plain_image(image)
                root = await fs.mount_rootfs("bench", [plain])
                await asyncio.to_thread(epoch, root.path, files)
                return time.perf_counter() - begin
            finally:
                serving.cancel()
                await fs.close()


async def compare(top: Path, files: int, round_trip_s: float, rounds: int) -> dict[str, float]:
    cas, tree = CAS(top / "cas"), make_files(top / "tree", files)
    image = ImageStore(cas, top / "images").save(
        ingest_directory(tree, cas), ImageConfig(), volume="vo-benchmark"
    )
    times: dict[str, list[float]] = defaultdict(list)
    with rsync_daemon(tree, round_trip_s) as address:
        async with neighbour(top, round_trip_s) as peers:
            for number in range(rounds):
                for name in ("floor", "staged", "read_around"):
                    # Nothing is deleted in between: ext4 is slow to reuse the inodes of deleted files.
                    own = top / f"{name}-{number}"
                    peers.bulk.close()
                    await asyncio.to_thread(os.sync)
                    await asyncio.to_thread(touch_memory, 2 * files * FILE_BYTES)
                    if name == "floor":
                        took_s, sync_s = await asyncio.to_thread(floor_s, address, own, files)
                        times["unsynced"].append(took_s)
                        times[name].append(took_s + sync_s)
                    else:
                        took_s = await hostd_s(image, own, peers, files, stages=name == "staged")
                        times[name].append(took_s)
    medians = {name: statistics.median(each) for name, each in times.items()}
    figures = {f"{name}_s": round(seconds, 2) for name, seconds in medians.items()}
    for name in ("staged", "read_around"):
        for floor in ("floor", "unsynced"):
            figures[f"{name}_vs_{floor}"] = ratio(medians[name], medians[floor])
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=20_000)
    parser.add_argument("--delay-ms", type=float, default=1.0)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir=CACHE) as top:
        measure = compare(Path(top), options.files, options.delay_ms / 1e3, options.rounds)
        figures = uvloop.run(measure)
    report("absent_volume", {"files": options.files, **figures, "bars": {"*_vs_floor": "<= 1.5"}})


if __name__ == "__main__":
    main()
