"""What the cluster's state tells the file system service: content that is needed, and traces."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hostd.clock import Clock
from hostd.fs.garbage import UPLOADS_KEPT_S, Needed
from hostd.fs.tracing import Related
from hostd.functions.service import Scheduler
from hostd.ids import ImageId
from hostd.peer.storage.lab_inventory import NeededWithGuesses
from hostd.store import RecordTrace, Store

UPLOADS_KEPT_US: Final = int(UPLOADS_KEPT_S * 1e6)
WHEELS_KEPT_US: Final = 30 * 24 * 3600 * 1_000_000
"""After the last step that installed a wheel from the store."""


class StoredTraces:
    """Traces in the replicated state (``fs.tracing.TraceBook``)."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def find(self, image: ImageId, function: str) -> tuple[Sequence[int], bool]:
        """The function's own trace, else the newest one of the image."""
        rows = await self._store.traces.of(image)
        own = next((row for row in rows if row.function == function), None)
        best = own or next(iter(rows), None)
        return (() if best is None else best.reads), own is not None

    async def record(self, image: ImageId, function: str, reads: Sequence[int]) -> None:
        """Keep a trace."""
        command = RecordTrace(
            image_id=image, function=function, reads=tuple(reads), at_us=self._clock.wall_us()
        )
        # Only speed depends on it: a host that stops with all others must not wait for them.
        await self._store.propose(command, timeout_s=2)

    async def related(self, image: ImageId, function: str, *, any_name: bool) -> Related:
        """Return a few other traces that may name the same blobs."""
        return await self._store.traces.related(image, function, any_name=any_name)


class StateRoots:
    """Whatever the replicated state names is needed (``fs.garbage.GarbageRoots``)."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def needed(self) -> Needed:
        """Images and blobs in any table but that of uploads, which a collection asks apart."""
        now_us = self._clock.wall_us()
        found = await self._store.mentions.all(
            uploads_since_us=None, wheels_since_us=now_us - WHEELS_KEPT_US
        )
        # What only a rollback copy needs counts as a guess: it is kept, but nothing waits for it.
        images, blobs = await self._store.rollback.content()
        return NeededWithGuesses(
            found.images | images,
            found.blobs | blobs,
            found.cached_images,
            guessed_images=found.guessed_images | (images - found.images),
        )


class BuildRoots:
    """Build steps stay on the host that has them, and have no owners."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def needed(self) -> Needed:
        """Return the images of all cached steps."""
        since_us = self._clock.wall_us() - WHEELS_KEPT_US
        return Needed(cached_images=await self._store.mentions.build_steps(since_us))


class AppRoots:
    """Apps that run now: those of a client are in no table."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    async def needed(self) -> Needed:
        """Layers and code of their functions."""
        functions = self._scheduler.startable()
        return Needed(
            images=frozenset(image for each in functions for image in each.layers),
            blobs=frozenset(each.serialized for each in functions if each.serialized is not None),
        )
