"""Type hints and JSON: the schema of a hint, a value made as a hint says, and a value as JSON.

The first runs where an app is deployed, the others in containers. A hint that is not understood, or
names what cannot be imported here, allows everything and leaves the value as JSON has it.
"""

from __future__ import annotations

import base64
import dataclasses
import inspect
import sys
import types
import typing
from collections import abc
from contextlib import suppress
from datetime import date, datetime
from enum import Enum
from functools import lru_cache
from pathlib import Path, PurePath
from typing import Any, Literal, Union, get_args, get_origin
from uuid import UUID

from hostd.runner.user_annotations import annotations_of, signature_of

_SCALARS = {type(None): "null", bool: "boolean", int: "integer", float: "number", str: "string"}
_TEXTS: dict[type, tuple[str, abc.Callable[[str], object]]] = {
    datetime: ("date-time", lambda text: datetime.fromisoformat(text.replace("Z", "+00:00"))),
    date: ("date", date.fromisoformat),
    UUID: ("uuid", UUID),
    Path: ("path", Path),
    bytes: ("base64", lambda text: base64.b64decode(text, validate=True)),
}
"""What travels as a string: its format, and how it is read."""
_UNIONS = (Union, getattr(types, "UnionType", Union))
_ARRAYS = (list, tuple, set, frozenset, abc.Sequence, abc.Iterable, abc.Collection)
_OBJECTS = (dict, abc.Mapping)


@lru_cache(maxsize=1_000)
def hints_of(owner: Any, is_batched: bool = False) -> dict[str, Any]:
    """The hints of a function, or of a class's fields; of a batched one those of one input."""
    found = {}
    for part in reversed(owner.__mro__) if isinstance(owner, type) else [inspect.unwrap(owner)]:
        module = sys.modules.get(getattr(part, "__module__", ""), typing)
        for name, hint in annotations_of(part).items():
            one = types.SimpleNamespace(__annotations__={name: hint})
            with suppress(Exception):  # Evaluating a hint runs the user's code.
                found.update(typing.get_type_hints(one, getattr(part, "__globals__", vars(module))))
    return {name: (*get_args(hint), Any)[0] if is_batched else hint for name, hint in found.items()}


def schema_of(hint: Any, within: tuple[Any, ...] = ()) -> dict[str, Any]:
    """The JSON Schema of a hint; ``within`` are the classes around it, to end a recursion."""
    kind, parts = get_origin(hint) or hint, get_args(hint)
    if kind in _UNIONS:
        return {"anyOf": [schema_of(part, within) for part in parts]}
    if kind is Literal or _is_enum(kind):
        values = list(parts) or [each.value for each in kind]
        return {"enum": values} if all(map(_is_scalar, values)) else {}
    if not isinstance(kind, type) or kind in within:
        return {}
    if kind in _SCALARS:
        return {"type": _SCALARS[kind]}
    if kind in _TEXTS:
        return {"type": "string", "format": _TEXTS[kind][0]}
    return _schema_of_many(kind, parts, within)


def _schema_of_many(kind: Any, parts: tuple[Any, ...], within: tuple[Any, ...]) -> dict[str, Any]:
    inner = [schema_of(part, within) for part in parts] or [{}]
    if kind is tuple and parts and ... not in parts:
        size = len(parts)
        return {"type": "array", "prefixItems": inner, "minItems": size, "maxItems": size}
    if kind in _ARRAYS:
        return {"type": "array", "items": inner[0]}
    if kind in _OBJECTS:
        return {"type": "object", "additionalProperties": inner[-1]}
    if not _has_fields(kind):
        return {}
    hints, fields = hints_of(kind), _fields_of(kind)
    return {
        "type": "object",
        "properties": {name: schema_of(hints.get(name), (*within, kind)) for name in fields},
        "required": [name for name, is_required in fields.items() if is_required],
        "additionalProperties": False,
    }


def _is_scalar(value: Any) -> bool:
    """Whether every encoding between hosts can hold it: not nan, infinity or over 64 bits."""
    return abs(value) < 2**63 if type(value) in (int, float) else type(value) in _SCALARS


def _is_enum(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, Enum)


def _has_fields(kind: Any) -> bool:
    return dataclasses.is_dataclass(kind) or hasattr(kind, "__required_keys__")


def _fields_of(kind: Any) -> dict[str, bool]:
    """Of a dataclass or a TypedDict: whether each must be given."""
    if hasattr(kind, "__required_keys__"):
        # A TypedDict does not see NotRequired in annotations that are still text.
        return {
            name: name in kind.__required_keys__ and "NotRequired[" not in str(hint)
            for name, hint in annotations_of(kind).items()
        }
    parameters = signature_of(kind).parameters
    return {name: each.default is each.empty for name, each in parameters.items()}


def arguments_of(
    function: Any, args: list[Any], kwargs: dict[str, Any], *, is_batched: bool
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """JSON arguments as the function's hints want them; raises what their constructors raise."""
    signature, hints = signature_of(function), hints_of(function, is_batched)
    bound = signature.bind(*args, **kwargs)
    for name, value in bound.arguments.items():
        hint, kind = hints.get(name), signature.parameters[name].kind
        if kind is inspect.Parameter.VAR_POSITIONAL:
            bound.arguments[name] = [_value_of(hint, each) for each in value]
        elif kind is inspect.Parameter.VAR_KEYWORD:
            bound.arguments[name] = {key: _value_of(hint, each) for key, each in value.items()}
        else:
            bound.arguments[name] = _value_of(hint, value)
    return bound.args, bound.kwargs


def _value_of(hint: Any, value: Any) -> Any:
    kind, parts = get_origin(hint) or hint, get_args(hint)
    if kind in _UNIONS:
        return _value_of_union(parts, value)
    if value is None or not isinstance(kind, type):
        return value
    if hasattr(kind, "model_validate"):  # pydantic
        return kind.model_validate(value)
    if _is_enum(kind) or (kind is float and type(value) is int):
        return kind(value)
    if kind in _TEXTS:
        return _TEXTS[kind][1](value)
    return _value_of_many(kind, parts or (Any,), value)


def _value_of_union(parts: tuple[Any, ...], value: Any) -> Any:
    """As the first of its types that can be made of it, unless it is one of them already."""
    if type(value) in parts or any(
        get_origin(p) is Literal and value in get_args(p) for p in parts
    ):
        return value
    failure = None
    for part in parts:
        try:
            if (made := _value_of(part, value)) is not value:
                return made
        except (TypeError, ValueError, AttributeError) as error:
            failure = error
    if failure is not None:
        raise failure
    return value


def _value_of_many(kind: Any, parts: tuple[Any, ...], value: Any) -> Any:
    if isinstance(value, list) and kind in _ARRAYS:
        is_fixed = len(parts) == len(value) and ... not in parts
        items = [_value_of(parts[at if is_fixed else 0], each) for at, each in enumerate(value)]
        return kind(items) if kind in (tuple, set, frozenset) else items
    if isinstance(value, dict) and kind in _OBJECTS:
        key_of = parts[0] if parts[0] in (int, float) else lambda key: _value_of(parts[0], key)
        return {key_of(key): _value_of(parts[-1], each) for key, each in value.items()}
    if isinstance(value, dict) and _has_fields(kind):
        hints = hints_of(kind)
        return kind(**{name: _value_of(hints.get(name), each) for name, each in value.items()})
    return value


def plain(value: Any) -> object:
    """What stands in JSON for a value that it does not have: the ``default`` of ``json.dumps``."""
    forms: tuple[tuple[Any, abc.Callable[[Any], object]], ...] = (
        (Enum, lambda each: each.value),
        (date, lambda each: each.isoformat()),
        ((UUID, PurePath), str),
        (bytes, lambda each: base64.b64encode(each).decode()),
        ((set, frozenset), list),
    )
    for kinds, form in forms:
        if isinstance(value, kinds):
            return form(value)
    if hasattr(value, "model_dump"):  # pydantic
        return value.model_dump(mode="json")
    if hasattr(value, "tolist"):  # NumPy and its like
        return value.tolist()
    if dataclasses.is_dataclass(value):
        return {each.name: getattr(value, each.name) for each in dataclasses.fields(value)}
    raise TypeError(f"JSON has no {type(value).__name__}")
