"""The leader's record of attempts in the replicated state: reads it, writes it, answers from it.

Rows go through the journal of durable calls, behind the results of the same turn.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from typing import TYPE_CHECKING

from msgspec.structs import replace

from hostd.agent.functions.remote_wire import Claimed
from hostd.clock import Clock
from hostd.errors import Error, TimeoutError
from hostd.functions.attempts import Attempts
from hostd.functions.claims import Claims
from hostd.functions.cluster_launcher import ClusterLauncher
from hostd.functions.journal import Journal
from hostd.ids import HostId
from hostd.log import get_logger
from hostd.model import AttemptInfo
from hostd.runtime.patience import Patience
from hostd.store import Store
from hostd.store.files.fences import Fence, Writer
from hostd.store.files.volume_writers import WriterChange
from hostd.store.work.attempts import AttemptRow, EndAttempts, HostPatienceRow

if TYPE_CHECKING:
    from hostd.functions.service import Scheduler
    from hostd.peer import Cluster

log = get_logger(__name__)

POLL_INTERVAL_S = 1.0
ORPHANS_EVERY_POLLS = 60
INPUTS_SHOWN_MAX = 10
"""Of a map: so many of the first inputs, and as many that had trouble."""
LAST_WORDS_S = 2.0
"""For a host that stops or restarts to get its records into the store."""


class AttemptRecords:
    """``attempts.Recorder`` of the scheduler; used on the leader."""

    def __init__(
        self,
        *,
        scheduler: Scheduler,
        launcher: ClusterLauncher,
        claims: Claims,
        journal: Journal,
        store: Store,
        cluster: Cluster,
        clock: Clock,
        patience: Patience,
    ) -> None:
        """``patience`` is this host's own, and stands in for that of a host that never told."""
        self._scheduler = scheduler
        self._launcher = launcher
        self._claims = claims
        self._journal = journal
        self._store = store
        self._cluster = cluster
        self._clock = clock
        self._patience = patience
        self._hosts: dict[HostId, HostPatienceRow] = {}
        self._hosts_due: set[HostId] = set()
        self._rebooted: set[HostId] = set()
        self._declared_lost: dict[HostId, str] = {}
        self._connected: set[HostId] = set()
        self._unwritten: dict[int, AttemptRow] = {}
        """The latest state of attempts that the store does not have so, by token."""
        self._due: dict[int, AttemptRow] = {}
        """Those of them that the journal does not have either."""
        self._fences_due: list[Fence] = []
        self._writers_due: list[Writer] = []
        self._changes_due: list[WriterChange] = []
        self._callbacks: list[Callable[[], None]] = []
        self._is_writing = False
        self._is_flush_due = False

    @property
    def _attempts(self) -> Attempts:
        return self._scheduler.attempts

    # --- life ----------------------------------------------------------------------------------

    async def begin(self) -> None:
        """Learn what earlier leaders began, and what the hosts still run of it."""
        self.forget()
        while True:
            with contextlib.suppress(TimeoutError):  # Ends with a majority, or with the lead.
                await self._store.barrier()
                break
        await self._cluster.refresh()
        self._hosts = {row.host_id: row for row in await self._store.attempts.hosts()}
        rows = await self._store.attempts.of_unfinished()
        writers = await self._store.fences.writers()
        self._attempts.write_fence = self._put_fence
        self._attempts.start(self, rows)
        self._scheduler.writers.start(writers, self._put_writer, self._needs_writers)
        self._scheduler.listed_writers.write = self._put_change
        await self._claims.begin(self._heard)
        self._reconcile_writers()

    async def run(self) -> None:
        """Write, and see to absent attempts, until cancelled."""
        self._is_writing = True
        self._flush()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._claims.run(self._heard))
            for poll in count(1):
                await asyncio.sleep(POLL_INTERVAL_S)
                await self._read_ends()
                if poll % ORPHANS_EVERY_POLLS == 0:
                    await self._end_orphans()
                self._scheduler.record_long_attempts()
                self._reconcile()
                self._reconcile_writers()
                self._flush()
                self._flush_hosts()

    def forget(self) -> None:
        """This host leads no more: write nothing, call nobody back."""
        self._is_writing = False
        for kept in (self._unwritten, self._due, self._hosts_due, self._declared_lost):
            kept.clear()
        self._fences_due, self._writers_due, self._changes_due = [], [], []
        self._callbacks = []

    async def finish_writing(self) -> None:
        """Wait a moment for the store to have all results and attempts: this leader goes."""
        if not self._is_writing:
            return
        self._scheduler.record_long_attempts()
        self._flush()
        with contextlib.suppress(Error, asyncio.TimeoutError):
            async with asyncio.timeout(LAST_WORDS_S):
                await asyncio.shield(self._journal.batch().written)

    async def note_stopped(self) -> None:
        """Tell the leader that this host has ended its containers, so that it does not wait."""
        here = self._cluster.host_id
        await self.finish_writing()
        if any(row.host_id == here for row in await self._store.attempts.open()):
            end = EndAttempts(
                at_us=self._clock.wall_us(),
                host_id=here,
                outcome="interrupted",
                reason="hostd was stopped on its host",
            )
            try:
                await self._store.propose(end, timeout_s=LAST_WORDS_S)
            except Error as error:
                log.warning("the cluster may wait for this host's work", why=str(error))

    async def declare_lost(self, host_id: HostId, reason: str) -> None:
        """Wait no longer for the work of a host that is not connected."""
        at_us = self._clock.wall_us()
        await self._store.propose(
            EndAttempts(at_us=at_us, host_id=host_id, outcome="lost", reason=reason)
        )
        self._declared_lost[host_id] = reason
        self._reconcile()

    # --- hosts ---------------------------------------------------------------------------------

    async def _heard(self, host_id: HostId, found: Claimed) -> Callable[[], None]:
        inputs = {
            (work_id, int(position))
            for each in found.containers
            for work_id, _, position in (held.input_id.rpartition(":") for held in each.inputs)
            if position.isdigit()
        }
        rows = await self._rows_of(inputs) if inputs else []
        for fence in await self._store.fences.among([each.id for each in found.containers]):
            self._attempts.note_fence(fence)
        return partial(self._settle, host_id, found, rows)

    def _settle(self, host_id: HostId, found: Claimed, rows: list[AttemptRow]) -> None:
        row = HostPatienceRow(host_id, found.boot_id, found.patience.min_s, found.patience.max_s)
        before = self._hosts.get(host_id)
        self._rebooted.discard(host_id)
        if before is not None and before.boot_id not in ("", row.boot_id):
            self._rebooted.add(host_id)
        if row != before:
            self._hosts[host_id] = row
            self._hosts_due.add(host_id)
        self._declared_lost.pop(host_id, None)
        for survivor in tuple(self._launcher.survivors_on(host_id).values()):
            if survivor.inputs and self._attempts.judge(survivor, rows):
                self._launcher.discard(survivor.id)
        survivors = self._launcher.survivors_on(host_id)
        recorded = {each.token for each in rows}
        if self._scheduler.writers.heard(host_id, survivors, recorded, found.others):
            self._claims.ask_again(host_id)
        self._scheduler.settle()
        self._reconcile()

    def _reconcile(self) -> None:
        self._connected = self._claims.connected()
        for host_id in self._connected:
            self._declared_lost.pop(host_id, None)
        self._attempts.reconcile()

    def _reconcile_writers(self) -> None:
        self._scheduler.writers.reconcile(self._claims.connected(), self.is_removed)

    def _needs_writers(self) -> bool:
        return len(self._cluster.hosts) > 1

    def name_of(self, host_id: HostId) -> str:
        """A host's name; with its id if that name is not its alone."""
        rows = self._cluster.hosts
        if host_id not in rows:
            return host_id
        name = rows[host_id].name
        return (
            name if sum(row.name == name for row in rows.values()) == 1 else f"{name} ({host_id})"
        )

    def patience_of(self, host_id: HostId) -> Patience:
        """As the host told it last."""
        row = self._hosts.get(host_id)
        return self._patience if row is None else Patience(row.min_s, row.max_s)

    def is_connected(self, host_id: HostId) -> bool:
        """Whether a host could be reached at the last poll."""
        return host_id in self._connected

    def has_other_release(self, host_id: HostId) -> bool:
        """As ``attempts.Recorder.has_other_release``."""
        return host_id in self._cluster.other_releases()

    def is_removed(self, host_id: HostId) -> bool:
        """Whether a host belongs to the cluster no more."""
        return host_id not in self._cluster.hosts and host_id not in self._connected

    def has_container(self, row: AttemptRow, since_us: int) -> bool | None:
        """As ``attempts.Recorder.has_container``."""
        # A removed host may live, and keep an exclusive input until its lease ends.
        is_removed = self.is_removed(row.host_id) and not row.is_exclusive
        if is_removed or row.host_id in self._declared_lost:
            return False
        return self._claims.has_container(row, since_us)

    def why_gone(self, host_id: HostId) -> str:
        """Why a host does not have a container any more."""
        if host_id in self._declared_lost:
            return self._declared_lost[host_id]
        if self.is_removed(host_id):
            return "its host was removed from the cluster"
        if host_id in self._rebooted:
            return "its host was rebooted"
        return "its host is back and does not run it any more"

    # --- writing -------------------------------------------------------------------------------

    def put(self, row: AttemptRow) -> None:
        """As ``attempts.Recorder.put``."""
        self._unwritten[row.token] = self._due[row.token] = row
        self._flush_soon()

    def _put_fence(self, fence: Fence) -> None:
        self._fences_due.append(fence)
        self._flush_soon()

    def _put_writer(self, writer: Writer) -> None:
        self._writers_due.append(writer)
        self._flush_soon()

    def _put_change(self, change: WriterChange) -> None:
        self._changes_due.append(change)
        self._flush_soon()

    def when_written(self, then: Callable[[], None]) -> None:
        """As ``attempts.Recorder.when_written``."""
        self._callbacks.append(then)
        self._flush_soon()

    def _flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        if not self._is_writing:
            return
        if self._fences_due or self._writers_due:
            batch = self._journal.batch()  # One command ends a suspension and sets its fences.
            batch.fences.extend(self._fences_due)
            batch.writers.extend(self._writers_due)
            self._fences_due, self._writers_due = [], []
        if self._changes_due:
            self._journal.batch().volume_writers.extend(self._changes_due)
            self._changes_due = []
        due, self._due = self._due, {}
        for row in due.values():
            batch = self._journal.batch()
            batch.attempts.append(row)
            batch.afterwards.append(partial(self._written, row))
        if self._callbacks:
            self._journal.batch().afterwards.extend(self._callbacks)
            self._callbacks = []

    def _written(self, row: AttemptRow) -> None:
        if self._unwritten.get(row.token) is row:
            del self._unwritten[row.token]

    def _flush_hosts(self) -> None:
        """Write the rows of the hosts whose boot id or patience has changed."""
        if self._is_writing and self._hosts_due:
            self._journal.batch().hosts.extend(self._hosts[each] for each in self._hosts_due)
            self._hosts_due.clear()

    # --- reading -------------------------------------------------------------------------------

    async def _rows_of(self, inputs: set[tuple[str, int]]) -> list[AttemptRow]:
        before = [row for row in self._unwritten.values() if (row.work_id, row.position) in inputs]
        stored = await self._store.attempts.of_inputs(inputs)
        after = [row for row in self._unwritten.values() if (row.work_id, row.position) in inputs]
        return _latest((*stored, *before, *after))

    async def _read_ends(self) -> None:
        """Learn of absent attempts that their hosts have ended."""
        if inputs := {(row.work_id, row.position) for row in self._attempts.absent_rows()}:
            for row in await self._rows_of(inputs):
                if row.ended_at_us:
                    self._attempts.ended_elsewhere(row)

    async def _end_orphans(self) -> None:
        """End what a deposed leader recorded after this one had read the open attempts."""
        known = {*self._attempts.open, *self._unwritten}
        rows = await self._store.attempts.open()
        known.update(self._attempts.open, self._unwritten)
        reason = "its leader lost the lead before it started"
        for row in rows:
            if row.token not in known:
                ended_at_us = row.started_at_us
                self.put(
                    replace(row, ended_at_us=ended_at_us, outcome="interrupted", reason=reason)
                )

    async def of_work(self, work_id: str) -> list[AttemptInfo]:
        """The attempts of a call, by input and in order; of a large map only some."""
        before = [row for row in self._unwritten.values() if row.work_id == work_id]
        stored = await self._store.attempts.of_work(work_id, positions_max=INPUTS_SHOWN_MAX)
        shown = {row.position for row in stored}
        shown.update(sorted({row.position for row in before})[:INPUTS_SHOWN_MAX])
        rows = [row for row in _latest((*stored, *before)) if row.position in shown]
        numbers = Counter[int]()
        found = []
        for row in sorted(rows, key=lambda row: row.position):
            numbers[row.position] += 1
            absence, until_us = self._attempts.waits(row.token) or (row.reason, None)
            found.append(
                AttemptInfo(
                    input=row.position,
                    number=numbers[row.position],
                    host_id=row.host_id,
                    host=self.name_of(row.host_id),
                    container_id=row.container_id,
                    started_at_us=row.started_at_us,
                    ended_at_us=row.ended_at_us or None,
                    outcome=row.outcome,
                    reason=absence,
                    waits_until_us=until_us,
                )
            )
        return found


def _latest(rows: Iterable[AttemptRow]) -> list[AttemptRow]:
    """The last state of each attempt, in the order of their first."""
    return list({row.token: row for row in rows}.values())
