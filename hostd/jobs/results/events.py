"""Reads the scalars of TensorBoard's event files. Pure.

A record is its length, a checksum of that, an ``Event`` in Protocol Buffers, and its checksum.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

from hostd.jobs.results.axes import note_epoch
from hostd.jobs.results.names import EPOCH, NAME_CHARS_MAX, counter_rank
from hostd.jobs.results.series import SeriesSet

RECORD_BYTES_MAX: Final = 128 << 10
"""A larger record holds a picture or a graph, and is passed over unread."""
_HEADER = struct.Struct("<QI")
_CHECKSUM_BYTES: Final = 4
_EVENT_TIME, _EVENT_STEP, _EVENT_SUMMARY = 1, 2, 5
_TAG, _SIMPLE_VALUE, _TENSOR, _METADATA = 1, 2, 8, 9
_TENSOR_TYPE, _TENSOR_CONTENT = 1, 4
_TENSOR_FORMATS: Final[dict[object, tuple[str, int]]] = {1: ("<f", 5), 2: ("<d", 6)}
"""For the types float and double: the format of a value, and the field that lists values."""


class UnreadableError(ValueError):
    """A file cannot be read any further. An empty text means that it has no metrics at all."""


def read_events(into: SeriesSet, data: bytes, left_bytes: int) -> int:
    """Read the whole records at the start of some bytes, and return how many bytes they have.

    Args:
        left_bytes: the size of the file from the start of ``data`` on.
    """
    at = 0
    while at + _HEADER.size <= len(data):
        size, expected = _HEADER.unpack_from(data, at)
        if checksum(data[at : at + 8]) != expected:
            raise UnreadableError("it is damaged")
        start = at + _HEADER.size
        end = start + size + _CHECKSUM_BYTES
        if end > (left_bytes if size > RECORD_BYTES_MAX else len(data)):
            break
        if size <= RECORD_BYTES_MAX:
            _read_record(into, data[start : start + size], data[start + size : end])
        at = end
    return at


def _read_record(into: SeriesSet, record: bytes, expected: bytes) -> None:
    try:
        event = dict(_fields(record))
        values = [dict(_fields(each)) for _, each in _fields(event.get(_EVENT_SUMMARY))]
        scalars = [scalar for each in values for scalar in _scalar(into, each)]
    except IndexError, ValueError, struct.error:
        raise UnreadableError("it is damaged") from None
    step = event.get(_EVENT_STEP, 0)
    if not scalars or not isinstance(step, int):
        return
    if checksum(record) != int.from_bytes(expected, "little"):
        raise UnreadableError("it is damaged")
    time = event.get(_EVENT_TIME)
    into.now_s = struct.unpack("<d", time)[0] if isinstance(time, bytes) and len(time) == 8 else 0
    position = float(step - (1 << 64) if step >> 63 else step)
    for name, value in scalars:
        into.add(name, "step", position, value)
        if counter_rank(name) == EPOCH:
            note_epoch(into.epoch_ends, position, value)


def _scalar(known: SeriesSet, value: dict[int, int | bytes]) -> Iterator[tuple[str, float]]:
    tag = value.get(_TAG)
    if not isinstance(tag, bytes):
        return
    name = tag.decode(errors="replace")[-NAME_CHARS_MAX:]
    layout = "<f"
    content = value.get(_SIMPLE_VALUE)
    if content is None:
        # Only the first value of a tag must say which plugin shows it.
        plugin = dict(_fields(dict(_fields(value.get(_METADATA))).get(1))).get(1)
        tensor = dict(_fields(value.get(_TENSOR)))
        is_scalar = plugin == b"scalars" or name in known.by_name
        if not is_scalar or tensor.get(_TENSOR_TYPE) not in _TENSOR_FORMATS:
            return
        layout, listed = _TENSOR_FORMATS[tensor[_TENSOR_TYPE]]
        content = tensor.get(_TENSOR_CONTENT) or tensor.get(listed)
    if isinstance(content, bytes) and len(content) == struct.calcsize(layout):
        yield name, struct.unpack(layout, content)[0]


def _fields(message: object) -> Iterator[tuple[int, int | bytes]]:
    """Yield the number and the value of each field. What is no message has none."""
    at = 0
    while isinstance(message, bytes) and at < len(message):
        key, at = _varint(message, at)
        wire_type = key & 7
        if wire_type == 0:
            number, at = _varint(message, at)
            yield key >> 3, number
            continue
        if wire_type == 2:
            size, at = _varint(message, at)
        elif wire_type in (1, 5):
            size = 8 if wire_type == 1 else 4
        else:
            raise ValueError(wire_type)
        yield key >> 3, message[at : at + size]
        at += size


def _varint(data: bytes, at: int) -> tuple[int, int]:
    if data[at] < 0x80:
        return data[at], at + 1
    number = 0
    for count in range(10):
        number |= (data[at + count] & 0x7F) << (7 * count)
        if data[at + count] < 0x80:
            return number, at + count + 1
    raise ValueError(number)


def _crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc


_CRC_TABLE: Final = tuple(map(_crc_of_byte, range(256)))


def checksum(data: bytes) -> int:
    """Return the masked CRC-32C that the format uses."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _CRC_TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    crc ^= 0xFFFFFFFF
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF
