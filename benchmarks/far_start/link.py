"""A long, slow link between ports on the loopback, which counts its bytes.

A process of its own relays the connections. They share one rate in each direction, and each byte
arrives half a round trip after it has left. Loss and TCP's slow start are not imitated, and the
headers of packets are not counted.
"""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import socket
from collections.abc import Iterator
from multiprocessing.connection import Connection

import uvloop

PIECE_BYTES = 64 * 1024
BUFFER_BYTES = 256 * 1024
"""A larger buffer of the kernel would hide the link's rate from the sender."""
AHEAD_S = 0.005
"""So much may wait for the link, which keeps it full although timers are coarse."""


class Link:
    """Use ``long_link`` to make one."""

    def __init__(self, control: Connection) -> None:
        self._control = control

    def way_to(self, address: str) -> str:
        """Return an address on the loopback that leads over the link to another one."""
        self._control.send(int(address.rpartition(":")[2]))
        return f"127.0.0.1:{self._control.recv()}"

    def carried_bytes(self) -> int:
        """Return what has crossed so far, in both directions."""
        self._control.send(None)
        return int(self._control.recv())


@contextlib.contextmanager
def long_link(round_trip_s: float, mbit_per_s: float) -> Iterator[Link]:
    """Run a link until the block ends."""
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=_run, args=(theirs, round_trip_s, mbit_per_s * 1e6 / 8))
    process.start()
    try:
        yield Link(ours)
    finally:
        process.kill()
        process.join()


class _Direction:
    def __init__(self, delay_s: float, bytes_per_s: float) -> None:
        self.carried_bytes = 0
        self._delay_s = delay_s
        self._bytes_per_s = bytes_per_s
        self._free_at_s = 0.0

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        travelling: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(1_000)

        async def send() -> None:
            while piece := await reader.read(PIECE_BYTES):
                self.carried_bytes += len(piece)
                self._free_at_s = max(self._free_at_s, loop.time()) + len(piece) / self._bytes_per_s
                left_at_s = self._free_at_s
                await travelling.put((left_at_s + self._delay_s, piece))
                await asyncio.sleep(max(left_at_s - AHEAD_S - loop.time(), 0))
            await travelling.put((0, b""))

        async def deliver() -> None:
            while True:
                due_s, piece = await travelling.get()
                if not piece:
                    writer.write_eof()
                    return
                await asyncio.sleep(max(due_s - loop.time(), 0))
                writer.write(piece)
                await writer.drain()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(send())
            tasks.create_task(deliver())


def _run(control: Connection, round_trip_s: float, bytes_per_s: float) -> None:
    uvloop.run(_relay(control, round_trip_s, bytes_per_s))


async def _relay(control: Connection, round_trip_s: float, bytes_per_s: float) -> None:
    there, back = (_Direction(round_trip_s / 2, bytes_per_s) for _ in range(2))
    servers = []

    async def listen(port: int) -> int:
        async def converse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            # Either end may break off at any time. uvloop then raises RuntimeError for a write.
            ends = contextlib.suppress(OSError, RuntimeError, ExceptionGroup)
            with ends, contextlib.closing(writer):
                await asyncio.sleep(round_trip_s)  # TCP's handshake takes so long.
                far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
                for each in (writer, far_writer):
                    plain = each.get_extra_info("socket")
                    plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
                with contextlib.closing(far_writer):
                    async with asyncio.TaskGroup() as tasks:
                        tasks.create_task(there.carry(reader, far_writer))
                        tasks.create_task(back.carry(far_reader, writer))

        servers.append(await asyncio.start_server(converse, "127.0.0.1", 0))
        return int(servers[-1].sockets[0].getsockname()[1])

    while True:
        port = await asyncio.to_thread(control.recv)
        carried = there.carried_bytes + back.carried_bytes
        control.send(carried if port is None else await listen(port))
