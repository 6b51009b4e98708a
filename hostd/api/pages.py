"""Gives a list whole, or in pages to a client that sends a limit.

A cursor holds the sort key of the last row that was sent. So a page costs the same at any place in
the list, and rows that are added or deleted meanwhile make no other row repeat or go missing.
"""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec
from aiohttp import web

from hostd.api.route import whole_number
from hostd.errors import InvalidError

PAGE_QUERY: Final = (
    ("limit", "at most so many; none: all"),
    ("cursor", "next_cursor of the reply before, for the next page"),
)
READ_AT_ONCE: Final = 5_000


async def read_page[R, K](
    request: web.Request,
    read: Callable[[K | None, int], Awaitable[list[R]]],
    visible: Callable[[list[R]], Awaitable[list[R]]],
    *,
    key_of: Callable[[R], K],
    key_type: Any,
) -> tuple[list[R], str | None]:
    """Return the rows that a request asks for, and the cursor of the next page if there is one.

    Args:
        read: returns at most so many rows after a key, or from the beginning.
        visible: returns those of some rows that the caller may see. No cursor names another.
    """
    text = request.query.get("limit")
    limit = None if text is None else whole_number("limit", text)
    if limit == 0:
        raise InvalidError("limit is 0, expected at least 1")
    after = _key_in(cursor, key_type) if (cursor := request.query.get("cursor")) else None
    count = READ_AT_ONCE if limit is None else min(limit + 1, READ_AT_ONCE)
    found: list[R] = []
    while True:
        rows = await read(after, count)
        found += await visible(rows)
        if limit is not None and len(found) > limit:
            key = msgspec.json.encode(key_of(found[limit - 1]))
            return found[:limit], base64.b16encode(key).decode()
        if len(rows) < count:
            return found, None
        after, count = key_of(rows[-1]), min(2 * count, READ_AT_ONCE)


def _key_in(cursor: str, key_type: Any) -> Any:
    try:
        return msgspec.json.decode(base64.b16decode(cursor), type=key_type)
    except ValueError:
        text = f"cursor is {cursor[:40]!r}, expected the next_cursor of a reply"
        raise InvalidError(text) from None
