"""What a command wrote is kept, bounded, and complete for those who read along."""

import asyncio
import os

import pytest

from hostd.agent.entry import overflow
from hostd.agent.entry.journal import BYTES_MAX, Command, Journal, Ring
from hostd.agent.entry.spool import Spool
from hostd.errors import OutputLostError, StorageFullError
from hostd.runtime.streams import CHUNK_BYTES
from tests.support.held_files import HeldFiles

pytestmark = pytest.mark.anyio

LONG = os.urandom(3 * BYTES_MAX + 5)


@pytest.fixture
def journal():
    made = Journal.new(Command(id="pr-1", args=["yes"], deadline_s=None))
    yield made
    made.close()


async def write_all(journal, spool, data):
    for at in range(0, len(data), CHUNK_BYTES):
        journal.write(0, data[at : at + CHUNK_BYTES])
        await spool.advance()
    await spool.save()
    spool.close()


async def everything(spool, after=0):
    return b"".join([piece async for piece in spool.read(after)])


async def test_output_can_be_read_after_the_end_and_from_a_place(journal):
    spool = Spool(Ring(journal, 0))
    await write_all(journal, spool, b"hello world")
    assert await everything(spool) == b"hello world"
    assert await everything(spool, after=6) == b"world"


async def test_unread_output_keeps_its_end_and_stops_nobody(journal):
    spool = Spool(Ring(journal, 0))
    await write_all(journal, spool, LONG)
    with pytest.raises(OutputLostError, match=f"has written {len(LONG):,} bytes") as raised:
        await everything(spool)
    assert await everything(spool, raised.value.fields["kept_from"]) == LONG[-BYTES_MAX:]


def no_room(_size):
    raise StorageFullError("full")


async def test_a_long_stream_leaves_the_memory_at_its_end(journal, tmp_path):
    space = overflow.OverflowSpace(tmp_path, int, HeldFiles())
    spool = Spool(Ring(journal, 0), overflow.Overflow(space, "out"))
    await write_all(journal, spool, LONG)
    assert (spool.memory_bytes, space.used_bytes) == (0, len(LONG))
    for at in (0, 7, len(LONG) - 3):
        assert await everything(spool, at) == LONG[at:]
    spool.free()
    assert (space.used_bytes, space.shim.held, list(tmp_path.iterdir())) == (0, {}, [])
    with pytest.raises(OutputLostError, match="were read already"):
        await everything(spool)


@pytest.mark.parametrize("limit", ["STREAM_BYTES_MAX", "HOST_BYTES_MAX", "disk"])
async def test_only_the_end_is_kept_when_the_disk_has_no_room(
    journal, tmp_path, monkeypatch, limit
):
    if limit != "disk":
        monkeypatch.setattr(overflow, limit, 2 * BYTES_MAX)
    space = overflow.OverflowSpace(tmp_path, no_room if limit == "disk" else int, HeldFiles())
    spool = Spool(Ring(journal, 0), overflow.Overflow(space, "out"))
    await write_all(journal, spool, LONG)
    with pytest.raises(OutputLostError):
        await everything(spool)
    assert await everything(spool, len(LONG) - BYTES_MAX) == LONG[-BYTES_MAX:]
    assert space.used_bytes == 0


async def test_a_reader_gets_every_byte_although_the_writer_is_faster(journal):
    spool = Spool(Ring(journal, 0))
    async with asyncio.TaskGroup() as tasks:
        reading = tasks.create_task(everything(spool))
        await asyncio.sleep(0)
        tasks.create_task(write_all(journal, spool, LONG))
    assert reading.result() == LONG
