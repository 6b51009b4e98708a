"""Blobs between hosts: a ``BlobSource`` that asks all other hosts, and the services that answer it.

A host that has missed an upgrade fetches the new bundle in this way. So the messages of ``HAVE``,
``READ`` and ``CHUNKS``, and those of ``bulk.py``, must stay readable for the previous release.

Nobody keeps lists of who has what: a host asks all others at once, for up to 64 blobs in one small
urgent request, which takes one round trip. The answer also says how much the other one is sending
already, and the least busy holder is asked for the content. So when many hosts need a fresh image
at the same time, those that have its first blobs serve them to the next, and the host that built it
sends most blobs only once or twice. While answers are fresh, further small blobs are asked of
their likely holders without that question (``likely_holders.py``).

Answers are remembered for a few seconds: readers of one image ask for its blobs in a row. Large
parts and batches travel on connections of their own (``bulk.py``), single small blobs on the
connection that is there, with the lowest priority. Who fetches, hashes, and says when
a host's copy was damaged: then that host checks its copy, and the next one is asked.

A guest asks the guests of its site first, then the lab. The lab asks a guest only for what that one
hands in (``from_guest``): whoever knows a digest can read the blob, so it tells guests no others.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import math
import os
import threading
import time
from collections import OrderedDict
from collections.abc import (
    AsyncIterator,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from hostd.errors import BlobMissingError, ConnectionError, Error, NotFoundError
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES, ChunkList
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.fetching.progress import Watchdog, current_watch
from hostd.fs.scrub import verify_quietly
from hostd.fs.sources import BATCH_BLOBS_MAX, Bytes, Sink, announce_size
from hostd.ids import Digest, HostId, ImageId, is_guest
from hostd.linux import libc
from hostd.log import get_logger
from hostd.peer.bulk import Part, are_far_apart
from hostd.peer.channel import Channel, Priority
from hostd.peer.chunk_turns import ChunkTurns, Turn
from hostd.peer.compression import PIECE_BYTES, BadPieceError, message_of, piece_in
from hostd.peer.holder_speeds import HolderSpeeds
from hostd.peer.likely_holders import LikelyHolders

if TYPE_CHECKING:
    from hostd.fs import CAS, Fetcher, ImageStore, StoreKeeper
    from hostd.fs.fetching.partial_blob import PartialBlob
    from hostd.peer.crossings import Crossings, Wanted
    from hostd.peer.peers import Peers
    from hostd.peer.storage.holders import Holders
    from hostd.peer.storage.placement import Placements

log = get_logger(__name__)

ON_LOOP_BYTES = 32 * 1024
"""A piece up to this size is compressed sooner than a thread would begin."""
ASK_TIMEOUT_S = 3.0
"""For hosts to say what they have; a host that is slower is not the one to fetch from."""
ASK_MORE_S = 0.1
"""Further hosts are asked for a manifest when nothing of it has arrived for so long."""
LATECOMERS_S = 0.01
"""Once one host has all of it, so long do the others have to say that they are less busy."""
KNOWN_MAX = 50_000
KNOWN_S = 10.0
"""How many answers are remembered, and how long: a holder may delete a blob meanwhile."""
KNOWN_BIG_S = 0.5
"""Of big blobs: others may be fetching it too, and have more of it every second."""
KNOWN_SHARED_S, KNOWN_SHARED_S_MAX = 0.1, 1.0
"""Answers on a blob that others are fetching count briefly, so each chunk finds a free host."""
SHARERS_S = 0.15
"""So long may the hosts that are fetching a blob take to answer, since their links are full."""
BUSY_BYTES = 256 * 1024
"""A holder that has more than this to send to other hosts is busy."""
FOLLOW_S = 3.0
"""So long may a chunk be awaited from a host that is still receiving it."""

RETURN_S = 30.0
"""A host that fell silent is asked last, and such a guest not at all, for this long."""
GUEST_RETURN_S = 3600.0
"""A guest expects a host of the lab back for this long."""

LATEST_S = 1.0
"""For so long a holder is asked for further blobs at once, which saves each a round trip."""
SENDERS_MAX = 1_000
"""Fetches whose senders are remembered; far more than are under way."""

BULK_MIN = 1 * 2**20
"""From this size on a part of a blob is worth a thread; below, a channel has it sooner."""

HAVE, READ, KEEP, MANIFEST = "blob.have", "blob.read", "blob.keep", "image.manifest"
VERIFY = "blob.verify"
"""Takes blobs of which a host has sent wrong bytes. It answers with those that it found damaged."""
VERIFY_WAIT_S = 2.0
CHUNKS = "blob.chunks"
"""Takes a digest. Empty messages show progress while the holder hashes; the list comes last."""


_guest = ContextVar[HostId | None]("guest", default=None)


class Names(msgspec.Struct, frozen=True, array_like=True):
    """Some blobs."""

    digests: list[Digest]


class Holdings(msgspec.Struct, frozen=True, array_like=True):
    """What a host has of the blobs it was asked for."""

    digests: list[Digest]
    sending_bytes: int
    """How much it still has to send to others."""
    sizes: list[int] = []
    """Of each."""
    arriving: dict[Digest, bytes] = {}
    """Big blobs of which it has a part: a bit for each chunk, the lowest first."""
    coming: dict[Digest, list[int]] = {}
    """The chunks of those blobs that it is receiving now."""


class BlobServer:
    """Answers other hosts from this host's store."""

    def __init__(self, cas: CAS, images: ImageStore, fetcher: Fetcher, keeper: StoreKeeper) -> None:
        self._cas = cas
        self._images = images
        self._fetcher = fetcher
        self._keeper = keeper
        self.open_upload: Callable[[Digest], int | None] = lambda _: None
        """Opens an upload that is still arriving, by the key of its stream."""
        self._sending_bytes = 0
        self._queued_bytes: Callable[[], int] = int
        self._lock = threading.Lock()
        self._verifier = ThreadPoolExecutor(1, "hostd-verify")
        """One thread, so that many reports of one damaged blob have it hashed only once."""

    def offer(self, peers: Peers) -> None:
        """Register the services."""
        peers.answer(HAVE, Names, self._have)
        peers.answer(KEEP, Names, self._keep)
        peers.answer(VERIFY, Names, self._verify)
        peers.serve(READ, self._read)
        peers.serve(CHUNKS, self._chunk_list)
        peers.serve(MANIFEST, self._manifest)
        peers.bulk_server.shelf = self
        self._queued_bytes = peers.bulk_server.queued_bytes

    def _holdings(self, digests: Iterable[Digest]) -> Holdings:
        # A look at the file system is microseconds: cheaper than a thread.
        sizes = {}
        for d in digests:
            with contextlib.suppress(BlobMissingError):
                sizes[d] = self._cas.size(d)
        sending_bytes = self._sending_bytes + self._queued_bytes()
        return Holdings(list(sizes), sending_bytes, list(sizes.values()))

    async def _have(self, _host: HostId, names: Names) -> Holdings:
        digests = names.digests[:BATCH_BLOBS_MAX]
        arriving = {d: part for d in digests if (part := self._fetcher.arriving(d)) is not None}
        found = self._holdings(digests)
        if not found.digests and (silent := self._cas.disks.silent()):
            raise HolderAwayError.of("its store", silent)
        sources = [each for each in self._fetcher.sources if isinstance(each, PeerSource)]
        return msgspec.structs.replace(
            found,
            arriving=self._damaged_parts(set(digests).difference(found.digests))
            | {d: _bits(part) for d, part in arriving.items()},
            coming={
                d: [number for each in sources for number in each.receiving(d)] for d in arriving
            },
        )

    def _damaged_parts(self, absent: Iterable[Digest]) -> dict[Digest, bytes]:
        """Offer all chunks of big blobs in quarantine. Readers hash each, and most are whole.

        Two copies that are damaged in different places can so still give the blob.
        """
        found = {}
        for d in absent:
            with contextlib.suppress(OSError):
                path = self._cas.damaged_file(d)
                if path is not None and (size := path.stat().st_size) >= BIG_BLOB_MIN:
                    found[d] = b"\xff" * (size // CHUNK_BYTES // 8 + 1)
        return found

    async def _keep(self, _host: HostId, names: Names) -> Holdings:
        return self._holdings(sorted(await self._keeper.promise(names.digests)))

    async def _verify(self, _host: HostId, names: Names) -> Names:
        def damaged() -> list[Digest]:
            found = [d for d in names.digests[:BATCH_BLOBS_MAX] if verify_quietly(cas, d) is None]
            for d in found:
                log.error("blob was damaged on the disk and is in quarantine", blob=d)
            return found

        cas, loop = self._cas, asyncio.get_running_loop()
        return Names(await asyncio.shield(loop.run_in_executor(self._verifier, damaged)))

    def open(self, part: Part) -> tuple[int, int]:
        """For ``bulk.py``: a descriptor and the length of a part of a blob."""
        file = self.open_upload(part.digest) or self._open(part)
        rest = max(os.fstat(file).st_size - part.offset, 0)
        return file, rest if part.length is None else min(rest, part.length)

    def _open(self, part: Part) -> int:
        whole = self._cas.disks.holder(part.digest).file(part.digest)
        paths: list[str | Path] = [whole]
        arriving = self._fetcher.arriving(part.digest)
        if arriving is not None and part.length and arriving.has(part.offset, part.length):
            paths = [whole, arriving.path, arriving.directory.file(part.digest)]  # It may move.
        elif part.length and not self._cas.has(part.digest):
            paths += filter(None, [self._cas.damaged_file(part.digest)])
        for path in paths:
            with contextlib.suppress(FileNotFoundError):
                return os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        raise BlobMissingError(f"blob {part.digest} is not on this host")

    def sending(self, size: int) -> None:
        """Count what is on its way to others; in any thread."""
        with self._lock:
            self._sending_bytes += size

    async def _read(self, channel: Channel) -> None:
        """A small part, or one for a host that cannot dial this one.

        An empty first message announces that the others are those of ``compression.py``.
        """
        part = msgspec.msgpack.decode(await channel.receive() or b"", type=Part)
        file, left = self.open(part)
        offset = part.offset
        self.sending(left)
        try:
            if part.may_compress:
                channel.send_nowait(b"")
            while left > 0:
                length = min(left, PIECE_BYTES)
                piece = _read_cached(file, length, offset)
                if not piece:
                    piece = await asyncio.to_thread(os.pread, file, length, offset)
                if not piece:
                    break
                await channel.send(await _as_message(piece) if part.may_compress else piece)
                offset, left = offset + len(piece), left - len(piece)
                self.sending(-len(piece))
        finally:
            self.sending(-left)
            os.close(file)

    async def _chunk_list(self, channel: Channel) -> None:
        d = Digest((await channel.receive() or b"").decode())
        chunks = await self._fetcher.local_chunk_list(d, lambda: channel.send_nowait(b""))
        if chunks is None:
            raise BlobMissingError(f"blob {d} is not on this host")
        channel.send_nowait(msgspec.msgpack.encode(chunks))

    async def _manifest(self, channel: Channel) -> None:
        image = ImageId((await channel.receive() or b"").decode())
        try:
            channel.send_nowait(await asyncio.to_thread(self._images.text, image))
        except NotFoundError as error:
            raise BlobMissingError(str(error)) from None


@contextlib.contextmanager
def from_guest(host_id: HostId) -> Iterator[None]:
    """What this task fetches meanwhile comes from that guest, unless the lab has it."""
    token = _guest.set(host_id)
    try:
        yield
    finally:
        _guest.reset(token)


def sources_of(
    peers: Peers, holders: Holders | None = None, crossings: Crossings | None = None
) -> list[PeerSource]:
    """Other hosts as sources of blobs, the nearest first."""
    if peers.is_guest:
        return [SiteSource(peers, crossings), PeerSource(peers)]
    if holders is None:
        return [PeerSource(peers)]
    source = PeerSource(peers, holders.placements)
    source.reporting = holders.transfers.awaited
    return [source]


class PeerSource:
    """All other hosts of the lab as one source of blobs."""

    name = "other hosts"

    def __init__(self, peers: Peers, placements: Placements | None = None) -> None:
        """``placements`` knows the names and the health of the hosts. A guest has none."""
        self.reporting: Callable[[HostId], AbstractContextManager[object]] = contextlib.nullcontext
        """Surrounds each transfer from a host, so that the repair's moves give way to it."""
        self._peers = peers
        self._placements = placements
        self._known: OrderedDict[Digest, _Known] = OrderedDict()
        self._sending: dict[HostId, int] = {}
        """Bytes that each host was sending to others when it was asked last."""
        self._asked: dict[HostId, int] = {}
        """Bytes that each host shall send to us, counted from when they are asked for."""
        self._latest: tuple[HostId | None, float] = None, 0.0
        """The holder that was chosen last, and until when it is tried without asking the others."""
        self._likely = LikelyHolders(placements)
        self._blob_bytes = 0
        """The mean size of the blobs of the last batch, and so probably of the next."""
        self._senders: OrderedDict[tuple[Digest, int], set[HostId]] = OrderedDict()
        """Of the latest fetches, by blob and offset."""
        self._damaged: OrderedDict[Digest, set[HostId]] = OrderedDict()
        """Hosts that sent wrong bytes of a blob."""
        self._silent: set[HostId] = set()
        """Hosts whose last answer did not come, or broke off."""
        self._stalled_until_s: dict[HostId, float] = {}
        """Hosts that fell silent in a transfer are asked last until then."""
        self._transfers = Watchdog()
        self._speeds = HolderSpeeds()
        self._turns: dict[Digest, ChunkTurns] = {}
        self._reading: dict[_Tally, _Transfer] = {}

    def _hosts(self) -> tuple[HostId, ...]:
        """Who is asked."""
        lab, guest = self._peers.lab, _guest.get()
        return (*lab, guest) if guest is not None and guest in self._peers.connected else lab

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        """Read it from the best holder; when that one is lost, go on with the next."""
        tally = _Tally(sink)
        # A guest's way to the lab is long, and takes many connections to fill.
        if length is None or length < BULK_MIN or self._peers.is_guest or _guest.get() is not None:
            await self._fetch(d, tally, offset, length)
            return
        turns = self._turns.setdefault(d, ChunkTurns())
        try:
            async with turns.take(Turn(length, lambda: tally.size)):
                await self._wait_for_sharer(d, offset // CHUNK_BYTES, turns.asking)
                await self._fetch(d, tally, offset, length)
        finally:
            if not turns.users:
                del self._turns[d]

    def receiving(self, d: Digest) -> list[int]:
        """Return the numbers of the chunks of a blob that are on their way to this host."""
        parts = (each.part for each in self._reading.values())
        return [each.offset // CHUNK_BYTES for each in parts if each.digest == d and each.length]

    async def _wait_for_sharer(self, d: Digest, chunk: int, asking: asyncio.Lock) -> None:
        """Wait while all holders of a chunk are busy, and another host is about to have it.

        Hosts that read a file in step would otherwise share its owners' links from its first chunk
        to its last. The wait puts this host a chunk behind, and from then on the other one has each
        chunk in time. A host that waits is not receiving, so no two hosts wait for each other.
        """
        until_s = time.monotonic() + min(FOLLOW_S, current_watch().limit_s / 4)
        while time.monotonic() < until_s:
            async with asking:
                await self._learn([d])
            known = self._known.get(d)
            if known is None or not self._is_coming_elsewhere(d, known, chunk):
                return
            holders = self._holders(d, chunk)
            if not holders or self._sending.get(holders[0], 0) < BUSY_BYTES:
                return
            await asyncio.sleep(KNOWN_SHARED_S)

    def _is_coming_elsewhere(self, d: Digest, known: _Known, chunk: int) -> bool:
        """Return whether another host is receiving a chunk, or is about to ask for it."""
        if chunk in known.coming:
            return True
        # Hosts that are exactly in step ask at the same moment. The smallest id goes first.
        first = known.coming.get(chunk - 1)
        return first is not None and first < self._peers.host_id and chunk - 1 in self.receiving(d)

    async def _fetch(self, d: Digest, tally: _Tally, offset: int, length: int | None) -> None:
        senders = _remember(self._senders, (d, offset), set[HostId](), SENDERS_MAX)
        if length is None and not offset and await self._read_from_likely(d, tally, senders):
            return
        asked = self._hosts()
        await self._learn([d])
        size = self._known[d].size - offset if length is None and d in self._known else length or 0
        if length is None:
            announce_size(tally.sink, size)
        holders = self._holders(d, chunk=offset // CHUNK_BYTES if length else None)
        failed: set[HostId] = set()
        for host_id in holders:
            rest = None if length is None else length - tally.size
            began_s, queued = time.monotonic(), self._asked.get(host_id, 0)
            part = Part(d, offset + tally.size, rest)
            self._reading[tally] = _Transfer(host_id, part, tally.size)
            try:
                with _counted(self._asked, host_id, size), tally.noting(host_id, senders):
                    async with self._transfer(host_id, is_last=host_id == holders[-1]):
                        await self._read(host_id, part, tally, is_large=size >= BULK_MIN)
            except (ConnectionError, BlobMissingError) as error:
                self._known.pop(d, None)
                if isinstance(error, ConnectionError):
                    failed.add(host_id)
                    self._silent.add(host_id)
                log.info("blob not fetched; asking others", host=host_id, blob=d, why=str(error))
            else:
                if size >= CHUNK_BYTES:
                    beside = (queued + self._asked[host_id]) // 2
                    self._speeds.note(host_id, size + beside, time.monotonic() - began_s)
                self._latest = host_id, asyncio.get_running_loop().time() + LATEST_S
                return
            finally:
                del self._reading[tally]
        self._known.pop(d, None)
        raise self._missing(f"blob {d}", set(asked) - failed - self._silent)

    @contextlib.asynccontextmanager
    async def _transfer(self, host_id: HostId, *, is_last: bool = False) -> AsyncIterator[None]:
        """Give up on a holder that falls silent, and sooner if others are left."""
        try:
            async with self._transfers.watch(current_watch().limit_s / (1 if is_last else 2)):
                with self.reporting(host_id):
                    yield
        except builtins.TimeoutError:
            self._stalled_until_s[host_id] = time.monotonic() + RETURN_S
            raise ConnectionError(f"host {host_id} fell silent") from None

    def copies(self) -> Sequence[PeerSource]:
        """See ``HasCopies``."""
        return [_OneHost(self._peers, host_id) for host_id in self._hosts()]

    async def chunk_list(self, d: Digest, timeout_s: float) -> ChunkList | None:
        """See ``HasCopies``. Readers trust the list, so a guest is never asked for it."""
        await self._learn([d])
        for host_id in self._holders(d):
            if not is_guest(host_id) and (data := await self._get(host_id, CHUNKS, d, timeout_s)):
                with contextlib.suppress(Error, msgspec.MsgspecError):
                    return msgspec.msgpack.decode(data, type=ChunkList)
        return None

    async def _get(
        self,
        host_id: HostId,
        service: str,
        name: str,
        limit_s: float,
        on_frame: Callable[[], object] = lambda: None,
    ) -> bytes | None:
        """Return a host's answer. It is empty if the host has nothing, and None if it is silent."""

        def note() -> None:
            watch.note()
            on_frame()

        try:
            channel = self._peers.open(host_id, service)
            try:
                channel.send_nowait(name.encode())
                channel.end()
                async with Watchdog().watch(limit_s) as watch:
                    channel.on_frame = note
                    async for message in channel:
                        if message:
                            return message
            finally:
                channel.reset()
        except ConnectionError, builtins.TimeoutError:
            return None
        except Error:
            return b""
        return b""

    def _missing(self, what: str, answered: Collection[HostId]) -> Error:
        """Return the error for content that none of the hosts which have answered has."""
        # A host that came back while the others were asked may have it, too.
        unasked = set(self._peers.lab).difference(answered)
        # A guest does not learn that a host was removed from the lab.
        unasked.update(
            self._peers.lately_lost(GUEST_RETURN_S if self._peers.is_guest else math.inf)
        )
        name_of = self._placements.name_of if self._placements is not None else str
        away = [f"host {name_of(each)}" for each in unasked]
        if self._peers.is_guest and not self._peers.lab:
            away = ["the lab"]
        if away:
            return HolderAwayError.of(what, away)
        return BlobMissingError(f"no other host has {what}")

    async def _read_from_likely(self, d: Digest, tally: _Tally, senders: set[HostId]) -> bool:
        """Read a blob's beginning from an owner or the last holder; whether that was all."""
        host_id, until_s = self._latest
        if host_id is None or until_s < asyncio.get_running_loop().time() or d in self._known:
            return False
        owners = self._responsive().intersection(self._likely.owners(d))
        host_id = min(owners, key=self._load, default=host_id)
        if is_guest(host_id) and host_id not in self._hosts():
            return False
        try:
            with tally.noting(host_id, senders):
                async with self._transfer(host_id):
                    await self._read(host_id, Part(d, 0, BULK_MIN), tally, is_large=False)
        except ConnectionError, BlobMissingError:
            return False
        if self._peers.is_guest and not is_guest(host_id):  # A question would double the wait.
            self._latest = host_id, asyncio.get_running_loop().time() + LATEST_S
        return tally.size < BULK_MIN

    async def reject(self, d: Digest, offset: int) -> bool:
        """See ``HasCopies``."""
        senders = self._senders.pop((d, offset), set())
        log.warning("blob is damaged on another host", blob=d, hosts=sorted(senders))
        earlier = self._damaged.get(d, set())
        damaged = _remember(self._damaged, d, earlier | senders, SENDERS_MAX)
        await asyncio.gather(*(self._report_damage(each, d) for each in senders - earlier))
        self._known.pop(d, None)
        await self._learn([d])
        if senders and set(self._holders(d, chunk=offset // CHUNK_BYTES)) - damaged:
            return True
        self._damaged.pop(d, None)  # They may repair it.
        return False

    async def _report_damage(self, host_id: HostId, d: Digest) -> None:
        """Have a host hash its copy. It goes on with a large one after this wait has ended."""
        with contextlib.suppress(Error):
            await self._peers.request(host_id, VERIFY, Names([d]), Names, timeout_s=VERIFY_WAIT_S)

    async def _read(self, host_id: HostId, part: Part, sink: Sink, *, is_large: bool) -> None:
        """Large parts come on a connection of their own, unless that host cannot be dialled."""
        bulk = self._peers.bulk
        if is_large and bulk.can_dial(host_id):
            try:
                if not await bulk.read(host_id, [part], lambda _: sink):
                    raise BlobMissingError(f"blob {part.digest} is not on host {host_id}")
            except ConnectionError:
                if bulk.can_dial(host_id):
                    raise
            else:
                return
        channel = self._peers.open(host_id, READ, priority=Priority.BULK)
        channel.on_frame = current_watch().note
        # Within the lab, the time of a single small blob is that of its round trip.
        may_compress = are_far_apart(self._peers.host_id, host_id)
        part = msgspec.structs.replace(part, may_compress=may_compress)
        channel.send_nowait(msgspec.msgpack.encode(part))
        channel.end()
        try:
            async for message in channel:
                if message:  # An empty one only announces the compressed pieces.
                    sink.write(piece_in(message) if may_compress else message)
        except BadPieceError as error:
            raise ConnectionError(f"host {host_id} did not send its content: {error}") from error
        finally:
            channel.reset()

    async def fetch_batch(
        self, digests: Sequence[Digest], deliver: Callable[[Digest, bytes], None]
    ) -> None:
        """Share the blobs among their holders and ask all of them at once."""
        if not (digests := await self._fetch_from_likely(digests, deliver)):
            return
        await self._learn(digests)
        parts: dict[HostId, list[Digest]] = {}
        shares: dict[HostId, int] = {}
        choices: dict[object, list[HostId]] = {}  # Most blobs of a batch have the same holders.
        for d in digests:
            if (known := self._known.get(d)) is None:
                continue
            alike = d if d in self._damaged else tuple(known.hosts.items())
            if (near := choices.get(alike)) is None:
                holders = [each for each in self._holders(d) if self._peers.bulk.can_dial(each)]
                near = choices[alike] = [e for e in holders if is_guest(e) == is_guest(holders[0])]
            if near:
                best = min(near, key=lambda each: self._load(each) + shares.get(each, 0))
                parts.setdefault(best, []).append(d)
                shares[best] = shares.get(best, 0) + known.size
        found = sum(map(len, parts.values()))
        if found:
            self._blob_bytes = sum(shares.values()) // found
        if found == len(digests):
            self._note_alike(list(choices.values()), is_full=found == BATCH_BLOBS_MAX)
        await self._fetch_parts(parts, shares, deliver)

    def _note_alike(self, choices: Sequence[Sequence[HostId]], *, is_full: bool) -> None:
        """Note who has all blobs of a batch, so that the next batches need no question."""
        common = [each for each in choices[0] if all(each in others for others in choices)]
        if self._peers.is_guest and common and not is_guest(common[0]):
            self._likely.note_alike(common, is_far=True)
        elif is_full and len(choices) == 1:
            self._likely.note_alike(common)

    async def _fetch_from_likely(
        self, digests: Sequence[Digest], deliver: Callable[[Digest, bytes], None]
    ) -> Sequence[Digest]:
        """Ask the likely holders without a question, and return the blobs that did not come."""
        usable = set(filter(self._peers.bulk.can_dial, self._responsive()))
        groups: dict[frozenset[HostId], list[Digest]] = {}
        for d in digests:
            holders = usable.intersection(self._likely.in_batch(d))
            if holders and d not in self._damaged:
                groups.setdefault(frozenset(holders), []).append(d)
        parts: dict[HostId, list[Digest]] = {}
        shares: dict[HostId, int] = {}
        for hosts, group in groups.items():
            best = min(hosts, key=lambda each: self._load(each) + shares.get(each, 0))
            parts.setdefault(best, []).extend(group)
            shares[best] = len(parts[best]) * self._blob_bytes
        came = await self._fetch_parts(parts, shares, deliver)
        rest = [d for d in digests if d not in came]
        if rest and parts:
            self._likely.note_alike(())
        return rest

    async def _fetch_parts(
        self,
        parts: Mapping[HostId, Sequence[Digest]],
        shares: Mapping[HostId, int],
        deliver: Callable[[Digest, bytes], None],
    ) -> set[Digest]:
        """Ask each host for its part at once, and return the blobs that were delivered."""
        async with asyncio.TaskGroup() as tasks:
            fetches = [
                tasks.create_task(self._fetch_part(host_id, part, shares[host_id], deliver))
                for host_id, part in parts.items()
            ]
        return {d for each in fetches for d in each.result()}

    async def _fetch_part(
        self,
        host_id: HostId,
        digests: Sequence[Digest],
        size: int,
        deliver: Callable[[Digest, bytes], None],
    ) -> list[Digest]:
        """Return the blobs that were delivered."""
        came: dict[int, _Pieces] = {}
        try:
            with _counted(self._asked, host_id, size):
                async with self._transfer(host_id):
                    whole = await self._peers.bulk.read(
                        host_id, [Part(d) for d in digests], lambda n: came.setdefault(n, _Pieces())
                    )
        except Error as error:  # What did not come is asked for again, one by one.
            log.info("batch of blobs is incomplete", host=host_id, why=str(error))
            whole = set(list(came)[:-1])
        for number in whole:
            _remember(self._senders, (digests[number], 0), {host_id}, SENDERS_MAX)
            deliver(digests[number], b"".join(came[number].pieces))
        return [digests[number] for number in whole]

    async def fetch_manifest(self, image: ImageId) -> bytes:
        """Ask ever more hosts at once, until one sends it.

        A manifest can have many megabytes, so it is not requested of all hosts from the start.
        """
        unwell, writer = self._unwell(), self._likely.writer
        unasked = sorted(self._hosts(), key=lambda each: (each in unwell, each != writer))
        asking: dict[asyncio.Task[bytes | None], HostId] = {}
        answered = []
        arriving = asyncio.Event()
        count = 1
        async with asyncio.TaskGroup() as tasks:
            while unasked or asking:
                if not arriving.is_set():
                    for host_id in unasked[:count]:
                        get = self._get(host_id, MANIFEST, image, ASK_TIMEOUT_S, arriving.set)
                        asking[tasks.create_task(get)] = host_id
                    del unasked[:count]
                    count = min(4 * count, len(unasked))
                arriving.clear()
                done, _ = await asyncio.wait(
                    asking, timeout=ASK_MORE_S, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    host_id = asking.pop(task)
                    if text := task.result():
                        for other in asking:
                            other.cancel()
                        return text
                    if text is not None:
                        answered.append(host_id)
                    arriving.clear()
        raise self._missing(f"image {image}", answered)

    def _unwell(self) -> Collection[HostId]:
        return self._placements.unwell() if self._placements is not None else ()

    def _stalled(self) -> set[HostId]:
        """Return the hosts that are unwell, or have lately fallen silent in a transfer."""
        now_s = time.monotonic()
        silent = {each for each, until_s in self._stalled_until_s.items() if until_s > now_s}
        return silent.union(self._unwell())

    def _responsive(self) -> set[HostId]:
        return set(self._hosts()) - self._stalled()

    # --- who has what ---------------------------------------------------------------------------

    def _holders(self, d: Digest, chunk: int | None = None) -> Sequence[HostId]:
        """Connected hosts with it, or a chunk of it: the least busy first, damaged copies last."""
        known = self._known.get(d)
        if known is None:
            return ()
        connected = self._hosts()
        there = [
            host_id
            for host_id, chunks in known.hosts.items()
            if host_id in connected
            and (chunks == _ALL or (chunk is not None and chunks >> chunk & 1))
        ]
        damaged = self._damaged.get(d, ())
        stalled = self._stalled()
        slowness = self._speeds.slowness()

        # The holder whose chunk is about to end goes on. Two would overfill this host's link.
        ending = {
            each.host_id: left
            for tally, each in self._reading.items()
            if (left := each.left(tally)) * 2 < (each.part.length or 0)
        }

        def rank(each: HostId) -> tuple[bool, bool, bool, float]:
            load = self._load(each) - (ending[each] + BUSY_BYTES if each in ending else 0)
            if known.hosts[each] != _ALL:  # Whole copies are left to whoever reads furthest ahead.
                load -= BUSY_BYTES // 2
            duration = (load + CHUNK_BYTES) * slowness.get(each, 1.0)
            return each in damaged, each in stalled, is_guest(each), duration

        return sorted(there, key=rank)

    def _load(self, host_id: HostId) -> int:
        """Bytes that a host has to send first."""
        return self._sending.get(host_id, 0) + self._awaited(host_id)

    def _awaited(self, host_id: HostId) -> int:
        """Return how many bytes a host has yet to send to this one."""
        transfers = self._reading.items()
        arrived = sum(tally.size - e.before for tally, e in transfers if e.host_id == host_id)
        return max(self._asked.get(host_id, 0) - arrived, 0)

    async def _learn(self, digests: Sequence[Digest]) -> None:
        """Ask all hosts for those whose holders are not known."""
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        names = [d for d in digests if d not in self._known or self._known[d].until_s < now_s]
        hosts = self._hosts()
        if not names or not hosts:
            return
        answers: dict[HostId, Holdings] = {}
        enough = asyncio.Event()
        silent = len(hosts)

        async def ask(host_id: HostId) -> None:
            nonlocal silent
            awaited = self._awaited(host_id)
            with contextlib.suppress(Error):
                answers[host_id] = await self._peers.request(
                    host_id,
                    HAVE,
                    Names(names),
                    Holdings,
                    priority=Priority.URGENT,
                    timeout_s=ASK_TIMEOUT_S,
                )
                own = max(awaited, self._awaited(host_id))
                self._sending[host_id] = max(answers[host_id].sending_bytes - own, 0)
            silent -= 1
            (self._silent.discard if host_id in answers else self._silent.add)(host_id)
            has_all = host_id in answers and len(answers[host_id].digests) == len(names)
            if not silent or (has_all and not any(d in self._damaged for d in names)):
                enough.set()

        async with asyncio.TaskGroup() as tasks:
            asking = [tasks.create_task(ask(host_id)) for host_id in hosts]
            reading = tasks.create_task(self._likely.read_layout())
            await enough.wait()
            if silent:
                is_shared = any(each.arriving for each in answers.values()) or any(
                    self._known[d].is_shared for d in names if d in self._known
                )
                await asyncio.wait(asking, timeout=SHARERS_S if is_shared else LATECOMERS_S)
            for task in (*asking, reading):
                task.cancel()
        self._likely.note_answers(answers)
        self._note_holdings(names, answers, now_s)

    def _note_holdings(
        self, names: Sequence[Digest], answers: dict[HostId, Holdings], now_s: float
    ) -> None:
        sizes = {host_id: _sizes(each) for host_id, each in answers.items()}
        for d in names:
            chunks: dict[HostId, int] = {}
            for host_id in answers:
                if d in sizes[host_id]:
                    chunks[host_id] = _ALL
                elif (bits := answers[host_id].arriving.get(d)) is not None:
                    chunks[host_id] = int.from_bytes(bits, "little")
            if chunks:
                size = max(each.get(d, 0) for each in sizes.values())
                if size >= BIG_BLOB_MIN and d in self._known:
                    # A holder whose link we fill answers late, and is a holder all the same.
                    chunks |= {e: n for e, n in self._known[d].hosts.items() if e not in answers}
                known_s = KNOWN_S if size < BIG_BLOB_MIN else KNOWN_BIG_S
                is_shared = any(each != _ALL for each in chunks.values())
                coming: dict[int, HostId] = {}
                if is_shared:
                    known_s = _shared_known_s(len(answers), size)
                    for host_id in sorted(answers.keys() - self._stalled(), reverse=True):
                        coming |= dict.fromkeys(answers[host_id].coming.get(d, ()), host_id)
                self._known[d] = _Known(now_s + known_s, chunks, size, is_shared, coming)
        while len(self._known) > KNOWN_MAX:
            self._known.popitem(last=False)


class _OneHost(PeerSource):
    """A single host as a source."""

    def __init__(self, peers: Peers, host_id: HostId) -> None:
        super().__init__(peers)
        self.name = f"host {host_id}"
        self._host_id = host_id

    def _hosts(self) -> tuple[HostId, ...]:
        return (self._host_id,)


class SiteSource(PeerSource):
    """The other guests of this guest's site: near, and free of charge."""

    name = "hosts of this site"

    def __init__(self, peers: Peers, crossings: Crossings | None = None) -> None:
        super().__init__(peers)
        self._crossings = crossings
        self._pardon_s = 0.0
        """When silent hosts are asked again."""

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        """Read it from a neighbour, also from one that is still fetching it from the lab."""
        await self._wait_for_turn([(d, None if length is None else offset // CHUNK_BYTES)])
        await super().fetch(d, sink, offset=offset, length=length)

    async def fetch_batch(
        self, digests: Sequence[Digest], deliver: Callable[[Digest, bytes], None]
    ) -> None:
        """Deliver those that the neighbours have, or are still fetching from the lab."""
        await self._wait_for_turn([(d, None) for d in digests])
        await super().fetch_batch(digests, deliver)

    async def _wait_for_turn(self, wanted: Sequence[Wanted]) -> None:
        if self._crossings is None:
            return
        self._silent.update(await self._crossings.wait_for_turn(wanted, self._hosts()))
        for d, chunk in wanted:
            if not self._holders(d, chunk):  # A neighbour may have got it since it was asked.
                self._known.pop(d, None)

    def _hosts(self) -> tuple[HostId, ...]:
        # An instance that was terminated says no goodbye: not every blob shall wait for it.
        now_s = asyncio.get_running_loop().time()
        if not self._silent or now_s > self._pardon_s:
            self._silent.clear()
            self._pardon_s = now_s + RETURN_S
        guests = filter(is_guest, self._peers.connected)
        return tuple(each for each in guests if each not in self._silent)

    def _missing(self, what: str, answered: Collection[HostId]) -> Error:
        return BlobMissingError(f"no host of this site has {what}")


@dataclass(frozen=True, slots=True)
class _Known:
    """Who has a blob."""

    until_s: float
    hosts: dict[HostId, int]
    """And which chunks each has, as bits."""
    size: int
    """0 when nobody has all of it."""
    is_shared: bool
    """Other hosts have parts of it, and so are probably fetching it too."""
    coming: Mapping[int, HostId]
    """The chunks that they are receiving, each with the smallest id among its receivers."""


@dataclass(frozen=True, slots=True)
class _Transfer:
    """A part that one holder is sending to this host."""

    host_id: HostId
    part: Part
    before: int
    """What earlier holders had sent of the same request."""

    def left(self, tally: _Tally) -> int:
        """Return how many bytes of a part with a length have yet to arrive."""
        return max((self.part.length or 0) - (tally.size - self.before), 0)


_ALL = -1
"""Every bit is set."""


class _Tally:
    """Counts what goes into a sink."""

    def __init__(self, sink: Sink) -> None:
        self.sink = sink
        self.size = 0

    def write(self, data: Bytes) -> None:
        self.sink.write(data)
        self.size += len(data)

    @contextlib.contextmanager
    def noting(self, host_id: HostId, senders: set[HostId]) -> Iterator[None]:
        """Count a host among the senders, unless it fails before its first byte."""
        before = self.size
        senders.add(host_id)
        try:
            yield
        except ConnectionError, BlobMissingError:
            if self.size == before:
                senders.discard(host_id)
            raise


class _Pieces:
    """Collects a small blob."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []
        self._size = 0

    def write(self, data: Bytes) -> None:
        self._size += len(data)
        if self._size > BIG_BLOB_MIN:  # A few compressed bytes could otherwise fill the memory.
            raise OSError("a blob of a batch is too large")
        self.pieces.append(bytes(data))


def _remember[K, V](table: OrderedDict[K, V], key: K, value: V, limit: int) -> V:
    table[key] = value
    table.move_to_end(key)
    if len(table) > limit:
        table.popitem(last=False)
    return value


def _shared_known_s(host_count: int, size: int) -> float:
    """Return how long answers about a shared blob count. They cost more with hosts and chunks."""
    factor = max(1, host_count / 10, size / (1_000 * CHUNK_BYTES))
    return min(KNOWN_SHARED_S * factor, KNOWN_SHARED_S_MAX)


def _bits(blob: PartialBlob) -> bytes:
    bits = bytearray(len(blob.chunks) // 8 + 1)
    for number in blob.present:
        bits[number >> 3] |= 1 << (number & 7)
    return bytes(bits)


def _sizes(holdings: Holdings) -> dict[Digest, int]:
    return dict(zip(holdings.digests, holdings.sizes, strict=True))


async def _as_message(piece: bytes) -> bytes:
    if len(piece) <= ON_LOOP_BYTES:
        return message_of(piece)
    return await asyncio.to_thread(message_of, piece)


def _read_cached(file: int, length: int, offset: int) -> bytes:
    """What the page cache has of it, without waiting for a disk; empty when that is nothing."""
    buffer = bytearray(length)
    try:
        size = libc.read_cached(file, buffer, offset)
    except OSError:  # EAGAIN: not cached. EOPNOTSUPP: not on this file system.
        return b""
    return bytes(memoryview(buffer)[:size])


@contextlib.contextmanager
def _counted(sizes: dict[HostId, int], host_id: HostId, size: int) -> Iterator[None]:
    sizes[host_id] = sizes.get(host_id, 0) + size
    try:
        yield
    finally:
        sizes[host_id] -= size
