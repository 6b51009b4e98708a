"""What a live volume costs on one host, and what its relay costs between hosts.

One job writes to the volume and to a host directory on the same disk, in turn. The relay and
stunnel each carry the same traffic through two processes and mutual TLS 1.3. An echo server takes
the place of nfsd, so that the figures are the relays' alone and the kernel needs no NFS.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import shutil
import socket
import struct
import subprocess
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

import psutil

from benchmarks.measure import daemon, ratio, report, timed, touch_memory
from hostd.ids import HostId
from hostd.peer.trust import server_name_of
from hostd.runtime.volumes.live import relay_program
from hostd.runtime.volumes.live.nfs_client import NFSClient, ServerAddress
from hostd.runtime.volumes.live.nfs_server import NFSServer
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, free_port
from tests.support.nfs_trials import certificates, pids_of

WRITER = """
import json, os, shutil, sys, time
block, times = os.urandom(2**20), {}

def small_files(top):
    for number in range(20_000):
        with open(f"{top}/{number}", "wb") as file:
            file.write(block[:2_000])

def checkpoint(top):
    with open(f"{top}/model", "wb", 0) as file:
        for _ in range(1_024):
            file.write(block)
        os.fsync(file)

def write_in_place(top):
    with open(f"{top}/model", "r+b", 0) as file:
        os.pwrite(file.fileno(), block[:4_096], 2**29)
        os.fsync(file)

for turn in range(int(sys.argv[1])):
    places = ["/live", "/plain"][:: 1 if turn % 2 else -1]
    for place in places:
        os.mkdir(f"{place}/{turn}")
    for step in (small_files, checkpoint, *[write_in_place] * 20):
        for place in places:
            os.sync()
            began = time.perf_counter()
            step(f"{place}/{turn}")
            times.setdefault(step.__name__, {}).setdefault(place, []).append(time.perf_counter() - began)
    for place in places:
        os.remove(f"{place}/{turn}/model")
print(json.dumps(times))
"""
STUNNEL = """
foreground = quiet
syslog = no
[relay]
client = {}
accept = 127.0.0.1:{}
connect = 127.0.0.1:{}
CAfile = {}
cert = {}
key = {}
verifyChain = yes
sslVersionMin = TLSv1.3
ciphersuites = TLS_AES_256_GCM_SHA384
"""
REQUEST_BYTES, WRITE_BYTES = 200, 2**20


def one_host(top: Path, rounds: int) -> dict[str, object]:
    touch_memory(4 * 2**30)
    with daemon(**{"runtime.host_directories": top}) as host:
        host.hostctl("volume", "create", "bench", "--live").check_returncode()
        mounts = "--volume", "bench:/live", "--host-dir", f"{top}:/plain"
        command = "python", "-c", WRITER, str(rounds)
        done = host.hostctl("submit", "--no-files", "--wait", *mounts, *command, timeout_s=3_600)
        assert done.returncode == 0, done.stderr
    return {
        name: {
            "vs_plain": ratio(median(times["/live"]), median(times["/plain"])),
            "plain_ms": round(median(times["/plain"]) * 1e3, 2),
        }
        for name, times in json.loads(done.stdout).items()
    }


def answer(listener: socket.socket) -> None:
    """Read messages of either size, and give each a short reply."""
    link, room = listener.accept()[0], bytearray(WRITE_BYTES)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    while head := link.recv(REQUEST_BYTES, socket.MSG_WAITALL):
        if head[1]:  # Only the length of a write reaches this byte.
            link.recv_into(room, WRITE_BYTES - REQUEST_BYTES, socket.MSG_WAITALL)
        link.sendall(head)


def request(size: int) -> bytes:
    """Return an NFS request of this size with the operations SEQUENCE, PUTFH and WRITE."""
    call = struct.pack(">7I", 1 << 31 | size - 4, 1, 0, 2, 100_003, 4, 1)
    return (call + struct.pack(">20x3I32x3I", 2, 3, 53, 22, 0, 38)).ljust(size, b"w")


def exchange(link: socket.socket, message: bytes) -> None:
    link.sendall(message)
    assert link.recv(REQUEST_BYTES, socket.MSG_WAITALL)


class Routes:
    """Each method returns a connection to an echo server, and the processes on its way."""

    def __init__(self, top: Path, stack: ExitStack) -> None:
        self.top, self.stack, self.pems = top, stack, certificates(top, "ho-near", "ho-far")

    def echo(self, listener: socket.socket) -> int:
        process = multiprocessing.get_context("fork").Process(target=answer, args=(listener,))
        process.start()
        self.stack.callback(process.kill)
        return int(self.stack.enter_context(listener).getsockname()[1])

    def direct(self) -> tuple[socket.socket, list[int]]:
        port = self.echo(socket.create_server(("127.0.0.1", 0)))
        return socket.create_connection(("127.0.0.1", port)), []

    def stunnel(self) -> tuple[socket.socket, list[int]]:
        port, pids = self.echo(socket.create_server(("127.0.0.1", 0))), []
        for is_client, host in (("no", "ho-far"), ("yes", "ho-near")):
            target, port = port, free_port()
            (self.top / host).write_text(STUNNEL.format(is_client, port, target, *self.pems[host]))
            process = self.stack.enter_context(subprocess.Popen(["stunnel", self.top / host]))
            self.stack.callback(process.kill)
            wait_for("stunnel listens", psutil.Process(process.pid).net_connections)
            pids.append(process.pid)
        return socket.create_connection(("127.0.0.1", port)), pids

    def relay(self) -> tuple[socket.socket, list[int]]:
        server, client = NFSServer(self.top / "server"), NFSClient(self.top / "client")
        for end in (server, client):
            end.directory.mkdir()
            self.stack.callback(end.dismantle)
        made: list[socket.socket] = []
        server.make_namespace()
        server.in_namespace(lambda: made.append(socket.create_server(relay_program.NFS_ADDRESS)))
        self.echo(made.pop())
        server.order(
            clients={"ct-1": server_name_of(HostId("ho-near"))}, tls_files=self.pems["ho-far"]
        )
        server.keep_running(relay_program, "server")
        with socket.create_server(("127.0.0.1", 0)) as port:
            address = ServerAddress(
                f"127.0.0.1:{port.getsockname()[1]}", server_name_of(HostId("ho-far"))
            )
            client.connect("vo-1.1", "ct-1", address, self.pems["ho-near"])
            dial = partial(socket.create_connection, relay_program.NFS_ADDRESS)
            client.in_namespace(lambda: made.append(dial()))
            with port.accept()[0] as link:
                server.hand_over(link.recv(relay_program.GREETING_BYTES), link)
        exchange(made[0], request(REQUEST_BYTES))
        return made[0], pids_of(server) + pids_of(client)


def measure(link: socket.socket, pids: list[int]) -> tuple[float, float]:
    """Return the seconds of a round trip, and the relays' processor seconds for a gigabyte."""

    def cpu_s() -> float:
        return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids)

    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    trip_s = median(timed(partial(exchange, link, bytes(REQUEST_BYTES))) for _ in range(2_000))
    before_s, write, count = cpu_s(), request(WRITE_BYTES), 400
    for _ in range(count):
        exchange(link, write)
    return trip_s, (cpu_s() - before_s) * 1e9 / (count * WRITE_BYTES)


def relays(top: Path, rounds: int) -> dict[str, object]:
    with ExitStack() as stack:
        routes = Routes(top, stack)
        if shutil.which("stunnel") is None:
            way = routes.relay()
            return {"cpu_s_per_gb": round(median(measure(*way)[1] for _ in range(rounds)), 2)}
        ways = routes.direct(), routes.stunnel(), routes.relay()
        rows = [[figure for way in ways for figure in measure(*way)] for _ in range(rounds)]
    direct_s, _, peer_s, peer_cpu_s, own_s, own_cpu_s = map(median, zip(*rows, strict=True))
    return {
        "cpu_vs_stunnel": ratio(own_cpu_s, peer_cpu_s),
        "added_round_trip_vs_stunnel": ratio(own_s - direct_s, peer_s - direct_s),
        "cpu_s_per_gb": round(own_cpu_s, 2),
        "added_round_trip_us": round((own_s - direct_s) * 1e6),
    }


def main() -> None:
    parts = {"one_host": one_host, "relay": relays}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--only", choices=parts)
    options, figures = parser.parse_args(), {}
    for name in [options.only] if options.only else parts:
        with tempfile.TemporaryDirectory(dir=CACHE) as top:
            figures[name] = parts[name](Path(top), options.rounds)
    report("live_volumes", figures)


if __name__ == "__main__":
    main()
