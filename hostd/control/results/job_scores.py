"""Finds the scores that lists show beside ended jobs."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from hostd.control.results.comparison import Comparisons, MayRead
from hostd.errors import BlobCorruptError
from hostd.log import get_logger
from hostd.model.job_results import JobScore, JobScores
from hostd.pool.tasks import TaskLostError, TaskMemoryError
from hostd.store.work.job_records import JobRow

log = get_logger(__name__)

JOBS_MAX: Final = 200
BUDGET_S: Final = 2.0
"""After this time, a request begins with no further job."""
UNSETTLED_S: Final = 30.0
"""A score from incomplete results is remembered for so long."""
REMEMBERED_MAX: Final = 10_000
"""An entry takes less than 1 KiB, because names have limits."""


class _Known(NamedTuple):
    score: JobScore | None
    rights: dict[str, bool]
    """Which of the job's sources the caller could read."""
    until_s: float


@dataclass(frozen=True)
class ListedScores:
    """Remembers scores, so that a list does not read the curves of all its jobs each time."""

    comparisons: Comparisons
    _known: dict[tuple[str, int, str], _Known] = field(default_factory=dict)

    async def of(self, rows: Sequence[JobRow], who: str, may_read: MayRead) -> JobScores:
        """Return the scores of the ended jobs, from the curves that the caller may see."""
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + BUDGET_S
        items = []
        pending = []
        for row in (each for each in rows if each.status.ended_at_us):
            key = (row.id, row.status.ended_at_us, who)
            known = self._known.get(key)
            rights = {each: await may_read(row, each) for each in (known.rights if known else ())}
            if known is None or known.rights != rights or known.until_s < now_s():
                if now_s() > until_s:
                    pending.append(row.id)
                    continue
                known = self._known[key] = await self._compute(row, may_read)
                if len(self._known) > REMEMBERED_MAX:
                    del self._known[next(iter(self._known))]
            if known.score is not None:
                items.append(known.score)
        return JobScores(items=items, pending=pending)

    async def _compute(self, row: JobRow, may_read: MayRead) -> _Known:
        rights: dict[str, bool] = {}

        async def recorded(job: JobRow, access: str) -> bool:
            rights[access] = await may_read(job, access)
            return rights[access]

        try:
            score, is_final = await self.comparisons.score(row, recorded)
        except (BlobCorruptError, TaskLostError, TaskMemoryError) as error:
            # The other jobs of the list keep their scores, and job compare tells the cause.
            log.warning("a job's score cannot be computed", job=row.id, why=error.text)
            score, is_final = None, False
        until_s = math.inf if is_final else asyncio.get_running_loop().time() + UNSETTLED_S
        return _Known(score, rights, until_s)
