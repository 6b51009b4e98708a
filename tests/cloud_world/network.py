"""The network between a lab and its instances, in namespaces that have no uplink.

lab's hosts ── router ───────────── cloud ──────────────── instances
               masquerades, drops   1:1 NAT, and the       172.31.0.N, to the lab 203.0.113.N
               what comes unasked   account's firewall
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor

from hostd.runtime import syscalls
from tests.cluster.lab import _ip, _run
from tests.machine import Machine

LAB_ADDRESS = "198.51.100.1"
METADATA_ADDRESS = "169.254.77.7"
"""Link-local as the clouds' own, and not theirs."""

_ROUTER = """
table ip router {
  counter unasked {}
  chain out { type nat hook postrouting priority 100; oifname wan masquerade; }
  chain in { type filter hook prerouting priority 0;
    iifname wan tcp flags & (syn | ack) == syn counter name unasked
    iifname wan ct state new drop; }
}
"""
_CLOUD = """
table ip cloud {
  map private { type ipv4_addr : ipv4_addr; }
  set open { type inet_service . ipv4_addr; flags interval; }
  chain in { type nat hook prerouting priority -100; dnat to ip daddr map @private; }
  chain firewall { type filter hook forward priority 0;
    iifname wan tcp dport . ip saddr @open ct status dnat accept
    iifname wan ct state new drop; }
}
"""


class Network:
    """Makes a router of the namespace that has a lab's bridge, and puts a cloud behind it."""

    def __init__(self, router: str) -> None:
        self.router = router
        self.cloud = f"{router}c"

    def __enter__(self) -> Network:
        try:
            self._connect()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        _ip(f"netns del {self.cloud}", check=False)

    def _connect(self) -> None:
        _ip(f"netns add {self.cloud}")
        _ip(
            f"link add wan type veth peer name wan netns {self.cloud}",
            f"addr add {LAB_ADDRESS}/24 dev wan",
            "link set wan up",
            "route add 203.0.113.0/24 via 198.51.100.2",
            netns=self.router,
        )
        _ip(
            "link set lo up",
            f"addr add {METADATA_ADDRESS}/32 dev lo",
            "addr add 198.51.100.2/24 dev wan",
            "link set wan up",
            # Whatever an instance dials arrives at the router, which counts it.
            f"route add default via {LAB_ADDRESS}",
            "link add vpc type bridge stp_state 0 forward_delay 0",
            "addr add 172.31.0.1/24 dev vpc",
            "link set vpc up",
            netns=self.cloud,
        )
        for name, rules in ((self.router, _ROUTER), (self.cloud, _CLOUD)):
            _run("ip", "netns", "exec", name, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
            _run("ip", "netns", "exec", name, "nft", rules)

    def reserve(self, number: int) -> tuple[str, str]:
        """The public and the private address of an instance; numbers begin at 2."""
        public, private = f"203.0.113.{number}", f"172.31.0.{number}"
        element = f"add element ip cloud private {{ {public} : {private} }}"
        _run("ip", "netns", "exec", self.cloud, "nft", element)
        return public, private

    def open(self, ports: Iterable[tuple[int, str]]) -> None:
        """Let only these networks reach these ports of instances."""
        lines = [f"add element ip cloud open {{ {port} . {source} }}" for port, source in ports]
        rules = "; ".join(["flush set ip cloud open", *lines])
        _run("ip", "netns", "exec", self.cloud, "nft", rules)

    def open_the_lab(self) -> None:
        """Let instances dial the lab's hosts."""
        _run("ip", "netns", "exec", self.router, "nft", "flush chain ip router in")
        _ip("route add 172.31.0.0/24 via 198.51.100.2", netns=self.router)

    def plug(self, number: int, machine: Machine) -> None:
        """Give an instance its cable."""
        _ip(
            f"link add i{number} type veth peer name eth0 netns {machine.init}",
            f"link set i{number} master vpc up",
            netns=self.cloud,
        )
        _run(*machine.in_network("ip", "addr", "add", f"172.31.0.{number}/24", "dev", "eth0"))
        _run(*machine.in_network("ip", "link", "set", "eth0", "up"))
        _run(*machine.in_network("ip", "route", "add", "default", "via", "172.31.0.1"))

    def limit_to_lab(self, mbit: int) -> None:
        """Let all instances together send only so many megabits a second to the lab."""
        shape = ("tbf", "rate", f"{mbit}mbit", "burst", "32kb", "latency", "50ms")
        _run("tc", "-n", self.cloud, "qdisc", "add", "dev", "wan", "root", *shape)

    def dials_from_the_cloud(self) -> int:
        """How often an instance has tried to open a connection beyond its network."""
        command = ["ip", "netns", "exec", self.router, "nft", "-j", "list", "counters"]
        listed = json.loads(subprocess.check_output(command, timeout=30))["nftables"]
        return int(listed[-1]["counter"]["packets"])


class _Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    allow_reuse_address = True


@contextlib.contextmanager
def serving(netns: str, address: tuple[str, int], handler: type) -> Iterator[None]:
    """Listen in a namespace; the handlers run in this process's own."""

    def listen() -> _Server:
        descriptor = os.open(f"/run/netns/{netns}", os.O_RDONLY)
        syscalls.setns(descriptor, syscalls.CLONE_NEWNET)
        os.close(descriptor)
        return _Server(address, handler)

    with ThreadPoolExecutor(1) as pool:  # The thread ends there.
        server = pool.submit(listen).result()
    with server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


class Forwarder(socketserver.BaseRequestHandler):
    """Brings a connection to the same port of this process's loopback."""

    def handle(self) -> None:
        port = self.request.getsockname()[1]
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as there:
            other = {self.request: there, there: self.request}
            while True:
                ready = select.select(list(other), [], [])[0][0]
                if not (piece := ready.recv(65_536)):
                    return
                other[ready].sendall(piece)
