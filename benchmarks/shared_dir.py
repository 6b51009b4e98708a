"""Large shards in a gang's shared directory, beside the kernel's plain NFS.

    python -m benchmarks.shared_dir [--mib 256] [--rounds 5] [--mbit 0 1000]

It runs in qemu with Debian 13's kernel and two processors, so this machine's kernel needs no NFS.
They are emulated unless ``HOSTD_TEST_VM_ACCEL=kvm`` is set. Two hosts are two network namespaces
with a virtual cable, and both directories lie on the first one's disk. The shared one has
hostd's server, relays, TLS and mount, as a rank on the second host gets them. The plain one is
mounted over the same cable with the default options. In each round, the rank writes and syncs a
shard in each directory in turn, and reads it back without its own cache.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import median
from time import perf_counter

from hostd.ids import HostId
from hostd.peer.trust import server_name_of
from hostd.runtime import syscalls
from hostd.runtime.volumes.live import relay_program
from hostd.runtime.volumes.live.nfs_client import NFSClient, ServerAddress
from hostd.runtime.volumes.live.nfs_server import NFSServer
from tests.support.nfs_trials import certificates, pids_of

RUN, DISK = Path("/run/shared-dir"), Path("/mnt")
SERVER, CLIENT, PORT = "10.9.0.1", "10.9.0.2", 7000
MARK = "times: "
BLOCK = os.urandom(2**20)


def on_host(name: str, step: Callable[[], object]) -> None:
    """Run a step in a host's network namespace."""

    def run() -> None:
        with open(f"/run/netns/{name}", "rb") as namespace:
            syscalls.setns(namespace.fileno(), syscalls.CLONE_NEWNET)
        step()

    with ThreadPoolExecutor(1) as thread:
        thread.submit(run).result()


def serve(name: str, clients: dict[str, str], pems: list[str]) -> NFSServer:
    (DISK / name).mkdir()
    server = NFSServer(RUN / f"vo-{name}.1")
    server.serve(DISK / name, DISK / f"{name}-clients", clients, pems)
    return server


def connect_hosts(plain: NFSServer) -> None:
    """The namespace of the plain server is the first host's, so its nfsd listens on the cable."""
    subprocess.run(["ip", "netns", "add", "second"], check=True)
    Path("/run/netns/first").symlink_to(plain.directory / relay_program.NAMESPACE)
    cable = "ip link add eth0 type veth peer name eth0 netns second"
    on_host("first", partial(subprocess.run, cable.split(), check=True))
    for name, address in (("first", SERVER), ("second", CLIENT)):
        lines = f"addr add {address}/24 dev eth0\nlink set eth0 up\n".encode()
        on_host(name, partial(subprocess.run, ["ip", "-batch", "-"], input=lines, check=True))


def mount_plain() -> Path:
    admit = f"nfsd {CLIENT} {2**31 - 1} hostd\n"
    channel = Path("/proc/thread-self/net/rpc/auth.unix.ip/channel")
    on_host("first", partial(channel.write_bytes, admit.encode()))
    (path := RUN / "plain").mkdir()
    options = f"vers=4.2,addr={SERVER},clientaddr={CLIENT},port={relay_program.NFS_ADDRESS[1]}"
    on_host("second", partial(syscalls.mount, f"{SERVER}:/", path, "nfs4", 0, options))
    return path


def mount_shared(pems: dict[str, list[str]]) -> Path:
    server = serve("shared", {"ct-rank": server_name_of(HostId("ho-second"))}, pems["ho-first"])

    def accept(port: socket.socket) -> None:
        """Stand in for the daemon, which only hands the connection to the relay."""
        while True:
            with port.accept()[0] as connection:
                server.hand_over(connection.recv(relay_program.GREETING_BYTES), connection)

    def listen() -> None:
        port = socket.create_server((SERVER, PORT))
        threading.Thread(target=accept, args=(port,), daemon=True).start()

    on_host("first", listen)
    client = NFSClient(RUN / "ct-rank")
    client.directory.mkdir()
    address = ServerAddress(f"{SERVER}:{PORT}", server_name_of(HostId("ho-first")))
    volume = server.directory.name
    on_host("second", partial(client.connect, volume, "ct-rank", address, pems["ho-second"]))
    client.mount()
    return client.path


def write(shard: Path, mib: int) -> None:
    with shard.open("wb", buffering=0) as file:
        for _ in range(mib):
            file.write(BLOCK)
        os.fsync(file)


def read(shard: Path, mib: int) -> None:
    with shard.open("rb", buffering=0) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        assert sum(map(len, iter(partial(file.read, len(BLOCK)), b""))) == mib * len(BLOCK)


def limit_cable(mbit: int) -> None:
    """Limit both directions, or lift the limit for 0."""
    limit = f"tbf rate {mbit}mbit burst 1m latency 100ms" if mbit else "pfifo"
    command = f"tc qdisc replace dev eth0 root {limit}".split()
    for name in ("first", "second"):
        on_host(name, partial(subprocess.run, command, check=True))


def relays_cpu_s() -> float:
    """Return the processor time of the relays at both ends."""
    pids = pids_of(NFSServer(RUN / "vo-shared.1")) + pids_of(NFSClient(RUN / "ct-rank"))
    fields = (Path(f"/proc/{pid}/stat").read_text().split() for pid in pids)
    return sum(int(each[13]) + int(each[14]) for each in fields) / os.sysconf("SC_CLK_TCK")


def measure_in_guest(mib: int, rounds: int, mbits: list[int]) -> None:
    """Print the seconds of each step in each directory, and those of the relays' processors."""
    RUN.mkdir()
    pems = certificates(RUN, "ho-first", "ho-second")
    connect_hosts(serve("plain", {}, pems["ho-first"]))
    places = [("plain_nfs", mount_plain()), ("shared_dir", mount_shared(pems))]
    times: dict[str, dict[str, list[float]]] = {}
    for mbit in mbits * rounds:
        limit_cable(mbit)
        places.reverse()
        for name, directory in places:
            for step in (write, read):
                seconds = times.setdefault(f"{step.__name__}_at_{mbit or 'unlimited'}_mbit", {})
                cpu_s, began = relays_cpu_s(), perf_counter()
                step(directory / "shard", mib)
                seconds.setdefault(name, []).append(round(perf_counter() - began, 3))
                if name == "shared_dir":
                    seconds.setdefault("relays", []).append(round(relays_cpu_s() - cpu_s, 2))
            (directory / "shard").unlink()
    print(MARK + json.dumps(times))


def run_in_guest(directory: Path) -> str:
    """Run this program in a guest that sees the checkout and its Python, and return its output."""
    from tests.daemon_process import ROOT
    from tests.vm import guest

    options, lines = [], ["modprobe -a nfsd nfsv4"]
    for number, path in enumerate((sys.base_prefix, sys.prefix, ROOT)):
        options += [
            "-virtfs",
            f"local,path={path},mount_tag=d{number},security_model=none,readonly=on",
        ]
        lines += [f"mkdir -p {path}", f"mount -t 9p -o trans=virtio,cache=loose d{number} {path}"]
    command = [sys.executable, "-m", "benchmarks.shared_dir", "--in-guest", *sys.argv[1:]]
    # The relays would keep the script's pipe open, and the hard mounts would hold up a shutdown.
    lines += [f"cd {ROOT}", f"{' '.join(command)} >>/share/output 2>&1"]
    lines += ["echo $? >/share/status", "echo o >/proc/sysrq-trigger"]
    (directory / "share").mkdir()
    (directory / "share/scenario.sh").write_text("\n".join(lines))
    with contextlib.redirect_stdout(sys.stderr):
        return guest.run(13, directory, *options)[1]


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=256, help="the size of a shard")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--mbit", type=int, nargs="+", default=[0, 1_000], help="0 is no limit")
    parser.add_argument("--in-guest", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.in_guest:
        measure_in_guest(given.mib, given.rounds, given.mbit)
        return
    from benchmarks.measure import ratio, report  # The guest's imports are slow.

    with tempfile.TemporaryDirectory() as directory:
        console = run_in_guest(Path(directory))
    assert MARK in console, console
    figures = {
        step: {
            "vs_plain_nfs": ratio(median(s["shared_dir"]), median(s["plain_nfs"])),
            "relays_cpu_s_per_gb": round(median(s["relays"]) * 1e9 / (given.mib * len(BLOCK)), 1),
            "seconds": s,
        }
        for step, s in json.loads(console.partition(MARK)[2].splitlines()[0]).items()
    }
    report("shared_dir", {"shard_mib": given.mib, **figures})


if __name__ == "__main__":
    main()
