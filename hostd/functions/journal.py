"""What happens to durable calls, gathered into commands.

While one command is written, everything that happens gathers for the next: with many calls at once
a command holds hundreds of changes, with one call it goes at once. Order is kept. A change stays
here until the store has it, however often the disk is full or the cluster has no majority: results
that were computed are not thrown away.

Everything runs on the event loop; one task (``run``) writes.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Protocol

import msgspec

from hostd.clock import Clock
from hostd.errors import ConnectionError, Error, InternalError
from hostd.ids import CallId, Digest
from hostd.log import get_logger
from hostd.store import Store
from hostd.store.calls import (
    INLINE_BYTES_MAX,
    ChangeCalls,
    Ending,
    NewCall,
    NewInputs,
    Payload,
    Result,
)
from hostd.store.files.fences import Fence, Writer
from hostd.store.files.volume_writers import WriterChange
from hostd.store.work.attempts import AttemptRow, HostPatienceRow, RecordAttempts

log = get_logger(__name__)

CHANGES_MAX = 2_000
"""Of one command: some tens of milliseconds of the state machine, during which others wait."""
BYTES_MAX = 2 * 2**20
"""Payloads in one command; in JSON they take a third more, and 4 MiB are the store's limit."""
RETRY_DELAY_S = 0.5


class Blobs(Protocol):
    """Where large payloads lie."""

    async def put(self, data: bytes) -> Digest:
        """Store them durably, on as many hosts as must have them."""

    async def get(self, name: Digest) -> bytes:
        """The content of a blob, from wherever it is."""


class Batch:
    """Changes that will be one command."""

    def __init__(self) -> None:
        self.calls: list[NewCall] = []
        self.inputs: list[NewInputs] = []
        self.results: list[Result] = []
        self.endings: list[Ending] = []
        self.attempts: list[AttemptRow] = []
        self.fences: list[Fence] = []
        self.writers: list[Writer] = []
        self.volume_writers: list[WriterChange] = []
        self.hosts: list[HostPatienceRow] = []
        """Attempts, fences, writers and hosts go into a second command."""
        self.versions: list[tuple[CallId, int]] = []
        self.at_us = 0
        """Wall clock of the command: when its calls were created."""
        self.size = 0
        self.bytes = 0
        self.written: asyncio.Future[dict[CallId, CallId]] = (
            asyncio.get_running_loop().create_future()
        )
        """Done when the store has them: new calls that were there already, and as which."""
        self.afterwards: list[Callable[[], None]] = []
        """Called when the store has them, in order."""

    def fail(self, error: Error) -> None:
        """Tell who waits that it may not have happened."""
        self.written.set_exception(error)
        self.written.exception()  # Nobody may wait for it.


class Journal:
    """Writes changes of durable calls to the store."""

    def __init__(self, store: Store, blobs: Blobs, clock: Clock) -> None:
        self._store = store
        self._blobs = blobs
        self._clock = clock
        self._batches: deque[Batch] = deque()
        self._filled = asyncio.Event()
        self._versions: list[tuple[CallId, int]] = []

    def note_version(self, call_id: CallId, version: int) -> None:
        """Write the version on which a call has begun with the next command.

        It needs no command of its own, because the call's first attempt or result brings one.
        """
        self._versions.append((call_id, version))

    def batch(self, payload_bytes: int = 0) -> Batch:
        """Where the next change belongs; the caller appends it there before it awaits anything."""
        inline = min(payload_bytes, BYTES_MAX)
        if (
            not self._batches
            or self._batches[-1].size >= CHANGES_MAX
            or self._batches[-1].bytes + inline > BYTES_MAX
        ):
            self._batches.append(Batch())
        batch = self._batches[-1]
        batch.size += 1
        batch.bytes += inline
        self._filled.set()
        return batch

    async def run(self) -> None:
        """Write until cancelled; what is not written then has not happened."""
        batch: Batch | None = None
        try:
            while True:
                await self._filled.wait()
                while self._batches:
                    # Taken out first: what happens from now on belongs to the next one.
                    batch = self._batches.popleft()
                    batch.versions, self._versions = self._versions, []
                    await self._write(batch)
                self._filled.clear()
        finally:
            for each in (batch, *self._batches):
                if each is not None and not each.written.done():
                    each.fail(ConnectionError("this host does not lead the cluster any more"))
            self._batches.clear()
            self._versions.clear()

    async def _write(self, batch: Batch) -> None:
        while True:
            try:
                known = await self._propose(batch)
            except Error as error:
                # The command may be repeated: what is there already is not written twice.
                log.warning("durable calls wait for the store", error=str(error))
                if isinstance(error, InternalError) and self._store.failure is not None:
                    batch.fail(error)
                    raise
                await asyncio.sleep(RETRY_DELAY_S)
                continue
            assert isinstance(known, dict)
            batch.written.set_result(known)
            for callback in batch.afterwards:
                callback()
            return

    async def _propose(self, batch: Batch) -> object:
        batch.at_us = batch.at_us or self._clock.wall_us()
        known: object = {}
        has_writers = bool(batch.writers or batch.volume_writers)
        has_records = bool(batch.attempts or batch.fences or batch.hosts) or has_writers
        if batch.calls or batch.inputs or batch.results or batch.endings or not has_records:
            known = await self._store.propose(await self._command(batch))
        if has_records:
            attempts, hosts = tuple(batch.attempts), tuple(batch.hosts)
            await self._store.propose(
                RecordAttempts(
                    at_us=batch.at_us,
                    attempts=attempts,
                    hosts=hosts,
                    call_versions=tuple(batch.versions),
                    fences=tuple(batch.fences),
                    writers=tuple(batch.writers),
                    volume_writers=tuple(batch.volume_writers),
                )
            )
        return known

    async def _command(self, batch: Batch) -> ChangeCalls:
        inputs = [
            msgspec.structs.replace(
                each, payloads=tuple([await self.stored(payload) for payload in each.payloads])
            )
            for each in batch.inputs
        ]
        results = [
            msgspec.structs.replace(each, fields=await self.stored(each.fields))
            for each in batch.results
        ]
        return ChangeCalls(
            at_us=batch.at_us,
            calls=tuple(batch.calls),
            inputs=tuple(inputs),
            results=tuple(results),
            endings=tuple(batch.endings),
            versions=tuple(batch.versions),
        )

    async def stored(self, payload: Payload) -> Payload:
        """The payload, as a blob when it is large."""
        if len(payload.data) <= INLINE_BYTES_MAX:
            return payload
        return Payload(blob=await self._blobs.put(payload.data))

    async def loaded(self, payload: Payload) -> bytes:
        """Its bytes, wherever they are."""
        if payload.blob is None:
            return payload.data
        return await self._blobs.get(payload.blob)
