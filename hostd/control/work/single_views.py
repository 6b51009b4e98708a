"""Finds the attempt of a sandbox or a shell by its id, and explains where that work is."""

from __future__ import annotations

from dataclasses import dataclass

from hostd.allocations.single_attempts import SingleAttempts
from hostd.clock import Clock
from hostd.model import Explanation
from hostd.scheduler.loop import Allocator
from hostd.scheduler.reasons import ordinal
from hostd.store import Store
from hostd.store.job_records import JobAttemptRow
from hostd.units import spell_duration


@dataclass(frozen=True)
class SingleViews:
    """Shows the work that has a single attempt."""

    store: Store
    clock: Clock
    allocator: Allocator
    attempts: SingleAttempts

    async def find(self, ref: str) -> JobAttemptRow | None:
        """Return the single attempt whose id begins so.

        Raises:
            ConflictError: it begins several ids.
        """
        if ref.startswith("sb-"):
            row = await self.store.sandboxes.find(ref)
            return None if row is None else await self.attempts.find(row.id)
        found = await self.store.jobs.attempts_like(ref) if ref.startswith("ct-") else []
        return next((each for each in found if each.kind != "job"), None)

    async def explain(self, ref: str) -> Explanation | None:
        """Return why a sandbox or shell waits, where it runs, or how it has ended, if it is one."""
        waiting = self.allocator.waiting(ref)
        if waiting is not None and waiting.kind in ("sandbox", "shell", "workspace"):
            place = f"{ordinal(waiting.place)} in the queue"
            return Explanation(
                id=ref, sentence=f"{waiting.kind} {ref} is {place}: {waiting.reason}"
            )
        if (row := await self.find(ref)) is None:
            return None
        host, now_us = self.attempts.host(row.host_id), self.clock.wall_us()
        age = _span((row.ended_at_us or now_us) - row.started_at_us)
        lines = [f"try     hostctl logs {row.container_id}"]
        if row.ended_at_us:
            status = "" if row.exit_status is None else f" with status {row.exit_status}"
            state = f"ended{status} after {age} on host {host.name}: {row.reason}"
        elif (until_us := self.attempts.waits_until_us.get(row.container_id)) is not None:
            state = f"waits for its host {host.name}, which is away"
            lines.insert(0, f"it is given up in {_span(until_us - now_us)} unless the host is back")
        elif row.stop is not None:
            state = f"is being stopped on host {host.name}: {row.stop_reason}"
        else:
            state = f"has run for {age} on host {host.name}"
        sentence = f"{row.kind} {row.container_id} {state}"
        return Explanation(id=row.container_id, sentence=sentence, lines=lines)


def _span(length_us: int) -> str:
    seconds = max(round(length_us / 1e6), 1)
    return spell_duration(seconds if seconds < 120 else seconds // 60 * 60)
