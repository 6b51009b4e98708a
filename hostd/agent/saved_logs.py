"""Saves the logs of ended attempts in the cluster, and reads them back.

A host's own log files are only a cache for these: they are not synced, and they give way to newer
ones. An attempt's host saves the log before it reports the end. ``LogSaver.run`` saves what that
misses: this host's copies of the logs of guests and lost hosts, and logs that met a full
disk. The log store deletes no file that may still have to be saved.

The state alone says which jobs exist. So a host that was off during a purge finds, like any other,
that it has logs of a job which the state lacks, and deletes them.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import math
import tempfile
from collections.abc import Awaitable, Callable, Generator, Iterator, Sequence
from pathlib import Path

import zstandard

from hostd.agent.logs.holder import CopyHolder
from hostd.clock import Clock, scaled
from hostd.errors import Error
from hostd.fs import CAS, Fetcher
from hostd.ids import ContainerId, Digest
from hostd.log import get_logger
from hostd.model import LogLine
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.logs.logread import Lines, Part, decoded, last_lines
from hostd.runtime.logs.logstore import LogStore, WrittenLog
from hostd.store import Store
from hostd.store.work.job_logs import ReportJobLogs, SavedLog

log = get_logger(__name__)

INLINE_BYTES_MAX = 768
"""Compressed, which is about thirty short lines. An array may have 100,000 such rows."""
IN_MEMORY_BYTES_MAX = 2**20
PIECE_BYTES = 2**20
SWEEP_S = scaled(10.0)
SETTLED_US = round(SWEEP_S * 1e6)
"""After an attempt's end, its own host has had so long to save the log."""
BATCH = 500


class LogSaver:
    """The saving side of one host of the lab. Everything runs on the event loop."""

    def __init__(
        self,
        logs: LogStore,
        store: Store,
        cas: CAS,
        clock: Clock,
        secure: Callable[[Digest], Awaitable[object]],
        copies: CopyHolder,
    ) -> None:
        """``secure`` returns when enough hosts have a blob."""
        self._logs = logs
        self._store = store
        self._cas = cas
        self._clock = clock
        self._secure = secure
        self._copies = copies

    async def pack(self, container_id: ContainerId) -> SavedLog | None:
        """Return the record that saves a log; None if that is not possible at present."""
        if (written := (await self._logs.written([container_id])).get(container_id)) is None:
            return SavedLog(container_id, 0)
        return await self._pack_and_secure(container_id, written)

    async def _pack_and_secure(
        self, container_id: ContainerId, written: WrittenLog
    ) -> SavedLog | None:
        try:
            saved = await asyncio.to_thread(self._pack, container_id, written)
            if saved.blob is not None:
                await self._secure(saved.blob)
        except (Error, OSError) as error:
            log.warning("a job's log is not saved yet", container=container_id, why=str(error))
            return None
        return saved

    def _pack(self, container_id: ContainerId, written: WrittenLog) -> SavedLog:
        size = written.size + len(written.last_note)
        if size <= IN_MEMORY_BYTES_MAX:
            content = zstandard.compress(b"".join(written.content()))
            if len(content) <= INLINE_BYTES_MAX:
                return SavedLog(container_id, size, None, content)
            return SavedLog(container_id, size, self._cas.put_bytes(content))
        compressor = zstandard.ZstdCompressor().compressobj()
        with self._cas.writer() as writer:
            for block in written.content():
                writer.write(compressor.compress(block))
            writer.write(compressor.flush())
            return SavedLog(container_id, size, writer.commit())

    async def run(self) -> None:
        """Save the logs that are due, and let the log store delete old files, until cancelled."""
        while True:
            await asyncio.sleep(SWEEP_S)
            with contextlib.suppress(Error):  # Nobody leads: the next round goes on.
                await self.sweep()

    async def sweep(self) -> None:
        """Look at each log that the store spares, and at each copy, once."""
        names, copies = sorted(self._logs.spared), self._copies.containers()
        if names or copies:
            await self._store.barrier()  # An attempt that this state lacks counts as expired.
        for start in range(0, len(names), BATCH):
            await self._sweep(names[start : start + BATCH])
        for start in range(0, len(copies), BATCH):
            await self._sweep_copies(copies[start : start + BATCH])
        await self.delete_orphans()
        self._logs.prune()

    async def delete_orphans(self) -> None:
        """Delete this host's logs of jobs that were purged or have expired, however long ago."""
        orphans = await self._store.job_logs.unknown_jobs(await self._logs.jobs())
        if orphans:
            await self._store.barrier()  # This host's state may not have a new job yet.
            self._logs.delete_jobs(await self._store.job_logs.unknown_jobs(orphans))

    async def _sweep_copies(self, names: Sequence[str]) -> None:
        """Save the copies that are longer than the saved log, and delete those that are not."""
        copies, now_us = self._copies.written(names), self._clock.wall_us()
        sizes = await self._store.job_logs.sizes(names)
        packed: list[SavedLog] = []
        for attempt in await self._store.jobs.attempts_among(names):
            name = attempt.container_id
            if sizes.get(name, -1) >= copies[name].size:
                continue
            needed = copies.pop(name)
            is_due = 0 < attempt.ended_at_us < now_us - SETTLED_US
            if is_due and (saved := await self._pack_and_secure(name, needed)) is not None:
                packed.append(saved)
        await self._copies.delete(copies.values())
        if packed:
            await self._store.propose(ReportJobLogs(at_us=now_us, logs=tuple(packed)))

    async def _sweep(self, names: Sequence[str]) -> None:
        logs, now_us = self._logs, self._clock.wall_us()
        attempts = await self._store.jobs.attempts_among(names)
        sizes = await self._store.job_logs.sizes(names)
        ended = [e.container_id for e in attempts if 0 < e.ended_at_us < now_us - SETTLED_US]
        due = [each for each in ended if sizes.get(each, -1) < logs.size_of(each)]
        if packed := [saved for each in due if (saved := await self.pack(each)) is not None]:
            await self._store.propose(ReportJobLogs(at_us=now_us, logs=tuple(packed)))
        logs.spared -= set(names) - {each.container_id for each in attempts}
        logs.spared -= {each for each in set(ended) - set(due) if not logs.has_writer(each)}


class SavedLogReader:
    """Reads saved logs for one request, which may ask for many pages. Close it afterwards."""

    def __init__(self, cas: CAS, fetcher: Fetcher, scratch: Callable[[], Path]) -> None:
        self.unpacked_bytes = 0
        self._cas = cas
        self._fetcher = fetcher
        self._scratch = scratch
        self._first_us: dict[str, int] = {}
        """This holds the time of the first line of each short log that was read."""
        self._files: dict[str, Part] = {}
        """Long logs stay unpacked."""
        self._opened = contextlib.ExitStack()

    def has_read(self, saved: SavedLog) -> bool:
        """Return whether a log counts among ``unpacked_bytes`` already."""
        return saved.container_id in self._files or saved.container_id in self._first_us

    async def read(self, saved: SavedLog, wanted: Lines) -> list[LogLine]:
        """Return the last lines of a saved log.

        Raises:
            Error, OSError: the blob is missing or damaged, or the disk has no room to unpack it.
        """
        if self._first_us.get(saved.container_id, 0) > (wanted.until_us or math.inf):
            return []
        if saved.blob is not None and saved.container_id not in self._files:
            await self._fetcher.fetch_verified(saved.blob)
        return await finish_in_thread(lambda: self._read(saved, wanted))

    def close(self) -> None:
        """Delete the unpacked logs."""
        self._opened.close()

    def _read(self, saved: SavedLog, wanted: Lines) -> list[LogLine]:
        name = saved.container_id
        if saved.size_bytes <= IN_MEMORY_BYTES_MAX:
            with _unpacking(saved, self._cas) as unpacked:
                lines = unpacked.readall().splitlines()
            self.unpacked_bytes += 0 if self.has_read(saved) else saved.size_bytes
            first = decoded(lines[0]) if lines else None
            self._first_us[name] = 0 if first is None else first.at_us
            return last_lines([], wanted, lines)
        if name not in self._files:
            self._files[name] = self._unpack(saved)
            self.unpacked_bytes += self._files[name].end
        return last_lines([self._files[name]], wanted)

    def _unpack(self, saved: SavedLog) -> Part:
        with contextlib.ExitStack() as opened, _unpacking(saved, self._cas) as unpacked:
            file = opened.enter_context(tempfile.TemporaryFile(dir=self._scratch()))
            while piece := unpacked.read(PIECE_BYTES):
                file.write(piece)
            file.flush()
            self._opened.enter_context(opened.pop_all())
            return Part(Path(f"/proc/self/fd/{file.fileno()}"), file.tell())


@contextlib.contextmanager
def _unpacking(saved: SavedLog, cas: CAS) -> Iterator[zstandard.ZstdDecompressionReader]:
    with (
        open(cas.open(saved.blob), "rb") if saved.blob else io.BytesIO(saved.content) as packed,
        zstandard.ZstdDecompressor().stream_reader(packed) as unpacked,
    ):
        yield unpacked


def saved_pages(saved: SavedLog, cas: CAS) -> Generator[list[LogLine]]:
    """Yield all lines of a saved log whose blob is here, from its beginning. Blocking."""
    with _unpacking(saved, cas) as unpacked:
        rest = b""
        while piece := unpacked.read(PIECE_BYTES):
            *lines, rest = (rest + piece).split(b"\n")
            yield last_lines([], Lines(count=len(lines)), lines)
