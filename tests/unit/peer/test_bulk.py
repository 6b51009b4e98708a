"""Large content between hosts: on connections of its own, and still when these cannot be made."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from hostd.errors import BlobCorruptError, BlobMissingError
from hostd.fs import CAS, Fetcher
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES, ChunkStore
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.sources import Bytes
from hostd.ids import Digest, HostId, digest
from hostd.peer import chunk_turns, exchange, likely_holders
from hostd.peer.bulk import GREETING, Part
from hostd.peer.exchange import BULK_MIN, PeerSource
from hostd.peer.peers import Peers
from tests.integration.fs.fs_host import until
from tests.support.blob_servers import fetching_store
from tests.unit.peer.hosts_on_loopback import hosts, meet

BIG = os.urandom(3 * BULK_MIN + 5)
ABSENT = digest("0" * 64)


class Sink:
    """Keeps what comes, and says when it begins."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.began = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    def write(self, data: Bytes) -> None:
        self.data += data
        self._loop.call_soon_threadsafe(self.began.set)


def store(directory: Path, peers: Peers) -> CAS:
    """Content that the host offers to the others."""
    return fetching_store(directory, peers)[0]


@asynccontextmanager
async def asker_and_holders(
    directory: Path, count: int = 1
) -> AsyncIterator[tuple[Peers, list[Peers], list[CAS]]]:
    async with hosts(directory, count + 1) as (asker, *holders):
        stores = [store(directory / f"cas{n}", peers) for n, peers in enumerate(holders)]
        meet(asker, *holders)
        for peers in holders:
            await asker.wait_connected(peers.host_id)
        yield asker, holders, stores


async def test_parts_and_batches_arrive_as_they_are(tmp_path: Path) -> None:
    async with asker_and_holders(tmp_path) as (asker, (holder,), (cas,)):
        source, big = PeerSource(asker), cas.put_bytes(BIG)
        small = [cas.put_bytes(bytes([n]) * size) for n, size in enumerate((0, 1, 300_000, 7))]
        for offset, length in ((0, None), (BULK_MIN, 2 * BULK_MIN), (17, BULK_MIN), (3, 10)):
            sink = Sink()
            await source.fetch(big, sink, offset=offset, length=length)
            end = None if length is None else offset + length
            assert sink.data == BIG[offset:end]
        found: dict[Digest, bytes] = {}
        await source.fetch_batch([ABSENT, *small], found.__setitem__)
        assert found == {d: cas.read(d) for d in small}
        with pytest.raises(BlobMissingError, match="no other host has"):
            await source.fetch(ABSENT, Sink())
        sink, parts = Sink(), [Part(ABSENT), Part(small[1])]
        assert await asker.bulk.read(holder.host_id, parts, lambda _: sink) == {1}


async def test_a_batch_goes_to_the_last_holder_unasked_and_finds_what_that_one_lacks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(likely_holders, "ALIKE_S", 600.0)
    monkeypatch.setattr(exchange, "ASK_TIMEOUT_S", 600.0)
    async with asker_and_holders(tmp_path, 2) as (asker, _, (one, other)):
        source, found = PeerSource(asker), dict[Digest, bytes]()
        names = [one.put_bytes(b"%d" % n, sync=False) for n in range(130)]
        await source.fetch_batch(names[:64], found.__setitem__)
        await source.fetch_batch(names[64:128], found.__setitem__)
        assert list(source._known) == names[:64]
        elsewhere = other.put_bytes(b"elsewhere")
        await source.fetch_batch([names[128], elsewhere, ABSENT, names[129]], found.__setitem__)
        assert found == {d: one.read(d) for d in names} | {elsewhere: b"elsewhere"}


async def test_host_that_cannot_be_dialled_sends_over_the_connection_that_is_there(
    tmp_path: Path,
) -> None:
    async with asker_and_holders(tmp_path) as (asker, (holder,), (cas,)):
        name, sink = cas.put_bytes(BIG), Sink()
        asker._addresses[holder.host_id] = "127.0.0.1:1"
        await PeerSource(asker).fetch(name, sink)
        assert sink.data == BIG
        assert not asker.bulk.can_dial(holder.host_id)


async def test_what_one_host_does_not_finish_another_one_does(tmp_path: Path) -> None:
    async with asker_and_holders(tmp_path, 2) as (asker, holders, stores):
        (name,) = {cas.put_bytes(BIG) for cas in stores}

        class Cutting(Sink):
            def write(self, data: Bytes) -> None:
                if not self.data:  # Whoever sends is lost after its first bytes.
                    for peers in holders:
                        peers.bulk_server.close(asker.host_id)
                super().write(data)

        sink = Cutting()
        await PeerSource(asker).fetch(name, sink)
        assert sink.data == BIG


def rot(cas: CAS, name: Digest) -> None:
    cas.path(name).chmod(0o644)
    cas.path(name).write_bytes(b"?" * cas.size(name))


@pytest.mark.parametrize("size", [2_000, 2 * BULK_MIN, BIG_BLOB_MIN])
@pytest.mark.parametrize("good", [0, 1, 2])
async def test_host_with_a_damaged_copy_is_replaced_by_the_next(
    tmp_path: Path, size: int, good: int
) -> None:
    async with asker_and_holders(tmp_path, 3) as (asker, _, stores):
        own, fetcher = fetching_store(tmp_path / "own", asker)
        (name,) = {cas.put_bytes(b"x" * size) for cas in stores}
        if size >= BIG_BLOB_MIN:
            ChunkStore(own).keep(name, ChunkStore(stores[good]).of(name))
        for cas in {*stores} - {stores[good]}:
            rot(cas, name)
        await fetcher.fetch(name)
        assert own.verify(name)


async def test_blob_that_is_damaged_everywhere_is_refused_until_one_host_has_it_again(
    tmp_path: Path,
) -> None:
    async with asker_and_holders(tmp_path, 2) as (asker, _, stores):
        own, fetcher = fetching_store(tmp_path / "own", asker)
        (name,) = {cas.put_bytes(b"x" * 2_000) for cas in stores}
        for cas in stores:
            rot(cas, name)
        with pytest.raises(BlobCorruptError):
            await fetcher.fetch(name)
        stores[1].put_bytes(b"x" * 2_000)
        await fetcher.fetch(name)
        assert own.verify(name)


async def test_reader_is_told_at_once_when_every_host_said_no(tmp_path: Path) -> None:
    async with asker_and_holders(tmp_path) as (asker, _, _):
        fetcher = Fetcher(CAS(tmp_path / "own"), [PeerSource(asker)], 30.0)
        with pytest.raises(BlobMissingError, match="no source has it"):
            await fetcher.fetch_late(ABSENT)
        assert fetcher.statistics().failed == 1


@pytest.mark.parametrize("size", [2_000, BIG_BLOB_MIN])
async def test_only_a_reader_waits_for_a_host_that_is_expected(tmp_path: Path, size: int) -> None:
    async with hosts(tmp_path, 2) as (asker, holder):
        cas, (own, fetcher) = (
            store(tmp_path / "cas", holder),
            fetching_store(tmp_path / "own", asker),
        )
        name = cas.put_bytes(b"x" * size)
        if size >= BIG_BLOB_MIN:
            ChunkStore(own).keep(name, ChunkStore(cas).of(name))
        asker.know({holder.host_id: ""})
        with pytest.raises(HolderAwayError, match=f"{holder.host_id} does not answer"):
            await fetcher.fetch(name)

        failed = fetcher.statistics().failed
        read = fetcher.fetch_chunk(name, 0) if size >= BIG_BLOB_MIN else fetcher.fetch_late(name)
        reading = asyncio.ensure_future(read)
        await until(lambda: fetcher.statistics().failed > failed)
        meet(asker, holder)
        await reading


async def test_reader_gets_a_holder_that_returns_while_the_others_are_asked(tmp_path: Path) -> None:
    async with hosts(tmp_path, 3) as (asker, other, holder):
        name = store(tmp_path / "cas", holder).put_bytes(b"x" * 2_000)
        own, fetcher = fetching_store(tmp_path / "own", asker)

        async def has_nothing(_host_id, _names):
            meet(asker, other, holder)
            await until(lambda: holder.host_id in asker.connected)
            return exchange.Holdings([], 0)

        other.answer(exchange.HAVE, exchange.Names, has_nothing)
        meet(asker, other)
        await until(lambda: other.host_id in asker.connected)
        await fetcher.fetch_late(name)
        assert own.verify(name)


async def test_reader_does_not_wait_for_ever(tmp_path: Path) -> None:
    async with hosts(tmp_path, 2) as (asker, holder):
        asker.know({holder.host_id: ""})
        fetcher = Fetcher(CAS(tmp_path / "own"), [PeerSource(asker)], 0.6)
        with pytest.raises(HolderAwayError):
            await asyncio.wait_for(fetcher.fetch_late(ABSENT), 30)
        assert fetcher.last_failure(0) is not None


async def test_blobs_in_a_row_come_from_whoever_has_them(tmp_path: Path) -> None:
    async with asker_and_holders(tmp_path, 2) as (asker, _, (first, second)):
        source = PeerSource(asker)
        sizes = (9, 10, BULK_MIN - 1, BULK_MIN, BULK_MIN + 1, 11, 12)
        for size, cas in zip(sizes, (*[first] * 5, second, first), strict=True):
            sink = Sink()
            await source.fetch(cas.put_bytes(BIG[:size]), sink)
            assert sink.data == BIG[:size]


async def test_host_that_is_still_fetching_a_big_blob_gives_what_it_has(tmp_path: Path) -> None:
    async with asker_and_holders(tmp_path, 1) as (asker, (holder,), (cas,)):
        data = os.urandom(CHUNK_BYTES) + bytes(BIG_BLOB_MIN)
        name = cas.put_bytes(data)
        chunks = ChunkStore(cas).of(name)
        own, fetcher = fetching_store(tmp_path / "own", asker)
        ChunkStore(own).keep(name, chunks)
        await fetcher.fetch_chunk(name, 0)
        cas.delete(name)
        sink = Sink()
        await PeerSource(holder).fetch(name, sink, offset=0, length=CHUNK_BYTES)
        assert sink.data == data[:CHUNK_BYTES]
        with pytest.raises(BlobMissingError):
            await PeerSource(holder).fetch(name, Sink(), offset=CHUNK_BYTES, length=CHUNK_BYTES)


async def test_cancelled_reader_gets_nothing_more_and_frees_its_thread(tmp_path: Path) -> None:
    async with asker_and_holders(tmp_path) as (asker, (holder,), (cas,)):
        name, sink = cas.put_bytes(BIG), Sink()
        reading = asyncio.ensure_future(
            asker.bulk.read(holder.host_id, [Part(name)] * 64, lambda _: sink)
        )
        await sink.began.wait()
        reading.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reading
        size = len(sink.data)
        asker.bulk._threads.shutdown()
        assert len(sink.data) == size < 64 * len(BIG)


async def test_strangers_get_no_content(tmp_path: Path) -> None:
    async with asker_and_holders(tmp_path) as (_, (holder,), _):
        host, port = holder.where.split(":")  # type: ignore[attr-defined]

        def ask() -> bytes:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            with socket.create_connection((host, int(port)), 30) as plain:
                plain.sendall(GREETING)
                with context.wrap_socket(plain) as tls:
                    tls.sendall(bytes(8))
                    return tls.recv(1)

        try:
            answer = await asyncio.to_thread(ask)
        except (ConnectionError, ssl.SSLError):
            answer = b""
        assert answer == b""


async def test_removed_host_gets_no_content(tmp_path: Path) -> None:
    removed: set[HostId] = set()
    async with hosts(tmp_path, 2, is_removed=removed.__contains__) as (asker, holder):
        name = store(tmp_path / "cas", holder).put_bytes(BIG)
        meet(asker, holder)
        await asker.wait_connected(holder.host_id)
        removed.add(asker.host_id)
        with pytest.raises(ConnectionError, match="did not send"):
            await asker.bulk.read(holder.host_id, [Part(name)], lambda _: pytest.fail("content"))


@pytest.mark.parametrize("is_old", [False, True])
async def test_big_blob_and_its_list_come_without_a_manifest(tmp_path: Path, is_old: bool) -> None:
    async with asker_and_holders(tmp_path) as (asker, (holder,), (there,)):
        if is_old:
            del holder._services[exchange.CHUNKS]
        name = there.put_bytes(os.urandom(BIG_BLOB_MIN + 1), sync=False)
        cas, fetcher = fetching_store(tmp_path / "asker", asker)
        assert await fetcher.chunk_list(name) == ChunkStore(there).of(name)
        assert (holder.bulk_server.sent_bytes.total() > 0) == is_old
        ChunkStore(cas).forget(name)
        await fetcher.fetch(name)
        assert cas.verify(name)
        assert ChunkStore(cas).find(name) == ChunkStore(there).of(name)


async def test_holder_whose_disk_hangs_is_passed_over(tmp_path: Path) -> None:
    async with asker_and_holders(tmp_path, 2) as (asker, holders, stores):
        (name,) = {cas.put_bytes(BIG) for cas in stores}
        is_first, over = iter([True]), threading.Event()

        class Hanging:
            def __init__(self, shelf) -> None:
                self.shelf, self.sending = shelf, shelf.sending

            def open(self, part: Part) -> tuple[int, int]:
                if next(is_first, False):
                    over.wait(60)
                return self.shelf.open(part)

        for peers in holders:
            peers.bulk_server.shelf = Hanging(peers.bulk_server.shelf)
        cas = CAS(tmp_path / "asker")
        try:
            await Fetcher(cas, [PeerSource(asker)], 2.0).fetch(name)
        finally:
            over.set()
        assert cas.verify(name)


async def test_chunks_are_shared_among_holders_except_a_slow_one(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(exchange, "LATECOMERS_S", 60.0)
    monkeypatch.setattr(exchange, "ASK_TIMEOUT_S", 60.0)
    monkeypatch.setattr(exchange, "KNOWN_S", 600.0)
    monkeypatch.setattr(chunk_turns, "STALL_S", -1.0)  # All start at once, as on a fast link.
    async with asker_and_holders(tmp_path, 3) as (asker, holders, stores):
        (name,), source = {cas.put_bytes(BIG) for cas in stores}, PeerSource(asker)
        await source._learn([name])
        for peers, seconds in zip(holders, (1.0, 0.01, 0.02), strict=True):
            source._speeds.note(peers.host_id, CHUNK_BYTES, seconds)
        await asyncio.gather(*(source.fetch(name, Sink(), length=BULK_MIN) for _ in range(6)))
        assert [each.bulk_server.sent_bytes.total() // BULK_MIN for each in holders] == [0, 3, 3]
