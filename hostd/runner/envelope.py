"""Pickles whose large buffers travel beside them (pickle protocol 5, PEP 574).

An array of 100 MB is not copied into its pickle and out of it again: the other side makes it on the
memory that received it. Layout, little-endian: magic | u32 buffers | u64 size of the pickle | a u64
size for each buffer | pickle | buffers. The magic cannot begin a pickle. Payloads without large
buffers are plain pickles. The SDK and the runner both use this module.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing itself would cost milliseconds
    from collections.abc import Iterator
    from typing import Any

from _pickle import Pickler, dumps
from _pickle import loads as _loads
from _struct import Struct

PROTOCOL = 5
MAGIC = b"\xffhb5"
JSON_MAGIC = b"json"
"""Before the JSON of a call that was made with JSON, and of its result; begins no pickle either."""
HEAD = Struct("<4sIQ")
LARGE_BYTES_MIN = 1 << 20
"""Smaller buffers stay in the pickle: a copy costs less than keeping them apart."""


class Parts:
    """Bytes in parts that were not joined."""

    __slots__ = ("parts", "size")

    def __init__(self, parts: "list[bytes | memoryview]") -> None:
        self.parts = parts
        self.size = sum(map(len, parts))

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> "Iterator[bytes | memoryview]":
        return iter(self.parts)


class _List:
    """A file for the pickler, which hands long bytes over as they are."""

    def __init__(self) -> None:
        self.parts: "list[bytes | memoryview]" = []

    def write(self, data: bytes) -> None:
        self.parts.append(data if type(data) is bytes else bytes(data))


def pack(value: "Any") -> "bytes | Parts":
    """The payload of a value: bytes, or ``Parts`` when it is large; raises what the pickler does."""
    buffers: "list[memoryview]" = []

    def keep(buffer: "Any") -> bool:
        view = buffer.raw()  # Contiguous, or the array would not have offered it.
        if view.nbytes < LARGE_BYTES_MIN:
            return True
        buffers.append(view)
        return False

    if holds_long_bytes(value):
        file = _List()
        Pickler(file, PROTOCOL, buffer_callback=keep).dump(value)
        pickle = file.parts
    else:
        pickle = [dumps(value, PROTOCOL, buffer_callback=keep)]
        if not buffers:
            return pickle[0]
    if not buffers:
        return Parts(pickle)
    sizes = Struct("<%dQ" % len(buffers)).pack(*[view.nbytes for view in buffers])
    head = HEAD.pack(MAGIC, len(buffers), sum(map(len, pickle))) + sizes
    return Parts([head, *pickle, *buffers])


def holds_long_bytes(value: "Any") -> bool:
    """Whether it is long bytes, or a tuple or dict (arguments) that has some on top."""
    if type(value) is bytes:
        return len(value) >= LARGE_BYTES_MIN
    if type(value) is tuple:
        return any(map(holds_long_bytes, value))
    return type(value) is dict and any(map(holds_long_bytes, value.values()))


def loads(pickle: "bytes | memoryview", buffers: "list[memoryview] | None" = None) -> "Any":
    """Open a pickle, also one whose classes had other names where it was made."""
    try:
        return _loads(pickle, buffers=buffers)
    except (ImportError, AttributeError, NotImplementedError) as error:
        from hostd.runner import other_pythons

        if not other_pythons.is_curable(error):
            raise
    return other_pythons.loads(pickle, buffers)


def unpack(payload: "bytes | memoryview") -> "Any":
    """The value of a payload; its arrays lie on the payload's own memory."""
    magic = payload[:4]
    if magic == JSON_MAGIC:
        import json

        return json.loads(bytes(payload[4:]))
    if magic != MAGIC:
        return loads(payload)
    view = memoryview(payload)
    if view.readonly:
        view = memoryview(bytearray(view))  # People write to their arrays.
    _, count, size = HEAD.unpack_from(view)
    sizes = Struct("<%dQ" % count)
    at = HEAD.size + sizes.size
    pickle = view[at : at + size]
    at += size
    buffers = []
    for length in sizes.unpack_from(view, HEAD.size):
        buffers.append(view[at : at + length])
        at += length
    return loads(pickle, buffers=buffers)
