"""A blob from one host to another over mutual TLS, and how long a heartbeat waits meanwhile.

Beside it in the same run: one plain TCP stream of the same bytes between the same two processes,
without encryption and without a file at either end; and nginx with curl, over TLS too. Processor
time is that of both sides together, which on a busy machine says more than the rate.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import secrets
import shutil
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import uvloop

from benchmarks.measure import ratio, report
from hostd.fs import CAS, Fetcher, ImageStore
from hostd.ids import Digest
from hostd.peer import Peers, Priority
from hostd.peer.exchange import BlobServer, PeerSource
from hostd.peer.port import HostsPort
from hostd.peer.trust import Trust
from tests.unit.peer.hosts_on_loopback import no_http, trusts


class Null:
    """Takes bytes and counts them."""

    size = 0

    def write(self, data: Any) -> None:
        self.size += len(data)


def serve(folder: Path, trust: Path, ports: Any) -> None:
    """The host that has the blob, in a process of its own."""

    async def main() -> None:
        cas = CAS(folder / "cas")
        peers = Peers(Trust(trust), address="")
        fetcher = Fetcher(cas, [], 20.0)
        images = ImageStore(cas, folder / "images")
        BlobServer(cas, images, fetcher, None).offer(peers)  # type: ignore[arg-type]
        peers.serve("echo", echo)
        port = HostsPort(Trust(trust), peers, no_http, listen="127.0.0.1:0")
        await port.start()
        plain = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=stream, args=(plain, cas), daemon=True).start()
        ports.send((port.port, plain.getsockname()[1]))
        await peers.run()

    uvloop.run(main())


@contextmanager
def other_host(folder: Path, trust: Path) -> Iterator[tuple[int, tuple[int, int]]]:
    """A process that offers ``folder / "cas"``: its id, and its ports for hosts and plain TCP."""
    ours, theirs = multiprocessing.Pipe()
    context = multiprocessing.get_context("spawn")
    server = context.Process(target=serve, args=(folder, trust, theirs))
    server.start()
    assert server.pid is not None
    try:
        yield server.pid, ours.recv()
    finally:
        server.kill()
        server.join()


async def echo(channel: Any) -> None:
    """Answers heartbeats."""
    async for message in channel:
        channel.send_nowait(message)


def stream(listener: socket.socket, cas: CAS) -> None:
    """Sends the blob's bytes to everybody who connects."""
    data = cas.read(next(iter(cas)))
    while True:
        connection, _ = listener.accept()
        with connection:
            connection.sendall(data)


def processor_s(*processes: int) -> float:
    """What they have used so far."""
    used = 0
    for process in processes:
        fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
        used += int(fields[11]) + int(fields[12])
    return used / os.sysconf("SC_CLK_TCK")


@contextmanager
def nginx(
    folder: Path, cas: CAS, *, to: Path = Path(os.devnull)
) -> Iterator[Callable[[Digest], tuple[float, float]] | None]:
    """Fetches a blob with curl from an nginx: seconds, and processor time of both."""
    if shutil.which("nginx") is None or shutil.which("curl") is None:
        yield None
        return
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    pki = folder / "pki" / "1"
    config = folder / "nginx.conf"
    kinds = ("client_body", "fastcgi", "proxy", "scgi", "uwsgi")
    temporary = " ".join(f"{kind}_temp_path {folder}/nginx;" for kind in kinds)
    config.write_text(f"""
        daemon off; master_process off; pid {folder}/nginx.pid; error_log {folder}/nginx.log;
        events {{}}
        http {{ access_log off; sendfile on; {temporary} server {{
            listen 127.0.0.1:{port} ssl; root {cas.objects}; ssl_protocols TLSv1.3;
            ssl_certificate {pki}/host.crt; ssl_certificate_key {pki}/host.key; }} }}""")
    server = subprocess.Popen(["nginx", "-c", str(config)])

    def fetch(d: Digest) -> tuple[float, float]:
        url = f"https://127.0.0.1:{port}/{cas.path(d).relative_to(cas.objects)}"
        retry = ("--retry", "50", "--retry-connrefused", "--retry-delay", "1")
        before, curls = processor_s(server.pid), os.times()
        begin = time.perf_counter()
        subprocess.run(["curl", "-skfo", to, *retry, url], check=True)
        took_s, after = time.perf_counter() - begin, os.times()
        used = after.children_user + after.children_system
        used -= curls.children_user + curls.children_system
        return took_s, processor_s(server.pid) - before + used

    try:
        yield fetch
    finally:
        server.terminate()
        server.wait()


def receive_plain(port: int) -> float:
    """Seconds for the plain stream."""
    buffer = bytearray(1 << 20)
    begin = time.perf_counter()
    with socket.create_connection(("127.0.0.1", port)) as connection:
        while connection.recv_into(buffer):
            pass
    return time.perf_counter() - begin


async def measure(
    trust: Trust,
    other: Trust,
    ports: tuple[int, int],
    blob: Digest,
    n: int,
    process: int,
    web: Callable[[Digest], tuple[float, float]] | None,
) -> dict[str, Any]:
    """Seconds and processor time of each transfer, and seconds of heartbeats meanwhile."""
    peers = Peers(trust, address="")
    running = asyncio.get_running_loop().create_task(peers.run())
    peers.know({other.host_id: f"127.0.0.1:{ports[0]}"})
    await peers.wait_connected(other.host_id)
    source, beats = PeerSource(peers), []
    channel = peers.open(other.host_id, "echo", priority=Priority.URGENT)

    async def beat() -> None:
        while True:
            begin = time.perf_counter()
            channel.send_nowait(b"?")
            await channel.receive()
            beats.append(time.perf_counter() - begin)
            await asyncio.sleep(0.01)

    beating = asyncio.get_running_loop().create_task(beat())
    found: dict[str, list[tuple[float, float]]] = {"hosts": [], "plain_tcp": [], "nginx_curl": []}
    both = os.getpid(), process
    for _ in range(n):
        used, begin = processor_s(*both), time.perf_counter()
        await source.fetch(blob, Null())
        found["hosts"].append((time.perf_counter() - begin, processor_s(*both) - used))
        used = processor_s(*both)
        took = await asyncio.to_thread(receive_plain, ports[1])
        found["plain_tcp"].append((took, processor_s(*both) - used))
        if web is not None:
            found["nginx_curl"].append(await asyncio.to_thread(web, blob))
    for task in (beating, running):
        task.cancel()
    return {**found, "beats": sorted(beats)}


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=256)
    parser.add_argument("-n", type=int, default=7)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="hostd-b-") as name:
        folder = Path(name)
        cas = CAS(folder / "cas")
        blob = cas.put_bytes(secrets.token_bytes(options.mib << 20))
        first, second = trusts(folder / "pki", 2)
        with (
            other_host(folder, folder / "pki" / "1") as (process, ports),
            nginx(folder, cas) as web,
        ):
            found = uvloop.run(measure(first, second, ports, blob, options.n, process, web))
    beats, figures = found.pop("beats"), {}
    for name, runs in found.items():
        if runs:
            took_s, used_s = (statistics.median(each) for each in zip(*runs, strict=True))
            figures[name] = {
                "mib_per_s": round(options.mib / took_s),
                "processor_s_per_gib": round(used_s * 1024 / options.mib, 2),
            }
    rates = {name: each["mib_per_s"] for name, each in figures.items()}
    report(
        "peer_transfer",
        {
            **figures,
            "of_plain_tcp": ratio(rates["hosts"], rates["plain_tcp"]),
            "of_nginx_curl": ratio(rates["hosts"], rates.get("nginx_curl", 0)),
            "heartbeat_median_ms": round(statistics.median(beats) * 1e3, 2),
            "heartbeat_p99_ms": round(beats[int(len(beats) * 0.99)] * 1e3, 2),
            "n": options.n,
        },
    )


if __name__ == "__main__":
    main()
