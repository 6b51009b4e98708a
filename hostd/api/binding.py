"""Gives handlers, rules, guards and middlewares the parts of the daemon that they name.

Such a function lists the parts that it needs as its first parameters, each annotated with its type.
They are bound once, when the server is built, so a missing part stops the daemon at its start.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping
from functools import cache, partial
from itertools import takewhile
from typing import Annotated, Any, cast, get_origin

from aiohttp import web

from hostd.model import Record

Parts = Mapping[object, object]
"""The parts of a daemon, by the annotation with which a function asks for each."""


@cache
def annotations_of(function: Callable[..., object]) -> tuple[tuple[Any, ...], Any]:
    """Return the types of a function's parameters, and the type of its result."""
    signature = inspect.signature(function, eval_str=True, follow_wrapped=False)
    kinds = tuple(each.annotation for each in signature.parameters.values())
    return kinds, signature.return_annotation


def is_record(kind: object) -> bool:
    """Return whether an annotation names a record that a request's body can hold."""
    return isinstance(kind, type) and issubclass(kind, Record)


def parts_named_by(function: Callable[..., object]) -> tuple[object, ...]:
    """Return the types of the parameters before the first one that comes from the request."""
    kinds, _ = annotations_of(function)
    return tuple(takewhile(_is_part, kinds))


def _is_part(kind: object) -> bool:
    is_given = kind in (web.Request, web.Application, str) or get_origin(kind) is Annotated
    return not is_given and not is_record(kind)


def part_of[T](parts: Parts, kind: type[T]) -> T:
    """Return the part of this type, for the code that builds the server."""
    return cast(T, parts[kind])


def bind[T](function: Callable[..., Awaitable[T]], parts: Parts) -> Callable[..., Awaitable[T]]:
    """Return the function with the parts that it names filled in."""
    return partial(function, *(parts[kind] for kind in parts_named_by(function)))
