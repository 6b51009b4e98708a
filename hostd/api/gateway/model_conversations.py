"""Names the conversation that a request continues, so that it can stay with one engine. Pure.

Every turn of a conversation repeats its beginning, whose cache the engine still has.
"""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec

PROMPT_CHARS: Final = 1_024
"""So much of a plain prompt counts as its beginning."""
MESSAGES_READ_MAX: Final = 16
_INSTRUCTIONS: Final = ("system", "developer")


class _Request(msgspec.Struct):
    messages: msgspec.Raw = msgspec.Raw()
    input: msgspec.Raw = msgspec.Raw()
    prompt: msgspec.Raw = msgspec.Raw()
    prompt_cache_key: str | None = None
    previous_response_id: str | None = None


class _Message(msgspec.Struct):
    role: str = ""
    content: msgspec.Raw = msgspec.Raw()


def conversation_of(body: bytes, route: str) -> tuple[str, str]:
    """Return the name of a request's conversation, and the id of the response that it continues.

    Each is empty if there is none. The engine judges a body that is malformed.
    """
    try:
        request = msgspec.json.decode(body, type=_Request)
        beginning = _beginning(request, route)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return "", ""
    name = hashlib.blake2b(beginning, digest_size=8).hexdigest() if beginning else ""
    return name, (request.previous_response_id or "") if route == "/v1/responses" else ""


def _beginning(request: _Request, route: str) -> bytes:
    """Return the instructions and the first question, or the first part of a plain prompt."""
    if request.prompt_cache_key:
        return request.prompt_cache_key.encode(errors="replace")
    if route == "/v1/completions":
        return bytes(memoryview(request.prompt)[:PROMPT_CHARS])
    messages = request.input if route == "/v1/responses" else request.messages
    if bytes(memoryview(messages)[:1]) != b"[":
        return bytes(messages)
    parts = []
    for each in msgspec.json.decode(messages, type=list[msgspec.Raw])[:MESSAGES_READ_MAX]:
        message = msgspec.json.decode(each, type=_Message)
        parts.append(bytes(message.content))
        if message.role not in _INSTRUCTIONS:
            break
    return b"".join(parts)
