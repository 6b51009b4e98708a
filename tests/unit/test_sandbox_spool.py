"""What a command wrote is kept, bounded, and complete for those who read along."""

import asyncio

import pytest

from hostd.agent.entry.spool import Spool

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
    assert await everything(spool) == b"9700980099"[-10:]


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
