"""Refuses a JSON document that is too large for its record, without building its values.

msgspec checks the length of a list only after it has decoded the list, and a decoded value takes up
to thirty times the memory of its text. So the punctuation of a large document is counted first.
These bounds are generous, and the decoder applies the exact ones afterwards.
"""

from __future__ import annotations

from functools import cache
from itertools import accumulate
from typing import Any

import msgspec
from msgspec import inspect

from hostd.errors import InvalidError
from hostd.shared.limits import BODY_DEPTH_MAX, BODY_LISTS_MAX, BODY_VALUES_MAX

UNCHECKED_BYTES = 256 * 1024
"""Decoding a document of this size costs a few megabytes at worst."""
_CHUNK_BYTES = 1 << 16
_ESCAPED_CHARACTER_BYTES = 12
_NO_PUNCTUATION = bytes(set(range(256)).difference(b'",:[]{}'))
_DEPTH_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_HINT = "send less in one request; large content belongs in a volume"


def check_size(data: bytes | memoryview, record: Any) -> None:
    """Raise InvalidError if a document is certainly too large for a type. Blocks if it is large."""
    if len(data) <= UNCHECKED_BYTES:
        text = bytes(data)
        if text.count(b"[") + text.count(b"{") > BODY_DEPTH_MAX:
            _count(memoryview(data))
        return
    kind = type_info(record)
    values, containers = _count(memoryview(data))
    if isinstance(kind, inspect.StructType):
        _check_fields(data, kind, values)
    # A field that is given twice is decoded twice, and only this count includes both.
    check_counts(values, containers, _most_values(kind))


def check_counts(values: int, containers: int, values_max: int = BODY_VALUES_MAX) -> None:
    """Raise InvalidError for a document with too many values, or too many lists and maps."""
    if values > values_max:
        raise InvalidError(f"the request has more than {values_max:,} keys and values", hint=_HINT)
    if containers > BODY_LISTS_MAX:
        raise InvalidError(
            f"the request has more than {BODY_LISTS_MAX:,} lists and maps", hint=_HINT
        )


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
            is_long = 1 < most < min(values, BODY_VALUES_MAX) and _count(memoryview(part))[0] > most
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
            most = 1 + (kind.max_length or BODY_LISTS_MAX) * _most_values(kind.item_type, outer)
        case inspect.DictType():
            most = 1 + (kind.max_length or BODY_LISTS_MAX) * (
                1 + _most_values(kind.value_type, outer)
            )
        case inspect.TupleType():
            most = 2 + sum(_most_values(each, outer) for each in kind.item_types)
        case inspect.StructType() | inspect.AnyType() | inspect.CustomType() | inspect.RawType():
            most = BODY_VALUES_MAX
        case _:
            most = 1
    return min(most, BODY_VALUES_MAX)


def _count(data: memoryview) -> tuple[int, int]:
    """Return about how many keys and values a document has, and how many lists and maps.

    Raises:
        InvalidError: those nest too deep.
    """
    separators = containers = depth = 0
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
        steps = memoryview(outside.translate(_DEPTH_STEPS, b",:")).cast("b")
        depths = list(accumulate(steps, initial=depth))
        depth = depths[-1]
        if max(depths) > BODY_DEPTH_MAX:
            raise InvalidError(f"the request nests lists and maps deeper than {BODY_DEPTH_MAX}")
    return 1 + separators + containers, containers
