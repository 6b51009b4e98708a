"""Sparse members of tar archives: which parts of the file the archive holds, and the file again.

GNU tar has four forms (manual, "Storing Sparse Files"): the old one in the header, 0.0 and 0.1 in
pax records, 1.0 in front of the data. bsdtar writes 1.0 by itself, without being asked. Each is a
list of numbers: offset and length of one part after the other. ``tar.py`` finds them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from hostd.errors import InvalidError

PARTS_MAX = 100_000
"""Of one file."""
_DIGITS_MAX = 19
"""Of an offset: it has 63 bits."""


def damaged() -> InvalidError:
    """The error for a list of parts that cannot be meant."""
    return InvalidError("archive is damaged: the parts of a sparse file do not fit")


def decimals(texts: Iterable[bytes]) -> list[int]:
    """Numbers as pax has them."""
    numbers = []
    for text in texts:
        if not text.isdigit() or len(text) > _DIGITS_MAX:
            raise damaged()
        numbers.append(int(text))
    return numbers


def numbers_before_data(next_block: Callable[[], bytes]) -> list[int]:
    """Form 1.0: a line with the count of parts, then two for each, filled up to whole blocks."""
    numbers: list[int] = []
    rest = b""
    while not numbers or len(numbers) <= 2 * numbers[0]:
        if len(rest) > _DIGITS_MAX or (numbers and numbers[0] > PARTS_MAX):
            raise damaged()
        *lines, rest = (rest + next_block()).split(b"\n")
        numbers += decimals(lines)
    return numbers[1 : 1 + 2 * numbers[0]]


def runs(numbers: Sequence[int], *, size: int, stored: int) -> list[tuple[int, int]]:
    """The file from beginning to end: so many zeros, then so many bytes of the archive.

    Args:
        size: of the file.
        stored: bytes that the archive has of it.
    """
    found, end = [], 0
    if len(numbers) % 2:
        raise damaged()
    for offset, length in zip(numbers[::2], numbers[1::2], strict=True):
        if offset < end or length < 0:
            raise damaged()
        found.append((offset - end, length))
        end = offset + length
    if end > size or sum(numbers[1::2]) != stored:
        raise damaged()
    return [*found, (size - end, 0)]


def zeros(count: int, size: int) -> Iterator[bytes]:
    """So many, in pieces of at most this size."""
    for done in range(0, count, size):
        yield bytes(min(size, count - done))
