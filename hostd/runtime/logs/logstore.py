"""The logs of this host on its disk: one append-only file per container, JSON lines.

    <directory>/<app id>/<container id>.jsonl      model.LogLine
    <directory>/<app id>/<container id>.end        the same: those that are held beyond a bound
    <directory>/calls.index                        "<call or function id> <container id>"

Lines gather in memory for ``GATHER_S`` and are written by one thread, so the event loop never waits
for the disk; a read first waits for the lines before it. Nothing is synced: logs may lose their
last moments in a power cut, never more. A disk that refuses lines loses them. The logs of jobs are
also saved in the cluster (``agent/saved_logs.py``), and are ``spared`` here until they are.

Bounds: a container's file (``bytes_max``), all files together, their age, the memory of waiting
lines, and of each follower. Of the lines beyond a bound the latest are held in memory, and written
when there is room or the container ends, after a ``system`` line that counts the others; until
then they are written to a file of their own every few seconds, for a daemon that is killed. The
log of running lasting work counts toward the bound of all files only while the disk is short. Ids
that come from users are only looked up, they never become part of a path.

Everything but the writing thread runs on the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import shutil
from collections import OrderedDict, deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Literal

import msgspec

from hostd.clock import Clock, SystemClock, retention_time_us
from hostd.errors import ConflictError, NotFoundError
from hostd.log import get_logger
from hostd.model import LogLine
from hostd.runtime.logs.logread import Cursor, Lines, Part, last_lines, merged, next_lines

log = get_logger(__name__)

TOTAL_BYTES_MAX = 2**30
AGE_MAX_US = 7 * 86_400 * 1_000_000
GONE_HINT = "a host keeps the logs of functions for 7 days, and drops the oldest beyond 1 GiB"
GATHER_S = 0.05
"""How long lines wait for others before they are written; followers get them at once."""
WAITING_BYTES_MAX = 64 * 2**20
"""Lines in memory when the disk is slower than the containers."""
END_BYTES_MAX = 512 * 1024
"""Of one container's latest lines beyond a bound."""
END_EVERY_S = 2.0
"""How often they are written down."""
NOTE_BYTES = 300
"""Room for the line that counts the others."""
FOLLOWER_LINES_MAX = 10_000
"""Of one follower that does not keep up; older ones are counted."""
PAIRS_MAX = 200_000
"""Entries of the index of calls: about 40 MB."""
ENDED_MAX = 10_000
"""Ids that ended and wrote nothing: asking for their log is no error."""
SYSTEM_LINES_MAX = 100
"""At the end of a file, that are passed over in search of a container's own last line."""
PREFIX_CHARS_MIN = 7
PRUNE_EVERY_BYTES = 16 * 2**20

_STREAMS: dict[str, Literal["stdout", "stderr", "system"]] = {
    "stdout": "stdout",
    "stderr": "stderr",
}
_ID = re.compile(r"[a-z]{2}-([a-z]{1,8}-)?[0-9a-z]{1,40}")
"""The ids that may become file names. Those of workspaces have a second prefix, as in ``ct-w-``."""


@dataclass(slots=True)
class _Source:
    """One container's file."""

    app_id: str
    path: Path
    size: int = 0
    """Accepted bytes, the waiting ones included."""
    touched_us: int = 0
    is_live: bool = True
    dropped: int = 0
    """Lines beyond the limits, between the file and ``end``."""
    dropped_us: int = 0
    """Of the last of them."""
    end: deque[tuple[int, bytes]] | None = None
    """The latest lines beyond the limits, with their times; None: all are within them."""
    end_bytes: int = 0
    end_file_bytes: int = 0
    new_end_lines: int = 0
    """So many lines were held since the last write to the file of held lines."""
    is_lasting: bool = False
    """It belongs to lasting work that runs on this host."""
    waiting: list[bytes] = field(default_factory=list)
    last_us: int | None = None
    """Of the container's last own line; None: only the file knows."""
    last_call: str | None = None
    function_id: str = ""
    may_be_cut: bool = False
    """An earlier daemon wrote the file, and may have been killed in the middle of a line."""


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
    ) -> None:
        """With ``spares_found``, the files of earlier daemons begin as ``spared``."""
        self.spared: set[str] = set()
        """The containers whose files no bound deletes."""
        self.keep_free_bytes = 0
        """With less free space, the logs of lasting work share the bound of all files."""
        self._has_room = True
        self._lasting_bytes = 0
        self._unwritten: list[_Source] = []
        self._directory = directory
        self._bytes_max = bytes_max
        self._total_bytes_max = total_bytes_max
        self._clock: Clock = clock or SystemClock()
        self._sources: OrderedDict[str, _Source] = OrderedDict()
        """By container id, those that ended first before later ones."""
        self._calls: OrderedDict[str, set[str]] = OrderedDict()
        self._pairs = 0
        self._new_pairs: list[str] = []
        self._live: set[str] = set()
        self._ended: OrderedDict[str, None] = OrderedDict()
        self._followers: dict[str, list[_Follower]] = {}
        self._total = 0
        self._waiting_bytes = 0
        self._since_prune = 0
        self._dropped = 0
        self._doomed: list[Path] = []
        self._is_closed = False
        self._timer: asyncio.TimerHandle | None = None
        self._writing: Future[int] | None = None
        self._after_write: list[Callable[[], None]] = []
        self._new_ends: set[str] = set()
        """Containers whose held lines have changed since they were written down."""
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
        if ident.startswith("ct-") and (source := self._source(ident, app_id)) is not None:
            source.function_id = function_id
            source.is_live = True
            if is_lasting and not source.is_lasting:
                source.is_lasting = True
                self._lasting_bytes += source.size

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

    def last_at_us(self, container_id: str) -> int:
        """The time of the last line here that a container wrote itself; 0: there is none.

        Lines of hostd do not count: their times may be of another host's clock.
        """
        source = self._sources.get(container_id)
        if source is None:
            return 0
        if source.last_us is None:
            last = last_lines([Part(source.path, source.size)], Lines(count=SYSTEM_LINES_MAX))
            own = (line.at_us for line in last if line.stream != "system")
            source.last_us = max(own, default=0)
        return source.last_us

    def last_time_on_disk_us(self, container_id: str) -> int:
        """Return the time of the last line in a container's file, whoever wrote it; 0: none."""
        source = self._sources.get(container_id)
        parts = [Part(source.path, source.size)] if source is not None and source.size else []
        return max((line.at_us for line in last_lines(parts, Lines(count=1))), default=0)

    def when_written(self, callback: Callable[[], None]) -> None:
        """Call back when all lines that were appended until now would survive kill -9."""
        self._after_write.append(callback)
        self._flush_later()

    def size_of(self, container_id: str) -> int:
        """The bytes of a container's log on this host."""
        source = self._sources.get(container_id)
        return 0 if source is None else source.size

    def is_cut(self, container_id: str) -> bool:
        """Return whether an earlier daemon's file lacks its end, whatever its size is.

        After a power cut, a file may have its full size and end in zeros.
        """
        if (source := self._sources.get(container_id)) is None:
            return False
        source.may_be_cut = source.may_be_cut and not _ends_line(source.path)
        return source.may_be_cut

    def has_writer(self, container_id: str) -> bool:
        """Whether a container has begun here and not ended."""
        return container_id in self._live

    async def written_part(self, container_id: str) -> Part | None:
        """A container's file, once all accepted lines are in it; None: it has no lines here."""
        source = self._sources.get(container_id)
        if source is None or not source.size:
            return None
        part = Part(source.path, source.size)
        await self._flushed()
        return part

    def prune(self) -> None:
        """Delete the ended logs that are beyond the bounds."""
        self._prune()
        if self._doomed and not self._is_closed:
            self._hand_over()

    def end(self, ident: str) -> None:
        """No more lines of this app, container or call will come."""
        self._live.discard(ident)
        source = self._sources.get(ident)
        if source is not None and (source.is_live or source.end is not None):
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
        if source is None and _ID.fullmatch(container_id) and _ID.fullmatch(app_id):
            path = self._directory / app_id / f"{container_id}.jsonl"
            source = self._sources[container_id] = _Source(app_id, path)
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
        needed = len(data) + (0 if source.end is None else source.end_bytes + NOTE_BYTES)
        if (
            source.size + needed > self._limit(source)
            or self._waiting_bytes + needed > WAITING_BYTES_MAX
        ):
            self._hold(source, line.at_us, data)
            if not self._new_ends:
                asyncio.get_running_loop().call_later(END_EVERY_S, self._write_ends)
            self._new_ends.add(line.container_id)
            return
        if source.end is not None:
            self._accept_end(line.container_id, source)
        self._accept(source, data)

    def _hold(self, source: _Source, at_us: int, data: bytes) -> None:
        if source.end is None:
            source.end = deque()
        source.end.append((at_us, data))
        source.end_bytes += len(data)
        source.new_end_lines += 1
        while source.end_bytes > min(END_BYTES_MAX, self._bytes_max // 4):
            source.dropped_us, oldest = source.end.popleft()
            source.end_bytes -= len(oldest)
            source.dropped += 1
            self._dropped += 1

    def _accept_end(self, container_id: str, source: _Source) -> None:
        self._accept(source, b"".join(self._end_of(container_id, source)))
        source.end, source.end_bytes, source.dropped = None, 0, 0
        if source.end_file_bytes:
            source.end_file_bytes = 0
            self._doomed.append(source.path.with_suffix(".end"))

    def _write_ends(self) -> None:
        names, self._new_ends = self._new_ends, set()
        if self._is_closed:
            return
        self._hand_over()  # An earlier file of held lines must go before a new one is written.
        for container_id in names:
            source = self._sources.get(container_id)
            if source is not None and source.end is not None:
                self._write_end(container_id, source, source.end)

    def _write_end(
        self, container_id: str, source: _Source, held: deque[tuple[int, bytes]]
    ) -> None:
        """Append the new held lines. The file is replaced at twice their bound, or after a gap."""
        path = source.path.with_suffix(".end")
        count, source.new_end_lines = source.new_end_lines, 0
        latest = [data for _, data in islice(reversed(held), count)]
        new = b"".join(reversed(latest))
        has_room = 0 < source.end_file_bytes <= 2 * source.end_bytes - len(new)
        if has_room and count <= len(held):
            source.end_file_bytes += len(new)
            self._thread.submit(_write, {path: new}, [])
        else:
            whole = b"".join(self._end_of(container_id, source))
            source.end_file_bytes = len(whole)
            self._thread.submit(_replace, path, whole)

    def _end_of(self, container_id: str, source: _Source) -> list[bytes]:
        """The lines that are held, after the one that counts those before them."""
        held = [data for _, data in source.end or ()]
        if not source.dropped:
            return held
        note = LogLine(
            at_us=max(source.dropped_us, 1),
            container_id=container_id,
            stream="system",
            text=f"truncated: {source.dropped} lines beyond {source.size} bytes were dropped here;"
            " the log has the beginning and the end",
            call_id=source.last_call,
        )
        return [msgspec.json.encode(note) + b"\n", *held]

    def _accept(self, source: _Source, data: bytes) -> None:
        if source.may_be_cut:
            source.may_be_cut = False
            data = data if _ends_line(source.path) else b"\n" + data
        if not source.waiting:
            self._unwritten.append(source)
        if source.is_lasting:
            self._lasting_bytes += len(data)
        source.waiting.append(data)
        source.size += len(data)
        self._total += len(data)
        self._waiting_bytes += len(data)
        self._since_prune += len(data)
        self._flush_later()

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
            self._lasting_bytes -= source.size
        if source.end is not None:
            self._accept_end(container_id, source)
        if not source.size:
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

    def _hand_over(self) -> Future[int]:
        if self._since_prune >= PRUNE_EVERY_BYTES or self._is_over_bound():
            self._prune()
        batch = {s.path: b"".join(s.waiting) for s in self._unwritten if s.waiting}
        for source in self._unwritten:
            source.waiting = []
        self._unwritten = []
        self._waiting_bytes = 0
        if self._new_pairs:
            batch[self._directory / "calls.index"] = "".join(self._new_pairs).encode()
            self._new_pairs = []
        doomed, self._doomed = self._doomed, []
        self._writing = self._thread.submit(self._write_batch, batch, doomed)
        callbacks, self._after_write = self._after_write, []
        if callbacks and not self._is_closed:
            asyncio.wrap_future(self._writing).add_done_callback(partial(_call_all, callbacks))
        return self._writing

    def _write_batch(self, batch: dict[Path, bytes], doomed: list[Path]) -> int:
        """This runs in the thread, because a disk that hangs may not tell its free space either."""
        failed = _write(batch, doomed)
        with contextlib.suppress(OSError):
            self._has_room = shutil.disk_usage(self._directory).free > self.keep_free_bytes
        return failed

    async def _flushed(self) -> None:
        """Wait until every line accepted before now is in its file."""
        await asyncio.wrap_future(self._hand_over())

    def _prune(self) -> None:
        """Give up the oldest ended logs beyond the limits."""
        self._since_prune = 0
        oldest_us = retention_time_us(self._clock.wall_us()) - AGE_MAX_US
        given_up = []
        for container_id, source in self._sources.items():
            if source.is_live or container_id in self.spared:
                continue
            if not self._is_over_bound() and source.touched_us >= oldest_us:
                break
            self._total -= source.size
            self._waiting_bytes -= sum(map(len, source.waiting))
            source.waiting = []
            self._doomed.append(source.path)
            given_up.append(container_id)
        for container_id in given_up:
            del self._sources[container_id]

    def close(self) -> None:
        """Write what waits; end the thread and all followers. Idempotent."""
        for followers in self._followers.values():
            for follower in followers:
                follower.is_over = True
                follower.filled.set()
        for container_id, source in list(self._sources.items()):
            if source.is_live or source.end is not None:
                self._close_source(container_id, source)
        if self._timer is not None:
            self._timer.cancel()
        if not self._is_closed:
            self._is_closed = True
            self._hand_over()
            self._thread.shutdown(wait=True)

    # --- what an earlier daemon left -----------------------------------------------------------

    def _load(self) -> None:
        found = []
        for path in self._directory.glob("*/*.end"):
            with contextlib.suppress(OSError):
                _write({path.with_suffix(".jsonl"): path.read_bytes()}, [path])
        for path in self._directory.glob("*/*.jsonl"):
            if _ID.fullmatch(path.stem) and _ID.fullmatch(path.parent.name):
                status = path.stat()
                found.append((status.st_mtime_ns // 1_000, path, status.st_size))
        for touched_us, path, size in sorted(found):
            source = _Source(
                path.parent.name, path, size, touched_us, is_live=False, may_be_cut=True
            )
            self._sources[path.stem] = source
            self._total += size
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

    async def read(
        self,
        ident: str,
        *,
        tail: int,
        follow: bool = False,
        since_us: int = 0,
        until_us: int | None = None,
        text: str = "",
        function_id: str = "",
        elsewhere: Sequence[Sequence[LogLine]] = (),
    ) -> AsyncGenerator[LogLine, None]:
        """The last lines of an app, container or call; then new ones until it ends.

        Every line appears once. A reader that is too slow gets a ``system`` line with the number of
        lines it missed. With ``until_us`` the last lines until then, with ``text`` those that
        contain it, with ``function_id`` those of its containers. ``elsewhere`` has what other hosts
        answered to the same question.

        Raises:
            NotFoundError: nothing is known of this id, or its log is gone.
            ConflictError: it begins several ids.
        """
        try:
            ident = self._whole(ident)
        except NotFoundError:
            if not elsewhere:
                raise
        follower = _Follower(ident, is_over=ident not in self._live)
        if follow:
            self._followers.setdefault(ident, []).append(follower)
        try:
            # No await between the subscription and the sizes: no line is missed or read twice.
            names = self._sources_of(function_id or ident)
            parts = [Part(self._sources[each].path, self._sources[each].size) for each in names]
            held = [data for each in names for data in self._end_of(each, self._sources[each])]
            await self._flushed()
            call_id = ident if ident in self._calls and not function_id else None
            wanted = Lines(
                count=tail, call_id=call_id, since_us=since_us, until_us=until_us, text=text
            )
            found = await asyncio.to_thread(last_lines, parts, wanted, held)
            if elsewhere:
                found = await asyncio.to_thread(merged, tail, *elsewhere, found)
            for line in found:
                yield line
            if follow:
                async for line in _followed(follower):
                    is_its = line.container_id in self._calls.get(function_id, ())
                    if (is_its or not function_id) and text.lower() in line.text.lower():
                        yield line
        finally:
            if follow:
                self._forget(follower)

    def containers_of(self, call_id: str) -> list[str]:
        """Those that have written lines for a call or a job."""
        return [each for each in self._calls.get(call_id, ()) if each in self._sources]

    async def last_of(self, containers: Iterable[str], wanted: Lines) -> list[LogLine]:
        """The last lines of these containers, as far as they have any here."""
        sources = {each: self._sources[each] for each in containers if each in self._sources}
        parts = [Part(source.path, source.size) for source in sources.values()]
        held = [data for each, source in sources.items() for data in self._end_of(each, source)]
        await self._flushed()
        return await asyncio.to_thread(last_lines, parts, wanted, held)

    def cursor_at_end(self, container_id: str) -> Cursor:
        """After the last line that a container has here."""
        source = self._sources.get(container_id)
        if source is None:
            return Cursor()
        return Cursor(source.size, source.end[-1][0] if source.end else 0)

    def has_more(self, container_id: str, cursor: Cursor) -> bool:
        """Whether ``read_on`` would move the cursor."""
        end = self.cursor_at_end(container_id)
        return end.offset > cursor.offset or end.at_us > cursor.at_us

    async def read_on(self, container_id: str, cursor: Cursor) -> tuple[list[LogLine], Cursor]:
        """Some of a container's next lines. Unlike a follower, a slow reader misses none."""
        source = self._sources.get(container_id)
        if source is None:
            return [], cursor
        part, held = Part(source.path, source.size), self._end_of(container_id, source)
        await self._flushed()
        return await asyncio.to_thread(next_lines, part, held, cursor)

    async def wait_line(self, ident: str, news: asyncio.Event, *, timeout_s: float) -> None:
        """Wait for the next line of an app, container or call, for other news, or for so long."""
        follower = _Follower(ident, filled=news)
        self._followers.setdefault(ident, []).append(follower)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await follower.filled.wait()
        finally:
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
            followers=sum(map(len, self._followers.values())),
            dropped=self._dropped,
        )


async def _followed(follower: _Follower) -> AsyncIterator[LogLine]:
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
        await follower.filled.wait()


def _call_all(callbacks: Iterable[Callable[[], None]], _written: object) -> None:
    for callback in callbacks:
        callback()


def _ends_line(path: Path) -> bool:
    """Return whether a file is missing, empty, or ends with a newline."""
    try:
        with path.open("rb") as file:
            file.seek(-1, 2)
            return file.read() == b"\n"
    except OSError:
        return True


def _replace(path: Path, data: bytes) -> None:
    """In the thread. Should it fail, the lines are still in memory."""
    with contextlib.suppress(OSError):
        path.with_suffix(".new").write_bytes(data)
        path.with_suffix(".new").replace(path)


def _write(batch: dict[Path, bytes], doomed: list[Path]) -> int:
    """In the thread: append to each file, then delete; how many files could not be written."""
    failed = 0
    for path, data in batch.items():
        try:
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            with path.open("ab") as file:
                file.write(data)
        except OSError as error:
            failed += 1
            log.warning("log lines were lost", file=path.name, error=str(error))
    for path in doomed:
        path.unlink(missing_ok=True)
    return failed
