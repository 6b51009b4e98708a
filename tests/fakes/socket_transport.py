"""Frames between stores over Unix sockets in one folder: no trust, no addresses, real processes."""

from __future__ import annotations

import asyncio
import contextlib
import struct
from collections.abc import AsyncIterator
from pathlib import Path

from hostd.errors import ConnectionError
from hostd.store.transport import Receiver

HEAD = struct.Struct(">cI")
QUEUE_MAX = 1_000
RETRY_S = 0.05


class SocketTransport:
    """Each member listens at ``<folder>/<member>``; frames to one go over one connection."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._queues: dict[str, asyncio.Queue[bytes]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def attach(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._start(self._serve())

    def _start(self, work: object) -> None:
        task = asyncio.get_running_loop().create_task(work)  # type: ignore[arg-type]
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _serve(self) -> None:
        path = self._folder / self._receiver.identity
        path.unlink(missing_ok=True)
        async with await asyncio.start_unix_server(self._accept, path, limit=2**24) as server:
            await server.serve_forever()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(asyncio.IncompleteReadError, OSError):
            sender = (await reader.readexactly(12)).decode()
            while True:
                kind, size = HEAD.unpack(await reader.readexactly(HEAD.size))
                if kind == b"s":
                    await self._receiver.receive_snapshot(sender, self._chunks(reader, size))
                    writer.write(b"+")
                    await writer.drain()
                else:
                    self._receiver.receive(sender, await reader.readexactly(size))
        writer.close()

    async def _chunks(self, reader: asyncio.StreamReader, size: int) -> AsyncIterator[bytes]:
        while size:
            chunk = await reader.readexactly(min(size, 2**20))
            size -= len(chunk)
            yield chunk

    def send(self, member: str, frame: bytes) -> None:
        if member not in self._queues:
            self._queues[member] = asyncio.Queue(QUEUE_MAX)
            self._start(self._deliver(member, self._queues[member]))
        queue = self._queues[member]
        if queue.full():
            queue.get_nowait()
        queue.put_nowait(frame)

    async def _connect(self, member: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_unix_connection(self._folder / member)
        writer.write(self._receiver.identity.encode())
        return reader, writer

    async def _deliver(self, member: str, queue: asyncio.Queue[bytes]) -> None:
        while True:
            frame = await queue.get()
            try:
                _, writer = await self._connect(member)
            except OSError:
                await asyncio.sleep(RETRY_S)
                continue
            # uvloop's word for a write to a connection that the other side closed is RuntimeError.
            with contextlib.suppress(OSError, RuntimeError):
                while True:
                    writer.write(HEAD.pack(b"f", len(frame)) + frame)
                    await writer.drain()
                    frame = await queue.get()
            writer.close()

    def reaches(self, member: str) -> bool:
        return True  # It dials for each snapshot.

    async def send_snapshot(self, member: str, path: Path) -> None:
        try:
            reader, writer = await self._connect(member)
            writer.write(HEAD.pack(b"s", path.stat().st_size))
            with path.open("rb") as file:
                while chunk := file.read(2**20):
                    writer.write(chunk)
                    await writer.drain()
            if await reader.read(1) != b"+":
                raise ConnectionError(f"{member} refused the copy")
            writer.close()
        except OSError as error:
            raise ConnectionError(f"{member} cannot be reached: {error}") from error

    async def close(self) -> None:
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
