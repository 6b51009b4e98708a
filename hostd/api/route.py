"""What a route is: one row per operation, from which both the server and OpenAPI are made.

Each module of handlers ends with its ``ROUTES``; ``server.py`` joins them.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Any, TypeVar

import msgspec
from aiohttp import web

from hostd.errors import InvalidError
from hostd.ids import ContainerId
from hostd.model import Record, Role

R = TypeVar("R", bound=Record)

V1 = "/api/v1"
LINES = "application/x-ndjson"
"""Media type of replies that are records line by line."""

Guard = Callable[[web.Request, ContainerId], Awaitable[None]]
"""Raises PermissionDeniedError for what the code of this container may not do."""

JSON_BODY_BYTES_MAX = 64 * 2**20
"""A recipe may list every file of a large build context."""
INTEGER_MAX = 2**63 - 1
"""Of SQLite."""
SEARCHED_BYTES_MAX = 2**20
"""For such numbers, to name their field; further on, ``problems.py`` refuses what overflows."""
_LONG_NUMBER = re.compile(rb"[:,\[\s-](?:9[0-9]{18}|[0-9]{20})")


@dataclass(frozen=True, slots=True)
class Route:
    """One operation of the API."""

    method: str
    path: str
    handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    summary: str
    _: KW_ONLY
    request: type | None = None
    reply: type | None = None
    """None: no JSON document (a stream, raw bytes or a WebSocket); ``media`` says what."""
    many: bool = False
    """The reply is a list of ``reply`` in the list envelope."""
    media: str = "application/json"
    query: tuple[tuple[str, str], ...] = ()
    """Query parameters and what they mean."""
    role: Role | None = None
    """The least that a caller must be; None: a viewer for what only reads, a user for the rest."""
    public: bool = False
    """Needs neither socket nor token nor session."""
    here: bool = False
    """Is about the host that is asked, and not for the leader to answer."""
    containers: Guard | None = None
    """Code in containers may use it too, within what this guard lets pass (see ``border``)."""

    @property
    def needs(self) -> Role:
        """The least role that may use it."""
        return self.role or ("viewer" if self.method == "GET" else "user")


def reply(record: Any, *, status: int = 200) -> web.Response:
    """A record as a JSON answer."""
    return web.Response(
        body=msgspec.json.encode(record), status=status, content_type="application/json"
    )


def reply_list(records: list[Any], next_cursor: str | None = None) -> web.Response:
    """Records in the list envelope of the API; the cursor leads to those after them."""
    return reply({"items": records, "next_cursor": next_cursor})


async def body_of(request: web.Request, record: type[R]) -> R:
    """The request's body as a record; what does not fit is refused with its place."""
    body = await request.read()
    try:
        wanted = msgspec.json.decode(body, type=record)
    except (UnicodeError, RecursionError) as error:
        raise InvalidError(f"request: this is no JSON that can be read: {error}") from None
    if _LONG_NUMBER.search(body, 0, SEARCHED_BYTES_MAX):
        _check_integers(wanted, "$")
    return wanted


def _check_integers(value: object, place: str) -> None:
    """Refuse the fields of records that the state cannot hold; users' own JSON may have any."""
    if isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            field = getattr(value, name)
            if name not in ("args", "kwargs"):
                _check_integers(field, f"{place}.{name}")
    elif isinstance(value, list | tuple):
        for at, item in enumerate(value):
            _check_integers(item, f"{place}[{at}]")
    elif isinstance(value, int) and abs(value) > INTEGER_MAX:
        raise InvalidError(f"request: {place} is out of range, expected {INTEGER_MAX} at most")


def whole_number(name: str, text: str, most: int = INTEGER_MAX) -> int:
    """A parameter that is a whole number from 0 to ``most``; InvalidError."""
    if not (text.isascii() and text.isdigit()) or len(text) > 40 or int(text) > most:
        raise InvalidError(f"{name} is {text[:40]!r}, expected 0 to {most}")
    return int(text)


async def start_lines(
    request: web.Request, headers: Mapping[str, str] | None = None
) -> web.StreamResponse:
    """Begin a reply of JSON lines (application/x-ndjson) that are sent as they come."""
    response = web.StreamResponse(headers={"Cache-Control": "no-store", **(headers or {})})
    response.content_type = "application/x-ndjson"
    await response.prepare(request)
    return response


def line_of(record: Any) -> bytes:
    """One record as a line of a JSON-lines reply."""
    return msgspec.json.encode(record) + b"\n"
