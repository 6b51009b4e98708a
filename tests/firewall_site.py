"""A host and the world around it, as namespaces of their own: firewalls may be flushed there.

The host has its own /etc, /run and /var/log. Run as a program, this is the daemon's ``Network``
alone, which evaluates the lines of its standard input.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from hostd.runtime import syscalls
from hostd.runtime.firewall.firewall import Limit
from hostd.runtime.naming import Names
from hostd.runtime.network.netns import NetworkNamespace
from hostd.runtime.network.network import Network

ROOT = Path(__file__).resolve().parent.parent
RUN_DIR = Path("/run/site")
NAMES = Names.of(RUN_DIR)
HOST, INTERNET, ELSEWHERE, LAN = "198.18.0.1", "198.18.0.2", "198.18.0.3", "10.251.0.2"
NAME_SERVER = "127.0.0.77"
PORT = 8080
WAIT_S = 60.0

PRIVATE = f"""
mount -t tmpfs tmpfs /var/log; mkdir /var/log/upper /var/log/work
mount -t overlay overlay -o lowerdir=/etc,upperdir=/var/log/upper,workdir=/var/log/work /etc
rm -f /etc/resolv.conf; echo nameserver {NAME_SERVER} > /etc/resolv.conf
"""


def until(condition, what=""):
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline, f"never happened: {what or condition}"
        time.sleep(0.02)


def socket_in(namespace, kind=socket.SOCK_STREAM):
    def make():
        with Path(namespace).open("rb") as file:
            syscalls.setns(file.fileno(), syscalls.CLONE_NEWNET)
        return socket.socket(socket.AF_INET, kind)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(make).result()


class Site(contextlib.ExitStack):
    """The namespaces, a TCP server in each, and a name server on the host's loopback."""

    def __init__(self, *, shares_run=False, forwards=True):
        super().__init__()
        run = "" if shares_run else "mount -t tmpfs tmpfs /run; mkdir /run/lock"
        self.pid = self._hold(["-n", "-m"], PRIVATE + run)
        world = self._hold(["-n"], "")
        self.host, self.world = f"/proc/{self.pid}/ns/net", f"/proc/{world}/ns/net"
        self.prefix = ["nsenter", f"--target={self.pid}", "--net", "--mount", f"--wd={ROOT}"]
        # A new namespace inherits this switch, which the daemons of other tests turn on and off.
        self.sh(f"echo {int(forwards)} > /proc/sys/net/ipv4/ip_forward")
        self.sh(f"""
            ip link set lo up; ip link add eth0 type veth peer name eth0 netns {world}
            ip addr add {HOST}/24 dev eth0; ip link set eth0 up; ip route add default via {INTERNET}
            nsenter --net={self.world} sh -ec 'ip link set eth0 up
                for a in {INTERNET}/24 {ELSEWHERE}/24 {LAN}/32; do ip addr add $a dev eth0; done
                ip route add default via {HOST}'
        """)
        for namespace in (self.host, self.world):
            listener = self.enter_context(socket_in(namespace))
            listener.bind(("0.0.0.0", PORT))
            listener.listen(1_000)
        server = self.enter_context(socket_in(self.host, socket.SOCK_DGRAM))
        server.bind((NAME_SERVER, 53))
        self.name_addresses = {}
        thread = threading.Thread(target=_serve_names, args=(server, self.name_addresses))
        thread.start()
        self.callback(thread.join)
        self.callback(_wake, server)

    def _hold(self, flags, script):
        command = ["unshare", *flags, "sh", "-ec", f"{script}\necho ready; exec cat"]
        holder = self._spawn(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert holder.stdout.readline() == "ready\n"
        return holder.pid

    def _spawn(self, command, **options):
        process = self.enter_context(subprocess.Popen(command, text=True, **options))
        self.callback(process.kill)
        return process

    def spawn(self, *command, **options):
        """A process of the host; killed in the end."""
        return self._spawn([*self.prefix, *command], **options)

    def sh(self, script):
        command = [*self.prefix, "sh", "-ec", script]
        done = subprocess.run(command, capture_output=True, text=True, timeout=2 * WAIT_S)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def doctor(self, name):
        """The result of a check of ``firewall_checks``."""
        code = (
            f"import msgspec, pathlib, hostd.config as c, hostd.runtime.doctor.firewall_checks as f;"
            f"config = c.Config(run_dir=pathlib.Path('{RUN_DIR}'));"
            f"print(msgspec.json.encode(f.{name}(config)).decode())"
        )
        return json.loads(self.sh(f'{sys.executable} -c "{code}"'))


def _serve_names(server, addresses):
    while (got := server.recvfrom(512))[1] is not None:
        with contextlib.suppress(OSError):
            server.sendto(_answer(got[0], addresses), got[1])


def _answer(data, addresses):
    """To a DNS query: unlisted names are ``ELSEWHERE``. Anything shorter comes back as it is."""
    if len(data) < 12:
        return data
    head = data[:2] + bytes.fromhex("8180 0001 0001 0000 0000")
    name = ".".join(re.findall(r"[\w-]+", data[12 : data.index(0, 12)].decode(), re.ASCII))
    address = socket.inet_aton(addresses.get(name, ELSEWHERE))
    record = bytes.fromhex("c00c 0001 0001 00000001 0004") + address
    return head + data[12 : data.index(0, 12) + 5] + record


def _wake(server):
    with contextlib.suppress(OSError):  # It is not connected, and its reader wakes all the same.
        server.shutdown(socket.SHUT_RDWR)


class Container:
    """The network namespace of one."""

    def __init__(self, site, path, address, interface):
        self.kept, self.address = (path, address, interface), address
        self.namespace = f"/proc/{site.pid}/root{path}"
        self.gateway = str(IPv4Network(f"{address}/22", strict=False)[1])

    def dial(self, address, wait_s=WAIT_S):
        """``open``, ``refused``, or ``dropped`` when nothing answers."""
        with socket_in(self.namespace) as sock:
            sock.settimeout(wait_s)
            try:
                sock.connect((address, PORT))
            except TimeoutError:
                return "dropped"
            except OSError:
                return "refused"
        return "open"

    def resolves(self):
        with socket_in(self.namespace, socket.SOCK_DGRAM) as sock, contextlib.suppress(OSError):
            sock.settimeout(0.3)
            sock.sendto(b"name", (self.gateway, 53))
            return sock.recv(10) == b"name"
        return False

    def is_online(self):
        return self.dial(INTERNET, 0.3) == "open" and self.resolves()


class Daemon:
    """This module as a program on the host."""

    def __init__(self, site, *kept):
        self.site = site
        self.process = site.spawn(
            "env", f"PYTHONPATH={ROOT}", sys.executable, "-P", __file__,
            json.dumps([each.kept for each in kept]),
            stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        )  # fmt: skip
        self.ask("None")

    def ask(self, expression):
        print(expression, file=self.process.stdin, flush=True)
        while not (line := self.process.stdout.readline()).startswith("= "):
            assert line, "the network's process has ended"
        return json.loads(line[2:])

    def container(self, *, opened=(), allowed=None):
        made = Container(self.site, *self.ask(f"take({opened!r})"))
        if allowed is not None:
            self.ask(f"limit({made.address!r}, {allowed!r})")
        return made

    @property
    def restored(self):
        return self.ask("restored")

    def kill9(self):
        self.process.kill()
        self.process.wait(WAIT_S)

    def stop(self):
        self.process.stdin.close()
        assert self.process.wait(WAIT_S) == 0


async def _serve(kept):
    network, restored = Network(names=NAMES, run_dir=RUN_DIR, subnet="10.117.0.0/16"), []
    network.restored = restored.append
    await network.start([NetworkNamespace(Path(p), IPv4Address(a), link) for p, a, link in kept])

    async def take(opened):
        made = await network.take("bridge", opened)
        return str(made.path), str(made.address), made.interface

    def limit(address, allowed):
        return network.limit(address, Limit(tuple(map(IPv4Network, allowed))))

    names = {"network": network, "restored": restored, "take": take, "limit": limit}
    while line := await asyncio.to_thread(sys.stdin.readline):
        result = eval(line, names)
        print("=", json.dumps(await result if asyncio.iscoroutine(result) else result), flush=True)
    await network.close()


if __name__ == "__main__":
    asyncio.run(_serve(json.loads(sys.argv[1])))
