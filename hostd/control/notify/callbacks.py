"""Delivers the webhooks that are due (``store/callbacks.py``): a part of the leader's work.

At least once: an attempt that a lost leader has not recorded is made again.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from hostd.clock import Clock, scaled
from hostd.control.apps.json_calls import JSONCalls, outcome_of
from hostd.control.notify.webhook import Webhooks, signing_key
from hostd.errors import Error
from hostd.log import get_logger
from hostd.runtime.attachments import Attachments
from hostd.store import Store
from hostd.store.callbacks import CallbackRow, RecordCallbackAttempt

log = get_logger(__name__)

LOOK_S = scaled(1.0)
AT_ONCE_MAX = 64
"""Attempts, each with a socket."""
RETRY_DELAYS_S = (1, 5, 30, 120, 600, 1_800, 3_600)
"""Eight attempts in 1¾ hours: longer than a receiver's restart or deployment."""


@dataclass(frozen=True)
class Callbacks:
    """Delivers the results of calls to their callback URLs."""

    store: Store
    clock: Clock
    attachments: Attachments
    webhooks: Webhooks
    json_calls: JSONCalls

    async def deliver(self) -> None:
        """Make every attempt when it is due, until cancelled."""
        busy: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                # Before the read: one that ends during it may still be due in what is read.
                busy = {call_id: task for call_id, task in busy.items() if not task.done()}
                now_us = self.clock.wall_us()
                for row in await self.store.callbacks.due(now_us, limit=AT_ONCE_MAX):
                    if row.call_id not in busy and len(busy) < AT_ONCE_MAX:
                        busy[row.call_id] = tasks.create_task(self._attempt(row))
                if busy:
                    await asyncio.wait(busy.values(), timeout=LOOK_S, return_when="FIRST_COMPLETED")
                else:
                    await asyncio.sleep(LOOK_S)

    async def _attempt(self, row: CallbackRow) -> None:
        try:
            key = await signing_key(self.attachments, msgspec.json.decode(row.secrets))
            failure = await self.webhooks.post(row.url, await self._body(row.call_id), key)
        except Error as error:
            failure = error.text
        except Exception as error:  # The root of a task: no receiver may end the daemon.
            log.exception("a callback failed", call=row.call_id)
            failure = f"unexpected {type(error).__name__}"
        now_us = self.clock.wall_us()
        goes_on = failure and row.attempts < len(RETRY_DELAYS_S)
        command = RecordCallbackAttempt(
            at_us=now_us,
            call_id=row.call_id,
            attempts=row.attempts + 1,
            due_at_us=now_us + RETRY_DELAYS_S[row.attempts] * 1_000_000 if goes_on else 0,
            failure=failure,
        )
        while True:  # Until it is recorded it is due: leaving would send it again and again.
            try:
                await self.store.propose(command)
                return
            except Error as error:
                log.warning("a callback waits for the store", call=row.call_id, error=str(error))
                await asyncio.sleep(10 * LOOK_S)

    async def _body(self, call_id: str) -> bytes:
        """With the result where that is JSON, and small enough to be in the call's row."""
        call = await self.store.calls.find(call_id)
        first = await self.store.calls.results([(call_id, 0, 1)], limit=1)
        if first and first[0][1].fields.blob is None:
            with suppress(Error):
                return msgspec.json.encode(await self.json_calls.result_of(call))
        return msgspec.json.encode(outcome_of(call))
