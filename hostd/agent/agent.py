"""The agent of a host: makes its containers what the state says of its attempts.

It starts what is new, stops what has a ``stop``, and kills what the state has ended. It needs no
leader to go on with what runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Callable, Sequence

from hostd.agent.wakeups import Wakeups
from hostd.errors import Error
from hostd.fs.garbage import Needed
from hostd.ids import ContainerId, HostId, is_guest
from hostd.jobs.attempt import Attempt, HostParts
from hostd.jobs.saved_state import NOTES, KeptAttempt
from hostd.log import get_logger
from hostd.store.job_records import JobAttemptRow

log = get_logger(__name__)

DRAIN_GRACE_S = 40.0
"""The longest grace when the daemon stops: systemd waits 60 s, and files must be saved."""
SAVE_S = 20.0
"""A grace period ends so long before the machine goes away, for the last files to reach the lab."""
GUEST_DRAIN_GRACE_S = 10.0
"""The longest grace when an instance's daemon stops. GCE takes a spot instance back by shutting it
down, and cuts the power 30 s later; the daemon may have read no notice by then."""
DRAIN_TIMEOUT_S = 600.0
BARRIER_TIMEOUT_S = 1.0
STOPPED = "was interrupted: hostd was stopped on its host"


class JobAgent:
    """Runs this host's attempts; on the event loop."""

    def __init__(
        self,
        parts: HostParts,
        host_id: HostId,
        wakeups: Wakeups,
        found: Sequence[KeptAttempt],
        machine_left_s: Callable[[], float] = lambda: math.inf,
    ) -> None:
        """Prepare the agent.

        Args:
            found: the attempts of an earlier daemon.
            machine_left_s: returns the time until this machine goes away, as an instance does.
        """
        self._machine_left_s = machine_left_s
        self._kill_at_s: dict[ContainerId, float] = {}
        """The deadlines that the machine's end has given to attempts that are being stopped."""
        self._parts = parts
        self.allocations = parts.allocations
        self._host_id = host_id
        self._wakeups = wakeups
        self._found = found
        self._attempts: dict[ContainerId, Attempt] = {}
        self._taken: set[str] = set(parts.reports.ended)
        """Attempts that this daemon has had, until it reads that they have ended."""
        self._is_current = False
        """The state here has caught up since the daemon's start."""
        self._is_draining = False
        self._none_left = asyncio.Event()
        self._none_left.set()
        for kept in found:
            parts.allocations.hold(kept.held)

    @property
    def count(self) -> int:
        """Attempts that run, or whose files are being saved."""
        return len(self._attempts)

    async def needed(self) -> Needed:
        """Files that the state does not name yet (``fs.garbage.GarbageRoots``)."""
        return Needed(images=self._parts.reports.layers, blobs=self._parts.reports.blobs)

    async def run(self) -> None:
        """Follow the state until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._parts.reports.run())
            if self._parts.log_saver is not None:
                tasks.create_task(self._parts.log_saver.run())
            for kept in self._found:
                await self._adopt(tasks, kept)
            while True:
                try:
                    await self._look(tasks)
                except Error as error:
                    log.warning("the attempts of jobs cannot be read", why=str(error))
                await self._wakeups.wait("agent")

    async def drain(self) -> None:
        """Interrupt all attempts, and wait until their files are saved: this host stops."""
        self._is_draining = True
        grace_s = GUEST_DRAIN_GRACE_S if is_guest(self._host_id) else DRAIN_GRACE_S
        for attempt in self._attempts.values():
            attempt.stop("interrupted", STOPPED, within_s=min(grace_s, self._longest_grace_s()))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_TIMEOUT_S):
                await self._none_left.wait()

    async def _adopt(self, tasks: asyncio.TaskGroup, kept: KeptAttempt) -> None:
        parts, container_id = self._parts, kept.container.id
        row = await parts.store.jobs.attempt(container_id)
        job = await parts.store.jobs.get(row.job_id) if row is not None else None
        if row is not None and job is not None and container_id not in self._taken:
            self._begin(tasks, Attempt(parts, job, row, kept))
            return
        async with parts.allocations.hold(kept.held) as allocation:  # Nobody asks for it any more.
            await allocation.discard(kept.container)
        (parts.config.run_dir / NOTES / container_id).unlink(missing_ok=True)

    async def _look(self, tasks: asyncio.TaskGroup) -> None:
        store = self._parts.store
        rows = {row.container_id: row for row in await store.jobs.open_on(self._host_id)}
        self._taken.intersection_update(rows)
        for container_id, attempt in self._attempts.items():
            if (row := rows.get(container_id)) is None:
                attempt.give_up()
            else:
                self._obey(attempt, row)
        new = [row for row in rows.values() if row.container_id not in self._taken]
        if new and not self._is_current:
            await store.barrier(timeout_s=BARRIER_TIMEOUT_S)
            self._is_current = True
            await self._look(tasks)
            return
        jobs = {job.id: job for job in await store.jobs.by_ids({row.job_id for row in new})}
        for row in new:
            if row.job_id in jobs:
                attempt = Attempt(self._parts, jobs[row.job_id], row)
                self._obey(attempt, row)
                if self._is_draining:
                    attempt.stop("interrupted", STOPPED)
                self._begin(tasks, attempt)

    def _begin(self, tasks: asyncio.TaskGroup, attempt: Attempt) -> None:
        self._attempts[attempt.id] = attempt
        self._taken.add(attempt.id)
        self._none_left.clear()
        tasks.create_task(self._live(attempt))

    async def _live(self, attempt: Attempt) -> None:
        try:
            await attempt.live()
        finally:
            del self._attempts[attempt.id]
            self._kill_at_s.pop(attempt.id, None)
            if not self._attempts:
                self._none_left.set()

    def _obey(self, attempt: Attempt, row: JobAttemptRow) -> None:
        if row.stop is None:
            return
        within_s: float | None = None
        grace_s = self._longest_grace_s()
        # The same deadline is passed only once: the attempt would take it for a shorter grace.
        kill_at_s = time.monotonic() + grace_s
        if kill_at_s < self._kill_at_s.get(attempt.id, math.inf) - 2:
            self._kill_at_s[attempt.id], within_s = kill_at_s, grace_s
        attempt.stop(row.stop, row.stop_reason or f"was {row.stop}", within_s=within_s)

    def _longest_grace_s(self) -> float:
        """Return the grace period that leaves time to save before the machine goes away."""
        return max(round(self._machine_left_s() - SAVE_S, 0), 0.0)
