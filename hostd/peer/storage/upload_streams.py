"""Passes a large upload on to its next holders while it arrives.

A blob's owners follow from its hash, which is known only after its last byte. So the stream goes to
any host that has spare room, and that host passes it on to a third if the lab keeps more copies.

    sender ── Offer ─────────▶ holder
           ◀─ (empty) ────────          it has the room
           ── Written ───────▶          reads up to that size from the sender's file (``bulk.py``)
           ◀─ (empty) ────────          has written that step; a few are under way at once
           ◀─ hosts ──────────          the holder and those after it, which have stored the blob

The sender's file is the buffer: a slow holder slows no client, and when a holder fails, the next
one begins at the first byte. A stream decides nothing. Each holder names the blob by the bytes that
it has got, and only ``Copies.secure`` makes a copy count.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final

import msgspec

from hostd.errors import BlobMissingError, ConnectionError, Error, StorageFullError
from hostd.fs.fetching.progress import Watchdog
from hostd.fs.reclaim.partitions import partition_of
from hostd.fs.sources import Bytes
from hostd.fs.writer import BlobWriter
from hostd.ids import Digest, HostId, digest
from hostd.log import get_logger
from hostd.peer.bulk import Part
from hostd.peer.storage import messages
from hostd.peer.storage.holders import SILENCE_S

if TYPE_CHECKING:
    from hostd.peer.channel import Channel
    from hostd.peer.peers import Peers
    from hostd.peer.storage.copies import Copies
    from hostd.peer.storage.holders import Holders
    from hostd.peer.storage.uploaded_copies import UploadedCopies

log = get_logger(__name__)

STEP_BYTES, STEPS_AT_ONCE = 4 << 20, 4
"""A holder has so much in memory. With one step at a time, the link would idle between steps."""
READ_SILENCE_S: Final = 30.0
PAUSE_S_MAX: Final = 2 * 3600.0
"""A sender keeps an upload that broke off for less than this time."""


class Offer(msgspec.Struct, frozen=True):
    """Asks a host to follow a file that is being written."""

    key: Digest
    """The sender serves the file under this random name."""
    size_bytes: int
    """This is 0 if the client has not stated the size."""
    copies: int
    """So many hosts are wanted, including the one that is asked."""
    candidates: list[HostId]
    """The hosts that may come after the one that is asked."""


class Written(msgspec.Struct, frozen=True):
    """Says how far the sender's file may be read."""

    size_bytes: int
    is_whole: bool


class Stream:
    """Feeds one growing file to the first host that takes it. Use it from the event loop."""

    def __init__(self, holders: Holders, offer: Offer, on_close: Callable[[], object]) -> None:
        self._holders = holders
        self._on_close = on_close
        self._written = Written(0, is_whole=False)
        self._changed = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(self._run(offer))

    def note_written(self, size_bytes: int, *, is_whole: bool = False) -> None:
        """Let the holder read up to this size."""
        self._written = Written(size_bytes, is_whole)
        self._changed.set()

    async def wait_holders(self) -> list[HostId]:
        """Return the hosts that have stored the whole file."""
        return await self._task

    def close(self) -> None:
        """Stop serving the file. Holders that lack a part of it delete the rest."""
        self._task.cancel()
        self._on_close()

    async def _run(self, offer: Offer) -> list[HostId]:
        for tried, host in enumerate(offer.candidates, 1):
            try:
                rest = msgspec.structs.replace(offer, candidates=offer.candidates[tried:])
                return await self._holders.unless_unwell(host, self._feed(host, rest))
            except (Error, OSError) as error:
                log.info("a host does not follow an upload", host=host, why=str(error))
            if self._written.is_whole:  # From here on, an owner can fetch it as quickly.
                break
        return []

    async def _feed(self, host: HostId, offer: Offer) -> list[HostId]:
        channel = self._holders.peers.open(host, messages.STREAM)
        try:
            channel.send_nowait(msgspec.msgpack.encode(offer))
            await _answer(channel)
            sent, unanswered = Written(0, is_whole=False), 0
            while not sent.is_whole:
                if unanswered == STEPS_AT_ONCE:
                    await _answer(channel)
                    unanswered -= 1
                sent = await self._step_after(sent)
                channel.send_nowait(msgspec.msgpack.encode(sent))
                unanswered += 1
            for _ in range(unanswered):
                await _answer(channel)
            return msgspec.msgpack.decode(await _answer(channel), type=list[HostId])
        finally:
            channel.reset()

    async def _step_after(self, sent: Written) -> Written:
        while self._written == sent:  # The upload's own limits end this wait.
            self._changed.clear()
            await self._changed.wait()
        if self._written.size_bytes > sent.size_bytes + STEP_BYTES:
            return Written(sent.size_bytes + STEP_BYTES, is_whole=False)
        return self._written


async def _answer(channel: Channel) -> bytes:
    async with asyncio.timeout(SILENCE_S):  # ``wait_for`` can swallow a cancellation.
        answer = await channel.receive()
    if answer is None:
        raise ConnectionError("it gave no answer")
    return answer


class _Pieces(list[bytes]):
    """Collects one step. Writing may wait for room, which a thread of ``bulk.py`` must not."""

    def write(self, data: Bytes) -> None:
        self.append(bytes(data))


class UploadStreams:
    """Sends this host's uploads on, and follows those of others. Use it from the event loop."""

    def __init__(self, holders: Holders, copies: Copies, uploaded: UploadedCopies) -> None:
        self._holders = holders
        self._copies = copies
        self._uploaded = uploaded
        self._files: dict[Digest, BlobWriter] = {}

    def offer(self, peers: Peers) -> None:
        """Register the service."""
        peers.serve(messages.STREAM, self._follow)

    def open_file(self, key: Digest) -> int | None:
        """Return a descriptor of the file that is served under a key. Any thread may call this."""
        writer = self._files.get(key)
        return None if writer is None else writer.open_written()

    async def begin(self, name: str, size_bytes: int, writer: BlobWriter) -> Stream | None:
        """Begin to pass a file on, unless no other host has to take it.

        Args:
            name: the client's checksum, which chooses the hosts. A BLAKE3 leads to the owners.
        """
        placements, own = self._holders.placements, self._holders.host_id
        well = placements.present() - {own, *placements.unwell()}
        if not well:
            return None
        placement = await placements.current()
        copies = placement.copies - placement.external_copies
        if await self._copies.counts_own_copies() and self._holders.here.has_spare_room(size_bytes):
            copies -= 1
        candidates = [host for host in placement.order(partition_of(name)) if host in well]
        return self._stream(writer, size_bytes, copies, candidates)

    def _stream(
        self, writer: BlobWriter, size_bytes: int, copies: int, candidates: list[HostId]
    ) -> Stream | None:
        if copies <= 0 or not candidates:
            return None
        key = digest(secrets.token_hex(32))
        self._files[key] = writer
        offer = Offer(key, size_bytes, copies, candidates)
        return Stream(self._holders, offer, lambda: self._files.pop(key, None))

    async def _follow(self, channel: Channel) -> None:
        offer = msgspec.msgpack.decode(await channel.receive() or b"", type=Offer)
        self._check_room(offer.size_bytes)
        loop = asyncio.get_running_loop()
        with contextlib.ExitStack() as stack:
            # One thread does all work on the file, so that its deletion follows its last write.
            thread = ThreadPoolExecutor(1, "hostd-stream")
            stack.callback(thread.shutdown, wait=False)
            writer = await loop.run_in_executor(thread, self._holders.here.local.cas.writer)
            stack.callback(thread.submit, writer.abort)
            onward = self._stream(writer, offer.size_bytes, offer.copies - 1, offer.candidates)
            if onward is not None:
                stack.callback(onward.close)
            await self._copy(channel, offer, writer, thread, onward)
            self._uploaded.note([await loop.run_in_executor(thread, writer.commit)])
            later = await onward.wait_holders() if onward is not None else []
            channel.send_nowait(msgspec.msgpack.encode([self._holders.host_id, *later]))

    async def _copy(
        self,
        channel: Channel,
        offer: Offer,
        writer: BlobWriter,
        thread: ThreadPoolExecutor,
        onward: Stream | None,
    ) -> None:
        """Read the steps side by side as the sender announces them, and write them in order."""
        loop = asyncio.get_running_loop()
        steps = asyncio.Queue[tuple[asyncio.Task[_Pieces], Written]]()
        watchdog = Watchdog()

        async def begin_reads(tasks: asyncio.TaskGroup) -> None:
            upto = Written(0, is_whole=False)
            while not upto.is_whole:
                async with asyncio.timeout(PAUSE_S_MAX):
                    message = await channel.receive()
                at = upto.size_bytes
                upto = msgspec.msgpack.decode(message or b"", type=Written)
                part = Part(offer.key, at, upto.size_bytes - at)
                reading = tasks.create_task(self._read(channel.host_id, part, watchdog))
                steps.put_nowait((reading, upto))

        async def write_steps() -> None:
            upto = Written(0, is_whole=False)
            while not upto.is_whole:
                channel.send_nowait(b"")
                reading, written = await steps.get()
                # The rest is checked but not reserved, because a client may never send it.
                self._check_room(max(offer.size_bytes - upto.size_bytes, 0))
                await loop.run_in_executor(thread, _write_all, writer, await reading)
                upto = written
                if onward is not None:
                    onward.note_written(upto.size_bytes, is_whole=upto.is_whole)
            channel.send_nowait(b"")

        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(begin_reads(tasks))
                tasks.create_task(write_steps())
        except ExceptionGroup as failures:
            if isinstance(failures.exceptions[0], TimeoutError):
                raise ConnectionError("the host that takes the upload fell silent") from None
            raise failures.exceptions[0] from None

    async def _read(self, sender: HostId, part: Part, watchdog: Watchdog) -> _Pieces:
        pieces = _Pieces()
        if part.length:
            with self._holders.transfers.awaited(sender):
                async with watchdog.watch(READ_SILENCE_S):
                    await self._holders.peers.bulk.read(sender, [part], lambda _: pieces)
        if sum(map(len, pieces)) != part.length:
            raise BlobMissingError("the host that takes the upload has given it up")
        return pieces

    def _check_room(self, size_bytes: int) -> None:
        if not self._holders.here.has_spare_room(size_bytes):
            raise StorageFullError("it has no spare room")


def _write_all(writer: BlobWriter, pieces: Iterable[bytes]) -> None:
    for piece in pieces:
        writer.write(piece)
