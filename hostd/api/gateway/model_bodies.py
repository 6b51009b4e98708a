"""Reads the body of a request to a model, and prepares it for the engine."""

from __future__ import annotations

import asyncio
import zlib
from typing import Final

import aiohttp
import msgspec
from aiohttp import web

from hostd.api.bodies.sizes import check_size
from hostd.api.gateway.model_refusals import RefusedError
from hostd.api.gateway.model_routes import COMPLETIONS, FORMS
from hostd.errors import InvalidError
from hostd.proxy import body_of

BODY_BYTES_MAX: Final = 64 << 20
"""Of a request, and of an answer that is no stream; either may hold images or many vectors."""

_Fields = dict[str, msgspec.Raw]


class _Asked(msgspec.Struct):
    """What the gate reads of a request."""

    model: str | None = None
    stream: bool | None = None
    stream_options: dict[str, object] | None = None


def is_form(request: web.BaseRequest, route: str) -> bool:
    """Return whether the body is a multipart form, and not JSON."""
    return route in FORMS and request.content_type == "multipart/form-data"


async def whole_body(request: web.BaseRequest) -> bytes:
    """Return the decompressed body. Raises RefusedError if it is too large or damaged."""
    sent = await body_of(request) or b""
    body = sent if isinstance(sent, bytes) else await read_limited(sent)
    if body and request.headers.get("Content-Encoding", "identity").lower() != "identity":
        body = await asyncio.to_thread(_decompressed, body)
    if body is None or len(body) > BODY_BYTES_MAX:
        raise RefusedError(
            413, "request_too_large", f"a request has {BODY_BYTES_MAX >> 20} MiB at most"
        )
    return body


def _decompressed(body: bytes) -> bytes:
    """Return the content of a gzip or zlib stream, up to one byte beyond the limit."""
    try:
        return zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(body, BODY_BYTES_MAX + 1)
    except zlib.error:
        text = "a compressed body must be valid gzip or deflate"
        raise RefusedError(400, "invalid_request", text) from None


async def read_limited(content: aiohttp.StreamReader) -> bytes | None:
    """Return all of a body, or None if it is too large."""
    body = bytearray()
    async for piece in content.iter_any():
        body += piece
        if len(body) > BODY_BYTES_MAX:
            return None
    return bytes(body)


def with_model(body: bytes, model: str) -> bytes:
    """Return a body that ``prepared`` has accepted, with this value in its field ``model``."""
    return msgspec.json.encode({**msgspec.json.decode(body, type=_Fields), "model": model})


def prepared(body: bytes, route: str) -> tuple[str | None, bytes, bool]:
    """Return the model, the body for the engine, and whether only the gate wants the counts."""
    try:
        check_size(body, object)
        asked = msgspec.json.decode(body, type=_Asked)
        options = asked.stream_options or {}
        if not asked.stream or route not in COMPLETIONS or options.get("include_usage"):
            return asked.model, body, False
        fields = msgspec.json.decode(body, type=_Fields)
    except (InvalidError, msgspec.DecodeError, UnicodeError, RecursionError) as error:
        text = f"the body must be a JSON object with a model: {error}"
        raise RefusedError(400, "invalid_request", text) from None
    with_counts = {**fields, "stream_options": {**options, "include_usage": True}}
    return asked.model, msgspec.json.encode(with_counts), True
