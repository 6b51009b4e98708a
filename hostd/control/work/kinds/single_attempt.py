"""What the kinds have in common whose runs are single attempts (``store/work/attempt_orders.py``).

Such a run is first a request in the queue and then a row of the state, under the same id.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.allocations.single_attempts import SingleAttempts
from hostd.clock import Clock
from hostd.control.work.kinds.kind import Resource, Use
from hostd.control.work.placer import Placer
from hostd.errors import CancelledError
from hostd.functions.lookup import whole_id
from hostd.model import Explanation
from hostd.model.work import WorkContainer, WorkInfo, WorkKind
from hostd.model.workspaces import CONTAINER_PREFIX, GPU_RUN_PREFIX
from hostd.scheduler.loop import Allocator
from hostd.scheduler.reasons import ordinal
from hostd.shared.units import spell_duration
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow

STOP_WAIT_S, POLL_S = 5.0, 0.05
"""How long a stop waits for the end. Work that takes longer is reported as stopping."""
_KINDS_BY_PREFIX: dict[str, WorkKind] = {
    "sb": "sandbox",
    "ct": "shell",
    CONTAINER_PREFIX: "workspace",
    GPU_RUN_PREFIX: "gpu-run",
}


def kind_of_run(ref: str) -> WorkKind | None:
    """Return the kind that a single attempt with this id, or beginning of an id, would have."""
    return _KINDS_BY_PREFIX.get(ref.rpartition("-")[0])


@dataclass(frozen=True)
class Runs:
    """Finds, explains and stops single attempts, whether they wait, run or have ended."""

    store: Store
    clock: Clock
    allocator: Allocator
    attempts: SingleAttempts
    placer: Placer

    def queued(self, kind: WorkKind) -> list[WorkInfo]:
        """Return the runs of a kind that wait in the queue."""
        return [
            WorkInfo(
                kind=kind,
                id=request.id,
                name=request.name,
                owner=request.owner,
                state="queued",
                reason=f"{ordinal(waiting.place)} in the queue: {waiting.reason}",
                created_at_us=request.submitted_at_us,
                image_id=request.image or "",
                page="/queue",
            )
            for request in self.allocator.awaited_requests()
            if kind_of_run(request.id) == kind and (waiting := self.allocator.waiting(request.id))
        ]

    async def find(self, kind: WorkKind, ref: str) -> WorkInfo | None:
        """Return the run of a kind whose id is or begins with ``ref``."""
        if kind_of_run(ref) != kind:
            return None
        for row in await self.store.jobs.attempts_like(ref):
            for work in await self._infos(kind, [row]):
                named = WorkContainer(id=row.container_id, host_id=row.host_id)
                return replace(work, named_container=named)
        queued = {each.id: each for each in self.queued(kind)}
        return queued.get(whole_id(ref, queued, kind) or "")

    async def listed(self, kind: WorkKind, *, ended_max: int = 0) -> list[WorkInfo]:
        """Return the runs of a kind that wait or run, and some that have ended lately."""
        rows = await self.store.jobs.open_single()
        if ended_max:
            rows += await self.store.jobs.ended_single(ended_max)
        return [*self.queued(kind), *await self._infos(kind, rows)]

    async def uses(self, kind: WorkKind, resource: Resource) -> list[Use]:
        """Return the runs that have a resource, or wait to start with it."""
        runs = await self.listed(kind)
        orders = await self.store.orders.among([each.id for each in runs])

        def refers(run: WorkInfo) -> bool:
            if run.id not in orders:
                if (asked := self.placer.wanted.get(run.id)) is None:
                    return resource.is_among("", [run.image_id])
                images = [run.image_id]
                return resource.is_among(asked.environment, images, asked.secrets, asked.mounts)
            needs = orders[run.id].needs
            return resource.is_among(needs.environment, needs.images, needs.secrets, needs.mounts)

        return [
            Use(run, run.containers, is_needed_later=run.state == "queued")
            for run in runs
            if refers(run)
        ]

    async def explain(self, run: WorkInfo, subject: str = "") -> Explanation:
        """Return why a run waits, where it runs, or how it has ended."""
        subject = subject or f"{run.kind} {run.named_id}"
        if (row := await self.attempts.find(run.named_id)) is None:
            state = ": ".join(filter(None, (run.state.removeprefix("queued"), run.reason)))
            return Explanation(id=run.named_id, sentence=f"{subject} is {state}")
        host, now_us = self.attempts.host(row.host_id), self.clock.wall_us()
        age = _span((row.ended_at_us or now_us) - row.started_at_us)
        lines = [f"try     hostctl logs {row.container_id}"]
        if row.ended_at_us:
            status = "" if row.exit_status is None else f" with status {row.exit_status}"
            state = f"ended{status} after {age} on host {host.name}: {row.reason}"
        elif host.has_other_release:
            state = f"waits for its host {host.name}, which keeps it until that host is upgraded"
        elif (until_us := self.attempts.waits_until_us.get(row.container_id)) is not None:
            state = f"waits for its host {host.name}, which is away"
            lines.insert(0, f"it is given up in {_span(until_us - now_us)} unless the host is back")
        elif row.stop is not None:
            state = f"is being stopped on host {host.name}: {row.stop_reason}"
        elif wait := self.allocator.volume_wait_of(row.container_id):
            state = f"has been on host {host.name} for {age}; {wait}"
        else:
            state = f"has run for {age} on host {host.name}"
        return Explanation(id=row.container_id, sentence=f"{subject} {state}", lines=lines)

    async def stop(self, run_id: str, reason: str) -> None:
        """Take a run out of the queue, or have its host end it."""
        text = f"the {kind_of_run(run_id)} has left the queue: {reason}"
        self.allocator.cancel(run_id, CancelledError(text))
        if (row := await self.attempts.find(run_id)) is None or row.ended_at_us:
            return
        await self.attempts.stop(row, "cancelled", reason)
        with suppress(TimeoutError):
            async with asyncio.timeout(STOP_WAIT_S):
                while row is not None and not row.ended_at_us:
                    await asyncio.sleep(POLL_S)
                    row = await self.attempts.find(run_id)

    async def _infos(self, kind: WorkKind, rows: Sequence[JobAttemptRow]) -> list[WorkInfo]:
        own = {str(row.container_id): row for row in rows if kind_of_run(row.job_id) == kind}
        found = []
        for key, order in (await self.store.orders.among(own)).items():
            row, needs = own[key], order.needs
            info = WorkInfo(
                kind=kind,
                id=key,
                name=needs.held.name,
                owner=needs.held.owner,
                state=_state_of(row),
                reason=row.reason or row.stop_reason,
                has_ended=bool(row.ended_at_us),
                created_at_us=row.started_at_us,
                image_id=needs.images[-1] if needs.images else "",
                containers=[] if row.ended_at_us else [WorkContainer(id=key, host_id=row.host_id)],
                page=f"/containers/{key}",
            )
            found.append(info)
        return found


def _state_of(row: JobAttemptRow) -> str:
    if row.ended_at_us:
        return "stopped"
    if row.stop is not None:
        return "stopping"
    return "running" if row.began_at_us else "starting"


def _span(length_us: int) -> str:
    seconds = max(round(length_us / 1e6), 1)
    return spell_duration(seconds if seconds < 120 else seconds // 60 * 60)
