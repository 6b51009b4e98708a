"""Latency between two processes of this machine, also on kernels without netem.

A relay holds back what goes to the server for the whole round trip, and passes answers on at once
with splice(2). Handshakes and requests then take as long as on a link with that round trip, and the
relay takes little of the processor. TCP's own slow start is not imitated.
"""

from __future__ import annotations

import fcntl
import multiprocessing
import os
import queue
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

PIECE = 1 << 20


@contextmanager
def distant(port: int, round_trip_s: float, host: str = "127.0.0.1") -> Iterator[int]:
    """A port on the loopback that leads to this one."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        context = multiprocessing.get_context("spawn")
        process = context.Process(target=_relay, args=(listener, (host, port), round_trip_s))
        process.start()
        try:
            yield listener.getsockname()[1]
        finally:
            process.kill()
            process.join()


def _relay(listener: socket.socket, address: tuple[str, int], round_trip_s: float) -> None:
    while True:
        client, _ = listener.accept()
        threading.Thread(target=_converse, args=(client, address, round_trip_s)).start()


def _converse(client: socket.socket, address: tuple[str, int], round_trip_s: float) -> None:
    time.sleep(round_trip_s)  # TCP's handshake.
    held: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
    with client, socket.create_connection(address) as server:
        for end in (client, server):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        threading.Thread(target=_deliver, args=(held, server)).start()
        answers = threading.Thread(target=_pass_on, args=(server, client))
        answers.start()
        with suppress(OSError):
            while data := client.recv(1 << 16):
                held.put((time.monotonic() + round_trip_s, data))
        held.put((0.0, b""))
        answers.join()


def _deliver(held: queue.SimpleQueue[tuple[float, bytes]], server: socket.socket) -> None:
    with suppress(OSError):
        for due_s, data in iter(held.get, (0.0, b"")):
            time.sleep(max(0.0, due_s - time.monotonic()))
            server.sendall(data)
        server.shutdown(socket.SHUT_RDWR)


def _pass_on(server: socket.socket, client: socket.socket) -> None:
    outlet, inlet = os.pipe()
    fcntl.fcntl(inlet, fcntl.F_SETPIPE_SZ, PIECE)
    with suppress(OSError):
        while count := os.splice(server.fileno(), inlet, PIECE):
            while count:
                count -= os.splice(outlet, client.fileno(), count)
        client.shutdown(socket.SHUT_RDWR)
    os.close(outlet)
    os.close(inlet)
