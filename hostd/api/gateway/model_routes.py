"""The routes of an engine that every user may call, and how to find the model in a form. Pure."""

from __future__ import annotations

import re
from email.message import Message
from typing import Final

from hostd.model.served_models import ROUTES_BESIDE_V1, TOKENIZER_INFO

COMPLETIONS: Final = ("/v1/chat/completions", "/v1/completions")
"""Their streams tell the number of tokens only if they are asked to."""
FORMS: Final = ("/v1/audio/transcriptions", "/v1/audio/translations", "/v1/images/edits")
"""Their requests are multipart forms."""
INFERENCE: Final = (
    *COMPLETIONS,
    *("/v1/chat/completions/batch", "/v1/responses", "/v1/messages", "/v1/messages/count_tokens"),
    *("/v1/embeddings", "/v1/rerank", "/v1/score", "/v1/audio/speech", "/v1/images/generations"),
    *FORMS,
    *ROUTES_BESIDE_V1,
)
"""None of these changes an engine's state, so a request may also be sent twice."""
FOR_RENAMED_ADAPTERS: Final = (
    *COMPLETIONS,
    *("/v1/embeddings", "/v1/messages", "/v1/messages/count_tokens"),
    *("/tokenize", "/detokenize", TOKENIZER_INFO),
)
"""On any other route SGLang ignores the adapter in a model's name, and its base model answers."""
RESPONSES: Final = "/v1/responses/"
_READING: Final = re.compile(
    rf"{TOKENIZER_INFO}|{RESPONSES}[\w-]{{1,200}}(/input_items)?", re.ASCII
)
"""These are the routes for ``GET``."""
PARTS_MAX, HEAD_BYTES_MAX = 1_000, 4_096
_NAMES_MODEL: Final = re.compile(rb'(?im)^content-disposition:.*;\s*name="?model"?\s*(;|$)')


def engine_route(path: str) -> str | None:
    """Return the engine's route for a path, or None if it is closed.

    A client whose base URL ends in ``/v1`` also finds the routes that engines have beside it.
    """
    return next((each for each in (path, path.removeprefix("/v1")) if each in INFERENCE), None)


def reading_route(path: str) -> str | None:
    """Return the engine's route for the path of a ``GET``, or None if it is closed."""
    return next((e for e in (path, path.removeprefix("/v1")) if _READING.fullmatch(e)), None)


def model_in_form(body: bytes, content_type: str) -> str | None:
    """Return the field ``model`` of a multipart form, without copying the files in it."""
    header = Message()
    header["Content-Type"] = content_type
    delimiter = b"--" + header.get_boundary("").encode(errors="replace")
    start = body.find(delimiter)
    for _ in range(PARTS_MAX):
        if start < 0 or (end := body.find(b"\r\n" + delimiter, start + 1)) < 0:
            break
        head, _, value = body[start : min(end, start + HEAD_BYTES_MAX)].partition(b"\r\n\r\n")
        if _NAMES_MODEL.search(head):
            return value.decode(errors="replace")
        start = end
    return None
