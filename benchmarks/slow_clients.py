"""What 2,000 clients that never finish their requests cost the others, on each of the three ports.

Needs root. A user asks the API for the list of users, on a new connection each time: alone, and
while the slow clients hold half a head or half a body on one port, sending a byte a second. Prints
the p99 of both, their ratio (goal: 2 at most), and the daemon's growth in MB (goal: 50 at most).
"""

from __future__ import annotations

import http.client
import multiprocessing
import resource
import socket
import ssl
import sys
import tempfile
import time
from contextlib import closing, suppress
from multiprocessing.synchronize import Event
from pathlib import Path

import psutil

from benchmarks.measure import ratio, report, summary
from tests.daemon_process import DaemonProcess, free_port

CLIENTS = int(sys.argv[1]) if len(sys.argv) > 1 else 2_000
SECONDS = 5.0
HEAD = b"POST /api/v1/session HTTP/1.1\r\nHost: h\r\nOrigin: http://h\r\n"
BEGINNINGS = (HEAD + b"X-Slow: ", HEAD + b"Content-Length: 9000\r\n\r\n")


def be_slow(port: int, has_tls: bool, ready: Event, done: Event) -> None:
    """Hold the connections; a handshake goes on whenever its connection has its turn."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    unsent: dict[socket.socket, bytes] = {}
    for number in range(CLIENTS):
        connection = socket.create_connection(("127.0.0.1", port))
        if has_tls:
            connection = context.wrap_socket(connection, do_handshake_on_connect=False)
        connection.setblocking(False)
        unsent[connection] = BEGINNINGS[number % 2]
    while not done.is_set():
        for connection, data in unsent.items():
            with suppress(OSError):
                connection.send(data)
                unsent[connection] = b"x"
            time.sleep(1 / CLIENTS)
        ready.set()


def measure(port: int, token: str, daemon: psutil.Process) -> tuple[float, int]:
    """The p99 in ms, and the most memory that the daemon had meanwhile."""
    seconds, most, end = [], 0, time.monotonic() + SECONDS
    while time.monotonic() < end:
        begun = time.perf_counter()
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
            connection.request("GET", "/api/v1/users", headers={"Authorization": f"Bearer {token}"})
            answer = connection.getresponse()
            assert answer.status == 200, answer.read()
        seconds.append(time.perf_counter() - begun)
        most = max(most, daemon.memory_info().rss)
        time.sleep(0.002)
    return summary(seconds)["p99_ms"], most


def beside_slow_clients(name: str) -> dict[str, float]:
    """On a new daemon, so that no memory is left over from another port."""
    ports = {each: free_port() for each in ("api", "web", "peer")}
    settings = {f"{each}.listen": f"127.0.0.1:{port}" for each, port in ports.items()}
    with tempfile.TemporaryDirectory() as data, DaemonProcess(Path(data), **settings) as daemon:
        assert daemon.process is not None
        ask, process = daemon.client().request, psutil.Process(daemon.process.pid)
        ask("POST", "/api/v1/host-tokens", {})  # Opens the hosts' port.
        ask("POST", "/api/v1/users", {"name": "ada"})
        token = ask("POST", "/api/v1/tokens", {"user": "ada"})["token"]
        alone_ms, before = measure(ports["api"], token, process)
        ready, done = multiprocessing.Event(), multiprocessing.Event()
        slow = multiprocessing.Process(
            target=be_slow, args=(ports[name], name == "peer", ready, done)
        )
        slow.start()
        try:
            assert ready.wait(60)
            beside_ms, most = measure(ports["api"], token, process)
            open_files = process.num_fds()
        finally:
            done.set()
            slow.join()
    return {
        "p99_alone_ms": alone_ms,
        "p99_beside_ms": beside_ms,
        "ratio": ratio(beside_ms, alone_ms),
        "grown_mb": round((most - before) / 1e6, 1),
        "open_files": open_files,
    }


def main() -> None:
    """Measure and print."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    figures = {name: beside_slow_clients(name) for name in ("api", "web", "peer")}
    report("slow_clients", {"clients": CLIENTS, **figures})


if __name__ == "__main__":
    main()
