"""Answers a browser's repeated request as its first attempt was answered.

The web UI sends every change with an ``Idempotency-Key``, and repeats it when the answer is lost.
The state keeps the answers of ``@repeatable`` changes (``control/DESIGN.md``). It cannot keep those
that hold a secret, such as a new token, or that take several commands. So the host that answers
also keeps them in its memory, which covers every route for as long as that host leads.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple
from weakref import WeakValueDictionary

from aiohttp import web

from hostd.api.auth.admission import IDEMPOTENCY_KEY, is_from_browser, request_id_of
from hostd.api.problems import Handler
from hostd.clock import Clock
from hostd.store.once import KEPT_US

BYTES_MAX = 8 << 20
"""An answer has a few kilobytes, so this holds what a lab's browsers do within the hour."""
ENTRY_BYTES = 512
"""What an answer costs beside its body."""


class _Answer(NamedTuple):
    at_us: int
    status: int
    body: bytes


class KeptAnswers:
    """The latest successful answers, by the ids of their requests."""

    def __init__(self) -> None:
        self._answers: dict[str, _Answer] = {}
        self._bytes = 0
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def answer(
        self, request_id: str, now_us: int, request: web.Request, handler: Handler
    ) -> web.StreamResponse:
        """Return the kept answer, or run the handler. A repeat waits for an attempt under way."""
        async with self._locks.setdefault(request_id, asyncio.Lock()):
            self._expire(now_us)
            if (kept := self._answers.get(request_id)) is not None:
                media = "application/json"
                return web.Response(status=kept.status, body=kept.body, content_type=media)
            response = await handler(request)
            if isinstance(response, web.Response) and response.status < 300:
                body = response.body if isinstance(response.body, bytes) else b""
                self._answers[request_id] = _Answer(now_us, response.status, body)
                self._bytes += ENTRY_BYTES + len(body)
            return response

    def _expire(self, now_us: int) -> None:
        while self._answers:
            request_id, oldest = next(iter(self._answers.items()))
            if self._bytes <= BYTES_MAX and now_us - oldest.at_us < KEPT_US:
                return
            del self._answers[request_id]
            self._bytes -= ENTRY_BYTES + len(oldest.body)


KEPT_ANSWERS = web.AppKey("kept_answers", KeptAnswers)


async def answer_once(clock: Clock, request: web.Request, handler: Handler) -> web.StreamResponse:
    """Let a browser's request take effect once, however often it is sent with one key."""
    if IDEMPOTENCY_KEY not in request.headers or not is_from_browser(request):
        return await handler(request)
    request_id = await request_id_of(request)
    return await request.app[KEPT_ANSWERS].answer(request_id, clock.wall_us(), request, handler)
