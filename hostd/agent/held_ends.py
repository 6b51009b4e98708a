"""Holds back the end of an attempt until its last files are saved.

A job that has not ended starts no further attempt and no dependent job, so nothing goes on from an
older copy. Its processes are gone, and its GPUs are free.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from hostd.clock import Clock, scaled
from hostd.model.saves import SaveState
from hostd.runtime.saving.pending import PendingSaves
from hostd.store import Store
from hostd.store.work.jobs import AttemptEnd

SUCCESS_WAIT_S: Final = scaled(86_400.0)
"""A job that has succeeded waits so long for its files, and then fails."""
RESTART_WAIT_S: Final = scaled(600.0)
"""After any other end, the task waits so long for files that its host cannot save."""


@dataclass(frozen=True)
class HeldEnds:
    """Decides which ends the host may report. Used on the event loop."""

    store: Store
    clock: Clock
    pending: PendingSaves

    async def released(self, ends: Sequence[AttemptEnd]) -> list[AttemptEnd]:
        """Return the ends that wait no longer. One whose files are still missing says so.

        Raises:
            Error: the state cannot be read or written.
        """
        shared = {
            claim.container_id: row.id
            for row in await self.store.live_volumes.claimed()
            for claim in row.claims
            if row.job_id and claim.writes
        }
        found = [await self._released(each, shared.get(each.container_id)) for each in ends]
        # Whoever sees an end must also see what is still unsaved, and nothing that is saved.
        await self.pending.report()
        return [each for each in found if each is not None]

    async def _released(self, end: AttemptEnd, shared_id: str | None) -> AttemptEnd | None:
        """``shared_id`` is the job's shared directory, if no save has followed this end."""
        states = [e for e in self.pending.of_container(end.container_id) if not e.is_optional]
        if end.outcome != "succeeded":
            shared_id = None  # The next attempt mounts that directory itself.
        if not states and shared_id is None:
            return end
        under_way = [
            each for each in self.pending.under_way() if each.container_id == end.container_id
        ]
        row = await self.store.jobs.attempt(end.container_id)
        if row is None or row.ended_at_us:
            return end
        if row.kind != "job":
            return None if any(each.kind == "volume" for each in under_way) else end
        if row.stop == "stopped" and row.rank and not states:
            return end  # Rank 0 has decided the gang's end, and may be lost with the directory.
        if shared_id is not None:
            states += [each.state for each in await self.store.saves.all(shared_id)]
        # A lab that was switched off for a week has not used up the time for trying.
        since_us = max([end.ended_at_us, *(each.since_us for each in states)])
        limit_s = SUCCESS_WAIT_S if end.outcome == "succeeded" or under_way else RESTART_WAIT_S
        is_over = self.clock.wall_us() > since_us + limit_s * 1e6
        if is_over or row.stop == "cancelled" or any(each.is_lasting for each in states):
            return without_files(end, states)
        return None


def without_files(end: AttemptEnd, states: Sequence[SaveState]) -> AttemptEnd:
    """Return the end of an attempt whose last files have not arrived. It is no success."""
    why = states[0].problem if states else "the host of its shared directory does not answer"
    text = f"its last files could not be saved by its end: {why}"
    outcome = "failed" if end.outcome == "succeeded" else end.outcome
    reason = end.reason if text in end.reason else f"{end.reason}; {text}"
    return replace(end, outcome=outcome, reason=reason, lacks_files=True)
