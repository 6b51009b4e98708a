"""Finds the texts of a decoded request, and checks those whose types have a pattern.

The ``$`` of a pattern also matches before a final line break. The patterns themselves must stay as
they are, because stored rows and the replicated log are decoded with the same types, and they
may contain such names. So line breaks are refused here, where a request comes in.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Any, get_args

import msgspec
from msgspec import inspect

from hostd.api.bodies.sizes import type_info
from hostd.errors import InvalidError
from hostd.model.base import DigestText, Name, OwnedName

_DIGEST, *_NAMES = (get_args(each)[1].pattern for each in (DigestText, Name, OwnedName))
_FINAL_LINE_BREAK = re.compile(rb'\\(?:n|u000[aA])"')


def may_have_final_line_break(body: bytes | memoryview) -> bool:
    """Return whether ``check_line_breaks`` could find anything in the record of this JSON."""
    return _FINAL_LINE_BREAK.search(body) is not None


def check_line_breaks(record: msgspec.Struct, stored_names: Collection[str] = ()) -> None:
    """Refuse a text that matches its pattern only without its final line break; InvalidError.

    Args:
        stored_names: names that exist with a line break, and must be found to be deleted.
    """
    for field, kind, texts in texts_in(record):
        if (pattern := kind.pattern) is None:
            continue
        strict = re.compile(re.sub(r"\$(?=$|[|)])", r"\\Z", pattern))
        for text in texts:
            is_stored = pattern in _NAMES and text in stored_names
            if text.endswith("\n") and not is_stored and not strict.search(text):
                raise InvalidError(
                    f"{field} must not end with a line break: {text[-80:]!r}",
                    hint="strip a value that was read from a file or from a command's output",
                )


def may_have_digests(body: bytes) -> bool:
    """Return whether ``digests_in`` could find anything. Any letter may be written as an escape."""
    return b"sha256:" in body or b"blake3:" in body or b"\\u" in body


def digests_in(record: msgspec.Struct) -> set[str]:
    """Return the checksums by which a request names content, wherever they are in it."""
    found = texts_in(record)
    return {text for _, kind, texts in found if kind.pattern == _DIGEST for text in texts}


def texts_in(record: msgspec.Struct) -> Iterator[tuple[str, inspect.StrType, list[str]]]:
    """Yield each field of a request that has texts, at any depth, with its type and its texts."""
    return _texts([record], type_info(type(record)), "")


def _texts(
    values: list[Any], kind: inspect.Type, field: str
) -> Iterator[tuple[str, inspect.StrType, list[str]]]:
    """Yield a field, its type and its texts, for all values of one type at a time."""
    if not values:
        return
    match kind:
        case inspect.StrType():
            yield field, kind, [each for each in values if isinstance(each, str)]
        case inspect.UnionType():
            for member in kind.types:
                yield from _texts(values, member, field)
        case inspect.StructType():
            records = [each for each in values if isinstance(each, kind.cls)]
            for one in kind.fields:
                yield from _texts([getattr(e, one.name) for e in records], one.type, one.name)
        case inspect.CollectionType():
            lists = (each for each in values if isinstance(each, list | tuple | set | frozenset))
            yield from _texts([item for each in lists for item in each], kind.item_type, field)
        case inspect.TupleType():
            for at, item in enumerate(kind.item_types):
                yield from _texts([e[at] for e in values if isinstance(e, tuple)], item, field)
        case inspect.DictType():
            maps = [each for each in values if isinstance(each, dict)]
            yield from _texts([key for each in maps for key in each], kind.key_type, field)
            yield from _texts([v for e in maps for v in e.values()], kind.value_type, field)
        case _:
            pass
