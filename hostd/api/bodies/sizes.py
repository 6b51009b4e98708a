"""Refuses a JSON document that is too large for its record, without building its values.

msgspec checks the length of a list only after it has decoded the list, and a decoded value takes up
to thirty times the memory of its text. So the punctuation of a large document is counted first.
These bounds are generous, and the decoder applies the exact ones afterwards.
"""

from __future__ import annotations

from functools import cache
from typing import Any

import msgspec
from msgspec import inspect

from hostd.errors import InvalidError

UNCHECKED_BYTES = 256 * 1024
"""Decoding a document of this size costs a few megabytes at worst."""
VALUES_MAX = 5_000_000
"""Keys count too. The largest body holds about so many if it lists the files of a directory."""
ITEMS_MAX = 1_000_000
"""Bounds a list or map whose type names no limit, and the number of all lists and maps."""
_CHUNK_BYTES = 1 << 16
_ESCAPED_CHARACTER_BYTES = 12
_NO_PUNCTUATION = bytes(set(range(256)).difference(b'",:[{'))
_HINT = "send less in one request; large content belongs in a volume"


def check_size(data: bytes | memoryview, record: Any) -> None:
    """Raise InvalidError if a document is certainly too large for a type. Blocks if it is large."""
    if len(data) <= UNCHECKED_BYTES:
        return
    kind = type_info(record)
    values, containers = _count(memoryview(data))
    if isinstance(kind, inspect.StructType):
        _check_fields(data, kind, values)
    # A field that is given twice is decoded twice, and only this count includes both.
    check_counts(values, containers, _most_values(kind))


def check_counts(values: int, containers: int, values_max: int = VALUES_MAX) -> None:
    """Raise InvalidError for a document with too many values, or too many lists and maps."""
    if values > values_max:
        raise InvalidError(f"the request has more than {values_max:,} keys and values", hint=_HINT)
    if containers > ITEMS_MAX:
        raise InvalidError(f"the request has more than {ITEMS_MAX:,} lists and maps", hint=_HINT)


@cache
def type_info(record: Any) -> inspect.Type:
    """Return msgspec's description of a type."""
    return inspect.type_info(record)


def _check_fields(data: bytes | memoryview, kind: inspect.StructType, values: int) -> None:
    parts = msgspec.json.decode(data, type=_outline(tuple(e.encode_name for e in kind.fields)))
    for field, part in zip(kind.fields, msgspec.structs.astuple(parts), strict=True):
        if len(part) <= UNCHECKED_BYTES:
            continue
        length, most = getattr(field.type, "max_length", None), _most_values(field.type)
        if isinstance(field.type, inspect.StrType):
            is_long = length is not None and len(part) > _ESCAPED_CHARACTER_BYTES * length + 2
        else:
            is_long = 1 < most < min(values, VALUES_MAX) and _count(memoryview(part))[0] > most
        if is_long:
            demand = f"must have a length of at most {length:,}" if length else "is too large"
            raise InvalidError(f"{field.encode_name} {demand}", hint=_HINT)


@cache
def _outline(names: tuple[str, ...]) -> type[msgspec.Struct]:
    """Return a record whose fields are views of their undecoded text."""
    return msgspec.defstruct("Outline", [(name, msgspec.Raw, msgspec.Raw()) for name in names])


def _most_values(kind: inspect.Type, outer: tuple[type, ...] = ()) -> int:
    """Return the highest count that ``_count`` gives for a valid value of a type."""
    match kind:
        case inspect.StructType() if kind.cls not in outer:
            inner = (*outer, kind.cls)
            most = 3 + sum(1 + _most_values(each.type, inner) for each in kind.fields)
        case inspect.UnionType():
            most = max(_most_values(each, outer) for each in kind.types)
        case inspect.CollectionType():
            most = 1 + (kind.max_length or ITEMS_MAX) * _most_values(kind.item_type, outer)
        case inspect.DictType():
            most = 1 + (kind.max_length or ITEMS_MAX) * (1 + _most_values(kind.value_type, outer))
        case inspect.TupleType():
            most = 2 + sum(_most_values(each, outer) for each in kind.item_types)
        case inspect.StructType() | inspect.AnyType() | inspect.CustomType() | inspect.RawType():
            most = VALUES_MAX
        case _:
            most = 1
    return min(most, VALUES_MAX)


def _count(data: memoryview) -> tuple[int, int]:
    """Return about how many keys and values a document has, and how many lists and maps."""
    separators = containers = 0
    is_in_text, escape = False, b""
    for start in range(0, len(data), _CHUNK_BYTES):
        chunk = escape + data[start : start + _CHUNK_BYTES]
        if b"\\" in chunk:
            chunk = chunk.replace(b"\\\\", b"").replace(b'\\"', b"")
        escape = b"\\" if chunk.endswith(b"\\") else b""
        # Most texts have no punctuation, and dropping their pairs of quotes saves the splitting.
        pieces = chunk.translate(None, _NO_PUNCTUATION).replace(b'""', b"").split(b'"')
        outside = b"".join(pieces[is_in_text::2])
        is_in_text ^= len(pieces) % 2 == 0
        separators += outside.count(b",") + outside.count(b":")
        containers += outside.count(b"[") + outside.count(b"{")
    return 1 + separators + containers, containers
