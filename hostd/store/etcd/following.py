"""Keeps a member in step with its log in etcd, and takes the lead when that is free.

Who leads is learnt in one place, ``_look``, from a linearizable read. The watch only saves time:
it brings batches sooner and says when to look, and whatever it misses the next look finds.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Sequence
from functools import partial

from hostd.config import StoreConfig
from hostd.errors import ConflictError, Error, NotFoundError
from hostd.log import get_logger
from hostd.pool.in_order import in_order
from hostd.store.etcd.gateway import Gateway, Pair
from hostd.store.etcd.keys import Batch, Head, Keys, Leader, Reading
from hostd.store.etcd.leading import LEASE_S, RETRY_S, Compactor, Term
from hostd.store.etcd.replica import EtcdReplica, Position
from hostd.store.raft import Entry, Kind

log = get_logger(__name__)

LOOK_S = 0.5
TAKE_BYTES = 8 * 2**20
"""Applied in one transaction, about."""
REVOKE_S = 1.0
RECOVER = "hostd recover, on the host that has applied most, begins a new log"


class Follower:
    """This host's side of etcd. Use it from the event loop."""

    def __init__(self, config: StoreConfig, gateway: Gateway, replica: EtcdReplica) -> None:
        self.problem: Error | None = None
        """Why the log cannot be read, if it cannot."""
        self.write_problem: Error | None = None
        """Why this host's last try to append or to lead failed, if it did."""
        self._config = config
        self._gateway = gateway
        self._replica = replica
        self._member = replica.core.member
        self._compactor = Compactor() if config.compacts else None
        self._keys: Keys | None = None
        self._lease = 0
        """With which this host leads, or has just tried to."""
        self._term: tuple[Term, asyncio.Task[None]] | None = None
        self._succeeds = -1
        self._due = asyncio.Event()
        self._taking = asyncio.Lock()
        self._barriers: list[asyncio.Future[None]] = []

    # --- for the store ----------------------------------------------------------------------------

    def append(self, entries: Sequence[Entry]) -> None:
        """As ``Wishes.append``."""
        if self._term is not None:
            self._term[0].append(entries)

    def succeed(self, term: int) -> None:
        """As ``Wishes.succeed``."""
        self._succeeds = term
        self._due.set()

    async def barrier(self) -> None:
        """Return when all that etcd holds now is applied, and the view says who leads now."""
        done = asyncio.get_running_loop().create_future()
        self._barriers = [*(each for each in self._barriers if not each.done()), done]
        self._due.set()
        await done

    async def run(self) -> None:
        """Until cancelled; then the lead is free for others at once."""
        try:
            async with asyncio.TaskGroup() as self._tasks:
                while True:
                    await self._round()
        finally:
            if self._lease and self._keys is not None:
                with contextlib.suppress(Error, TimeoutError):
                    async with asyncio.timeout(REVOKE_S):
                        await self._keys.revoke(self._lease)

    # --- reading ----------------------------------------------------------------------------------

    async def _round(self) -> None:
        self._due.clear()
        barriers = list(self._barriers)
        try:
            is_current = await self._look()
        except Error as error:
            self._note(error)
            await asyncio.sleep(RETRY_S)
        else:
            self._note(None)
            for each in barriers:
                if is_current and not each.done():
                    each.set_result(None)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LOOK_S if self._keys and not self.problem else RETRY_S):
                await self._due.wait()

    def _note(self, problem: Error | None) -> None:
        if problem is None and self.problem is not None:
            log.info("the log in etcd can be read again")
        elif problem is not None and type(problem) is not type(self.problem):
            log.error("the log in etcd cannot be read", why=str(problem), hint=problem.hint)
        self.problem = problem

    def _report(self, problem: Error | None) -> None:
        if problem is not None and type(problem) is not type(self.write_problem):
            log.warning("etcd takes no write", why=str(problem), hint=problem.hint)
        self.write_problem = problem

    async def _feed(self, function: Callable[[], None]) -> Position:
        await in_order(self._replica.feed(function))
        return self._replica.position

    async def _look(self) -> bool:
        """Read what is new and act on it; whether this member has all of it."""
        before = self._replica.position
        if not (before.is_member if before.log else before.is_alone):
            # It waits for its first copy of the state, or was removed.
            await self._resign()
            return False
        keys = self._keys or await self._open(before)
        endpoint, now = self._gateway.endpoint, before
        while (seen := await keys.read(now.index + 1)).has_more:  # Without progress: a gap.
            if (after := await self._take(keys, seen.batches)).index == now.index:
                await self._feed(partial(self._replica.core.see, Head(now.index + 1, b""), None))
                return False
            now = after
        now = await self._take(keys, seen.batches)
        try:
            head = await self._check(keys, seen.head, before, now)
        except NotFoundError, ConflictError:
            self._gateway.leave(endpoint)  # It may belong to another etcd.
            await self._resign()
            raise
        leader = await self._leader(keys, seen, head)
        now = await self._feed(partial(self._replica.core.see, head, leader))
        is_free = leader is None or (leader.term == self._succeeds and self._term is None)
        self._succeeds = -1
        if is_free and now.may_lead and now.index == head.index:
            await self._stand(keys, seen, now)
        return now.index >= head.index

    async def _open(self, position: Position) -> Keys:
        """The keys of our log. A state that has none begins one, under a name that nobody has."""
        name = position.log or f"{self._config.prefix.rstrip('/')}/{os.urandom(8).hex()}"
        keys = Keys(self._gateway, name)
        if not position.log:
            await keys.begin(Head(position.index, position.chain))
            await in_order(self._replica.call(lambda: self._replica.disk.bind(name)))
            log.info("a new log begins in etcd", log=name, log_index=position.index)
        self._keys = keys
        self._tasks.create_task(self._watch(keys))
        return keys

    async def _take(self, keys: Keys, pairs: Sequence[Pair]) -> Position:
        batches: list[Batch] = []
        size = 0
        async with self._taking:  # Or watch and look would both fetch the parts of a batch.
            new = [pair for pair in pairs if keys.first_of(pair) > self._replica.position.index]
            for pair in new:
                batches.append(await keys.batch(pair))
                size += sum(len(entry.data) for entry in batches[-1].entries)
                if size >= TAKE_BYTES or pair is new[-1]:
                    await self._feed(partial(self._replica.core.take, batches))
                    batches, size = [], 0
        return self._replica.position

    async def _check(self, keys: Keys, head: Head | None, before: Position, now: Position) -> Head:
        """Refuse a log that lacks what this host had applied before it was read."""
        if head is None:
            raise NotFoundError(
                f"etcd does not have this cluster's log {keys.name}",
                hint=f"is store.endpoints right? If that etcd's data is lost: {RECOVER}",
            )
        why = head.lost
        is_other = head.index == now.index and head.chain != now.chain
        if not why and (head.index < before.index or is_other):
            why = f"it ends at entry {head.index}, member {self._member} has applied {now.index}"
            await keys.halt(head, why)  # Hosts that are behind would go on without them.
        if why:
            raise ConflictError(f"etcd has lost the end of the log: {why}", hint=RECOVER)
        return head

    async def _watch(self, keys: Keys) -> None:
        while True:
            with contextlib.suppress(Error):
                async with contextlib.aclosing(self._gateway.watch(*keys.watched)) as changes:
                    async for pairs in changes:
                        if not self._replica.position.is_member:
                            return
                        if self._term is None:
                            await self._take(keys, [each for each in pairs if keys.is_batch(each)])
                        if not pairs or any(map(keys.is_leader, pairs)):
                            self._due.set()
            await asyncio.sleep(LOOK_S)

    # --- leading ----------------------------------------------------------------------------------

    async def _leader(self, keys: Keys, seen: Reading, head: Head) -> Leader | None:
        """Who leads; our own term begins and ends here."""
        leader, lease = seen.leader, seen.leader_key.lease
        if leader is not None and lease and lease == self._lease:
            if self._term is None:
                term = Term(
                    keys,
                    self._replica,
                    leader=leader,
                    lease=lease,
                    head=head,
                    compactor=self._compactor,
                    report=self._report,
                )
                self._term = term, self._tasks.create_task(self._lead(term))
            return leader
        self._end_term()
        if leader is not None and leader.member == self._member:
            await keys.revoke(lease)  # Of a term that is over, or of the daemon before this one.
            self._due.set()
            return None
        if leader is not None:
            self._report(None)
        return leader

    async def _stand(self, keys: Keys, seen: Reading, now: Position) -> None:
        """Try to take the lead; the next look tells whether it worked."""
        leader = Leader(self._member, now.term + 1)
        first = Batch.of(now.index + 1, now.chain, [Entry(leader.term, kind=Kind.EMPTY)])
        try:
            self._lease = await keys.grant(LEASE_S)
            await keys.take_lead(seen, leader, self._lease, first)
        except Error as error:
            self._report(error)
        else:
            self._report(None)
            self._due.set()

    async def _lead(self, term: Term) -> None:
        await term.run()
        self._lease, self._term = 0, None
        self._replica.feed(self._replica.core.resign)
        self._due.set()

    def _end_term(self) -> None:
        if self._term is not None:
            self._term[1].cancel()
        self._lease, self._term = 0, None

    async def _resign(self) -> None:
        self._end_term()
        await self._feed(self._replica.core.resign)
