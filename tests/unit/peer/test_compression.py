"""Content is compressed where that is quicker, and never unpacks beyond its stated size."""

import os
import socket

import msgspec
import pytest
import zstandard

from hostd.errors import BlobCorruptError, ConnectionError
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.peer import bulk, compression, exchange
from hostd.peer.bulk import Part
from hostd.peer.compression import HEADER, PIECE_BYTES, BadPieceError, message_of, piece_in
from tests.support.sites import Received, site

MIB = 2**20
SO_MAX_PACING_RATE = 47


def text(size):
    """Return new content that zstd shrinks to under a quarter."""
    words = b"".join(
        b"def %s(self, value): return self.data[value]\n" % os.urandom(2).hex().encode()
        for _ in range(size // 40 + 1)
    )
    return words[:size]


@pytest.mark.parametrize("size", [20_000, 3 * MIB + 5, BIG_BLOB_MIN + 5])
async def test_text_crosses_to_a_guest_and_back_compressed(tmp_path, size):
    async with site(tmp_path, guests=1) as (lab, guest):
        name = lab.cas.put_bytes(content := text(size))
        await guest.fetcher.fetch(name)
        assert guest.cas.read(name) == content
        assert lab.sent_to(guest) < size / 3
        name = guest.cas.put_bytes(content := text(size))
        with exchange.from_guest(guest.id):
            await lab.fetcher.fetch(name)
        assert lab.cas.read(name) == content
        assert guest.sent_to(lab) < size / 3


async def test_a_batch_has_compressed_plain_and_empty_blobs(tmp_path):
    contents = [text(MIB), os.urandom(300_000), b"", b"x", text(PIECE_BYTES) + os.urandom(9_000)]
    async with site(tmp_path, guests=1) as (lab, guest):
        blobs = [(lab.cas.put_bytes(each), len(each)) for each in contents]
        await guest.fetcher.fetch_many(blobs)
        assert [guest.cas.read(name) for name, _ in blobs] == contents
        assert lab.sent_to(guest) < 309_000 + (MIB + PIECE_BYTES) / 3


async def test_of_content_that_does_not_shrink_only_samples_are_compressed(tmp_path, monkeypatch):
    sizes = []

    class Counting:
        def compress(self, data):
            sizes.append(len(data))
            return zstandard.compress(data, 1)

    monkeypatch.setattr(compression, "_codecs", type("Codecs", (), {"compressor": Counting()}))
    async with site(tmp_path, guests=1) as (lab, guest):
        await guest.fetcher.fetch(lab.cas.put_bytes(os.urandom(8 * MIB)))
        assert 0 < sum(sizes) <= 8 * MIB / 32
        assert lab.sent_to(guest) < 1.01 * 8 * MIB


def test_small_photos_are_seldom_tried_and_text_behind_them_is_compressed_again(monkeypatch):
    tried, compressed = [], compression.compressed
    monkeypatch.setattr(compression, "compressed", lambda e: tried.append(e) or compressed(e))
    attempts = compression.Attempts()
    photos = [os.urandom(20_000) for _ in range(400)]
    assert [attempts.of(each) for each in photos] == photos
    assert len(tried) < 60
    sizes = [len(attempts.of(text(20_000))) for _ in range(20)]
    assert max(sizes[compression.PLAIN_RUN :]) < 10_000


@pytest.mark.parametrize("is_slow", [True, False])
async def test_within_the_lab_only_a_slow_connection_is_compressed(tmp_path, monkeypatch, is_slow):
    prepare = bulk._prepare

    def throttle(connection):
        prepare(connection)
        connection.setsockopt(socket.SOL_SOCKET, SO_MAX_PACING_RATE, 4_000_000)

    if is_slow:
        monkeypatch.setattr(bulk, "_prepare", throttle)
    else:  # The loopback of a busy machine can be as slow as any link.
        monkeypatch.setattr(compression, "FAST_BYTES_PER_S", 1)
    async with site(tmp_path, lab=2) as (holder, asker):
        for _ in range(2):  # The first request measures the connection.
            before = holder.sent_to(asker)
            await asker.fetcher.fetch(holder.cas.put_bytes(text(4 * MIB)))
        assert (holder.sent_to(asker) - before < 2 * MIB) == is_slow


async def test_an_asker_that_has_not_allowed_compression_gets_plain_bytes(tmp_path):
    async with site(tmp_path, guests=1) as (lab, guest):
        channel = guest.peers.open(lab.id, exchange.READ)
        channel.send_nowait(msgspec.msgpack.encode(exchange.Part(lab.cas.put_bytes(bytes(9_000)))))
        channel.end()
        assert [message async for message in channel] == [bytes(9_000)]


async def test_damage_is_found_in_compressed_content(tmp_path):
    async with site(tmp_path, guests=1) as (lab, guest):
        name = lab.cas.put_bytes(text(2 * MIB))
        lab.cas.path(name).chmod(0o644)
        lab.cas.path(name).write_bytes(text(2 * MIB))
        with pytest.raises(BlobCorruptError):
            await guest.fetcher.fetch(name)
        assert not guest.cas.has(name)


async def test_a_piece_that_exceeds_its_part_reaches_no_reader(tmp_path, monkeypatch):
    monkeypatch.setattr(compression, "compressed", lambda _: zstandard.compress(bytes(64 * MIB)))
    async with site(tmp_path, guests=1) as (lab, guest):
        part, sink = Part(lab.cas.put_bytes(text(MIB))), Received()
        with pytest.raises(ConnectionError, match="stated"):
            await guest.peers.bulk.read(lab.id, [part], lambda _: sink)
        assert not sink.data


def _message(size, data):
    return HEADER.pack(size, len(data)) + data


@pytest.mark.parametrize(
    "message",
    [
        _message(9_000, zstandard.compress(bytes(9_001))),
        _message(9_000, zstandard.ZstdCompressor(write_content_size=False).compress(bytes(MIB))),
        _message(PIECE_BYTES + 1, zstandard.compress(bytes(PIECE_BYTES + 1))),
        _message(9_000, b"no frame"),
        _message(9_000, zstandard.compress(bytes(9_000))[:-1]),
        _message(2, b"three"),
        _message(0, b""),
        message_of(bytes(9_000))[:-1],
        b"short",
    ],
    ids=["more", "unstated", "huge", "junk", "cut", "longer", "empty", "torn", "no header"],
)
def test_a_bad_piece_is_refused(message):
    with pytest.raises(BadPieceError):
        piece_in(message)
