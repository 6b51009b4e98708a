"""CBOR (RFC 8949) for calls from other languages: JSON's values, and byte strings as they are.

It ends at the API. Containers need no library for it: they get JSON, with bytes as base64.
"""

from __future__ import annotations

import base64
import math
from contextlib import suppress
from typing import Any, NoReturn

import cbor2
import msgspec

from hostd.api.bodies.sizes import UNCHECKED_BYTES, check_counts
from hostd.errors import InvalidError
from hostd.model import JSONResult, Schema
from hostd.shared.limits import BODY_DEPTH_MAX, BODY_VALUES_MAX

MEDIA = "application/cbor"
_REFUSED_TAGS = (4, 5, 25, 29, 30, 35, 36)
"""References, by which a few bytes stand for gigabytes; fractions, patterns and mail, which JSON
has no use for and which take long to read."""


def as_json(data: bytes) -> bytes:
    """A document as JSON has it; InvalidError."""
    if len(data) > UNCHECKED_BYTES:
        check_counts(*_count(data))
    try:
        value = cbor2.loads(
            data, semantic_decoders=dict.fromkeys(_REFUSED_TAGS, _refuse), max_depth=BODY_DEPTH_MAX
        )
        _check_finite(value)
        return msgspec.json.encode(value)
    except (cbor2.CBORError, TypeError, ValueError, RecursionError) as error:
        raise InvalidError(
            f"request: {str(error)[:200]}",
            hint="send CBOR of finite numbers, texts, bytes, times, arrays and maps",
        ) from None


def _count(data: bytes) -> tuple[int, int]:
    """Count all items, and the arrays, maps and tags, by their heads (RFC 8949, 3)."""
    at = values = containers = 0
    while at < len(data) and values <= BODY_VALUES_MAX:
        major, short = divmod(data[at], 32)
        width = 1 << (short - 24) if 24 <= short < 28 else 0
        at += 1 + width
        if major in (2, 3) and short < 28:
            at += int.from_bytes(data[at - width : at]) if width else short
        values += 1
        containers += major in (4, 5, 6)
    return values, containers


def _refuse(*_: object) -> NoReturn:
    raise ValueError("this tag is not supported")


def _check_finite(value: object) -> None:
    """JSON would have null in their place."""
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"{value} is no finite number")
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            _check_finite(each)


def encode(outcome: JSONResult, returns: Schema) -> bytes:
    """A reply; what the function's type hint calls ``bytes`` is a byte string."""
    document = msgspec.json.decode(msgspec.json.encode(outcome))
    return cbor2.dumps({**document, "result": _with_bytes(returns, document["result"])})


def _with_bytes(schema: Schema | bool | None, value: Any) -> Any:
    if not isinstance(schema, Schema) or Schema(type="string") in schema.any_of:
        return value
    for each in schema.any_of:
        value = _with_bytes(each, value)
    if isinstance(value, list):
        own = dict(enumerate(schema.prefix_items))
        return [_with_bytes(own.get(at, schema.items), each) for at, each in enumerate(value)]
    if isinstance(value, dict):
        other = schema.additional_properties
        return {k: _with_bytes(schema.properties.get(k, other), v) for k, v in value.items()}
    if isinstance(value, str) and schema.format == "base64":
        with suppress(ValueError):  # The function returned a text after all.
            return base64.b64decode(value, validate=True)
    return value
