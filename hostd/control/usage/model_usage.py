"""Counts the requests and tokens that people have of served models, and reports them.

A leader that is killed loses the counts of its last seconds.
"""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from hostd.clock import Clock
from hostd.control.usage.accounting import EPOCH, days_of, keys_of
from hostd.errors import Error
from hostd.ids import new_id
from hostd.log import get_logger
from hostd.model.served_models import ModelUsageReport, ModelUsageRow
from hostd.store import Store
from hostd.store.lab.accounting import DAY_US, MODEL_KEYS
from hostd.store.lab.model_usage import ModelTotal, RecordModelUsage

log = get_logger(__name__)

RECORD_S, RECORD_TIMEOUT_S = 5.0, 2.0
COUNTS: Final = ("requests", "input_tokens", "output_tokens")
_Key = tuple[int, str, str]


class ModelUsage:
    """The counts of this daemon. Methods run on the event loop."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._counter = new_id("mu")
        self._totals: dict[_Key, ModelTotal] = {}
        self._unrecorded: set[_Key] = set()
        self._recording = asyncio.Lock()

    def count(self, owner: str, model: str, *, input_tokens: int, output_tokens: int) -> None:
        """Count one request that a model has answered, in whole or in part."""
        key = (self._clock.wall_us() // DAY_US, owner, model)
        old = self._totals.get(key) or ModelTotal(*key)
        self._totals[key] = ModelTotal(
            *key,
            requests=old.requests + 1,
            input_tokens=old.input_tokens + input_tokens,
            output_tokens=old.output_tokens + output_tokens,
        )
        self._unrecorded.add(key)

    async def run(self) -> None:
        """Record the counts every few seconds, until cancelled."""
        while True:
            await asyncio.sleep(RECORD_S)
            await self.record()

    async def record(self) -> None:
        """Write down what is new; what the state does not take now is left for later."""
        async with self._recording:
            if not self._unrecorded:
                return
            totals = {key: self._totals[key] for key in self._unrecorded}
            command = RecordModelUsage(
                at_us=self._clock.wall_us(), counter=self._counter, totals=tuple(totals.values())
            )
            try:
                async with asyncio.timeout(RECORD_TIMEOUT_S):
                    await self._store.propose(command)
            except (Error, TimeoutError) as error:
                log.info("the use of models is recorded later", why=str(error))
                return
            self._unrecorded -= {key for key, each in totals.items() if self._totals[key] is each}
            first_day = command.at_us // DAY_US - 1
            self._totals = {
                key: each
                for key, each in self._totals.items()
                if key[0] >= first_day or key in self._unrecorded
            }

    async def report(
        self, *, by: str, since: str, until: str, owner: str | None, group: str | None
    ) -> ModelUsageReport:
        """Sum the counts as ``accounting.report`` sums hours. Raises InvalidError as that does."""
        keys = keys_of(by or "user,model", MODEL_KEYS)
        first, last = days_of(self._clock, since, until)
        await self.record()
        days = range((first - EPOCH).days, (last - EPOCH).days + 1)
        sums = await self._store.accounting.model_sums(keys, days=days, owner=owner, group=group)
        rows = [_row(dict(zip(keys, each, strict=False)), each[-3:]) for each in sums]
        rows.sort(key=lambda row: (row.week, row.output_tokens), reverse=True)
        total = _row({}, [sum(each[column] for each in sums) for column in range(-3, 0)])
        return ModelUsageReport(since=str(first), until=str(last), by=keys, items=rows, total=total)


def _row(keys: dict[str, str], counts: list[int]) -> ModelUsageRow:
    fields = {"id": "/".join(keys.values()), **keys, **dict(zip(COUNTS, counts, strict=True))}
    return msgspec.convert(fields, ModelUsageRow)
