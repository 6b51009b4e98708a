"""Ask the sources of blobs in turn, and give up on each one when it falls silent."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import errno
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import Final

from hostd.errors import BlobCorruptError, BlobError, BlobMissingError, Error
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.fetching.progress import Watch, Watchdog, current_watch
from hostd.fs.sources import BlobSource, Bytes, HasCopies, MayRot, Sink, may_return
from hostd.ids import Digest
from hostd.log import get_logger

log = get_logger(__name__)

PARALLEL_MAX: Final = 64
"""Requests to one source at once; 64 overlapping 300 ms requests took 0.96 s (measured)."""
DEMERIT_S: Final = 30.0
"""A source that failed is asked last for this long."""


class SourceList:
    """The sources of a fetcher, in the order in which they are worth asking."""

    def __init__(self, sources: Sequence[BlobSource], timeout_s: float) -> None:
        self.sources = tuple(sources)
        self.timeout_s = timeout_s
        self._failed_at_s: dict[str, float] = {}
        self.unasked: Callable[[], list[str]] = list
        """Returns the names of holders that no source stands for at present."""
        self._slots = defaultdict[str, asyncio.Semaphore](lambda: asyncio.Semaphore(PARALLEL_MAX))
        self._watchdogs = defaultdict[str, Watchdog](Watchdog)

    def ordered(self) -> list[BlobSource]:
        """Return the sources as they were given, but those that failed lately come last."""
        never_s = time.monotonic() - DEMERIT_S
        return sorted(self.sources, key=lambda s: self._failed_at_s.get(s.name, never_s) > never_s)

    def blame(self, source: BlobSource, why: object) -> None:
        """Log a source's failure, and ask it last for a while."""
        log.warning("source failed", source=source.name, why=str(why) or "it fell silent")
        self._failed_at_s[source.name] = time.monotonic()

    @contextlib.asynccontextmanager
    async def request(self, source: BlobSource, limit_s: float) -> AsyncIterator[Watch]:
        """Wait for a free slot, then watch the progress of one request."""
        async with self._slots[source.name], self._watchdogs[source.name].watch(limit_s) as watch:
            yield watch
            watch.note()

    async def ask[T](
        self, what: str, ask: Callable[[BlobSource], Awaitable[T]], missing: BlobError
    ) -> T:
        """Return the first answer. The silent sources share ``timeout_s`` between them.

        Raises:
            BlobMissingError: ``missing``, if no source has it.
            BlobCorruptError: those that have it delivered other bytes.
            HolderAwayError: a holder that may have it is absent, has failed or fell silent.
        """
        failure: Error = missing
        away = self.unasked()
        detail = ""
        sources, left_s = self.ordered(), self.timeout_s
        for number, source in enumerate(sources):
            limit_s = left_s / (len(sources) - number)
            try:
                async with self.request(source, limit_s):
                    answer = await ask(source)
            except BlobMissingError as error:
                failure = error if may_return(error) else failure
            except HolderAwayError as error:
                away += error.holders
            except builtins.TimeoutError as error:
                self.blame(source, error)
                left_s -= limit_s
                away.append(source.name)
                detail = f"nothing came for {limit_s:.3g} s"
            except BlobError as error:
                self.blame(source, error)
                failure = error if isinstance(error, BlobCorruptError) else failure
            except OSError as error:
                self.blame(source, error)
                if error.errno != errno.ERANGE:  # That is an answer: its copy is too short.
                    away.append(source.name)
                    detail = error.strerror or str(error)
            else:
                log.debug("source answered", source=source.name, about=what)
                return answer
        if away:
            raise HolderAwayError.of(what, away, detail)
        raise failure

    async def ask_for_bytes[T](
        self, d: Digest, offset: int, ask: Callable[[BlobSource], Awaitable[T]]
    ) -> T:
        """Like ``ask``, but a source that sent wrong bytes is asked for its other copies."""

        async def ask_every_copy(source: BlobSource) -> T:
            while True:
                try:
                    return await ask(source)
                except BlobCorruptError:
                    if isinstance(source, MayRot):
                        await source.suspect(d)
                    if not isinstance(source, HasCopies) or not await source.reject(d, offset):
                        raise

        return await self.ask(f"blob {d}", ask_every_copy, nowhere(d))

    async def reject_all(self, source: BlobSource, damaged: Iterable[Digest]) -> None:
        """Tell a source of which whole blobs it has just sent wrong bytes."""
        for d in damaged:
            if isinstance(source, HasCopies):
                await source.reject(d, 0)
            elif isinstance(source, MayRot):
                await source.suspect(d)


def nowhere(d: Digest) -> BlobMissingError:
    """Return the error for a blob that no source has."""
    return BlobMissingError(
        f"blob {d} is not on this host and no source has it",
        hint="build the image again, or set fs.source_dir to a directory that has its blobs",
        blob=d,
    )


class WatchedSink:
    """Passes bytes on to a sink, and reports them as progress of the current request."""

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._watch = current_watch()

    def write(self, data: Bytes) -> None:
        """Take the next bytes."""
        self._sink.write(data)
        self._watch.note()
