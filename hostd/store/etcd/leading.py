"""The work of the leader for one term: appends, keeps its lease, and keeps etcd small."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

from hostd.clock import scaled
from hostd.errors import AuthError, Error
from hostd.log import get_logger
from hostd.pool.in_order import in_order
from hostd.store.etcd.gateway import COMPACTION_HINT
from hostd.store.etcd.keys import PART_BYTES, Batch, Head, Keys, Leader
from hostd.store.etcd.replica import EtcdReplica
from hostd.store.raft import Entry
from hostd.store.replica import BATCH_MAX
from hostd.store.stalls import STALL_WAIT_S

log = get_logger(__name__)

LEASE_S = 3
"""After so long without a word from the leader, etcd lets another host lead."""
RENEW_S = 0.5
GRACE_S = 2.0
"""A leader goes on so long beyond its lease: an election in etcd renews all leases, and a change of
our leader costs more than the pause. Safety does not depend on it, since each append is fenced."""
RETRY_S = 0.1
TRIM_S = 5.0
KEPT_BYTES_MAX = 128 * 2**20
"""Kept in etcd for members that are away; those further behind get a copy of the state."""
HISTORY_S = 300.0
HISTORY_BYTES = 64 * 2**20
"""etcd's history is compacted to where it was so long ago, or so many of our bytes ago."""


class Compactor:
    """Compacts etcd's history, without which deleted batches count against its quota for ever."""

    def __init__(self) -> None:
        self._mark: tuple[int, int, float] | None = None  # revision, offset, when
        self._is_refused = False

    async def tend(self, keys: Keys, head: Head) -> None:
        """Compact if it is time."""
        now_s = asyncio.get_running_loop().time()
        if self._mark is not None:
            revision, offset, at_s = self._mark
            is_old = now_s - at_s >= scaled(HISTORY_S) and head.offset > offset
            if not is_old and head.offset - offset < HISTORY_BYTES:
                return
            self._mark = None
            await self._compact(keys, revision)
        self._mark = (await keys.read(head.index + 1)).revision, head.offset, now_s

    async def _compact(self, keys: Keys, revision: int) -> None:
        """Compact, or log once that etcd reserves it for root. ``health.py`` reports that too."""
        try:
            await keys.compact(revision)
        except AuthError as error:
            if not self._is_refused:
                log.error(  # noqa: TRY400
                    "etcd refuses to compact its history, and fills up unless it does so itself",
                    why=str(error),
                    hint=COMPACTION_HINT,
                )
            self._is_refused = True
        else:
            self._is_refused = False


class Term:
    """One term of this host as the leader. Once ``run`` has returned, it is over for good."""

    def __init__(
        self,
        keys: Keys,
        replica: EtcdReplica,
        *,
        leader: Leader,
        lease: int,
        head: Head,
        compactor: Compactor | None,
        report: Callable[[Error | None], None],
    ) -> None:
        """``report`` is told why an append failed, or None after one that did not."""
        self.leader = leader
        self._keys = keys
        self._replica = replica
        self._lease = lease
        self._head = head
        self._compactor = compactor
        self._report = report
        self._waiting: deque[Entry] = deque()
        self._has_work = asyncio.Event()

    def append(self, entries: Sequence[Entry]) -> None:
        """Queue entries. Those of other terms are dropped: their hosts send them again."""
        self._waiting.extend(entry for entry in entries if entry.term == self.leader.term)
        self._has_work.set()

    async def run(self) -> None:
        """Until the lead is lost."""
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(work()) for work in (self._write, self._renew, self._trim)]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()

    async def _write(self) -> None:
        while True:
            while not self._waiting:
                self._has_work.clear()
                await self._has_work.wait()
            batch = Batch.of(self._head.index + 1, self._head.chain, self._next_entries())
            if not await self._append(batch):
                return
            self._head = batch.head_after(self._head)
            await in_order(self._replica.feed(partial(self._replica.core.take, [batch])))

    def _next_entries(self) -> list[Entry]:
        entries = [self._waiting.popleft()]
        size = len(entries[0].data)
        while self._waiting and len(entries) < BATCH_MAX and size < PART_BYTES // 2:
            entries.append(self._waiting.popleft())
            size += len(entries[-1].data)
        return entries

    async def _append(self, batch: Batch) -> bool:
        """No other batch may take its place: a request that failed can still arrive."""
        while True:
            try:
                is_appended = await self._keys.append(self.leader, self._head, batch)
            except Error as error:
                self._report(error)
                await asyncio.sleep(RETRY_S)
            else:
                self._report(None)
                return is_appended

    async def _renew(self) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LEASE_S + GRACE_S) as end:
                while True:
                    if not self._may_keep_lead():
                        await asyncio.sleep(RETRY_S)
                        continue
                    try:
                        ttl_s = await self._keys.renew(self._lease)
                    except Error:
                        await asyncio.sleep(RETRY_S)
                        continue
                    if ttl_s <= 0:
                        break
                    end.reschedule(loop.time() + ttl_s + GRACE_S)
                    await asyncio.sleep(RENEW_S)
        log.warning("the leader's lease in etcd has ended", term=self.leader.term)

    def _may_keep_lead(self) -> bool:
        """A voter that hears of a long stall takes the lead by itself, if its disk is better."""
        replica = self._replica
        limit_s = STALL_WAIT_S if replica.is_stall_announced else RENEW_S
        return not replica.is_full and replica.stalled_s() < limit_s

    async def _trim(self) -> None:
        trimmed = None
        while True:
            await asyncio.sleep(scaled(TRIM_S))
            head, index = self._head, self._replica.position.everywhere
            try:
                if trimmed != (head, index):
                    offset = head.offset - KEPT_BYTES_MAX
                    if await self._keys.trim(index=index + 1, offset=offset):
                        trimmed = head, index
                if self._compactor is not None:
                    await self._compactor.tend(self._keys, head)
            except Error as error:
                log.warning("old entries stay in etcd for now", why=str(error))
