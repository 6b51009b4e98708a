"""Reading log files: JSON lines of ``model.LogLine``, from the end. Synchronous, for threads."""

from __future__ import annotations

import heapq
import math
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from pathlib import Path
from typing import BinaryIO, NamedTuple

import msgspec

from hostd.model import LogLine

BLOCK_BYTES = 256 * 1024
BISECTED_BYTES = 4 * 1024
SEARCHED_BYTES_MAX = 256 * 2**20
"""Of one file, from its end, for a text: two million lines, or some seconds."""
PAGE_BYTES = 2**20
"""Of a file, that are read forwards at a time; more than the longest line."""
LINE_OVERHEAD_BYTES = 200

_decoder = msgspec.json.Decoder(LogLine)


@dataclass(frozen=True, slots=True)
class Part:
    """A file, as far as it belongs to one reading."""

    path: Path
    end: int
    """Bytes from the beginning; what lies behind was written after the reading had begun."""
    start: int = 0
    """Nothing before it is read."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lines:
    """Which lines are wanted: the last ``count`` that fit."""

    count: int
    call_ids: frozenset[str] | None = None
    """Of these calls only."""
    since_us: int = 0
    """Written then or later."""
    until_us: int | None = None
    """Written until then; lines of that very moment are among them."""
    text: str = ""
    """They contain this, in any case."""
    bytes_max: int = 0
    """No earlier line is wanted once their ``weight_of`` adds up to this. 0 sets no limit."""


def weight_of(line: LogLine) -> int:
    """Return about how much memory a line takes."""
    return len(line.text) + LINE_OVERHEAD_BYTES


class Cursor(NamedTuple):
    """How far the log of a container whose lines have rising times was read."""

    offset: int = 0
    """So many bytes of the log lie before it, those of deleted segments included."""
    at_us: int = 0
    """Lines until then are passed over."""


def next_lines(part: Part, held: Sequence[bytes], cursor: Cursor) -> tuple[list[LogLine], Cursor]:
    """A page of the lines after a cursor; those that are ``held`` follow the file's."""
    size = min(PAGE_BYTES, max(part.end - cursor.offset, 0))
    try:
        with part.path.open("rb") as file:
            file.seek(cursor.offset)
            data = file.read(size)
    except FileNotFoundError, NotADirectoryError:
        data = b""
    offset = cursor.offset + (data.rfind(b"\n") + 1 or size)
    raw = [*data.split(b"\n")[:-1], *(held if offset >= part.end else ())]
    lines = [line for line in map(decoded, raw) if line is not None and line.at_us > cursor.at_us]
    return lines, Cursor(offset, max((line.at_us for line in lines), default=cursor.at_us))


def last_lines(
    parts: Iterable[Part | bytes], wanted: Lines, held: Sequence[bytes] = ()
) -> list[LogLine]:
    """The latest lines of all files together, and of those that are ``held`` for them, by time.

    A part may also be one encoded line. Each part is read before the next one is asked for.
    """
    if wanted.count <= 0:
        return []
    latest: list[tuple[int, int, LogLine]] = []
    order = size = 0
    bytes_max = wanted.bytes_max or math.inf
    newer = (found for raw in reversed(held) for found in _fitting([raw], wanted))
    for lines in chain([newer], (_matching(part, wanted) for part in parts)):
        # Backwards, so that a file stops being read when only older lines can follow.
        for _, line in lines:
            order -= 1
            entry = (line.at_us, order, line)
            if (size >= bytes_max or len(latest) >= wanted.count) and entry < latest[0]:
                if line.stream == "system":  # Its time may be of another host's clock.
                    continue
                break
            heapq.heappush(latest, entry)
            size += weight_of(line)
            while len(latest) > wanted.count or size - weight_of(latest[0][2]) >= bytes_max:
                size -= weight_of(heapq.heappop(latest)[2])
    return [line for _, _, line in sorted(latest)]


def merged(count: int, *logs: Iterable[LogLine]) -> list[LogLine]:
    """The latest lines of several hosts' parts of a log, by time.

    A line that two hosts have stored appears once, with its call if one of them knows that.
    """
    found: list[LogLine] = []
    earlier: dict[tuple[int, str, str, str], int] = {}
    for log in logs:
        added: dict[tuple[int, str, str, str], int] = {}
        for line in log:
            key = line.at_us, line.container_id, line.stream, line.text
            if key not in earlier:
                added[key] = len(found)
                found.append(line)
            elif line.call_id is not None:
                found[earlier[key]] = line
        earlier |= added
    found.sort(key=lambda line: line.at_us)
    return found[max(len(found) - count, 0) :]


def _matching(part: Part | bytes, wanted: Lines) -> Iterator[tuple[bytes, LogLine]]:
    """Lines of a file, the last first, at most ``count``."""
    if isinstance(part, bytes):
        return _fitting([part], wanted)
    if wanted.until_us is not None:
        part = replace(part, end=_end_at(part, wanted.until_us))
    if wanted.text:
        part = replace(part, start=max(part.start, part.end - SEARCHED_BYTES_MAX))
    if wanted.since_us and wanted.call_ids:  # Other calls' lines are skipped with their times.
        part = replace(part, start=max(part.start, offset_before(part, wanted.since_us - 1)))
    return _fitting(_backwards(part), wanted)


def _fitting(lines: Iterable[bytes], wanted: Lines) -> Iterator[tuple[bytes, LogLine]]:
    """Of lines that come the last first, those that are wanted."""
    call_ids = wanted.call_ids
    needle = f'"{min(call_ids)}"'.encode() if call_ids and len(call_ids) == 1 else b""
    text = wanted.text.lower()
    found = 0
    for raw in lines:
        if needle and needle not in raw:
            continue
        line = decoded(raw)
        if line is not None and line.at_us < wanted.since_us:
            return
        if (
            line is None
            or (call_ids is not None and line.call_id not in call_ids)
            or (wanted.until_us is not None and line.at_us > wanted.until_us)
            or text not in line.text.lower()
        ):
            continue
        yield raw, line
        found += 1
        if found >= wanted.count:
            return


def _end_at(part: Part, until_us: int) -> int:
    """Where the lines of a file until then end, and at most a block more: they are in order."""
    try:
        file = part.path.open("rb")
    except FileNotFoundError, NotADirectoryError:
        return 0
    with file:
        _, high = _bisect(file, part.end, until_us, BISECTED_BYTES)
        file.seek(high)
        return high + len(file.readline())


def offset_before(part: Part, at_us: int) -> int:
    """Return the offset of a line shortly before the first one that is later than a time."""
    with part.path.open("rb") as file:
        low, _ = _bisect(file, part.end, at_us, BISECTED_BYTES)
        return file.seek(low) + len(file.readline()) if low else 0


def _bisect(file: BinaryIO, end: int, at_us: int, within_bytes: int) -> tuple[int, int]:
    """Return two close offsets between which the times of a file's lines pass a time."""
    low, high = 0, min(end, file.seek(0, 2))
    while high - low > within_bytes:
        middle = (low + high) // 2
        file.seek(middle)
        file.readline()  # The rest of a line.
        line = next(filter(None, map(decoded, file)), None)
        if line is not None and line.at_us <= at_us:
            low = middle
        else:
            high = middle
    return low, high


def _backwards(part: Part) -> Iterator[bytes]:
    """Lines of a file, the last first, without their ends."""
    try:
        file = part.path.open("rb")
    except FileNotFoundError, NotADirectoryError:
        return  # Deleted by retention meanwhile.
    with file:
        yield from _lines_backwards(file, min(part.end, file.seek(0, 2)), part.start)


def _lines_backwards(file: BinaryIO, position: int, end: int) -> Iterator[bytes]:
    rest: deque[bytes] = deque()
    while position > end:
        start = max(end, position - BLOCK_BYTES)
        file.seek(start)
        block = file.read(position - start)
        position = start
        pieces = block.split(b"\n")
        # The last piece goes on in what was read before, behind it.
        rest.appendleft(pieces.pop())
        if pieces:
            yield from _joined(rest)
            yield from (piece for piece in reversed(pieces[1:]) if piece)
            rest = deque((pieces[0],))
    yield from _joined(rest)


def _joined(pieces: Iterable[bytes]) -> Iterator[bytes]:
    whole = b"".join(pieces)
    if whole:
        yield whole


def decoded(raw: bytes) -> LogLine | None:
    """None for a line that was cut by a full disk or a crash."""
    try:
        return _decoder.decode(raw)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None
