"""How an operation of the API is declared: once, by ``@route`` on its handler.

The router, the access checks, the events and the OpenAPI document all read that declaration.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Any, TypedDict, Unpack, get_args, get_origin

import msgspec
from aiohttp import web

from hostd.api.binding import Parts, annotations_of, bind, is_record, parts_named_by
from hostd.api.bodies.sizes import UNCHECKED_BYTES, check_size
from hostd.errors import InvalidError
from hostd.model import Record, Role

V1 = "/api/v1"
LINES = "application/x-ndjson"
"""Media type of replies that are records line by line."""

Handler = Callable[..., Awaitable[Any]]
Guard = Callable[..., Awaitable[None]]
"""Takes its parts, the request and the calling container; refuses what that code may not do."""
Rule = Callable[..., Awaitable[None]]
"""Takes its parts and the request; refuses what only the owner of a thing may do."""
Detour = Callable[..., Awaitable[web.StreamResponse | None]]
"""Takes its parts and the request; returns another host's answer, or None if this one answers."""

INTEGER_MAX = 2**63 - 1
"""Of SQLite."""
SEARCHED_BYTES_MAX = 2**16
"""For such numbers, to name their field; further on, ``problems.py`` refuses what overflows."""
_LONG_NUMBER = re.compile(rb"[:,\[\s-](?:9[0-9]{18}|[0-9]{20})")
_PARAMETER = re.compile(r"\{(\w+)")


@dataclass(frozen=True, slots=True)
class Route:
    """One operation of the API."""

    method: str
    path: str
    handler: Handler
    summary: str
    _: KW_ONLY
    public: bool
    """Users' scripts may rely on the route: the reference lists it, and later releases keep it.

    Any other route may change with each release. This says nothing about who may call the route.
    """
    request: type | None = None
    """The record in the request's body."""
    reply: type | None = None
    """The record in the answer. None means a stream, raw bytes or a WebSocket: see ``media``."""
    many: bool = False
    """The reply is a list of ``reply`` in the list envelope."""
    status: int = 200
    """The status of the answer when the handler returns a record."""
    media: str = "application/json"
    query: tuple[tuple[str, str], ...] = ()
    """Query parameters and what they mean."""
    role: Role | None = None
    """The least role of a caller. By default a viewer may GET, and a user may do the rest."""
    without_token: bool = False
    """The route needs no authentication: neither socket nor token nor session."""
    here: bool = False
    """The host that is asked answers, and does not pass the request on to the leader."""
    state_only: bool = False
    """The route needs no app, so a new leader answers it before it has restored the apps."""
    without_leader: bool = False
    """While nobody leads, the host that is asked answers from its own copy of the state."""
    of_upgrade: bool = False
    """A host that lacks a leader because the others run another release answers by itself."""
    asks_leader: bool = False
    """The host that is asked carries the session or the data, and asks the leader for the rest."""
    sends_files: bool = False
    """The leader describes stored files, and the host that is asked sends them (``downloads``)."""
    containers: Guard | None = None
    """Code in containers may use the route too, as far as this guard allows (see ``border``)."""
    rule: Rule | None = None
    """The owner's rule, which the leader applies before the handler (see ``owner_rules``)."""
    on_host: Detour | None = None
    """The route leads into a container, whose host answers (see ``entrance``)."""
    claims_name: bool = False
    """The route creates or replaces a thing by its name, so its requests run one at a time."""
    reads_volumes: bool = False
    """The route, or the work that it starts, reads volumes. A workspace commits its own first."""
    grows: bool = False
    """The work grows with the data, so the client gets ``heartbeats``, as for ``reads_volumes``."""
    reports_writes: bool = False
    """The answer may say that files were written. A workspace sees them before it gets that."""
    event: str = ""
    """The text for the list of events, in the past tense; ``{}`` stands for the thing's name."""

    @property
    def needs(self) -> Role:
        """The least role that may use it."""
        return self.role or ("viewer" if self.method == "GET" else "user")


class _Options(TypedDict, total=False):
    """The fields of ``Route`` that ``@route`` takes, and that have a default."""

    request: type
    reply: type
    many: bool
    status: int
    media: str
    query: tuple[tuple[str, str], ...]
    role: Role
    without_token: bool
    here: bool
    state_only: bool
    without_leader: bool
    of_upgrade: bool
    asks_leader: bool
    sends_files: bool
    containers: Guard
    rule: Rule
    on_host: Detour
    claims_name: bool
    reads_volumes: bool
    grows: bool
    reports_writes: bool
    event: str


DECLARED: list[Route] = []
"""The routes of all modules that have been imported."""


def route[H: Handler](
    operation: str, *, public: bool, prefix: str = V1, **options: Unpack[_Options]
) -> Callable[[H], H]:
    """Declare the handler of an operation such as ``"POST /jobs/{id}/hold"``.

    The first line of the handler's docstring is the summary. Its first parameters are the parts
    that it needs (see ``binding``). Among the others, a ``web.Request`` gets the request, each
    ``str`` the next parameter of the path, and a record the decoded body. One of the type
    ``Annotated[T, read]`` gets ``read(request)``, as ``admission.RequestId`` does.

    The handler returns a record, a list of records or a finished response. ``request``, ``reply``
    and ``many`` are taken from its annotations, and need to be given only where those do not say.
    """
    method, path = operation.split()

    def declare(handler: H) -> H:
        kinds, result = annotations_of(handler)
        found: _Options = {}
        for kind in filter(is_record, kinds):
            found["request"] = kind
        if get_origin(result) is list:
            found |= {"reply": get_args(result)[0], "many": True}
        elif isinstance(result, type) and issubclass(result, msgspec.Struct):
            found["reply"] = result
        summary = (handler.__doc__ or "").partition("\n")[0].removesuffix(".")
        found |= options
        DECLARED.append(Route(method, prefix + path, handler, summary, public=public, **found))
        return handler

    return declare


class Endpoint:
    """A route in one daemon: its handler, guard and rule have the parts that they name."""

    def __init__(self, declared: Route, parts: Parts) -> None:
        self.route = declared
        self.guard = declared.containers and bind(declared.containers, parts)
        self.rule = declared.rule and bind(declared.rule, parts)
        self.name_lock = asyncio.Lock() if declared.claims_name else None
        self._on_host = declared.on_host and bind(declared.on_host, parts)
        self._handler = bind(declared.handler, parts)
        kinds = annotations_of(declared.handler)[0][len(parts_named_by(declared.handler)) :]
        names = iter(_PARAMETER.findall(declared.path))
        self._sources = [next(names) if kind is str else kind for kind in kinds]

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Decode the handler's arguments, call it, and encode its result."""
        if self._on_host is not None and (answer := await self._on_host(request)) is not None:
            return answer
        arguments: list[object] = []
        for source in self._sources:
            if source is web.Request:
                arguments.append(request)
            elif isinstance(source, str):
                arguments.append(request.match_info[source])
            elif is_record(source):
                arguments.append(await body_of(request, source))
            else:
                value = source.__metadata__[0](request)
                arguments.append(await value if asyncio.iscoroutine(value) else value)
        result = await self._handler(*arguments)
        if isinstance(result, web.StreamResponse):
            return result
        return reply_list(result) if self.route.many else reply(result, status=self.route.status)


ENDPOINTS: web.AppKey[Mapping[tuple[str, str], Endpoint]] = web.AppKey("endpoints", dict)
"""The endpoints of an application, by method and path."""
BODY_CHECK: web.AppKey[Callable[[web.Request, Record, bytes], Awaitable[None]]] = web.AppKey("body")
"""Refuses a decoded body for what only the state can tell (``bodies/checks.py``)."""
IS_LEADERLESS = web.RequestKey("is_leaderless", bool)
"""Marks a request that this host answers from its own copy of the state."""
LEADER_TO_ASK = web.RequestKey("leader_to_ask", str)
"""Names the leader for a route with ``asks_leader``, if that is another host."""
_BODY: web.RequestKey[Any] = web.RequestKey("body", Record)


def endpoint_of(request: web.Request) -> Endpoint | None:
    """Return the endpoint that a request is for; None for the web UI and for unknown paths."""
    found = getattr(request.match_info.handler, "__self__", None)
    return found if isinstance(found, Endpoint) else None


def reply(record: Any, *, status: int = 200) -> web.Response:
    """A record as a JSON answer."""
    return web.Response(
        body=msgspec.json.encode(record), status=status, content_type="application/json"
    )


def reply_list(records: list[Any], next_cursor: str | None = None) -> web.Response:
    """Records in the list envelope of the API; the cursor leads to those after them."""
    return reply({"items": records, "next_cursor": next_cursor})


async def body_of[R: Record](request: web.Request, record: type[R]) -> R:
    """The request's body as a record; what does not fit is refused with its place."""
    if not isinstance(wanted := request.get(_BODY), record):  # A rule may have asked before.
        request[_BODY] = wanted = await decode_body(request, await request.read(), record)
    return wanted


async def decode_body[R: Record](request: web.Request, body: bytes, record: type[R]) -> R:
    """Decode and check the JSON that a client has sent, in a request's body or in a message."""
    try:
        if len(body) > UNCHECKED_BYTES:
            await asyncio.to_thread(check_size, body, record)
        else:
            check_size(body, record)
        wanted = msgspec.json.decode(body, type=record)
    except (UnicodeError, RecursionError) as error:
        raise InvalidError(f"request: this is no JSON that can be read: {error}") from None
    if _LONG_NUMBER.search(body, 0, SEARCHED_BYTES_MAX):
        _check_integers(wanted, "$")
    if LEADER_TO_ASK not in request:  # The leader checks it, by a state that is current.
        await request.app[BODY_CHECK](request, wanted, body)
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
