"""Lets guests read what only the lab's bucket or NAS has: a host of the lab reads it for them.

That host stores nothing, so a data set may be larger than every disk of the lab. It holds only a
few small blobs or chunks in memory for each guest. As with ``blob.read``, whoever knows a digest
may read the blob.

    guest ── list[Part] ─▶  lab       whole small blobs, or ranges of big ones
          ◀─ Piece … ──               the parts that are there, interleaved; empty messages show
                                      that the lab is still reading
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Final
from weakref import WeakValueDictionary

import msgspec

from hostd.errors import (
    BlobMissingError,
    ConnectionError,
    Error,
    InvalidError,
)
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.fetching.buffers import BlobIsBig, Buffer, SmallBlobBuffer
from hostd.fs.fetching.progress import current_watch
from hostd.fs.fetching.source_list import SourceList
from hostd.fs.sources import BATCH_BLOBS_MAX, BlobSource, Sink, announce_size
from hostd.ids import Digest, HostId, ImageId, is_digest
from hostd.peer.bulk import Part
from hostd.peer.channel import Channel, Priority
from hostd.peer.compression import PIECE_BYTES, message_of, piece_in
from hostd.peer.signs_of_life import showing_life

if TYPE_CHECKING:
    from hostd.peer.peers import Peers

READ, MANIFEST = "external.read", "external.manifest"
PARTS_MAX: Final = 16
"""The lab holds so many parts in memory for one guest."""
HOSTS_MAX: Final = 3
"""A guest asks so many hosts when the first ones do not reach the bucket or NAS."""

_Parts = Annotated[list[Part], msgspec.Meta(max_length=BATCH_BLOBS_MAX)]
_Image = Annotated[ImageId, msgspec.Meta(pattern=r"^im-[0-9a-z]{26}\Z")]


class Piece(msgspec.Struct, frozen=True, array_like=True):
    """The next bytes of one of the parts that were asked for."""

    number: int
    total: int
    """The size of the part. A big blob that was asked for whole has only this, and no data."""
    data: bytes = b""
    """A message of ``compression.py``."""


class ExternalReads:
    """In the lab: reads the bucket or NAS for guests."""

    def __init__(self, sources: Sequence[BlobSource], timeout_s: float) -> None:
        self._sources = SourceList(sources, timeout_s)
        self._slots = WeakValueDictionary[HostId, asyncio.Semaphore]()

    def offer(self, peers: Peers) -> None:
        """Register the services."""
        peers.serve(READ, self._read)
        peers.serve(MANIFEST, self._manifest)

    async def _read(self, channel: Channel) -> None:
        parts: list[Part] = await _request(channel, _Parts)
        if not all(map(_is_valid, parts)):
            raise InvalidError("a part is a whole blob, or a range of at most 16 MiB")
        slots = self._slots.setdefault(channel.host_id, asyncio.Semaphore(PARTS_MAX))

        async def send(number: int) -> None:
            async with slots:
                await self._send(channel, number, parts[number])

        with showing_life(channel):
            ends = await asyncio.gather(*map(send, range(len(parts))), return_exceptions=True)
        for end in ends:
            # A batch leaves out what cannot be had. Its reader learns why when it asks alone.
            if end is not None and (len(parts) == 1 or not isinstance(end, Error)):
                raise end

    async def _send(self, channel: Channel, number: int, part: Part) -> None:
        try:
            data = await self._sources.ask_for_bytes(part.digest, part.offset, partial(_get, part))
        except BlobIsBig as big:
            await channel.send(msgspec.msgpack.encode(Piece(number, big.size or BIG_BLOB_MIN)))
            return
        for start in range(0, max(len(data), 1), PIECE_BYTES):
            piece = data[start : start + PIECE_BYTES]
            message = await asyncio.to_thread(message_of, piece) if piece else b""
            await channel.send(msgspec.msgpack.encode(Piece(number, len(data), message)))

    async def _manifest(self, channel: Channel) -> None:
        image: ImageId = await _request(channel, _Image)
        missing = BlobMissingError(f"the lab's bucket or NAS lacks image {image}")
        with showing_life(channel):
            text = await self._sources.ask(
                f"the manifest of image {image}", lambda each: each.fetch_manifest(image), missing
            )
        channel.send_nowait(text)


async def _request(channel: Channel, form: object) -> Any:
    try:
        return msgspec.msgpack.decode(await channel.receive() or b"", type=form)
    except msgspec.DecodeError as error:
        raise InvalidError(f"the request to {channel.service} is malformed: {error}") from None


def _is_valid(part: Part) -> bool:
    if part.length is None:
        return is_digest(part.digest) and not part.offset
    return is_digest(part.digest) and part.offset >= 0 and 0 < part.length <= BIG_BLOB_MIN


async def _get(part: Part, source: BlobSource) -> bytes:
    """Return a part. A whole blob is hashed, so that a damaged copy is found where it lies."""
    d = part.digest
    buffer = SmallBlobBuffer(d) if part.length is None else Buffer(d, part.length)
    try:
        await source.fetch(d, buffer, offset=part.offset, length=part.length)
    except OSError as error:
        # A reader that does not know the size of a blob asks beyond its end.
        if error.errno != errno.ERANGE or not buffer.pieces:
            raise
    return b"".join(buffer.checked())


class ExternalSource:
    """On a guest: the lab's bucket or NAS as a ``BlobSource``, through a host of the lab."""

    name = "the lab's bucket or NAS"

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._last_host: HostId | None = None
        """The host that has last delivered."""

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        """Write a small blob, or a range of a big one, to the sink."""
        has_written = False

        def take(message: bytes) -> None:
            nonlocal has_written
            piece = msgspec.msgpack.decode(message, type=Piece)
            if length is None and not has_written:
                announce_size(sink, piece.total)
            if piece.data:
                has_written = True
                sink.write(piece_in(piece.data))

        ask = partial(self._ask, READ, [Part(d, offset, length)], take)
        await self._through_any_host(f"blob {d}", ask, may_repeat=lambda: not has_written)

    async def fetch_batch(
        self, digests: Sequence[Digest], deliver: Callable[[Digest, bytes], None]
    ) -> None:
        """Deliver the small blobs that are there."""
        arrived: dict[int, bytearray] = {}

        def take(message: bytes) -> None:
            piece = msgspec.msgpack.decode(message, type=Piece)
            data = arrived.setdefault(piece.number, bytearray())
            if piece.data:
                data += piece_in(piece.data)
            if len(data) == piece.total:
                deliver(digests[piece.number], bytes(arrived.pop(piece.number)))

        ask = partial(self._ask, READ, [Part(d) for d in digests], take)
        with contextlib.suppress(Error):  # What did not come is asked for again, one by one.
            await self._through_any_host("a batch", ask, may_repeat=lambda: not arrived)

    async def fetch_manifest(self, image: ImageId) -> bytes:
        """Return an image's manifest."""
        texts: list[bytes] = []
        ask = partial(self._ask, MANIFEST, image, texts.append)
        await self._through_any_host(f"image {image}", ask, may_repeat=lambda: not texts)
        return b"".join(texts)

    async def _through_any_host(
        self, what: str, ask: Callable[[HostId], Awaitable[None]], may_repeat: Callable[[], bool]
    ) -> None:
        """Ask one host after the other, since one may have lost its mount of the NAS."""
        away: list[str] = []
        for host_id in sorted(self._peers.lab, key=lambda e: e != self._last_host)[:HOSTS_MAX]:
            try:
                await ask(host_id)
            except ConnectionError:
                away.append("the lab")
            except BlobMissingError as error:
                if not error.fields.get("away"):
                    raise
                away += error.fields["away"]
            else:
                self._last_host = host_id
                return
            if not may_repeat():
                break
        if away:
            raise HolderAwayError.of(what, away)
        raise BlobMissingError(f"no host of the lab reads {what} from a bucket or NAS")

    async def _ask(
        self, service: str, request: object, take: Callable[[bytes], None], host_id: HostId
    ) -> None:
        channel = self._peers.open(host_id, service, priority=Priority.BULK)
        channel.on_frame = current_watch().note
        channel.send_nowait(msgspec.msgpack.encode(request))
        channel.end()
        try:
            async for message in channel:
                if message:
                    take(message)
        finally:
            channel.reset()
