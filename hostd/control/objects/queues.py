"""The items of queues. Who waits for an item or for room is woken by who brings it."""

from __future__ import annotations

from dataclasses import dataclass, field

from hostd.clock import Clock
from hostd.control.objects.objects import required
from hostd.control.objects.repeats import repeatable
from hostd.control.objects.values import Uploads
from hostd.control.objects.waiting import Waiters
from hostd.errors import QueueFullError
from hostd.model import Done, QueueClear, QueueItems, QueuePut, QueueReturn, QueueScan, QueueTake
from hostd.store import ClearQueue, PutItems, ReturnItems, Store, TakeItems


@dataclass(frozen=True)
class Queues:
    """Puts items into queues and takes them out, and lets requests wait for either."""

    store: Store
    clock: Clock
    uploads: Uploads
    waiters: Waiters = field(default_factory=Waiters)
    """Requests that wait for an item of a queue, or for room in one."""

    async def put(self, queue_id: str, wanted: QueuePut) -> Done:
        """Append items, or wait for room; the length of the queue afterwards."""
        waiters, partition, ttl_s = self.waiters, wanted.partition, wanted.partition_ttl_s
        items = tuple(await self.uploads.stored_values(wanted.items))
        full: list[QueueFullError] = []

        async def append() -> int | None:
            command = PutItems(
                at_us=self.clock.wall_us(),
                queue_id=queue_id,
                partition=partition,
                items=items,
                ttl_us=None if ttl_s is None else round(ttl_s * 1e6),
                request_id=wanted.request_id,
            )
            try:
                length = await self.store.propose(command)
            except QueueFullError as error:
                full[:] = [error]
                return None
            assert isinstance(length, int), length
            return length

        length = await waiters.until((queue_id, partition, "room"), append, timeout_s=wanted.wait_s)
        if length is None:
            raise full[0]
        waiters.wake((queue_id, partition, "items"), len(items))
        waiters.wake((queue_id, partition, "readers"))
        return Done(count=length)

    async def take(self, queue_id: str, wanted: QueueTake) -> QueueItems:
        """Take items, or wait for one."""
        waiters, partition = self.waiters, wanted.partition
        await required(self.store, queue_id, "queue")

        async def look() -> QueueItems | None:
            now_us = self.clock.wall_us()
            if not await self.store.queues.can_take(
                queue_id, partition, wanted.request_id, now_us=now_us
            ):
                return None
            command = TakeItems(
                at_us=self.clock.wall_us(),
                queue_id=queue_id,
                partition=partition,
                count=wanted.count,
                request_id=wanted.request_id,
            )
            taken = await self.store.propose(command)
            assert isinstance(taken, QueueItems), taken
            return taken if taken.items else None

        key = (queue_id, partition, "items")
        taken = await waiters.until(key, look, timeout_s=wanted.wait_s)
        if taken is None:
            return QueueItems(items=[])
        waiters.wake((queue_id, partition, "room"), len(taken.items))
        return taken

    async def give_back(self, queue_id: str, wanted: QueueReturn) -> Done:
        """Put back the items that a request took."""
        waiters, partition = self.waiters, wanted.partition
        command = ReturnItems(
            at_us=self.clock.wall_us(),
            queue_id=queue_id,
            partition=partition,
            request_id=wanted.request_id,
        )
        returned = await self.store.propose(command)
        assert isinstance(returned, int), returned
        waiters.wake((queue_id, partition, "items"), returned)
        return Done(count=returned)

    async def scan(self, queue_id: str, wanted: QueueScan) -> QueueItems:
        """Read items without taking them, or wait for one."""
        row = await required(self.store, queue_id, "queue")

        async def look() -> QueueItems | None:
            now_us = self.clock.wall_us()
            found = await self.store.queues.items(
                row.id, wanted.partition, after=wanted.after, now_us=now_us
            )
            return found if found.items else None

        key = (row.id, wanted.partition, "readers")
        found = await self.waiters.until(key, look, timeout_s=wanted.wait_s)
        return found or QueueItems(items=[], last=wanted.after)

    @repeatable
    async def clear(self, request_id: str, queue_id: str, wanted: QueueClear) -> int:
        """Drop the items of one partition or of all; how many there were."""
        command = ClearQueue(
            at_us=self.clock.wall_us(),
            queue_id=queue_id,
            partition=None if wanted.everything else wanted.partition,
        )
        dropped = await self.store.propose_once(command, request_id)
        assert isinstance(dropped, int), dropped
        self.waiters.wake((queue_id, wanted.partition, "room"))
        return dropped
