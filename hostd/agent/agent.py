"""The agent of a host: makes its containers what the state says of its attempts.

It starts what is new, stops what has a ``stop``, and kills what the state has ended. It needs no
leader to go on with what runs. Jobs, sandboxes and shells differ only in their ``Kind``.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

from hostd.agent.attempt import Attempt, HostParts, Kind
from hostd.agent.entry.ended import EndedAttempts
from hostd.agent.entry.interactive import RESTARTED, TERMINATED, InteractiveAttempt
from hostd.agent.saved_state import SavedContainer
from hostd.agent.wakeups import Wakeups
from hostd.errors import ConflictError, Error, TimeoutError
from hostd.fs.garbage import Needed
from hostd.ids import HostId, is_guest
from hostd.log import get_logger
from hostd.model.allocations import AllocationKind
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow

log = get_logger(__name__)


DRAIN_GRACE_S = 40.0
"""The longest grace when the daemon stops: systemd waits 60 s, and files must be saved."""
EXTENDED_DRAIN_GRACE_S = 300.0
"""A job's grace period may be this long if systemd waits for the whole drain."""
SAVE_S = 20.0
"""A grace period ends at least so long before the machine goes away, for the last files."""
SHORTEST_GRACE_S = 10.0
"""However large the last files are, a job gets this long to finish writing them."""
GUEST_DRAIN_GRACE_S = 10.0
"""The longest grace when an instance's daemon stops. GCE takes a spot instance back by shutting it
down, and cuts the power 30 s later; the daemon may have read no notice by then."""
DRAIN_TIMEOUT_S = 600.0
FRESH_S = 10.0
"""An attempt that reaches this host later than this starts only once the leader confirms it."""
ARRIVAL_TIMEOUT_S = 30.0
"""How long a client waits for the agent to read a row that the leader has just written."""
STOPPED = "hostd was stopped on its host"


class Agent:
    """Runs this host's attempts; on the event loop."""

    def __init__(
        self,
        parts: HostParts,
        kinds: Mapping[AllocationKind, Kind],
        *,
        store: Store,
        host_id: HostId,
        wakeups: Wakeups,
        found: Sequence[SavedContainer],
        machine_left_s: Callable[[], float] = lambda: math.inf,
    ) -> None:
        """Prepare the agent.

        Args:
            found: the attempts of an earlier daemon.
            machine_left_s: returns the time until this machine goes away, as an instance does.
        """
        self._machine_left_s = machine_left_s
        self._kill_at_s: dict[str, float] = {}
        """The deadlines that the machine's end has given to attempts that are being stopped."""
        self._parts = parts
        self._kinds = kinds
        self._store = store
        self.allocations = parts.allocations
        self._host_id = host_id
        self._wakeups = wakeups
        self._found = found
        self._attempts: dict[str, Attempt] = {}
        self._ended = EndedAttempts()
        self._awaited: dict[str, list[asyncio.Future[Attempt]]] = {}
        self._taken: set[str] = set(parts.reports.ended)
        """Attempts that this daemon has had, until it reads that they have ended."""
        self._discarded: set[str] = set()
        """Containers of an earlier daemon that could not be adopted. Starts are reported in
        batches, so the state may not know that they have run."""
        self._is_current = False
        """The state here has caught up since the daemon's start."""
        self._is_draining = False
        self._tasks: asyncio.TaskGroup | None = None
        self.adopted = asyncio.Event()
        """Is set when clients can enter what an earlier daemon left; that needs no leader."""
        for saved in found:
            parts.allocations.hold(saved.held)

    def running[A: Attempt](self, kind: type[A]) -> Iterator[A]:
        """Yield the attempts of a class that start, run, or save their last files."""
        return (each for each in self._attempts.values() if isinstance(each, kind))

    def count(self) -> int:
        """Return how many attempts are not gone yet."""
        return len(self._attempts)

    def find[A: Attempt](self, container_id: str, kind: type[A]) -> A | None:
        """Return an attempt of a class by its whole id, also one that has ended lately."""
        found = self._attempts.get(container_id) or self._ended.get(container_id)
        return found if isinstance(found, kind) else None

    async def wait_for[A: Attempt](self, container_id: str, kind: type[A]) -> A:
        """Return an attempt that the leader has placed on this host, as soon as it is taken up.

        Raises:
            ConflictError: it is of another class.
            TimeoutError: this host's state does not have it.
        """
        if (known := self.find(container_id, kind)) is not None:
            return known
        arrival: asyncio.Future[Attempt] = asyncio.get_running_loop().create_future()
        self._awaited.setdefault(container_id, []).append(arrival)
        try:
            async with asyncio.timeout(ARRIVAL_TIMEOUT_S):
                attempt = await arrival
        except builtins.TimeoutError:
            host = self._parts.host_name()
            raise TimeoutError(f"host {host} has not taken up {container_id:.80}") from None
        finally:
            self._awaited[container_id].remove(arrival)
            if not self._awaited[container_id]:
                del self._awaited[container_id]
        if not isinstance(attempt, kind):
            raise ConflictError(f"{container_id} is a {attempt.allocation.held.kind}")
        return attempt

    async def needed(self) -> Needed:
        """Files that the state does not name yet (``fs.garbage.GarbageRoots``)."""
        return Needed(images=self._parts.reports.layers, blobs=self._parts.reports.blobs)

    async def run(self) -> None:
        """Follow the state until cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            self._tasks.create_task(self._parts.reports.run())
            self._tasks.create_task(self._parts.log_sender.run())
            if self._parts.log_saver is not None:
                self._tasks.create_task(self._parts.log_saver.run())
            await self._adopt_all()
            while True:
                try:
                    await self._reconcile()
                except Error as error:
                    log.warning("the attempts of this host cannot be read", why=str(error))
                await self._wakeups.wait("agent")

    async def drain(self, *, is_extended: bool = False) -> None:
        """Interrupt all attempts, and wait until their files are saved: this host stops."""
        self._is_draining = True
        grace_s = EXTENDED_DRAIN_GRACE_S if is_extended else DRAIN_GRACE_S
        if is_guest(self._host_id):
            grace_s = GUEST_DRAIN_GRACE_S
        for attempt in self._attempts.values():
            attempt.interrupt(STOPPED, within_s=min(grace_s, self._longest_grace_s()))
        with contextlib.suppress(builtins.TimeoutError):
            async with asyncio.timeout(DRAIN_TIMEOUT_S):
                # An attempt may stay listed for a moment after it has gone. A wait for that one
                # would return without yielding, and this loop would never let it be removed.
                while left := [e for e in self._attempts.values() if not e.gone.is_set()]:
                    await left[0].gone.wait()
        if is_guest(self._host_id):  # Its disk goes with it, so no later daemon can save them.
            await self._parts.pending.wait(lambda _: True, SAVE_S)

    def begin(self, attempt: Attempt) -> None:
        """Run an attempt. Only the agent calls this for one that has a row in the state."""
        assert self._tasks is not None, "the agent does not run"
        if self._is_draining:
            attempt.interrupt(STOPPED)
        self._attempts[attempt.id] = attempt
        self._taken.add(attempt.id)
        self._tasks.create_task(self._live(attempt), name=f"attempt {attempt.id}")
        for arrival in self._awaited.get(attempt.id, ()):
            if not arrival.done():
                arrival.set_result(attempt)

    async def _adopt_all(self) -> None:
        """Adopt jobs last: their rows must be read, for which a guest needs the leader."""
        for saved in self._found:
            if saved.held.kind != "job":
                await self._adopt(saved)
        for attempt in list(self._attempts.values()):
            if isinstance(attempt, InteractiveAttempt):
                await attempt.started.wait()
        self._parts.saved.drop_unclaimed()
        self.adopted.set()
        for saved in self._found:
            if saved.held.kind == "job":
                await self._adopt(saved)

    async def _adopt(self, saved: SavedContainer) -> None:
        container_id, kind = saved.container.id, self._kinds.get(saved.held.kind)
        is_reported = container_id in self._taken
        if (
            kind is not None
            and not is_reported
            and (attempt := await kind.adopt(saved)) is not None
        ):
            self.begin(attempt)
            return
        async with self.allocations.hold(saved.held) as allocation:
            allocation.adopt_roots(saved.roots)
            await allocation.discard(saved.container)
        self._parts.backlogs.open(container_id).close()
        self._parts.saved.remove(container_id)
        self._discarded.add(container_id)

    async def _reconcile(self, *, is_confirmed: bool = False) -> None:
        store = self._store
        rows = {str(row.container_id): row for row in await store.jobs.open_on(self._host_id)}
        self._taken.intersection_update(rows)
        for container_id, attempt in self._attempts.items():
            if (row := rows.get(container_id)) is not None:
                self._obey(attempt, row)
            else:
                attempt.give_up()
        new = [row for key, row in rows.items() if key not in self._taken]
        # After a stall this state is behind, and the leader may have given these to another host.
        fresh_us = self._parts.clock.wall_us() - FRESH_S * 1e6
        is_late = store.identity in store.unwell_s or any(e.started_at_us < fresh_us for e in new)
        if new and not is_confirmed and (is_late or not self._is_current):
            await store.barrier()
            self._is_current = True
            await self._reconcile(is_confirmed=True)
            return
        for name, kind in self._kinds.items():
            if its := [row for row in new if row.kind == name]:
                for attempt in await kind.attempts(its):
                    if attempt.id in self._discarded and isinstance(attempt, InteractiveAttempt):
                        attempt.end(TERMINATED, RESTARTED, "lost")
                    self._obey(attempt, rows[attempt.id])
                    self.begin(attempt)

    async def _live(self, attempt: Attempt) -> None:
        try:
            await attempt.live()
        finally:
            del self._attempts[attempt.id]
            self._kill_at_s.pop(attempt.id, None)
            if isinstance(attempt, InteractiveAttempt):
                self._ended.add(attempt)

    def _obey(self, attempt: Attempt, row: JobAttemptRow) -> None:
        if row.time_s is not None:
            attempt.set_time_limit(row.time_s)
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
        if (left_s := self._machine_left_s()) == math.inf:
            return left_s
        save_s = sum(each.save_s() for each in self._attempts.values())  # They share the link.
        grace_s = min(left_s - SAVE_S, max(left_s - save_s, SHORTEST_GRACE_S))
        return max(round(grace_s, 0), 0.0)
