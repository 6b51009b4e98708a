"""Big blobs without a chunk list, streams, and limits that only measure silence."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from hostd.errors import BlobCorruptError, BlobMissingError, InvalidError
from hostd.fs import CAS, Fetcher
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES, ChunkList, ChunkStore
from hostd.fs.fetching.away import HolderAwayError
from tests.support.blob_sources import RangeSource, name_of

BIG = os.urandom(BIG_BLOB_MIN + 12_345)
NAME = name_of(BIG)


@pytest.fixture
def cas(tmp_path: Path) -> CAS:
    return CAS(tmp_path / "cas")


def damaged() -> RangeSource:
    source = RangeSource()
    source.blobs[NAME] = BIG[:CHUNK_BYTES] + bytes(100) + BIG[CHUNK_BYTES + 100 :]
    return source


@pytest.mark.parametrize("size", [BIG_BLOB_MIN - 1, BIG_BLOB_MIN, len(BIG)])
async def test_blob_of_unknown_size_arrives(cas: CAS, size: int) -> None:
    await Fetcher(cas, [RangeSource(BIG[:size])], 30.0).fetch(name_of(BIG[:size]))
    assert cas.verify(name_of(BIG[:size]))
    assert list(ChunkStore(cas).partials()) == []


async def test_next_daemon_resumes_a_download_that_fell_silent(cas: CAS) -> None:
    first, second = RangeSource(BIG), RangeSource(BIG)
    first.silent_after = 2.5 * CHUNK_BYTES
    with pytest.raises(HolderAwayError, match="nothing came"):
        await Fetcher(cas, [first], 0.5).fetch_all({NAME: len(BIG)})
    reports = []
    await Fetcher(cas, [second], 30.0).fetch_all({NAME: len(BIG)}, lambda n, _: reports.append(n))
    assert cas.verify(NAME)
    assert second.sent == len(BIG) - 2 * CHUNK_BYTES
    assert sum(reports) == len(BIG)


async def test_damaged_copy_without_a_list_is_replaced_by_the_next(cas: CAS) -> None:
    with pytest.raises(BlobCorruptError):
        await Fetcher(cas, [damaged()], 30.0).fetch(NAME, len(BIG))
    assert list(ChunkStore(cas).partials()) == []
    await Fetcher(cas, [damaged(), RangeSource(BIG)], 30.0).fetch(NAME, len(BIG))
    assert cas.verify(NAME)


async def test_chunk_list_is_made_from_ranges_without_storing_the_blob(cas: CAS) -> None:
    chunks = await Fetcher(cas, [RangeSource(BIG)], 30.0).chunk_list(NAME)
    assert not cas.has(NAME)
    ChunkStore(cas).forget(NAME)
    assert chunks == ChunkStore(cas).of(cas.put_bytes(BIG, sync=False))


@pytest.mark.parametrize("is_local", [True, False])
@pytest.mark.parametrize("size", [0, 1000, len(BIG)])
async def test_stream_begins_at_any_offset(cas: CAS, size: int, is_local: bool) -> None:
    content, name = BIG[:size], name_of(BIG[:size])
    if is_local:
        cas.put_bytes(content, sync=False)
    fetcher = Fetcher(cas, [] if is_local else [RangeSource(content)], 30.0)
    for offset in (0, size // 3, size):
        pieces = [piece async for piece in fetcher.stream(name, size, offset)]
        assert name_of(b"".join(pieces)) == name_of(content[offset:])
    assert cas.has(name) == is_local
    with pytest.raises(InvalidError, match="outside"):
        await anext(fetcher.stream(name, size, size + 1))


async def test_stream_yields_no_byte_that_it_could_not_check(cas: CAS) -> None:
    with pytest.raises(BlobCorruptError):
        await anext(Fetcher(cas, [damaged()], 30.0).stream(NAME, len(BIG)))
    with pytest.raises(BlobMissingError):
        await anext(Fetcher(cas, [RangeSource()], 30.0).stream(NAME, len(BIG)))


async def test_stream_passes_over_damaged_copies_here_and_elsewhere(cas: CAS) -> None:
    ChunkStore(cas).of(cas.put_bytes(BIG, sync=False))
    cas.path(NAME).unlink()
    cas.path(NAME).write_bytes(damaged().blobs[NAME])
    stream = Fetcher(cas, [damaged(), RangeSource(BIG)], 30.0).stream(NAME, len(BIG))
    assert name_of(b"".join([piece async for piece in stream])) == NAME
    assert not cas.has(NAME)


async def test_slow_link_and_long_queue_end_no_fetch(cas: CAS) -> None:
    source = RangeSource(bytes(120), *(b"%d" % n for n in range(80)), piece=1, pause_s=0.01)
    fetcher = Fetcher(cas, [source], 1.0)
    await asyncio.gather(*map(fetcher.fetch, source.blobs))
    assert set(cas) == set(source.blobs)


async def test_silent_source_is_passed_over(cas: CAS) -> None:
    silent = RangeSource(b"content")
    silent.silent_after = 0
    await Fetcher(cas, [silent, RangeSource(b"content")], 1.0).fetch(name_of(b"content"))
    assert cas.has(name_of(b"content"))


async def test_wrong_chunk_list_is_replaced(cas: CAS) -> None:
    ChunkStore(cas).keep(NAME, wrong := ChunkList(len(BIG), bytes(5 * 32)))
    await Fetcher(cas, [RangeSource(BIG)], 30.0).fetch(NAME, len(BIG))
    assert cas.verify(NAME)
    assert ChunkStore(cas).find(NAME) != wrong


async def test_wait_for_room_is_no_lack_of_progress(cas: CAS) -> None:
    class SlowReclaimer:
        async def make_room(self, lacking) -> None:
            await asyncio.sleep(1.0)
            cas.reserve_bytes = 0

        def note_fetched(self, digests) -> None:
            pass

    cas.reclaimer, cas.reserve_bytes = SlowReclaimer(), cas.space().total_bytes - 2**20
    await Fetcher(cas, [RangeSource(BIG[:100_000])], 0.5).fetch(name_of(BIG[:100_000]))
    assert cas.reserve_bytes == 0
