"""The logs of this host on its disk, one for each container.

    <directory>/<app id>/<container id>.*          see ``segments.py``
    <directory>/calls.index                        "<call or function id> <container id>"

Lines gather in memory for ``GATHER_S`` and are written by one thread, so the event loop never waits
for the disk; a read first waits for the lines before it. Nothing is synced: logs may lose their
last moments in a power cut, never more. The logs of jobs are also saved in the cluster
(``agent/saved_logs.py``), and are ``spared`` here until they are.

Bounds: a container's log (``bytes_max``, beyond which it rotates), all logs together, their number,
the memory of waiting lines, and of each follower. The log of running lasting work counts toward the
bound of all logs only while the disk is short. Where lines are lost to a bound or to a disk that
refuses them, a ``system`` line counts them. Ids that come from users are only looked up, they never
become part of a path.

Everything but the writing thread runs on the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections import OrderedDict, deque
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Sequence,
)
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from hostd.clock import Clock, SystemClock, retention_time_us
from hostd.errors import ConflictError, NotFoundError
from hostd.log import get_logger
from hostd.model import LogLine
from hostd.pool.in_order import in_order
from hostd.runtime.logs.call_tree import CallTree
from hostd.runtime.logs.logread import Cursor, Lines, Part, decoded, last_lines, merged
from hostd.runtime.logs.long_tails import first_page, tail_pages, within_bytes
from hostd.runtime.logs.segments import ID, SegmentedLog, find_logs, note_like

log = get_logger(__name__)

TOTAL_BYTES_MAX = 2**30
LOGS_MAX = 100_000
"""Each log takes memory and time at a daemon's start, however short it is."""
GUEST_AGE_MAX_US = 7 * 86_400 * 1_000_000
"""A guest has passed its lines on to the lab, and is not told when a job is purged."""
GONE_HINT = "a host drops the oldest logs of functions beyond 1 GiB or 100,000 containers"
GATHER_S = 0.05
"""How long lines wait for others before they are written; followers get them at once."""
WAITING_BYTES_MAX = 64 * 2**20
"""Lines in memory when the disk is slower than the containers."""
CREDIT_BYTES = 4 * 2**20
"""Lasting work waits while so much of its output is not written yet."""
SMALL_WAITING_BYTES = 64 * 1024
"""A function may have so much waiting even when the floods of others have taken all memory."""
FOLLOWER_LINES_MAX = 10_000
"""Of one follower that does not keep up; older ones are counted."""
PAIRS_MAX = 200_000
"""Entries of the index of calls: about 40 MB."""
ENDED_MAX = 10_000
"""Ids that ended and wrote nothing: asking for their log is no error."""
SYSTEM_LINES_MAX = 100
"""At the end of a file, that are passed over in search of a container's own last line."""
PREFIX_CHARS_MIN = 7
LOOK_S = 0.2
"""So often a follower of a silent run looks whether the run has ended."""
PRUNE_EVERY_BYTES = 16 * 2**20

_STREAMS: dict[str, Literal["stdout", "stderr", "system"]] = {
    "stdout": "stdout",
    "stderr": "stderr",
}


class _Loss(NamedTuple):
    """Consecutive lines that were not written."""

    lines: int
    last: LogLine
    why: str

    def note(self) -> bytes:
        return note_like(
            self.last, f"{self.lines} lines are lost here: {self.why}", self.last.at_us
        )


@dataclass(slots=True, eq=False)
class _Source:
    """One container's log."""

    app_id: str
    files: SegmentedLog
    counted_bytes: int = 0
    """The log counts with so much toward the bound of all logs."""
    touched_us: int = 0
    is_live: bool = True
    is_lasting: bool = False
    """The container belongs to lasting work that runs on this host."""
    waiting: list[bytes] = field(default_factory=list)
    unwritten_bytes: int = 0
    """So much is waiting or with the thread."""
    skipped: _Loss | None = None
    """These lines came after the waiting ones, and found no room in memory."""
    refused: _Loss | None = None
    """These lines follow the files, which do not say so yet. Only the thread sets this."""
    written_bytes: int = 0
    """The size of the files when the thread last reported on them."""
    last_us: int | None = None
    """Of the container's last own line; None: only the file knows."""
    newest_us: int | None = None
    """The newest line of any origin has this time. None means that only the file knows it."""
    oldest_us: int | None = None
    """The oldest line has this time. None means that only the file knows it, or it has none."""
    last_call: str | None = None
    function_id: str = ""

    @property
    def size(self) -> int:
        return self.written_bytes + self.unwritten_bytes

    def may_have(self, wanted: Lines) -> bool:
        """Return False if all its lines are known to lie outside the wanted time."""
        if self.oldest_us is None or self.newest_us is None:
            return True
        is_later = wanted.until_us is not None and self.oldest_us > wanted.until_us
        return self.newest_us >= wanted.since_us and not is_later


class _Write(NamedTuple):
    """What the thread shall add to one log."""

    source: _Source
    lines: list[bytes]
    skipped: _Loss | None
    bytes_max: int


class WrittenLog(NamedTuple):
    """A log as far as it was written at one moment. Its methods block."""

    files: SegmentedLog
    size: int
    last_note: bytes = b""
    """This line follows the files if the disk has refused the log's last lines."""

    def parts(self) -> Iterator[Part | bytes]:
        """Yield the log for ``last_lines``."""
        if self.last_note:
            yield self.last_note
        yield from self.files.parts(self.size)

    def content(self) -> Iterator[bytes]:
        """Yield the log as one stream of JSON lines."""
        yield from self.files.content()
        yield self.last_note

    def read_on(self, cursor: Cursor) -> tuple[list[LogLine], Cursor]:
        """Return a page of the lines after a cursor, which is empty only at the log's end."""
        lines, after = self.files.read_on(cursor)
        if lines:
            return lines, after
        offset = max(after.offset, self.size)
        if (note := decoded(self.last_note)) is not None and note.at_us > cursor.at_us:
            return [note], Cursor(offset, note.at_us)
        return [], Cursor(offset, cursor.at_us)


def last_lines_of(logs: Iterable[WrittenLog], wanted: Lines) -> list[LogLine]:
    """Return the last lines of several logs together. This blocks."""
    return last_lines((part for each in logs for part in each.parts()), wanted)


def _spans_of(logs: dict[str, WrittenLog]) -> dict[str, tuple[int, int]]:
    """Return the times of each log's first and last line. This blocks."""
    spans = {}
    for name, written in logs.items():
        first = written.files.first_line()
        last = last_lines_of([written], Lines(count=1))
        if first is not None and last:
            spans[name] = first.at_us, last[0].at_us
    return spans


def _jobs_of(logs: dict[str, WrittenLog]) -> dict[str, str]:
    """Return for each app the id of its job, or nothing. A log without lines tells neither.

    A job's id and that of its app differ only in their prefixes, and each line has the job's.
    """
    found = {}
    for app_id, written in logs.items():
        for line in last_lines_of([written], Lines(count=1)):
            is_job = app_id.startswith("ap-") and line.call_id == f"fc{app_id[2:]}"
            found[app_id] = f"fc{app_id[2:]}" if is_job else ""
    return found


@dataclass(slots=True)
class _Follower:
    """Somebody who waits for new lines of an object."""

    ident: str
    lines: deque[LogLine] = field(default_factory=deque)
    lost: int = 0
    is_over: bool = False
    filled: asyncio.Event = field(default_factory=asyncio.Event)

    def add(self, line: LogLine) -> None:
        if len(self.lines) >= FOLLOWER_LINES_MAX:
            self.lines.popleft()
            self.lost += 1
        self.lines.append(line)
        self.filled.set()


@dataclass(frozen=True, slots=True, kw_only=True)
class LogStatistics:
    """What the store holds and what it lost."""

    containers: int
    bytes: int
    followers: int
    dropped: int
    """So many lines of the present logs were dropped by rotation."""


def log_line(container_id: str, stream: str, text: bytes, at_us: int) -> LogLine:
    """Return the record for a line as an ``OutputSink`` gets it."""
    return LogLine(
        at_us=at_us,
        container_id=container_id,
        stream=_STREAMS.get(stream, "system"),
        text=text.decode(errors="replace"),
    )


class LogStore:
    """Keeps and reads log lines. Make it on the event loop that uses it."""

    def __init__(
        self,
        directory: Path,
        *,
        bytes_max: int,
        total_bytes_max: int = TOTAL_BYTES_MAX,
        clock: Clock | None = None,
        spares_found: bool = False,
        age_max_us: int | None = None,
    ) -> None:
        """With ``spares_found``, the files of earlier daemons begin as ``spared``."""
        self.spared: set[str] = set()
        """The containers whose files no bound deletes."""
        self.keep_free_bytes = 0
        """The disk is short below this free space. Lasting work then shares the bound of all."""
        self._has_room = True
        self._lasting_bytes = 0
        self._unwritten: set[_Source] = set()
        self._refusing: set[_Source] = set()
        """The disk has refused lines of these logs, and the note on that."""
        self._directory = directory
        self._bytes_max = bytes_max
        self._total_bytes_max = total_bytes_max
        self._age_max_us = age_max_us
        self._clock: Clock = clock or SystemClock()
        self._sources: OrderedDict[str, _Source] = OrderedDict()
        """By container id, those that ended first before later ones."""
        self._calls: OrderedDict[str, set[str]] = OrderedDict()
        self._job_of_app: dict[str, str] = {}
        """Maps each app that was looked at to the job that it stands for, or to an empty text."""
        self._pairs = 0
        self._new_pairs: list[str] = []
        self._live: set[str] = set()
        self._ended: OrderedDict[str, None] = OrderedDict()
        self._followers: dict[str, list[_Follower]] = {}
        self._trees: dict[CallTree, _Follower | None] = {}
        """The runs that are being read, each with its follower if it has one."""
        self._total = 0
        self._waiting_bytes = 0
        self._since_prune = 0
        self._doomed: list[SegmentedLog] = []
        self._is_closed = False
        self._timer: asyncio.TimerHandle | None = None
        self._writing: Future[dict[_Source, WrittenLog]] | None = None
        self._after_write: list[Callable[[], None]] = []
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="log-writer")
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._load()
        self.spared.update(self._sources if spares_found else ())
        self._prune()

    # --- what the scheduler calls --------------------------------------------------------------

    def begin(
        self, ident: str, app_id: str, function_id: str = "", *, is_lasting: bool = False
    ) -> None:
        """An app, container or call exists now and may write lines."""
        self._live.add(ident)
        is_container = is_lasting or ident.startswith("ct-")
        if is_container and (source := self._source(ident, app_id)) is not None:
            source.function_id = function_id
            source.is_live = True
            if is_lasting and not source.is_lasting:
                source.is_lasting = True
                self._lasting_bytes += source.counted_bytes

    def note_nested(self, call_id: str, origin: str, parent_id: str) -> None:
        """Add a call that begins to the runs that are being read, if its parent belongs to them."""
        for tree in self._trees:
            tree.note_nested(call_id, parent_id)
            tree.note_nested(origin, parent_id)  # Its own nested calls name it by this id.

    def append(self, line: LogLine, app_id: str) -> None:
        """Keep a line and hand it to those who follow. Never raises, never waits."""
        source = self._source(line.container_id, app_id)
        if source is not None:
            self._keep(source, line)
            if line.stream != "system":
                source.last_us = line.at_us
        if self._followers:
            for ident in (line.container_id, line.call_id, app_id):
                for follower in self._followers.get(ident or "", ()):
                    follower.add(line)
        for tree, reader in self._trees.items():
            if reader is not None and line.call_id in tree.ids and line.call_id not in tree.hidden:
                reader.add(line)

    def last_at_us(self, container_id: str) -> int:
        """The time of the last line here that a container wrote itself; 0: there is none.

        Lines of hostd do not count: their times may be of another host's clock.
        """
        source = self._sources.get(container_id)
        if source is None:
            return 0
        if source.last_us is None:
            last = last_lines(source.files.parts(source.size), Lines(count=SYSTEM_LINES_MAX))
            own = (line.at_us for line in last if line.stream != "system")
            source.last_us = max(own, default=0)
        return source.last_us

    def last_time_on_disk_us(self, container_id: str) -> int:
        """Return the time of the last line in a container's file, whoever wrote it; 0: none."""
        source = self._sources.get(container_id)
        if source is None or not source.size:
            return 0
        parts = source.files.parts(source.size)
        return max((line.at_us for line in last_lines(parts, Lines(count=1))), default=0)

    def when_written(self, callback: Callable[[], None]) -> None:
        """Call back when all lines that were appended until now would survive kill -9."""
        self._after_write.append(callback)
        self._flush_later()

    def size_of(self, container_id: str) -> int:
        """Return how many bytes a container's log has had here, those rotated away included."""
        source = self._sources.get(container_id)
        return 0 if source is None else source.size

    def kept_bytes_of(self, container_id: str) -> int:
        """Return how much of this host's disk a container's log takes."""
        source = self._sources.get(container_id)
        return 0 if source is None else source.counted_bytes

    def is_behind(self, container_id: str) -> bool:
        """Return whether a container should wait until the disk has taken more of its lines."""
        source = self._sources.get(container_id)
        return source is not None and source.unwritten_bytes > CREDIT_BYTES

    def containers(self) -> list[str]:
        """Return the containers that have a log here."""
        return list(self._sources)

    def has_writer(self, container_id: str) -> bool:
        """Whether a container has begun here and not ended."""
        return container_id in self._live

    async def written(self, containers: Iterable[str]) -> dict[str, WrittenLog]:
        """Return those of the containers' logs that are here, with exactly the lines until now."""
        sources = {each: self._sources[each] for each in containers if each in self._sources}
        if not sources:
            return {}
        self._unwritten.update(sources.values())
        # Without the shield, a reader that is cancelled would cancel the write of these lines.
        written = await in_order(asyncio.shield(self._hand_over()))
        return {name: written[source] for name, source in sources.items() if source in written}

    def prune(self) -> None:
        """Delete the ended logs that are beyond the bounds, and write the notes on lost lines."""
        self._prune()
        self._unwritten |= self._refusing
        if (self._doomed or self._refusing) and not self._is_closed:
            self._hand_over()

    def end(self, ident: str) -> None:
        """No more lines of this app, container or call will come."""
        self._live.discard(ident)
        source = self._sources.get(ident)
        if source is not None and source.is_live:
            self._close_source(ident, source)
        elif source is None:
            self._remember_end(ident)
        for follower in self._followers.get(ident, ()):
            follower.is_over = True
            follower.filled.set()

    def _remember_end(self, ident: str) -> None:
        self._ended[ident] = None
        if len(self._ended) > ENDED_MAX:
            self._ended.popitem(last=False)

    def _source(self, container_id: str, app_id: str) -> _Source | None:
        source = self._sources.get(container_id)
        if source is None and ID.fullmatch(container_id) and ID.fullmatch(app_id):
            path = self._directory / app_id / f"{container_id}.jsonl"
            source = self._sources[container_id] = _Source(app_id, SegmentedLog(path), newest_us=0)
        return source

    def _keep(self, source: _Source, line: LogLine) -> None:
        data = msgspec.json.encode(line) + b"\n"
        if source.function_id:
            self._note_call(source.function_id, line.container_id)
            self._calls.move_to_end(source.function_id)  # It outlives its calls.
        if line.call_id is not None and line.call_id != source.last_call:
            source.last_call = line.call_id
            self._note_call(line.call_id, line.container_id)
        source.touched_us = line.at_us
        source.newest_us = max(source.newest_us or 0, line.at_us)
        if not source.size or line.at_us < (source.oldest_us or 0):
            source.oldest_us = line.at_us
        self._unwritten.add(source)
        self._flush_later()
        if source.skipped is not None or self._lacks_memory(source):
            earlier = source.skipped.lines if source.skipped else 0
            source.skipped = _Loss(earlier + 1, line, "the host's disk was too slow")
            return
        source.waiting.append(data)
        source.unwritten_bytes += len(data)
        self._waiting_bytes += len(data)
        self._since_prune += len(data)
        self._count(source, len(data))

    def _lacks_memory(self, source: _Source) -> bool:
        """Lasting work never does, because its container waits (``is_behind``)."""
        if self._waiting_bytes <= WAITING_BYTES_MAX or source.is_lasting:
            return False
        return source.unwritten_bytes > SMALL_WAITING_BYTES

    def _count(self, source: _Source, change_bytes: int) -> None:
        source.counted_bytes += change_bytes
        self._total += change_bytes
        if source.is_lasting:
            self._lasting_bytes += change_bytes

    def _flush_later(self) -> None:
        if self._timer is None and not self._is_closed:
            self._timer = asyncio.get_running_loop().call_later(GATHER_S, self._flush_soon)

    def _is_over_bound(self) -> bool:
        exempt_bytes = self._lasting_bytes if self._has_room else 0
        return self._total - exempt_bytes > self._total_bytes_max

    def _limit(self, source: _Source) -> int:
        """Bytes of one container: less when the live ones alone would fill the whole."""
        if (source.is_lasting and self._has_room) or not self._is_over_bound():
            return self._bytes_max
        writers = min(len(self._sources), len(self._live)) or len(self._sources)
        return min(self._bytes_max, self._total_bytes_max // max(writers, 1))

    def _note_call(self, call_id: str, container_id: str) -> None:
        containers = self._calls.setdefault(call_id, set())
        if container_id in containers:
            return
        containers.add(container_id)
        self._pairs += 1
        self._new_pairs.append(f"{call_id} {container_id}\n")
        while self._pairs > PAIRS_MAX:
            _, gone = self._calls.popitem(last=False)
            self._pairs -= len(gone)

    def _close_source(self, container_id: str, source: _Source) -> None:
        source.is_live = False
        if source.is_lasting:
            source.is_lasting = False
            self._lasting_bytes -= source.counted_bytes
        if not source.size and source.refused is None:
            del self._sources[container_id]
            self._remember_end(container_id)
            return
        source.touched_us = source.touched_us or self._clock.wall_us()
        # Those that ended are in the order of their ends: the first is the first to go.
        self._sources.move_to_end(container_id)

    # --- writing -------------------------------------------------------------------------------

    def _flush_soon(self) -> None:
        """Hand waiting lines to the thread, unless it is still busy with the last ones."""
        self._timer = None
        if self._writing is not None and not self._writing.done():
            self._timer = asyncio.get_running_loop().call_later(GATHER_S, self._flush_soon)
            return
        self._hand_over()

    def _hand_over(self) -> asyncio.Future[dict[_Source, WrittenLog]]:
        writes = self._take_writes()
        done = asyncio.wrap_future(self._submit(writes))
        callbacks, self._after_write = self._after_write, []
        done.add_done_callback(partial(self._on_written, writes, callbacks))
        return done

    def _take_writes(self) -> list[_Write]:
        if self._since_prune >= PRUNE_EVERY_BYTES or self._is_over_bound():
            self._prune()
        writes = [_Write(e, e.waiting, e.skipped, self._limit(e)) for e in self._unwritten]
        for source in self._unwritten:
            source.waiting, source.skipped = [], None
        self._unwritten = set()
        return writes

    def _submit(self, writes: list[_Write]) -> Future[dict[_Source, WrittenLog]]:
        self._writing = self._thread.submit(
            self._write_batch, writes, self._new_pairs, self._doomed
        )
        self._new_pairs, self._doomed = [], []
        return self._writing

    def _write_batch(
        self, writes: list[_Write], pairs: list[str], doomed: list[SegmentedLog]
    ) -> dict[_Source, WrittenLog]:
        """This runs in the thread, because a disk that hangs may not tell its free space either."""
        for files in doomed:
            files.delete()
        written = {each.source: _write(each) for each in writes}
        try:
            self._has_room = shutil.disk_usage(self._directory).free > self.keep_free_bytes
            if pairs:
                with (self._directory / "calls.index").open("a") as index:
                    index.writelines(pairs)
        except OSError as error:
            log.warning("the index of calls' logs was not written", error=str(error))
        return written

    def _on_written(
        self,
        writes: list[_Write],
        callbacks: list[Callable[[], None]],
        done: asyncio.Future[dict[_Source, WrittenLog]],
    ) -> None:
        for source, lines, *_ in writes:
            written, size = done.result()[source], sum(map(len, lines))
            source.written_bytes = written.size
            source.unwritten_bytes -= size
            self._waiting_bytes -= size
            self._refusing.discard(source)
            if self._sources.get(source.files.path.stem) is source:  # It may have been pruned.
                kept_bytes = source.files.kept_bytes + source.unwritten_bytes
                self._count(source, kept_bytes - source.counted_bytes)
                if written.last_note:
                    self._refusing.add(source)
        for callback in callbacks:
            callback()

    def _prune(self) -> None:
        """Give up the oldest ended logs beyond the limits."""
        self._since_prune = 0
        oldest_us = 0
        if self._age_max_us is not None:
            oldest_us = retention_time_us(self._clock.wall_us()) - self._age_max_us
        for container_id, source in list(self._sources.items()):
            if source.is_live or container_id in self.spared:
                continue
            is_too_much = self._is_over_bound() or len(self._sources) > LOGS_MAX
            if not is_too_much and source.touched_us >= oldest_us:
                break
            self._give_up(container_id)

    def _give_up(self, container_id: str) -> None:
        source = self._sources.pop(container_id)
        self._total -= source.counted_bytes
        self._waiting_bytes -= sum(map(len, source.waiting))
        self._unwritten.discard(source)
        self._refusing.discard(source)
        self._doomed.append(source.files)

    # --- the logs of jobs ----------------------------------------------------------------------

    async def jobs(self) -> set[str]:
        """Return the jobs that have a log here."""
        apps = {source.app_id: name for name, source in self._sources.items() if source.size}
        self._job_of_app = {app: job for app, job in self._job_of_app.items() if app in apps}
        return await self._jobs_among(apps)

    async def is_of_job(self, ref: str) -> bool:
        """Return whether an id, or its beginning, names lines that a job has left here."""
        try:
            names = self._sources_of(self._whole(ref))
        except NotFoundError, ConflictError:
            return False
        return bool(await self._jobs_among({self._sources[name].app_id: name for name in names}))

    def delete_jobs(self, job_ids: Collection[str]) -> None:
        """Give up the ended logs of jobs that ``jobs`` has named. ``prune`` deletes their files."""
        for name, source in list(self._sources.items()):
            if not source.is_live and self._job_of_app.get(source.app_id) in job_ids:
                self._give_up(name)
                self.spared.discard(name)
        for job_id in job_ids:
            self._pairs -= len(self._calls.pop(job_id, ()))

    async def _jobs_among(self, apps: dict[str, str]) -> set[str]:
        """Return the jobs that these apps stand for. Each app comes with one of its containers."""
        unread = {app: name for app, name in apps.items() if app not in self._job_of_app}
        if unread:
            logs = await self.written(unread.values())
            found = {app: logs[name] for app, name in unread.items() if name in logs}
            jobs = await asyncio.to_thread(_jobs_of, found)
            self._job_of_app.update(jobs)
        return {job for app in apps if (job := self._job_of_app.get(app))}

    def close(self) -> None:
        """Write what waits; end the thread and all followers. Idempotent."""
        for followers in (*self._followers.values(), filter(None, self._trees.values())):
            for follower in followers:
                follower.is_over = True
                follower.filled.set()
        for container_id, source in list(self._sources.items()):
            if source.is_live:
                self._close_source(container_id, source)
        if self._timer is not None:
            self._timer.cancel()
        if not self._is_closed:
            self._is_closed = True
            self._unwritten |= self._refusing
            self._submit(self._take_writes())
            self._thread.shutdown(wait=True)

    # --- what an earlier daemon left -----------------------------------------------------------

    def _load(self) -> None:
        apps = [each for each in self._directory.iterdir() if ID.fullmatch(each.name)]
        found = [each for app in apps for each in find_logs(app)]
        for touched_us, files in sorted(found, key=lambda each: (each[0], each[1].path)):
            source = _Source(files.path.parent.name, files, touched_us=touched_us, is_live=False)
            source.written_bytes = files.size
            self._sources[files.path.stem] = source
            self._count(source, files.kept_bytes)
        self._load_calls()

    def _load_calls(self) -> None:
        index = self._directory / "calls.index"
        if not index.exists():
            return
        lines = index.read_text(errors="replace").splitlines()[-PAIRS_MAX:]
        kept = [line for line in lines if line.partition(" ")[2] in self._sources]
        for line in kept:
            call_id, _, container_id = line.partition(" ")
            self._note_call(call_id, container_id)
        self._new_pairs = []
        if len(kept) < len(lines):
            fresh = index.with_suffix(".new")
            fresh.write_text("".join(f"{line}\n" for line in kept))
            fresh.replace(index)

    # --- reading -------------------------------------------------------------------------------

    @contextlib.contextmanager
    def watch_calls(self) -> Iterator[CallTree]:
        """Yield a tree that is told of each nested call that begins while this lasts."""
        tree = CallTree()
        self._trees[tree] = None
        try:
            yield tree
        finally:
            del self._trees[tree]

    async def read(  # noqa: PLR0913 - all but one are keywords
        self,
        ident: str,
        *,
        tail: int,
        follow: bool = False,
        since_us: int = 0,
        until_us: int | None = None,
        text: str = "",
        function_id: str = "",
        ask_elsewhere: Callable[[Lines], Awaitable[Sequence[Sequence[LogLine]]]] | None = None,
        tree: CallTree | None = None,
        has_waiting_calls: Callable[[Sequence[str]], Awaitable[bool]] | None = None,
    ) -> AsyncGenerator[LogLine]:
        """The last lines of an app, container or call; then new ones until it ends.

        Every line appears once. A reader that is too slow gets a ``system`` line with the number of
        lines it missed. With ``until_us`` the last lines until then, with ``text`` those that
        contain it, with ``function_id`` those of its containers. ``ask_elsewhere`` returns the
        answers of other hosts for one page.

        With a ``tree`` from ``watch_calls``, the lines are those of its calls. They end when none
        of these runs, and ``has_waiting_calls`` finds none that will run later.

        Raises:
            NotFoundError: nothing is known of this id, or its log is gone.
            ConflictError: it begins several ids.
        """
        wanted = Lines(count=tail, since_us=since_us, until_us=until_us, text=text)
        elsewhere = await ask_elsewhere(first_page(wanted)) if ask_elsewhere else ()
        try:
            ident = self._whole(ident)
        except NotFoundError:
            if not elsewhere and (tree is None or self._calls.keys().isdisjoint(tree.ids)):
                raise
        if since_us or until_us is not None:
            await self._learn_spans(self._chosen(function_id or ident, tree))
        follower = self._subscribe(ident, tree) if follow else None
        try:
            if tree is not None or (ident in self._calls and not function_id):
                wanted = replace(wanted, call_ids=tree.visible() if tree else frozenset([ident]))
            names = self._chosen(function_id or ident, tree)
            # No await between the subscription and the sizes: no line is missed or read twice.
            logs = await self.written(e for e in names if self._sources[e].may_have(wanted))

            async def earlier(asked: Lines) -> list[LogLine]:
                others = await ask_elsewhere(asked) if elsewhere and ask_elsewhere else ()
                return await asyncio.to_thread(_page, logs, asked, others)

            newest = await asyncio.to_thread(_page, logs, first_page(wanted), elsewhere)
            pages = tail_pages(wanted, newest, earlier, lambda: self._directory)
            async with contextlib.aclosing(pages):
                async for page in pages:
                    for line in page:
                        yield line
            if follower is not None:
                has_ended = partial(self._has_ended, tree, has_waiting_calls) if tree else None
                async for line in _followed(follower, has_ended):
                    is_its = line.container_id in self._calls.get(function_id, ())
                    if (is_its or not function_id) and text.lower() in line.text.lower():
                        yield line
        finally:
            if follower is not None and tree is None:
                self._forget(follower)

    def _subscribe(self, ident: str, tree: CallTree | None) -> _Follower:
        """Return a follower of a tree of calls, which ends with its watch, or else of an id."""
        follower = _Follower(ident, is_over=tree is None and ident not in self._live)
        if tree is None:
            self._followers.setdefault(ident, []).append(follower)
        else:
            self._trees[tree] = follower
        return follower

    def _chosen(self, ident: str, tree: CallTree | None) -> list[str]:
        """Return the containers that have lines of a tree of calls, or else of an id."""
        if tree is None:
            return self._sources_of(ident)
        names = {name for call_id in tree.visible() for name in self._calls.get(call_id, ())}
        return [name for name in names if name in self._sources]

    async def _learn_spans(self, names: Iterable[str]) -> None:
        """Find out once when the logs of earlier daemons begin and end."""
        logs = await self.written(e for e in names if self._sources[e].oldest_us is None)
        spans = await asyncio.to_thread(_spans_of, logs) if logs else {}
        for name, (oldest_us, newest_us) in spans.items():
            if (source := self._sources.get(name)) is not None:
                source.oldest_us = oldest_us
                source.newest_us = max(source.newest_us or 0, newest_us)

    async def _has_ended(
        self,
        tree: CallTree,
        has_waiting_calls: Callable[[Sequence[str]], Awaitable[bool]] | None,
    ) -> bool:
        if not self._live.isdisjoint(tree.ids):
            return False
        count = len(tree.ids)
        if has_waiting_calls is not None and await has_waiting_calls(tuple(tree.ids)):
            return False
        return len(tree.ids) == count  # A call that began during that look may have spawned others.

    async def last_of(self, containers: Iterable[str], wanted: Lines) -> list[LogLine]:
        """The last lines of these containers, as far as they have any here."""
        logs = await self.written(containers)
        return await asyncio.to_thread(last_lines_of, logs.values(), wanted)

    def cursor_at_end(self, container_id: str) -> Cursor:
        """After the last line that a container has here."""
        source = self._sources.get(container_id)
        if source is None:
            return Cursor()
        return Cursor(source.size, refused.last.at_us if (refused := source.refused) else 0)

    def has_more(self, container_id: str, cursor: Cursor) -> bool:
        """Whether ``read_on`` would move the cursor."""
        end = self.cursor_at_end(container_id)
        return end.offset > cursor.offset or end.at_us > cursor.at_us

    async def read_on(self, container_id: str, cursor: Cursor) -> tuple[list[LogLine], Cursor]:
        """Some of a container's next lines. Unlike a follower, a slow reader misses none."""
        if (written := (await self.written([container_id])).get(container_id)) is None:
            return [], cursor
        return await asyncio.to_thread(written.read_on, cursor)

    def may_have_lines_after(self, container_id: str, at_us: int) -> bool:
        """Return False if an attempt's log is known to have no line here that is later."""
        source = self._sources.get(container_id)
        return source is not None and (source.newest_us is None or source.newest_us > at_us)

    async def wait_line(self, containers: Iterable[str], *, timeout_s: float) -> None:
        """Wait for the next line or the end of one of these containers, or for so long."""
        news = asyncio.Event()
        followers = [_Follower(each, filled=news) for each in containers]
        for follower in followers:
            self._followers.setdefault(follower.ident, []).append(follower)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await news.wait()
        finally:
            for follower in followers:
                self._forget(follower)

    def is_live(self, ref: str) -> bool:
        """Whether more lines can come for the id that begins so."""
        return ref in self._live or any(each.startswith(ref) for each in self._live)

    def _forget(self, follower: _Follower) -> None:
        remaining = [each for each in self._followers[follower.ident] if each is not follower]
        if remaining:
            self._followers[follower.ident] = remaining
        else:
            del self._followers[follower.ident]

    def _whole(self, ref: str) -> str:
        apps = {source.app_id for source in self._sources.values()}
        known: tuple[Iterable[str], ...] = (
            self._live,
            self._sources,
            self._calls,
            apps,
            self._ended,
        )
        if any(ref in group for group in known):
            return ref
        found: set[str] = set()
        if len(ref) >= PREFIX_CHARS_MIN:
            found = {each for group in known for each in group if each.startswith(ref)}
        if len(found) > 1:
            first, second = sorted(found)[:2]
            raise ConflictError(f"{ref} begins several ids: {first}, {second}, …")
        if not found:
            raise NotFoundError(f"there is no log of {ref}", hint=GONE_HINT)
        return found.pop()

    def _sources_of(self, ident: str) -> list[str]:
        if ident in self._sources:
            return [ident]
        if ident in self._calls:
            return [each for each in self._calls[ident] if each in self._sources]
        return [key for key, source in self._sources.items() if source.app_id == ident]

    def statistics(self) -> LogStatistics:
        """What the store holds and what it lost."""
        return LogStatistics(
            containers=len(self._sources),
            bytes=self._total,
            followers=sum(map(len, self._followers.values()))
            + sum(map(bool, self._trees.values())),
            dropped=sum(
                e.lines_before for s in self._sources.values() for e in s.files.segments[1:2]
            ),
        )


def _page(
    logs: dict[str, WrittenLog], wanted: Lines, elsewhere: Sequence[Sequence[LogLine]]
) -> list[LogLine]:
    found = last_lines_of(logs.values(), wanted)
    return within_bytes(merged(wanted.count, *elsewhere, found), wanted) if elsewhere else found


async def _followed(
    follower: _Follower, has_ended: Callable[[], Awaitable[bool]] | None = None
) -> AsyncIterator[LogLine]:
    """New lines until the object ends. Waits as long as it lives: the reader cancels."""
    while True:
        while follower.lines:
            line = follower.lines.popleft()
            if follower.lost:
                lost, follower.lost = follower.lost, 0
                text = f"{lost} lines were lost: the reader was too slow"
                yield msgspec.structs.replace(line, stream="system", text=text)
            yield line
        if follower.is_over:
            return
        follower.filled.clear()
        if has_ended is None:
            await follower.filled.wait()
        elif await has_ended():
            follower.is_over = True
        else:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(follower.filled.wait(), LOOK_S)


def _write(write: _Write) -> WrittenLog:
    """Add lines to a log, and count those that are lost. This runs in the thread."""
    source, files = write.source, write.source.files
    files.mend()
    _append(source, b"".join(write.lines), write.bytes_max)
    if write.skipped is not None:
        _add_loss(source, write.skipped)
        _append(source, b"", write.bytes_max)
    return WrittenLog(files, files.size, source.refused.note() if source.refused else b"")


def _append(source: _Source, data: bytes, bytes_max: int) -> None:
    """Write the note on an earlier loss and then the lines, or add these to the loss."""
    files = source.files
    note = source.refused.note() if source.refused else b""
    start = files.size + len(note)
    try:
        files.append(note + data, bytes_max)
        source.refused = None
    except OSError as error:
        if files.size >= start:
            source.refused = None
            log.warning("log lines were lost", file=files.path.name, error=str(error))
        lost = data[max(files.size - start, 0) :].splitlines()
        if lost and (last := decoded(lost[-1])) is not None:
            why = f"the host's disk refused them ({error.strerror})"
            _add_loss(source, _Loss(len(lost), last, why))


def _add_loss(source: _Source, loss: _Loss) -> None:
    earlier = source.refused.lines if source.refused else 0
    source.refused = loss._replace(lines=earlier + loss.lines)
