"""Reads the last lines of a log in pages, so that memory does not grow with their number.

Where a tail begins is known only when all of it has been read backwards. The pages therefore wait,
compressed, in a temporary file, from which they are given in the order of their times.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import IO, Final

import msgspec
import zstandard

from hostd.model import LogLine
from hostd.runtime.logs.logread import Lines, weight_of

PAGE_LINES_MAX: Final = 20_000
PAGE_BYTES_MAX: Final = 8 * 2**20
SPOOLED_BYTES_MAX: Final = 4 * 2**20
"""So many compressed bytes wait in memory, and need no disk."""

ReadPage = Callable[[Lines], Awaitable[list[LogLine]]]
"""Returns the last lines that are wanted, in the order in which they are shown."""


def first_page(wanted: Lines) -> Lines:
    """Return the question for the newest page of a tail."""
    return replace(wanted, count=min(wanted.count, PAGE_LINES_MAX), bytes_max=PAGE_BYTES_MAX)


def is_full(lines: Sequence[LogLine], wanted: Lines) -> bool:
    """Return whether there are so many lines that no earlier one is wanted."""
    if len(lines) >= wanted.count:
        return True
    return bool(wanted.bytes_max) and sum(map(weight_of, lines)) >= wanted.bytes_max


def within_bytes(lines: list[LogLine], wanted: Lines) -> list[LogLine]:
    """Return the latest lines that reach ``bytes_max``, in the order in which they were given."""
    if not wanted.bytes_max or sum(map(weight_of, lines)) <= wanted.bytes_max:
        return lines
    size = 0
    for line in sorted(lines, key=lambda each: -each.at_us):
        size += weight_of(line)
        if size >= wanted.bytes_max:
            break
    return [each for each in lines if each.at_us >= line.at_us]


async def tail_pages(
    wanted: Lines, newest: list[LogLine], read: ReadPage, scratch: Callable[[], Path]
) -> AsyncGenerator[list[LogLine]]:
    """Yield the wanted lines in one page or more.

    Args:
        newest: the answer to ``first_page``.
        scratch: returns the directory for the temporary file.
    """
    asked, page, left = first_page(wanted), newest, wanted.count
    if len(page) >= left or not is_full(page, asked):
        yield page
        return
    with SpooledTemporaryFile(SPOOLED_BYTES_MAX, dir=str(scratch())) as spool:
        sizes = []
        while len(page) < left and is_full(page, asked):
            # The page may lack some lines of its earliest moment, so the next one takes them all.
            until_us = min(line.at_us for line in page)
            if later := [line for line in page if line.at_us > until_us]:
                sizes.append(await asyncio.to_thread(_push, spool, later))
                left -= len(later)
                asked = first_page(replace(wanted, count=left, until_us=until_us))
            else:
                asked = replace(asked, count=min(2 * asked.count, left))
                asked = replace(asked, bytes_max=2 * asked.bytes_max)
            page = await read(asked)
        yield page[-left:]
        for size in reversed(sizes):
            yield await asyncio.to_thread(_pop, spool, size)


def _push(spool: IO[bytes], lines: list[LogLine]) -> int:
    return spool.write(zstandard.compress(msgspec.msgpack.encode(lines), 1))


def _pop(spool: IO[bytes], size: int) -> list[LogLine]:
    start = spool.seek(-size, 2)
    packed = spool.read(size)
    spool.truncate(start)
    return msgspec.msgpack.decode(zstandard.decompress(packed), type=list[LogLine])
