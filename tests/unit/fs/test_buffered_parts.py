"""A download's parts are read ahead of its client, within a limit."""

import asyncio
import contextlib

import pytest

from hostd.errors import BlobMissingError
from hostd.fs.fetching.window import buffered


async def test_the_reading_pauses_at_the_limit_and_ends_with_the_consumer():
    read, is_closed = [], asyncio.Event()

    async def endless():
        try:
            while True:
                read.append(b"0123456789")
                yield read[-1]
        finally:
            is_closed.set()

    async with contextlib.aclosing(buffered(endless(), 30)) as parts:
        await anext(parts)
        for _ in range(10):
            await asyncio.sleep(0)
        assert len(read) == 4
    assert is_closed.is_set()


async def test_an_error_comes_after_the_parts_before_it():
    async def failing():
        yield b"first"
        yield b""
        raise BlobMissingError("no host has the rest")

    parts = buffered(failing(), 30)
    assert [await anext(parts), await anext(parts)] == [b"first", b""]
    with pytest.raises(BlobMissingError):
        await anext(parts)
