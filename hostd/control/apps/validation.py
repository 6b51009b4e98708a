"""JSON arguments and results, held against the signature that a function was deployed with."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from hostd.errors import InvalidError
from hostd.model import JSONCall, Schema, Signature

_TYPES: Mapping[str, tuple[type, ...]] = {
    "null": (type(None),),
    "boolean": (bool,),
    "integer": (int,),
    "number": (int, float),
    "string": (str,),
    "array": (list,),
    "object": (dict,),
}


def check_arguments(name: str, signature: Signature, call: JSONCall) -> None:
    """Refuse arguments that Python would not bind, or that the type hints rule out.

    Raises:
        InvalidError: names the first one, and the place in it.
    """
    if (fault := next(_of_call(signature, call), None)) is not None:
        raise InvalidError(f"{name}: {fault}", hint=f"it is {name}{signature.text}")


def mismatch_of(returns: Schema, result: msgspec.Raw) -> str | None:
    """The first place where a result contradicts its type hint."""
    try:
        return next(_faults(returns, msgspec.json.decode(result), "result"), None)
    except (ValueError, RecursionError) as error:
        return f"result cannot be read: {error}"


def _of_call(signature: Signature, call: JSONCall) -> Iterator[str]:
    args, kwargs = list(call.args), dict(call.kwargs)
    missing = []
    for each in signature.parameters:
        is_named = each.name in kwargs and each.kind != "positional_only"
        if each.kind == "var_positional":
            yield from _faults(Schema(items=each.schema), args, each.name)
            args = []
        elif each.kind == "var_keyword":
            yield from _faults(Schema(additional_properties=each.schema), kwargs, each.name)
            kwargs = {}
        elif args and each.kind != "keyword_only":
            if is_named:
                yield f"{each.name} is given twice"
            yield from _faults(each.schema, args.pop(0), each.name)
        elif is_named:
            yield from _faults(each.schema, kwargs.pop(each.name), each.name)
        elif each.default is None:
            missing.append(f"{each.name} is missing")
    if args:
        yield f"{len(call.args)} positional arguments are {len(args)} too many"
    # Before what is missing: a misspelt name is both.
    yield from (f"there is no parameter {key[:80]}" for key in kwargs)
    yield from missing


def _faults(schema: Schema, value: Any, place: str) -> Iterator[str]:
    if not _is_of_kind(schema, value):
        shown = msgspec.json.encode(value)[:80].decode(errors="ignore")
        yield f"{place} is {shown}, expected {_expected(schema)}"
    elif schema.any_of:
        near = (each for each in schema.any_of if _is_of_kind(each, value))
        found = [next(_faults(each, value, place), "") for each in near]
        if all(found):
            yield found[0]
    elif isinstance(value, list):
        yield from _of_array(schema, value, place)
    elif isinstance(value, dict):
        yield from _of_object(schema, value, place)


def _is_of_kind(schema: Schema, value: object) -> bool:
    """Whether it fits without a look at what it holds."""
    if schema.any_of:
        return any(_is_of_kind(each, value) for each in schema.any_of)
    if schema.enum:
        is_bool = isinstance(value, bool)
        return any(each == value and isinstance(each, bool) == is_bool for each in schema.enum)
    return schema.type is None or type(value) in _TYPES[schema.type]


def _expected(schema: Schema) -> str:
    choices = [msgspec.json.encode(each).decode() for each in schema.enum]
    return " or ".join([*choices, *map(_expected, schema.any_of)]) or str(schema.type)


def _of_array(schema: Schema, items: Sequence[object], place: str) -> Iterator[str]:
    if len(items) < schema.min_items:
        yield f"{place} has {len(items)} items, expected at least {schema.min_items}"
    if schema.max_items is not None and len(items) > schema.max_items:
        yield f"{place} has {len(items)} items, expected at most {schema.max_items}"
    for at, item in enumerate(items):
        inner = schema.prefix_items[at] if at < len(schema.prefix_items) else schema.items
        if inner is not None:
            yield from _faults(inner, item, f"{place}[{at}]")


def _of_object(schema: Schema, fields: Mapping[str, object], place: str) -> Iterator[str]:
    for key, item in fields.items():
        inner = schema.properties.get(key, schema.additional_properties)
        if isinstance(inner, Schema):
            yield from _faults(inner, item, f"{place}.{key[:80]}")
        elif not inner:
            yield f"{place} has no field {key[:80]}"
    yield from (f"{place}.{key} is missing" for key in schema.required if key not in fields)
