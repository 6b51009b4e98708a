"""Files of a served root beside a plain directory: single operations, and one big file in order.

Operations are measured on small files through an overlay, at the first touch and later ones, in
microseconds; also as after a restart of the machine, when each blob is hashed at its first use. The
big file is read warm, and while it is absent and comes from another host, a process on this
machine. Beside that stand one TCP connection with as many bytes, and the least that anybody must do
for a file: the same connection, written to the disk and read again. On the loopback the processor is
the limit, so ``ceiling`` says what no program could exceed there; ``--link-mbit`` makes it a link.
Where nginx is installed, curl takes the file from it by TLS, and neither stores nor checks it.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import TypeVar

import uvloop
from blake3 import blake3
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from benchmarks.distance import distant
from benchmarks.import_sklearn import drop_caches
from benchmarks.measure import ratio, report, summary, touch_memory
from benchmarks.peer_transfer import nginx, other_host
from hostd.fs import CAS, Fetcher, FileSystem, ImageStore, ingest_directory
from hostd.fs.mounting import OverlayLayers, mount_overlay, unmount
from hostd.model import ImageConfig
from hostd.peer import Peers
from hostd.peer.exchange import PeerSource
from hostd.runtime import syscalls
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


def absent_rate(root: Path) -> float:
    """The same for the big file while it arrives, into the store's page cache and FUSE's."""
    touch_memory(3 * (root / "big").stat().st_size)
    return read_rate(root / "big")


def stream_rate(size: int, path: Path | None = None) -> float:
    """MB/s of one TCP connection on this machine; with a path, into that file and out of it."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        piece = bytes(PIECE)

        def send() -> None:
            connection, _ = server.accept()
            with connection:
                for _ in range(size // PIECE):
                    connection.sendall(piece)

        sender = threading.Thread(target=send)
        sender.start()
        begin, buffer = time.perf_counter(), bytearray(PIECE)
        with socket.create_connection(server.getsockname()) as client:
            if path is None:
                while client.recv_into(buffer):
                    pass
            else:
                with path.open("wb", buffering=0) as file:
                    while count := client.recv_into(buffer):
                        file.write(memoryview(buffer)[:count])
                read_rate(path)
        sender.join()
        return size / 1e6 / (time.perf_counter() - begin)


def ceiling(size: int, path: Path) -> dict[str, object]:
    """MB/s if all cores did nothing but the work that every byte from a peer needs."""
    piece, cipher = bytes(PIECE // 4), AESGCM(bytes(16))  # The fastest cipher of TLS 1.3.
    sealed, count = cipher.encrypt(bytes(12), piece, None), size // len(piece)
    works: dict[str, tuple[Callable[[], object], int]] = {
        "send_store_read": (lambda: stream_rate(size, path), 1),
        "encrypt": (lambda: cipher.encrypt(bytes(12), piece, None), count),
        "decrypt": (lambda: cipher.decrypt(bytes(12), sealed, None), count),
        "hash": (lambda: blake3(piece).digest(), count),
    }
    costs = {}
    touch_memory(2 * size)
    for name, (work, times) in works.items():
        begin = time.process_time()
        for _ in range(times):
            work()
        costs[name] = round((time.process_time() - begin) / size * 1e9, 3)
    return {"cpu_s_per_gb": costs, "mb_s": round(1e3 * (os.cpu_count() or 1) / sum(costs.values()))}


def limit_loopback(mbit: int) -> None:
    """Go on in a network namespace whose loopback is as slow as a link; before any thread."""
    syscalls.unshare(syscalls.CLONE_NEWNET)
    shape = f"tc qdisc add dev lo root tbf rate {mbit}mbit burst 1mb latency 20ms"
    for command in ("ip link set lo up", shape):
        subprocess.run(command.split(), check=True, timeout=30)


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
    async with neighbour(top) as peers:
        for mode in ("erofs", "fuse"):
            rates[mode], rates["plain"] = await served(top, mode, partial(warm_rates, top))
            figures[f"{mode}_vs_plain_warm"] = ratio(rates[mode], rates["plain"])
            runs = [await served(top, mode, absent_rate, source=peers) for _ in range(3)]
            figures[f"{mode}_absent_runs_mb_s"] = [round(rate) for rate in runs]
            rates[f"{mode}_absent"] = statistics.median(runs)
    stream = max(stream_rate(big_mib * PIECE) for _ in range(3))  # Halved when both share a core.
    touch_memory(2 * big_mib * PIECE)
    to_file = stream_rate(big_mib * PIECE, top / "received")
    figures["big_file_mb_s"] = {name: round(float(rate)) for name, rate in rates.items()}
    figures["tcp_stream_mb_s"] = round(stream)
    figures["tcp_stream_to_file_mb_s"] = round(to_file)
    figures["absent_vs_tcp_stream"] = ratio(rates["erofs_absent"], stream)
    figures["absent_vs_tcp_stream_to_file"] = ratio(rates["erofs_absent"], to_file)
    (top / "received").unlink()
    with nginx(top, cas) as fetch:
        if fetch is not None:
            big = max(cas, key=cas.size)
            tls = cas.size(big) / 1e6 / min(fetch(big)[0] for _ in range(3))
            figures["nginx_curl_tls"] = {"mb_s": round(tls), "vs_tcp_stream": ratio(tls, stream)}
    most = ceiling(big_mib * PIECE, top / "received")
    figures["ceiling"] = {**most, "vs_tcp_stream": ratio(most["mb_s"], stream)}  # type: ignore[arg-type]
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=2_000)
    parser.add_argument("--big-mib", type=int, default=2_048)
    parser.add_argument("--link-mbit", type=int, help="speed between the two hosts")
    options = parser.parse_args()
    if options.link_mbit:
        limit_loopback(options.link_mbit)
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir="/var/tmp") as top:
        figures = uvloop.run(compare(Path(top), options.files, options.big_mib))
    bars = {"erofs_vs_plain_warm": ">= 0.9", "absent_vs_tcp_stream": ">= 0.7"}
    report("file_access", {**figures, "bars": bars})


if __name__ == "__main__":
    main()
