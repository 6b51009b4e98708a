"""Results of durable calls: many calls at once, waiting for the first that comes."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from hostd.clock import Clock
from hostd.functions import Scheduler
from hostd.functions.durable import DurableCalls
from hostd.ids import CallId, ContainerId
from hostd.model import DurableCall, ResultsHeader, ResultsRequest, WantedResults
from hostd.store import Store
from hostd.store.calls import CallRow

REPLY_BYTES_MAX = 32 * 2**20
"""A reply with more ends there, after one result at least; the client asks again."""
ITEMS_MAX = 10_000
GATHER_S = 0.05


@dataclass(frozen=True)
class Results:
    """Waits for the results of spawned calls."""

    store: Store
    clock: Clock
    dispatcher: Scheduler
    durable: DurableCalls

    async def wait_for(
        self, wanted: ResultsRequest, caller: ContainerId | None
    ) -> tuple[ResultsHeader, list[bytes]]:
        """The results and their fields, as soon as there are enough or the time is over."""
        clock = self.clock
        deadline_us = clock.monotonic_us() + round(wanted.wait_s * 1e6)
        call_ids = [CallId(each.call) for each in wanted.wanted]
        with ExitStack() as waiting:
            while True:
                # Registered before the read, so that a result between both is not missed.
                async with self.durable.watch(call_ids) as changed:
                    rows = await self.store.calls.find_all(call_ids)
                    header, fields = await self._collect(wanted.wanted, rows)
                    left_s = (deadline_us - clock.monotonic_us()) / 1e6
                    if left_s <= 0 or _is_enough(header, wanted.least):
                        break
                    if (
                        caller is not None
                    ):  # Once: its code leaves its place until it has the answer.
                        await self.durable.hurry(call_ids)
                        waits = self.dispatcher.waiting(caller, wanted.parent, call_ids)
                        waiting.enter_context(waits)
                        caller = None
                    await changed(left_s)
                if wanted.least > 1:
                    await asyncio.sleep(GATHER_S)  # One look for many results, not one for each.
        return header, fields

    async def _collect(
        self, wanted: Sequence[WantedResults], rows: Sequence[CallRow]
    ) -> tuple[ResultsHeader, list[bytes]]:
        """What is there now."""
        items: list[tuple[int, int, str, tuple[int, ...]]] = []
        fields: list[bytes] = []
        size = 0
        ranges = [
            (row.id, want.first, row.inputs if want.end is None else want.end)
            for row, want in zip(rows, wanted, strict=True)
        ]
        for place, result in await self.store.calls.results(ranges, limit=ITEMS_MAX):
            if size >= REPLY_BYTES_MAX:
                break
            data = await self.durable.payload(result.fields)
            items.append((place, result.position, result.status, result.sizes))
            fields.append(data)
            size += len(data)
        return ResultsHeader(calls=list(map(_durable_call, rows)), items=items), fields


def _is_enough(header: ResultsHeader, least: int) -> bool:
    """Whether the client should hear of it now."""
    if len(header.items) >= least or any(status != "ok" for _, _, status, _ in header.items):
        return True
    if least == 1:
        return any(call.has_ended or call.is_expired for call in header.calls)
    return any(call.problem is not None or call.is_expired for call in header.calls)


def _durable_call(row: CallRow) -> DurableCall:
    return DurableCall(
        id=row.id,
        inputs=row.inputs,
        is_last=row.is_last,
        answered=row.answered,
        has_ended=row.ended_at_us > 0,
        is_expired=row.is_expired,
        problem=row.problem,
    )
