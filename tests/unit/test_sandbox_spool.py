"""What a command wrote is kept, bounded, and complete for those who read along."""

import asyncio

import pytest

from hostd.agent.entry import overflow
from hostd.agent.entry.spool import Spool
from hostd.errors import OutputLostError, StorageFullError

pytestmark = pytest.mark.anyio


async def everything(spool, after=0):
    return b"".join([piece async for piece in spool.read(after)])


async def test_output_can_be_read_after_the_end_and_from_a_place():
    spool = Spool()
    await spool.write(b"hello ")
    await spool.write(b"world")
    spool.close()
    assert await everything(spool) == b"hello world"
    assert await everything(spool, after=6) == b"world"


async def test_unread_output_keeps_its_end_and_stops_nobody():
    spool = Spool(bytes_max=10)
    for number in range(100):
        await spool.write(b"%04d" % number)
    spool.close()
    with pytest.raises(OutputLostError, match="has written 400 bytes") as raised:
        await everything(spool)
    assert await everything(spool, raised.value.fields["kept_from"]) == b"9700980099"


def no_room(_size):
    raise StorageFullError("full")


@pytest.mark.parametrize("limit", [None, "STREAM_BYTES_MAX", "HOST_BYTES_MAX", "disk"])
async def test_the_beginning_is_kept_on_the_disk_while_it_fits(tmp_path, monkeypatch, limit):
    if limit not in (None, "disk"):
        monkeypatch.setattr(overflow, limit, 200)
    spool, space = Spool(10), overflow.OverflowSpace(tmp_path, no_room if limit == "disk" else int)
    spool.overflow_into(space)
    for number in range(100):
        await spool.write(b"%04d" % number)
    spool.close()
    if limit is None:
        whole = b"".join(b"%04d" % number for number in range(100))
        assert [await everything(spool, at) for at in (0, 7, 395)] == [
            whole,
            whole[7:],
            whole[395:],
        ]
    else:
        with pytest.raises(OutputLostError):
            await everything(spool)
    assert list(tmp_path.iterdir()) == []


async def test_a_reader_gets_every_byte_although_the_writer_is_faster():
    spool = Spool(bytes_max=64)

    async def write():
        for number in range(1_000):
            await spool.write(b"%04d" % number)
        spool.close()

    async with asyncio.TaskGroup() as tasks:
        reading = tasks.create_task(everything(spool))
        await asyncio.sleep(0)
        tasks.create_task(write())
    assert reading.result() == b"".join(b"%04d" % number for number in range(1_000))
